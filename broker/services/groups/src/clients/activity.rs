//! How each consumer group currently reads each topic from this broker: by pulls or by pops, and how far it has pulled.
//!
//! Delivery depends on this table. For example, `pop/stranded.rs` uses it to find retry topics that a consumer group no
//! longer reads. Monitoring and message traces read the table too. It is in memory only and is not replicated.

mod spans;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::time::Instant;

pub use self::spans::Span;
use self::spans::Spans;

/// How long a reader is remembered after its last call.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// Clients commit every 5 s, and for the first time 10 s after their start.
const TENDED_FOR: Duration = Duration::from_secs(12);
/// Most groups that are remembered. System groups need not exist, so clients can make up any number.
const GROUPS_MAX: usize = 1 << 17;

#[derive(Clone, Copy, Debug)]
pub enum Way {
    Pull = 0,
    Pop = 1,
}

#[derive(Debug, Default)]
struct Reader {
    /// By [`Way`]: the calls in progress, and when the last one ended.
    calls: [(u32, Option<Instant>); 2],
    /// By queue id: the offset that the last pull was told to continue at.
    pulled: BTreeMap<u32, u64>,
    /// By queue id: where the last pull came from.
    pullers: BTreeMap<u32, SocketAddr>,
    /// By queue id.
    spans: BTreeMap<u32, Spans>,
    /// By queue id: when a client last read or committed the group's offset.
    tended: BTreeMap<u32, Instant>,
}

impl Reader {
    fn reads(&self, way: Way, within: Duration) -> bool {
        let (open, ended) = self.calls[way as usize];
        open > 0 || ended.is_some_and(|ended| ended.elapsed() < within)
    }
}

type Shared = Arc<Mutex<Reader>>;

fn lock(reader: &Shared) -> MutexGuard<'_, Reader> {
    reader.lock()
}

/// The recent pulls, pops and offset requests at this broker, by consumer group and topic.
#[derive(Debug, Default)]
pub struct ConsumerActivity(RwLock<BTreeMap<String, BTreeMap<String, Shared>>>);

/// Counts as a call in progress until it is dropped.
#[derive(Debug)]
pub struct Reading(Shared, Way);

impl Reading {
    /// Notes where a pull has ended, and what it has taken or left out.
    pub fn note_pulled(&self, queue_id: u32, next: u64, span: Option<Span>) {
        let mut reader = lock(&self.0);
        reader.pulled.insert(queue_id, next);
        if let Some(span) = span {
            reader.spans.entry(queue_id).or_default().add(span);
        }
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let mut reader = lock(&self.0);
        let (open, ended) = &mut reader.calls[self.1 as usize];
        (*open, *ended) = (*open - 1, Some(Instant::now()));
    }
}

impl ConsumerActivity {
    fn get(&self, group: &str, topic: &str) -> Option<Shared> {
        let groups = self.0.read();
        groups.get(group)?.get(topic).cloned()
    }

    fn get_or_add(&self, group: &str, topic: &str) -> Shared {
        self.get(group, topic).unwrap_or_else(|| {
            let mut groups = self.0.write();
            if groups.len() >= GROUPS_MAX && !groups.contains_key(group) {
                return Shared::default();
            }
            let topics = groups.entry(group.to_owned()).or_default();
            Arc::clone(topics.entry(topic.to_owned()).or_default())
        })
    }

    /// Notes that a client has read or committed the group's offset in a queue that exists.
    pub(crate) fn note_tended(&self, group: &str, topic: &str, queue_id: u32) {
        let reader = self.get_or_add(group, topic);
        lock(&reader).tended.insert(queue_id, Instant::now());
    }

    /// Whether a client has queried or committed the consumer group's offset in a queue within `TENDED_FOR`. Such a
    /// client keeps the offset in its own memory, so its next commit would overwrite an offset that the broker sets.
    pub fn is_tended(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let reader = self.get(group, topic);
        let last = reader.and_then(|reader| lock(&reader).tended.get(&queue_id).copied());
        last.is_some_and(|last| last.elapsed() < TENDED_FOR)
    }

    pub fn enter(&self, group: &str, topic: &str, way: Way) -> Reading {
        let reader = self.get_or_add(group, topic);
        lock(&reader).calls[way as usize].0 += 1;
        Reading(reader, way)
    }

    /// Like [`Self::enter`], for the pull of a consumer from a queue that exists.
    pub fn enter_pull(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        consumer: SocketAddr,
    ) -> Reading {
        let shared = self.get_or_add(group, topic);
        {
            let mut reader = lock(&shared);
            reader.calls[Way::Pull as usize].0 += 1;
            reader.pullers.insert(queue_id, consumer);
        }
        Reading(shared, Way::Pull)
    }

    /// Returns by queue id where the group's last pulls came from.
    pub(super) fn pullers(&self, group: &str, topic: &str) -> BTreeMap<u32, SocketAddr> {
        let reader = self.get(group, topic);
        reader.map_or_else(BTreeMap::new, |reader| lock(&reader).pullers.clone())
    }

    /// Whether a call is in progress, or has ended within this time.
    pub fn reads(&self, group: &str, topic: &str, way: Way, within: Duration) -> bool {
        let reader = self.get(group, topic);
        reader.is_some_and(|reader| lock(&reader).reads(way, within))
    }

    /// Like [`Self::reads`], for any topic.
    pub fn reads_any(&self, group: &str, way: Way, within: Duration) -> bool {
        let groups = self.0.read();
        let mut topics = groups.get(group).into_iter().flat_map(BTreeMap::values);
        topics.any(|reader| lock(reader).reads(way, within))
    }

    /// Whether a group has pulled or popped within this time, or has lately read or committed an offset.
    pub(crate) fn is_active(&self, group: &str, within: Duration) -> bool {
        let groups = self.0.read();
        let mut topics = groups.get(group).into_iter().flat_map(BTreeMap::values);
        topics.any(|reader| {
            let reader = lock(reader);
            reader.reads(Way::Pull, within)
                || reader.reads(Way::Pop, within)
                || !reader.tended.is_empty()
        })
    }

    /// Returns by queue id where the group's last pulls have ended.
    pub fn pulled(&self, group: &str, topic: &str) -> BTreeMap<u32, u64> {
        let reader = self.get(group, topic);
        reader.map_or_else(BTreeMap::new, |reader| lock(&reader).pulled.clone())
    }

    /// Returns the pulls of a group that have covered an offset.
    pub fn spans(&self, (group, topic, queue_id): (&str, &str, u32), offset: u64) -> Vec<Span> {
        let reader = self.get(group, topic);
        let spans =
            reader.and_then(|reader| Some(lock(&reader).spans.get(&queue_id)?.with(offset)));
        spans.unwrap_or_default()
    }

    /// Returns the topics that each group reads in this way, see [`Self::reads`].
    pub fn all(&self, way: Way, within: Duration) -> Vec<(String, Vec<String>)> {
        let groups = self.0.read();
        let all = groups.iter().filter_map(|(group, topics)| {
            let read = topics
                .iter()
                .filter(|(_, one)| lock(one).reads(way, within));
            let read = Vec::from_iter(read.map(|(topic, _)| topic.clone()));
            (!read.is_empty()).then(|| (group.clone(), read))
        });
        all.collect()
    }

    pub fn forget_idle(&self) {
        let is_kept = |reader: &Shared| {
            let is_entering = Arc::strong_count(reader) > 1;
            let mut reader = lock(reader);
            reader.tended.retain(|_, last| last.elapsed() < TENDED_FOR);
            is_entering
                || !reader.tended.is_empty()
                || reader.reads(Way::Pull, KEPT_FOR)
                || reader.reads(Way::Pop, KEPT_FOR)
        };
        let mut groups = self.0.write();
        groups.retain(|_, topics| {
            topics.retain(|_, reader| is_kept(reader));
            !topics.is_empty()
        });
    }
}

//! Keeps this node's key index up to date from the log. Applied entries are indexed within half a
//! second, or at once when a search asks for them. A data folder whose index is missing or incomplete gets it
//! the same way, using at most a quarter of one core and its disk. Until then, searches read the messages
//! that are not indexed yet.

use std::{
    ops::Range,
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use raftmq_config::BrokerConfig;
use raftmq_host::process::blocking;
use raftmq_node::Node;
use raftmq_remoting::{
    message::MessageView,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY, iter_properties},
};
use raftmq_replica::layout::key_folder;
use raftmq_state::{DecodeError, consumption, store_timestamp_of, visit_packed, visit_records};
use raftmq_store::{
    CommitLog, Disk, EntryKind, StoreError, StoredEntry,
    keys::{Covered, KeyIndex, KeyLimits, KeyUnit, key_hash},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::trace::history;

/// Pauses between checks for new entries, which are still in memory then, and indexed together. They grow while there
/// are none. After the last one a step runs anyway, to handle purged and damaged entries. Unit: ms.
const CHECK_PAUSES: [u64; 3] = [100, 400, 500];
/// Interval between checks for runs to merge.
const MERGE_INTERVAL: Duration = Duration::from_secs(1);
/// Back-off after a disk error.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// Bytes of the log read in one step.
const READ_BYTES: u64 = 4 << 20;
/// Units added at once. The units of one entry are never split, and a message may have thousands of keys.
const ADD_UNITS: usize = 1 << 16;
/// Free space required to build the index, which writes files of that size.
const ROOM_BYTES: usize = 32 << 20;
/// How long a search waits for the newest entries to be indexed. That takes milliseconds, unless there are so
/// many that the search has to read them itself.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause after a step that read from files, as a multiple of the step's duration.
const REST_FACTOR: u32 = 3;
/// Maximum number of damaged entries skipped in one step. A damaged header hides the entries behind it, for
/// about 64 KiB.
const LEFT_OUT_MAX: u64 = 4_096;

/// The key index as searches see it.
#[derive(Debug)]
pub(super) struct Keys {
    index: OnceLock<Arc<KeyIndex>>,
    asked: Notify,
    /// First entry that is not indexed yet.
    next: watch::Sender<u64>,
}

impl Default for Keys {
    fn default() -> Self {
        Self {
            index: OnceLock::new(),
            asked: Notify::new(),
            next: watch::Sender::new(0),
        }
    }
}

impl Keys {
    /// Returns the index once it is open. It never is if `messageIndexEnable` is off.
    pub(super) fn index(&self) -> Option<&Arc<KeyIndex>> {
        self.index.get()
    }

    /// Waits briefly until all entries before `end` are indexed. Returns whether they are.
    pub(super) async fn reach(&self, end: u64) -> bool {
        if self.index().is_none() {
            return false;
        }
        self.asked.notify_one();
        let mut next = self.next.subscribe();
        let reached = next.wait_for(|next| *next >= end);
        matches!(timeout(CATCH_UP_TIMEOUT, reached).await, Ok(Ok(_)))
    }
}

/// Returns the hash under which a message of `topic` is indexed by one of its keys, including the unique one.
pub(super) fn hash_of_key(topic: &str, key: &str) -> u32 {
    key_hash(key_hash(0, topic), key)
}

/// Returns the hash under which a message of `topic` is indexed by its tag.
pub(super) fn hash_of_tag(topic: &str, tag: &str) -> u32 {
    key_hash(key_hash(key_hash(0, topic), "T"), tag)
}

/// Returns the hash under which the copies of the messages with this hash are indexed. The address of such a unit is that of
/// the copy's head in its pack.
pub(super) fn hash_of_copy(hash: u32) -> u32 {
    key_hash(hash, "copy")
}

/// Result of one step.
enum Step {
    UpToDate,
    /// There may be more entries. `from_files`: these had to be read from disk.
    Took {
        from_files: bool,
    },
}

impl Keys {
    /// Maintains the index for as long as the process runs.
    pub(super) async fn run(
        self: Arc<Self>,
        node: Arc<Node>,
        config: Arc<BrokerConfig>,
        disk: Arc<dyn Disk>,
    ) {
        let dir = key_folder(&config.store_root);
        let index = loop {
            let (reader, dir, disk) = (Arc::clone(&node), dir.clone(), Arc::clone(&disk));
            match blocking(move || open(&reader, &dir, disk)).await {
                Ok(Ok(index)) => break Arc::new(index),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "failed to open the key index");
                    sleep(ERROR_PAUSE).await;
                }
                // A task that does not panic is lost only when the runtime shuts down.
                Err(_) => return,
            }
        };
        if !config.message_index {
            // An outdated index takes space, and is of no use when it is enabled again.
            if let Err(error) = index.purge(u64::MAX) {
                tracing::warn!(%error, "failed to delete the key index");
            }
            return;
        }
        let _ = self.index.set(Arc::clone(&index));
        tokio::join!(self.build(&node, &index), merge(&node, &index));
    }

    async fn build(&self, node: &Arc<Node>, index: &Arc<KeyIndex>) {
        loop {
            let began = Instant::now();
            let (reader, builder) = (Arc::clone(node), Arc::clone(index));
            let Ok(step) = blocking(move || step(&reader, &builder)).await else {
                return;
            };
            self.next.send_replace(index.next_index());
            match step {
                Ok(Step::Took { from_files: false }) => {}
                Ok(Step::Took { from_files: true }) => sleep(began.elapsed() * REST_FACTOR).await,
                Ok(Step::UpToDate) => self.wait(node).await,
                Err(error) => {
                    tracing::warn!(%error, "failed to build the key index");
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    /// Waits until there are new entries or a search asks for them, but not for long.
    async fn wait(&self, node: &Node) {
        for pause in CHECK_PAUSES.map(Duration::from_millis) {
            // An error is the end of the interval.
            let is_asked = timeout(pause, self.asked.notified()).await.is_ok();
            let applied = node.machine.state().applied_index();
            if is_asked || applied > *self.next.borrow() {
                return;
            }
        }
    }
}

fn open(node: &Node, dir: &Path, disk: Arc<dyn Disk>) -> Result<KeyIndex, StoreError> {
    let log = node.machine.log();
    let has_entry = |last: raftmq_store::LogId| log.entry_id(last.index) == Some(last);
    let limits = KeyLimits::default();
    KeyIndex::open(disk, dir, limits, log.first_index(), has_entry)
}

async fn merge(node: &Arc<Node>, index: &Arc<KeyIndex>) {
    loop {
        sleep(MERGE_INTERVAL).await;
        let (reader, merger) = (Arc::clone(node), Arc::clone(index));
        let merged = blocking(move || {
            let log = reader.machine.log();
            while reader.has_room_for_message(ROOM_BYTES)
                && merger.merge_step(log.min_physical())?
            {}
            Ok::<(), StoreError>(())
        });
        match merged.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "failed to merge files of the key index"),
            Err(_) => return,
        }
    }
}

/// Indexes the next batch of applied entries.
fn step(node: &Node, index: &KeyIndex) -> Result<Step, StoreError> {
    if index.repair()? {
        tracing::warn!("a part of the key index was damaged and is being rebuilt");
        // Searches must learn at once how far the index reaches now.
        return Ok(Step::Took { from_files: false });
    }
    let log = node.machine.log();
    let first = log.first_index();
    index.purge(first)?;
    let next = index.next_index();
    // The state counts entries; the log numbers them from 0.
    let end = node.machine.state().applied_index();
    if next < first || next >= end || !node.has_room_for_message(ROOM_BYTES) {
        return Ok(Step::UpToDate);
    }
    let from_files = !log.is_in_tail(next);
    let entries = match whole_entries(log, next, end) {
        // Peers repair the log within seconds. Without peers the damage stays, and would keep everything
        // behind it out of the index.
        Err(error) if error.is_corrupt() && !log.damage().is_repairable() => {
            tracing::warn!(%error, "a damaged part of the log is left out of the key index");
            leave_out(log, index, next..end)?;
            return Ok(Step::Took { from_files: true });
        }
        read => read?,
    };
    if entries.is_empty() {
        // After a snapshot is installed, the state is there before the log.
        return Ok(Step::UpToDate);
    }
    let mut units = Vec::new();
    let mut covered: Option<Covered> = None;
    for entry in entries {
        let part = take(&entry, &mut units)
            .map_err(|error| StoreError::decode("an applied entry", error.to_string()))?;
        let all = covered.map_or(part, |before| before.with(part));
        covered = Some(all);
        if units.len() >= ADD_UNITS {
            index.add(all, &units)?;
            units.clear();
            covered = None;
        }
    }
    if let Some(covered) = covered {
        index.add(covered, &units)?;
    }
    Ok(Step::Took { from_files })
}

/// Reads a batch of undamaged entries from `next` on. Fails if the first one is damaged.
fn whole_entries(log: &CommitLog, next: u64, end: u64) -> Result<Vec<StoredEntry>, StoreError> {
    let read = log.read(next, end, READ_BYTES);
    if !read.as_ref().is_err_and(StoreError::is_corrupt) {
        return read;
    }
    // One of them is damaged. Read those before it one by one.
    let mut entries = log.read(next, next + 1, 0)?;
    let mut bytes = 0;
    for index in next + 1..end {
        let Ok(one) = log.read(index, index + 1, 0) else {
            break;
        };
        let sizes = one
            .iter()
            .map(|one| one.end_physical() - one.physical_offset);
        bytes += sizes.sum::<u64>();
        entries.extend(one);
        if bytes >= READ_BYTES {
            break;
        }
    }
    Ok(entries)
}

/// Makes the index skip the damaged entries at the start of `entries`.
fn leave_out(log: &CommitLog, index: &KeyIndex, entries: Range<u64>) -> Result<(), StoreError> {
    let first = entries.start;
    let is_damaged = |at: &u64| {
        let read = log.read(*at, *at + 1, 0);
        read.is_err_and(|error| error.is_corrupt())
    };
    let others = first + 1..entries.end.min(first + LEFT_OUT_MAX);
    let others = others.take_while(is_damaged).count() as u64;
    let Some(last) = log.entry_id(first + others) else {
        return Ok(());
    };
    // Their address is unknown, except that it is behind this one.
    let address = index.addresses().end.max(log.min_physical());
    let covered = Covered {
        first_index: first,
        last,
        begin: address,
        end: address,
        oldest_ms: u64::MAX,
        newest_ms: 0,
        newest_message: 0,
    };
    index.add(covered, &[])
}

/// Adds the keys of the messages in an entry to `units`, those of their copies, and those of what groups have done with messages.
fn take(entry: &StoredEntry, units: &mut Vec<KeyUnit>) -> Result<Covered, DecodeError> {
    let mut covered = Covered {
        first_index: entry.id.index,
        last: entry.id,
        begin: entry.physical_offset,
        end: entry.end_physical(),
        oldest_ms: u64::MAX,
        newest_ms: 0,
        newest_message: 0,
    };
    if entry.kind != EntryKind::Normal {
        return Ok(covered);
    }
    let before = units.len();
    visit_records(&entry.payload, |position, record| {
        let address = entry.payload_physical() + position as u64;
        if let Ok(message) = MessageView::new(record) {
            visit_hashes(&message, |hash| units.push(KeyUnit { hash, address }));
        }
    })?;
    if let Some(last) = units[before..].last() {
        let time_ms = store_timestamp_of(&entry.payload)?;
        (covered.oldest_ms, covered.newest_ms) = (time_ms, time_ms);
        covered.newest_message = last.address;
    }
    let of_messages = units.len();
    consumption::visit(&entry.payload, |position, command| {
        let address = entry.payload_physical() + position as u64;
        history::visit_hashes(&command, |hash| units.push(KeyUnit { hash, address }));
    })?;
    visit_packed(&entry.payload, |position, record| {
        let address = entry.payload_physical() + position as u64;
        if let Ok(message) = MessageView::new(record) {
            visit_hashes(&message, |hash| {
                units.push(KeyUnit {
                    hash: hash_of_copy(hash),
                    address,
                })
            });
        }
    })?;
    if of_messages < units.len() {
        units[before..].sort_by_key(|unit| unit.address);
    }
    Ok(covered)
}

fn visit_hashes(message: &MessageView<'_>, mut visit: impl FnMut(u32)) {
    let topic = key_hash(0, message.topic());
    for (name, value) in iter_properties(message.properties()) {
        match name {
            PROPERTY_UNIQ_KEY => visit(key_hash(topic, value)),
            PROPERTY_KEYS => {
                let keys = value.split(' ').filter(|key| !key.is_empty());
                keys.for_each(|key| visit(key_hash(topic, key)));
            }
            PROPERTY_TAGS => visit(key_hash(key_hash(topic, "T"), value)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use raftmq_remoting::{message::MessageRecord, properties::Properties};
    use raftmq_store::{LogConfig, LogId, NewEntry, RealDisk};

    use super::*;

    #[test]
    fn the_index_goes_on_behind_entries_that_nobody_can_mend() {
        let dir = tempfile::tempdir().unwrap();
        let config = LogConfig {
            tail_bytes: 0,
            preallocate_bytes: 0,
            ..LogConfig::new(dir.path().join("log"))
        };
        let (log, ..) = CommitLog::open(Arc::new(RealDisk), config, None).unwrap();
        let entry = |index| NewEntry {
            id: LogId {
                term: 1,
                node: 0,
                index,
            },
            kind: EntryKind::Normal,
            count: 1,
            payload: vec![7; 1000].into(),
        };
        // Appending the last one evicts the others from memory.
        for entries in [0..10, 10..11] {
            log.append(entries.map(entry).collect(), Box::new(|_| ()))
                .unwrap();
            log.flush().unwrap();
        }
        let address = |index| log.position_at(index).unwrap().end_physical;
        let (third, end) = (address(2), address(3));
        let segment = dir.path().join("log").join(format!("{:020}", 0));
        let file = RealDisk.open(&segment).unwrap();
        file.write_all_at(&[8], end - 1).unwrap();

        let whole = whole_entries(&log, 0, 11).unwrap();
        assert_eq!(whole.last().unwrap().id.index, 2);
        assert!(whole_entries(&log, 3, 11).unwrap_err().is_corrupt());
        let keys = dir.path().join("keys");
        let index = KeyIndex::open(Arc::new(RealDisk), &keys, KeyLimits::default(), 0, |_| true);
        let index = index.unwrap();
        let covered = Covered {
            first_index: 0,
            last: entry(2).id,
            begin: 0,
            end: third,
            oldest_ms: u64::MAX,
            newest_ms: 0,
            newest_message: 0,
        };
        index.add(covered, &[]).unwrap();
        leave_out(&log, &index, 3..11).unwrap();
        assert_eq!((index.next_index(), index.addresses()), (4, 0..third));
        assert_eq!(whole_entries(&log, 4, 11).unwrap().len(), 7);
    }

    #[test]
    fn a_message_is_found_by_each_key_and_by_its_tag() {
        let record = MessageRecord {
            topic: "T".into(),
            properties: Properties::parse(
                "UNIQ_KEY\u{1}U\u{2}KEYS\u{1}a  b a\u{2}TAGS\u{1}tag\u{2}WAIT\u{1}true\u{2}",
            ),
            ..MessageRecord::default()
        };
        let mut bytes = BytesMut::new();
        record.encode(&mut bytes).unwrap();
        let mut found = Vec::new();
        visit_hashes(&MessageView::new(&bytes).unwrap(), |hash| found.push(hash));
        let keys = ["U", "a", "b", "a"].map(|key| hash_of_key("T", key));
        assert_eq!(found, [&keys[..], &[hash_of_tag("T", "tag")]].concat());
        assert!(!found.contains(&hash_of_key("T", "tag")));
    }
}

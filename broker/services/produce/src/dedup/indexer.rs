//! Keeps the table of keys up to date from the applied log, at every member, so that a new leader has it. After a start it
//! also reads backwards, for as long as the windows are. Without a window it reads nothing.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::Node;
use raftmq_remoting::message::MessageView;
use raftmq_state::{store_timestamp_of, visit_records};
use raftmq_store::{EntryKind, StoredEntry};
use tokio::time::{Instant, sleep};

use super::{
    Dedup,
    identity::{hash_of_key, topic_of},
    table::Seen,
    window_ms,
};

/// Pause while there are new entries, which are still in memory after it, and while there are none.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// Entries of one step, and the bytes that are read at once.
const STEP_ENTRIES: u64 = 256;
const READ_BYTES: u64 = 4 << 20;
/// How long a new leader holds sends with a key while it still reads backwards. Then it goes by the keys that it has.
const LOOK_BACK_WAIT: Duration = Duration::from_secs(2);

/// Unit: ms, by topic.
type Windows = Arc<BTreeMap<String, u64>>;

struct Indexer {
    dedup: Arc<Dedup>,
    windows: Windows,
    /// The newest change of a topic that is in them.
    topic_change: Option<u64>,
    /// The entries that were read.
    read: Range<u64>,
    /// The topics for which earlier entries are still to be read.
    looks_back: Windows,
    /// The term in which this member leads, and since when.
    leads: Option<(u64, Instant)>,
    metrics_due: Instant,
}

/// What some entries hold.
#[derive(Default)]
struct Found {
    by_topic: BTreeMap<String, Vec<Seen>>,
    /// Store time of the first one. Unit: ms since 1970.
    first_ms: Option<u64>,
    /// Whether some are purged or damaged.
    has_gaps: bool,
}

impl Dedup {
    /// Runs for as long as the process does.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut role = self.node.consensus.role();
        let applied = self.node.machine.state().applied_index();
        let mut indexer = Indexer {
            dedup: Arc::clone(&self),
            windows: Windows::default(),
            topic_change: None,
            read: applied..applied,
            looks_back: Windows::default(),
            leads: None,
            metrics_due: Instant::now(),
        };
        indexer.follow_topics();
        indexer.looks_back = Arc::clone(&indexer.windows);
        loop {
            let term = role.borrow_and_update().serving_term();
            let Some(pause) = indexer.step(term).await else {
                return;
            };
            tokio::select! {
                biased;
                changed = role.changed() => if changed.is_err() { return },
                () = self.asked.notified() => {}
                () = sleep(pause) => {}
            }
        }
    }
}

impl Indexer {
    /// Reads all that is new, and a little of what is old. Returns the time until the next step; `None` if the process stops.
    async fn step(&mut self, term: Option<u64>) -> Option<Duration> {
        let dedup = Arc::clone(&self.dedup);
        let node = &dedup.node;
        let end = node.machine.state().applied_index();
        self.follow_topics();
        let keys_max = node.config().dedup_keys_max as usize;
        let is_busy = !self.windows.is_empty() && self.read.end < end;
        while is_busy && self.read.end < end {
            let from = self.read.end.max(node.machine.log().first_index()).min(end);
            let entries = from..end.min(from + STEP_ENTRIES);
            let found = find(node, entries.clone(), &self.windows).await?;
            let mut table = dedup.table();
            if found.has_gaps || from > self.read.end {
                table.forget_pending();
            }
            for (topic, messages) in &found.by_topic {
                table.add_newer(topic, messages, keys_max);
            }
            table.trim(node.clock.now_ms(), keys_max);
            self.read.end = entries.end;
        }
        self.read.end = end;
        if self.leads.map(|(term, _)| term) != term {
            self.leads = term.map(|term| (term, Instant::now()));
        }
        let may_decide = |(_, since): &(u64, Instant)| {
            self.looks_back.is_empty() || since.elapsed() >= LOOK_BACK_WAIT
        };
        dedup
            .table()
            .set_term(self.leads.filter(may_decide).map(|(term, _)| term));
        dedup.indexed.send_replace(end);
        self.report(keys_max);
        if !self.looks_back.is_empty() {
            let began = Instant::now();
            self.look_back(keys_max).await?;
            // It leaves half of a core and of the disk to others.
            return Some(began.elapsed());
        }
        Some(if is_busy {
            BUSY_PAUSE
        } else {
            node.until_tick(IDLE_PAUSE)
        })
    }

    async fn look_back(&mut self, keys_max: usize) -> Option<()> {
        let node = &self.dedup.node;
        let first = node.machine.log().first_index();
        let from = self.read.start.saturating_sub(STEP_ENTRIES).max(first);
        let found = find(node, from..self.read.start, &self.looks_back).await?;
        self.read.start = from;
        let now_ms = node.clock.now_ms();
        let since_ms = if from <= first {
            0
        } else {
            found.first_ms.unwrap_or(now_ms)
        };
        let mut table = self.dedup.table();
        for topic in self.looks_back.keys() {
            let messages = found.by_topic.get(topic).map_or(&[][..], Vec::as_slice);
            table.add_older(topic, messages, since_ms, keys_max);
        }
        let is_full = table.trim(now_ms, keys_max);
        let goes_on = |window_ms: u64| !is_full && since_ms > now_ms.saturating_sub(window_ms);
        Arc::make_mut(&mut self.looks_back).retain(|_, window_ms| goes_on(*window_ms));
        Some(())
    }

    fn follow_topics(&mut self) {
        let node = &self.dedup.node;
        let (newest, changed) = node
            .machine
            .topics_changed_after(self.topic_change.unwrap_or(0));
        let changed = match self.topic_change.replace(newest) {
            Some(_) if changed.as_ref().is_some_and(|names| names.is_empty()) => return,
            Some(_) => changed,
            None => None,
        };
        let windows = Arc::make_mut(&mut self.windows);
        {
            let state = node.machine.state();
            let topics: Vec<_> = match &changed {
                Some(names) => names.iter().filter_map(|name| state.topic(name)).collect(),
                None => state.topics.after("").collect(),
            };
            windows.retain(|name, _| changed.as_ref().is_some_and(|names| !names.contains(name)));
            let configs = topics.into_iter().map(|topic| &topic.config);
            windows.extend(
                configs
                    .filter_map(|config| Some((window_ms(config)?, config)))
                    .map(|(window_ms, config)| (config.topic_name.clone(), window_ms)),
            );
        }
        self.dedup.table().set_windows(windows, node.clock.now_ms());
    }

    fn report(&mut self, keys_max: usize) {
        if Instant::now() < self.metrics_due {
            return;
        }
        self.metrics_due = Instant::now() + IDLE_PAUSE / 2;
        let node = &self.dedup.node;
        let (now_ms, mut table) = (node.clock.now_ms(), self.dedup.table());
        table.trim(now_ms, keys_max);
        node.metrics.dedup.set_coverage(table.coverage(now_ms));
    }
}

/// Finds the keys of these topics in some entries; `None` if the process stops.
async fn find(node: &Arc<Node>, entries: Range<u64>, topics: &Windows) -> Option<Found> {
    let (log, topics) = (Arc::clone(node.machine.log()), Arc::clone(topics));
    let read = move || {
        let (mut found, mut next) = (Found::default(), entries.start);
        while next < entries.end {
            // A damaged entry must not hide the others.
            let read = log
                .read(next, entries.end, READ_BYTES)
                .or_else(|_| log.read(next, next + 1, 0));
            let read = read.unwrap_or_default();
            found.has_gaps |= read.is_empty();
            next += read.len().max(1) as u64;
            for entry in read.iter().filter(|entry| entry.kind == EntryKind::Normal) {
                found.take(entry, &topics);
            }
        }
        found
    };
    blocking(read).await.ok()
}

impl Found {
    fn take(&mut self, entry: &StoredEntry, topics: &BTreeMap<String, u64>) {
        let Ok(stored_ms) = store_timestamp_of(&entry.payload) else {
            return;
        };
        self.first_ms.get_or_insert(stored_ms);
        // It was applied, so it can be decoded.
        let _ = visit_records(&entry.payload, |position, record| {
            let Ok(message) = MessageView::new(record) else {
                return;
            };
            let topic = topic_of(&message);
            if topics.contains_key(topic)
                && let Some(hash) = hash_of_key(&message)
            {
                let seen = Seen {
                    hash,
                    address: entry.payload_physical() + position as u64,
                    stored_ms,
                };
                match self.by_topic.get_mut(topic) {
                    Some(messages) => messages.push(seen),
                    None => drop(self.by_topic.insert(topic.to_owned(), vec![seen])),
                }
            }
        });
    }
}

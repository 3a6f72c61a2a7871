//! Many searches in a row, within one time limit. Its methods block on the disk.

use std::{
    cell::Cell,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use raftmq_node::Node;
use raftmq_remoting::message::MessageRecord;
use raftmq_store::{StoreError, keys::KeyIndex};

use super::{
    MessageService,
    search::{Found, Search, look_up, scan, unindexed_start},
};

/// Most copies with one key in one topic.
const COPIES_MAX: usize = 512;

#[derive(Debug)]
pub(super) struct Finder {
    pub node: Arc<Node>,
    pub index: Option<Arc<KeyIndex>>,
    /// Whether the index had all applied entries when this was made.
    is_current: bool,
    deadline: Instant,
    is_partial: Cell<bool>,
}

impl MessageService {
    pub(super) async fn finder(&self, limit: Duration) -> Finder {
        let applied = self.node.machine.state().applied_index();
        Finder {
            node: Arc::clone(&self.node),
            is_current: self.keys.reach(applied).await,
            index: self.keys.index().cloned(),
            deadline: Instant::now() + limit,
            is_partial: Cell::new(false),
        }
    }
}

impl Finder {
    /// Begins a new time limit.
    pub(super) fn allow(&mut self, limit: Duration) {
        self.deadline = Instant::now() + limit;
    }

    /// Whether the time is up, which makes the result partial.
    pub(super) fn gives_up(&self) -> bool {
        let is_late = Instant::now() >= self.deadline;
        self.is_partial.set(self.is_partial.get() || is_late);
        is_late
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial.get()
    }

    /// Returns the messages of a topic with a key. Those that are older than the index are searched only from `old_from` on.
    pub(super) fn with_key(
        &self,
        (topic, key): (&str, &str),
        old_from: u64,
    ) -> Result<Vec<MessageRecord>, StoreError> {
        let node = &self.node;
        if node.machine.state().topic(topic).is_none() || self.gives_up() {
            return Ok(Vec::new());
        }
        let search = Search {
            topic: topic.to_owned(),
            key: key.to_owned(),
            is_tag: false,
            begin_ms: 0,
            end_ms: u64::MAX,
            messages_max: COPIES_MAX,
        };
        let (indexed, mut parts): (Range<u64>, _) = match &self.index {
            Some(index) => (index.addresses(), vec![look_up(node, index, &search)?]),
            None => (0..0, Vec::new()),
        };
        let newer = (!self.is_current || indexed.is_empty()).then_some(indexed.end..u64::MAX);
        let older = unindexed_start(node, &indexed).map(|end| old_from..end);
        for addresses in newer.into_iter().chain(older) {
            if !addresses.is_empty() {
                parts.push(scan(node, &search, &addresses, || self.gives_up())?);
            }
        }
        let is_cut = |part: &Found| part.is_partial || part.is_damaged || part.is_full(COPIES_MAX);
        self.is_partial
            .set(self.is_partial.get() || parts.iter().any(is_cut));
        let records = parts.iter().flat_map(|part| &part.messages);
        Ok(Vec::from_iter(
            records.filter_map(|(_, record)| without_body(record)),
        ))
    }
}

/// Decodes a message, and replaces its body by the checksum: a trace holds thousands of copies.
pub(super) fn without_body(record: &Bytes) -> Option<MessageRecord> {
    let message = MessageRecord::decode(record).ok()?;
    let crc = raftmq_remoting::message::body_crc(&message.body);
    Some(MessageRecord {
        body: Bytes::copy_from_slice(&crc.to_le_bytes()),
        ..message
    })
}

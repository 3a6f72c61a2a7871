//! The two ways to search for a key, both of which block on the disk: through the index, and by scanning queues.

use std::{cmp::Reverse, collections::BTreeSet, ops::Range};

use bytes::Bytes;
use raftmq_node::{
    Node,
    lookup::{find, first_from_address, patched},
};
use raftmq_remoting::{
    message::MessageView,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};
use raftmq_state::store_timestamp_of;
use raftmq_store::{CommitLog, EntryKind, StoreError, keys::KeyIndex};

use super::keys::{hash_of_copy, hash_of_key, hash_of_tag};

/// Most unindexed messages scanned for one request. Takes about half a second.
const SCAN_MESSAGES_MAX: usize = 300_000;
/// Most messages with the hash of the key that are read for one request. Those that do not match
/// stem from hash collisions or deleted topics.
const CANDIDATES_MAX: usize = 20_000;
/// Size limit of one result; a single longer message still fits. Unit: bytes.
pub(super) const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Units read at a time.
const STEP: u64 = 256;

/// A query for messages.
#[derive(Clone)]
pub(super) struct Search {
    pub topic: String,
    pub key: String,
    /// Whether the key is a tag. Otherwise both keys and unique keys are found.
    pub is_tag: bool,
    pub(crate) begin_ms: u64,
    /// End of the time range, inclusive.
    pub end_ms: u64,
    pub messages_max: usize,
}

impl Search {
    fn hash(&self) -> u32 {
        match self.is_tag {
            true => hash_of_tag(&self.topic, &self.key),
            false => hash_of_key(&self.topic, &self.key),
        }
    }

    fn wants(&self, message: &MessageView<'_>) -> bool {
        let key = Some(self.key.as_str());
        let has_key = || {
            let keys = message.property(PROPERTY_KEYS).unwrap_or_default();
            keys.split(' ').any(|word| word == self.key)
        };
        let time_ms = message.store_timestamp_ms();
        message.topic() == self.topic
            && (self.begin_ms..=self.end_ms).contains(&time_ms)
            && match self.is_tag {
                true => message.property(PROPERTY_TAGS) == key,
                false => message.property(PROPERTY_UNIQ_KEY) == key || has_key(),
            }
    }
}

/// The messages found, with their physical offsets.
#[derive(Default)]
pub(super) struct Found {
    pub messages: Vec<(u64, Bytes)>,
    /// Whether older messages were left unexamined.
    pub is_partial: bool,
    /// Whether messages were skipped because they are corrupt.
    pub is_damaged: bool,
}

impl Found {
    pub(super) fn add(&mut self, more: Self) {
        self.messages.extend(more.messages);
        self.is_partial |= more.is_partial;
        self.is_damaged |= more.is_damaged;
    }

    /// Whether a search for this many messages may have ended before it had all.
    pub(super) fn is_full(&self, messages_max: usize) -> bool {
        let bytes: usize = self.messages.iter().map(|(_, record)| record.len()).sum();
        self.messages.len() >= messages_max || bytes > ANSWER_BYTES_MAX
    }

    /// Keeps the newest messages that fit into a result.
    pub(super) fn keep(&mut self, messages_max: usize) {
        self.messages
            .sort_unstable_by_key(|(address, _)| Reverse(*address));
        // The index may have grown between the look-up and the scan.
        self.messages.dedup_by_key(|(address, _)| *address);
        let mut room = ANSWER_BYTES_MAX;
        let fits = self
            .messages
            .iter()
            .take(messages_max)
            .take_while(|(_, record)| {
                let left = room.checked_sub(record.len());
                room = left.unwrap_or(0);
                left.is_some()
            });
        let fits = fits.count().max(1);
        self.messages.truncate(fits.min(messages_max));
    }
}

/// Returns the physical offset before which there are messages that an index of these addresses lacks.
pub(super) fn unindexed_start(node: &Node, indexed: &Range<u64>) -> Option<u64> {
    let min = node.machine.log().min_physical();
    // After a purge, up to a segment of messages remains before the first Raft entry.
    let purged = (min < indexed.start).then_some(indexed.start);
    // Messages in packs are indexed apart.
    purged.max(node.machine.state().kept.has_packs().then_some(min))
}

/// Reads the candidates that the index has, newest first.
pub(super) fn look_up(node: &Node, index: &KeyIndex, search: &Search) -> Result<Found, StoreError> {
    let mut found = Found::default();
    let (mut looked, mut bytes) = (0, 0);
    let mut below = match search.end_ms < node.machine.last_store_timestamp_ms() {
        true => first_after(node, search.end_ms)?,
        false => u64::MAX,
    };
    loop {
        let addresses = index.before(search.hash(), below, search.begin_ms)?;
        let Some(last) = addresses.last() else {
            return Ok(found);
        };
        below = *last;
        for address in addresses {
            if found.messages.len() >= search.messages_max || bytes > ANSWER_BYTES_MAX {
                return Ok(found);
            }
            looked += 1;
            if looked > CANDIDATES_MAX {
                tracing::info!(topic = search.topic, "query by key stopped at its limit");
                found.is_partial = true;
                return Ok(found);
            }
            let record = match find(node, address) {
                Err(error) if error.is_corrupt() => {
                    found.is_damaged = true;
                    continue;
                }
                record => record?,
            };
            // Purged meanwhile, or never stored.
            let Some(record) = record else {
                continue;
            };
            let Ok(message) = MessageView::new(&record) else {
                continue;
            };
            if message.store_timestamp_ms() < search.begin_ms {
                return Ok(found);
            }
            if search.wants(&message) {
                bytes += record.len();
                found.messages.push((address, record));
            }
        }
    }
}

/// Reads the candidates that the index has in packs. Copies are not in the order of their messages, so it looks at all.
pub(super) fn look_up_copies(
    node: &Node,
    index: &KeyIndex,
    search: &Search,
) -> Result<Found, StoreError> {
    let (mut found, mut originals) = (Found::default(), BTreeSet::new());
    let (mut looked, mut below) = (0, u64::MAX);
    while !found.is_partial {
        let heads = index.before(hash_of_copy(search.hash()), below, 0)?;
        let Some(last) = heads.last() else { break };
        (below, looked) = (*last, looked + heads.len());
        found.is_partial = looked > CANDIDATES_MAX;
        for head in heads {
            match node.machine.log().read_bytes(head, size_of::<u64>()) {
                Ok(bytes) => originals.extend(
                    bytes
                        .first_chunk()
                        .map(|address| u64::from_le_bytes(*address)),
                ),
                // The pack is purged. If its messages are still needed, a later one has them.
                Err(StoreError::OutOfRange { .. }) => {}
                Err(error) if error.is_corrupt() => found.is_damaged = true,
                Err(error) => return Err(error),
            }
        }
    }
    for address in originals.into_iter().rev() {
        let record = match find(node, address) {
            Err(error) if error.is_corrupt() => {
                found.is_damaged = true;
                continue;
            }
            record => record?,
        };
        let is_wanted =
            |record: &Bytes| MessageView::new(record).is_ok_and(|message| search.wants(&message));
        found
            .messages
            .extend(record.filter(is_wanted).map(|record| (address, record)));
        if found.is_full(search.messages_max) {
            break;
        }
    }
    Ok(found)
}

/// Returns the physical offset of the first entry with messages stored after `time_ms`, assuming
/// that store times increase along the log.
fn first_after(node: &Node, time_ms: u64) -> Result<u64, StoreError> {
    let log = node.machine.log();
    let (mut low, mut high) = (log.first_index(), node.machine.state().applied_index());
    let end = high;
    while low < high {
        let middle = low + (high - low) / 2;
        match time_from(log, middle, high)? {
            Some((time, at)) if time <= time_ms => low = at + 1,
            _ => high = middle,
        }
    }
    for index in low..end {
        match log.read(index, index + 1, 0) {
            // Skip it: the messages after it are compared with the time anyway.
            Err(error) if error.is_corrupt() => {}
            read => {
                let first = read?.first().map(|entry| entry.physical_offset);
                return Ok(first.unwrap_or(u64::MAX));
            }
        }
    }
    Ok(u64::MAX)
}

/// Returns the store time and index of the first entry in `from..to` that contains commands.
fn time_from(log: &CommitLog, from: u64, to: u64) -> Result<Option<(u64, u64)>, StoreError> {
    for index in from..to {
        let entries = match log.read(index, index + 1, 0) {
            // Purged meanwhile, so older than anything left.
            Err(StoreError::OutOfRange { .. }) => return Ok(Some((0, index))),
            // The next entry will do as well.
            Err(error) if error.is_corrupt() => continue,
            read => read?,
        };
        let entry = entries
            .first()
            .filter(|entry| entry.kind == EntryKind::Normal);
        if let Some(time) = entry.and_then(|entry| store_timestamp_of(&entry.payload).ok()) {
            return Ok(Some((time, index)));
        }
    }
    Ok(None)
}

/// Searches a range of physical offsets without the index.
pub(super) fn scan(
    node: &Node,
    search: &Search,
    addresses: &Range<u64>,
    is_abandoned: impl Fn() -> bool,
) -> Result<Found, StoreError> {
    let queues: Vec<u32> = {
        let state = node.machine.state();
        let topic = state.topic(&search.topic);
        topic
            .map(|topic| topic.queues.iter().map(|queue| queue.number).collect())
            .unwrap_or_default()
    };
    let mut found = Found::default();
    let each = SCAN_MESSAGES_MAX / queues.len().max(1);
    for queue in queues {
        scan_queue(
            node,
            search,
            (queue, addresses, each.max(1)),
            &mut found,
            &is_abandoned,
        )?;
        found.keep(search.messages_max);
    }
    Ok(found)
}

/// Scans up to `looked_max` messages of a queue within the given range of physical offsets, newest first.
fn scan_queue(
    node: &Node,
    search: &Search,
    (queue, addresses, looked_max): (u32, &Range<u64>, usize),
    found: &mut Found,
    is_abandoned: impl Fn() -> bool,
) -> Result<(), StoreError> {
    let index = node.machine.index();
    let begin = index.offset_by_time(queue, search.begin_ms)?;
    let begin = begin.max(first_from_address(node, queue, addresses.start)?);
    let end = index.end_by_time(queue, search.end_ms)?;
    let mut end = end.min(first_from_address(node, queue, addresses.end)?);
    let (mut looked, mut taken) = (0, 0);
    while end > begin && taken < search.messages_max && !is_abandoned() {
        if looked >= looked_max {
            found.is_partial = true;
            return Ok(());
        }
        let next = end.saturating_sub(STEP).max(begin);
        let units = index.read(queue, next, (end - next) as usize)?;
        looked += units.len();
        for (at, unit) in units.iter().enumerate().rev() {
            let record = match node.machine.read_record(unit.physical_offset, unit.size) {
                // Purged meanwhile.
                Err(StoreError::OutOfRange { .. }) => continue,
                Err(error) if error.is_corrupt() => {
                    found.is_damaged = true;
                    continue;
                }
                record => record?,
            };
            let is_wanted = MessageView::new(&record).is_ok_and(|message| search.wants(&message));
            if is_wanted && taken < search.messages_max {
                let record = patched(&record, next + at as u64, unit.physical_offset);
                found.messages.push((unit.physical_offset, record));
                taken += 1;
            }
        }
        end = next;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_messages_that_fit_are_kept_and_one_in_any_case() {
        let kept = |sizes: &[usize], messages_max| {
            let messages = (1..).zip(sizes);
            let messages = messages.map(|(at, size)| (at, Bytes::from(vec![0_u8; *size])));
            let mut found = Found {
                messages: messages.collect(),
                ..Found::default()
            };
            found.keep(messages_max);
            let kept = found.messages.iter().map(|(at, _)| *at);
            kept.collect::<Vec<u64>>()
        };
        assert_eq!(kept(&[1, 1, 1], 2), [3, 2]);
        assert_eq!(kept(&[1, ANSWER_BYTES_MAX, 1], 9), [3]);
        assert_eq!(kept(&[1, ANSWER_BYTES_MAX + 1], 9), [2], "it is longer");
        assert_eq!(kept(&[1], 0), [0; 0]);
        assert_eq!(kept(&[], 9), [0; 0]);
    }
}

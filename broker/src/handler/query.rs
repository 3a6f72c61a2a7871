//! 12 QUERY_MESSAGE: messages of a topic by key, unique key or tag.
//!
//! Candidates come from the key index ([`raftmq_service::messages::keys`]), newest first, and are compared with the query. Messages that
//! are not indexed yet, or all if there is no index, are scanned from the newest on, up to a limit.

use std::{cmp::Reverse, ops::Range, sync::Arc};

use bytes::Bytes;
use raftmq_remoting::{
    RemotingCommand, ResponseCode,
    message::MessageView,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};
use raftmq_service::{
    messages::keys::{hash_of_key, hash_of_tag},
    node::disk_queue::DiskQueueError,
};
use raftmq_state::store_timestamp_of;
use raftmq_store::{CommitLog, EntryKind, StoreError, keys::KeyIndex};

use super::{
    Handled, Refusal, Request,
    message::{find, first_from_address, patched},
    offset::offset_at,
    success,
};
use crate::broker::Broker;

/// Most unindexed messages scanned for one request. Takes about half a second.
const SCAN_MESSAGES_MAX: usize = 300_000;
/// Most messages with the hash of the key that are read for one request. Those that do not match
/// stem from hash collisions or deleted topics.
const CANDIDATES_MAX: usize = 20_000;
/// Size limit of one response; a single longer message still fits. Unit: bytes.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Units read at a time.
const STEP: u64 = 256;

/// A query for messages.
#[derive(Clone)]
struct Search {
    topic: String,
    key: String,
    /// Whether the key is a tag: RocketMQ's `indexType` T. Its types K and U both find keys and unique keys.
    is_tag: bool,
    begin_ms: u64,
    /// End of the time range, inclusive.
    end_ms: u64,
    messages_max: usize,
}

impl Search {
    fn of(broker: &Broker, request: &Request) -> Result<Self, Refusal> {
        let fields = &request.command.ext_fields;
        let config = broker.config();
        let is_unique = fields
            .text("_UNIQUE_KEY_QUERY")
            .eq_ignore_ascii_case("true");
        let messages_max = match is_unique {
            true => config.query_unique_max as usize,
            false => usize::try_from(fields.required_i32("maxNum")?).unwrap_or(0),
        };
        // A time before 1970 counts as 0.
        let time = |key| {
            fields
                .required_i64(key)
                .map(|time| u64::try_from(time).unwrap_or(0))
        };
        Ok(Self {
            topic: fields.text("topic").to_owned(),
            key: fields.text("key").to_owned(),
            is_tag: !is_unique && fields.text("indexType") == "T",
            begin_ms: time("beginTimestamp")?,
            end_ms: time("endTimestamp")?,
            messages_max: messages_max.min(config.query_messages_max as usize),
        })
    }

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
struct Found {
    messages: Vec<(u64, Bytes)>,
    /// Whether older messages were left unexamined.
    is_partial: bool,
    /// Whether messages were skipped because they are corrupt.
    is_damaged: bool,
}

impl Found {
    /// Keeps the newest messages that fit into a response.
    fn keep(&mut self, messages_max: usize) {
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

/// Finds messages by key.
pub(super) async fn query(broker: &Arc<Broker>, request: &Request) -> Handled {
    let search = Search::of(broker, request)?;
    // The console, whose requests have no connection, asks only this broker.
    if request.context.channel.is_some() && is_asked_twice(broker) {
        let remark = "the leader has the same messages, and is asked under its own broker name";
        return Ok(nothing(request, remark));
    }
    request
        .context
        .reserve(&broker.metrics, ANSWER_BYTES_MAX)
        .await?;
    let applied = broker.machine.state().applied_index();
    let is_whole = broker.keys.reach(applied).await;
    let (mut found, indexed) = indexed(broker, &search).await?;
    // After a purge, up to a segment of messages remains before the first Raft entry.
    let is_purged = broker.machine.log().min_physical() < indexed.start;
    let older = is_purged.then_some(0..indexed.start);
    let newer = (!is_whole || indexed.is_empty()).then_some(indexed.end..u64::MAX);
    for addresses in [newer, older].into_iter().flatten() {
        let more = scanned(broker, request, &search, addresses).await?;
        found.messages.extend(more.messages);
        found.is_partial |= more.is_partial;
        found.is_damaged |= more.is_damaged;
    }
    found.keep(search.messages_max);
    let Some((newest, _)) = found.messages.first() else {
        let mut remark = "can not find message, maybe time range not correct".to_owned();
        if found.is_partial {
            remark.push_str(
                "; only the newest messages were searched, because the key index is incomplete",
            );
        }
        if found.is_damaged {
            remark.push_str("; some messages are damaged on this broker and were not searched");
        }
        return Ok(nothing(request, &remark));
    };
    let (time_ms, address) = match broker.keys.index().map(|index| index.newest()) {
        Some(newest) if newest.1 > 0 => newest,
        _ => (broker.machine.last_store_timestamp_ms(), *newest),
    };
    // Oldest first, as in RocketMQ.
    let records = found.messages.iter().rev().map(|(_, record)| &record[..]);
    let body: Vec<&[u8]> = records.collect();
    Ok(success(request)
        .with_body(Bytes::from(body.concat()))
        .with_ext("indexLastUpdateTimestamp", time_ms)
        .with_ext("indexLastUpdatePhyoffset", address))
}

/// Whether clients would show each message twice if this node answered: they ask every broker name
/// of a topic, and with `sendThroughFollowers` a follower has its own beside that of the leader.
fn is_asked_twice(broker: &Broker) -> bool {
    let role = broker.consensus().role();
    let role = role.borrow();
    broker.config().send_through_followers && !role.serving && role.leader.is_some()
}

fn nothing(request: &Request, remark: &str) -> RemotingCommand {
    Refusal::new(ResponseCode::QUERY_NOT_FOUND, remark)
        .response(&request.command)
        .with_ext("indexLastUpdateTimestamp", 0)
        .with_ext("indexLastUpdatePhyoffset", 0)
}

/// Searches the index. Also returns the range of physical offsets that it covers.
async fn indexed(broker: &Arc<Broker>, search: &Search) -> Result<(Found, Range<u64>), Refusal> {
    let Some(index) = broker.keys.index().cloned() else {
        return Ok((Found::default(), 0..0));
    };
    let known = index.addresses();
    let (reader, search) = (Arc::clone(broker), search.clone());
    let found = broker
        .node
        .cold_reads
        .run(move || look_up(&reader, &index, &search));
    match found.await? {
        Ok(found) => Ok((found, known)),
        Err(error) if error.is_corrupt() => {
            tracing::warn!(%error, "the key index is damaged; searching without it");
            Ok((Found::default(), 0..0))
        }
        Err(error) => Err(error.into()),
    }
}

fn look_up(broker: &Broker, index: &KeyIndex, search: &Search) -> Result<Found, StoreError> {
    let mut found = Found::default();
    let (mut looked, mut bytes) = (0, 0);
    let mut below = match search.end_ms < broker.machine.last_store_timestamp_ms() {
        true => first_after(broker, search.end_ms)?,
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
            let record = match find(broker, address) {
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

/// Returns the physical offset of the first entry with messages stored after `time_ms`, assuming
/// that store times increase along the log.
fn first_after(broker: &Broker, time_ms: u64) -> Result<u64, StoreError> {
    let log = broker.machine.log();
    let (mut low, mut high) = (log.first_index(), broker.machine.state().applied_index());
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

/// Scans the messages in this range of physical offsets.
async fn scanned(
    broker: &Arc<Broker>,
    request: &Request,
    search: &Search,
    addresses: Range<u64>,
) -> Result<Found, Refusal> {
    let (reader, client) = (Arc::clone(broker), request.context.channel.clone());
    let is_abandoned = move || client.as_ref().is_some_and(|client| client.is_closed());
    let search = search.clone();
    let work = move || scan(&reader, &search, &addresses, is_abandoned);
    match broker.searches.run(work).await {
        Err(DiskQueueError::Busy) => {
            broker.metrics.limit_reached("searches_max");
            let remark = "[OVERLOAD]too many searches for messages by key";
            Err(Refusal::new(ResponseCode::SYSTEM_BUSY, remark))
        }
        found => Ok(found??),
    }
}

fn scan(
    broker: &Broker,
    search: &Search,
    addresses: &Range<u64>,
    is_abandoned: impl Fn() -> bool,
) -> Result<Found, StoreError> {
    let queues: Vec<u32> = {
        let state = broker.machine.state();
        let topic = state.topic(&search.topic);
        topic
            .map(|topic| topic.queues.iter().map(|queue| queue.number).collect())
            .unwrap_or_default()
    };
    let mut found = Found::default();
    let each = SCAN_MESSAGES_MAX / queues.len().max(1);
    for queue in queues {
        scan_queue(
            broker,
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
    broker: &Broker,
    search: &Search,
    (queue, addresses, looked_max): (u32, &Range<u64>, usize),
    found: &mut Found,
    is_abandoned: impl Fn() -> bool,
) -> Result<(), StoreError> {
    let index = broker.machine.index();
    let time = |time_ms: u64| i64::try_from(time_ms).unwrap_or(i64::MAX);
    let begin = offset_at(broker, queue, time(search.begin_ms), false)?;
    let begin = begin.max(first_from_address(broker, queue, addresses.start)?);
    let end = offset_at(broker, queue, time(search.end_ms.saturating_add(1)), false)?;
    let mut end = end.min(first_from_address(broker, queue, addresses.end)?);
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
            let record = match broker.machine.read_record(unit.physical_offset, unit.size) {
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

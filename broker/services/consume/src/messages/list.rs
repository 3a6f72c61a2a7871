//! The newest messages of a topic, possibly only those with a tag, or whose body has a text.

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, Instant},
};

use raftmq_node::{
    access::{Authorized, Caller, Operation, Permission},
    error::Error,
    lookup::guarding_topic,
};
use raftmq_produce::dead_letters::Redriven;
use raftmq_remoting::{
    body::{ListedMessage, MessageList, MessageSelection},
    compression,
    message::MessageRecord,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS},
};
use raftmq_replica::{lag, machine::Machine};
use raftmq_store::{StoreError, index::IndexUnit};

use super::{MessageService, snippet::snippet};

/// Most messages in a list.
const LISTED_MAX: usize = 50;
/// A search of bodies ends at the first of these limits, and says where it can go on.
const EXAMINED_MAX: usize = 10_000;
const SEARCHED_BYTES_MAX: usize = 64 << 20;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How much of a decompressed body is searched. Unit: bytes.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Characters of a property in a list; a message may have 32 KiB of them.
const WORDS_CHARS: usize = 80;

/// Lists the newest messages of a selection.
#[derive(Debug)]
pub struct ListMessages<'a> {
    topic: &'a str,
    selection: MessageSelection,
}

impl<'a> ListMessages<'a> {
    pub fn new(topic: &'a str, selection: MessageSelection) -> Self {
        Self { topic, selection }
    }
}

impl Operation for ListMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::to_read(self.topic)]
    }
}

/// A queue id, a queue offset, and its unit.
type Place = (u32, u64, IndexUnit);

impl MessageService {
    pub async fn list(
        &self,
        request: Authorized<'_, ListMessages<'_>>,
    ) -> Result<MessageList, Error> {
        let (node, caller) = (Arc::clone(&self.node), request.caller().clone());
        let ListMessages { topic, selection } = request.into_inner();
        if node.machine.state().topic(topic).is_none() {
            return Err(Error::topic_not_found(topic));
        }
        let topic = topic.to_owned();
        let read = move || list(&node.machine, &caller, &topic, &selection);
        Ok(self.searches.run(read).await??)
    }
}

fn list(
    machine: &Machine,
    caller: &Caller,
    topic: &str,
    wanted: &MessageSelection,
) -> Result<MessageList, StoreError> {
    let is_search = !wanted.containing.is_empty() || !wanted.tag.is_empty();
    let most = if is_search { EXAMINED_MAX } else { LISTED_MAX };
    let (places, has_more) = newest(machine, topic, wanted, most)?;
    let (mut list, mut bytes, began) = (MessageList::default(), 0, Instant::now());
    let redriven = Redriven::of_topic(&machine.state(), topic);
    for (queue_id, queue_offset, unit) in &places {
        let read = read(machine, caller, unit);
        (list.examined, list.older) = (list.examined + 1, Some(unit.physical_offset));
        bytes += unit.size as usize;
        let has_tag =
            |message: &MessageRecord| message.properties.get(PROPERTY_TAGS) == Some(&wanted.tag);
        let mut is_wanted = wanted.tag.is_empty() || read.as_ref().is_ok_and(has_tag);
        if is_wanted && !wanted.containing.is_empty() {
            let plain = read.as_ref().ok().and_then(|message| {
                compression::plain_body(&message.body, message.sys_flag, BODY_BYTES_MAX)
            });
            bytes += plain.as_ref().map_or(0, |plain| {
                plain.bytes.len().saturating_sub(unit.size as usize)
            });
            is_wanted = plain.as_ref().is_some_and(|plain| {
                String::from_utf8_lossy(&plain.bytes).contains(&wanted.containing)
            });
            list.unsearched += u64::from(!is_wanted && plain.is_none_or(|plain| plain.is_cut));
        }
        if is_wanted {
            let mut row = read
                .as_ref()
                .map_or_else(|reason| unread(reason, unit), listed);
            (row.physical_offset, row.queue_id, row.queue_offset) =
                (unit.physical_offset, *queue_id, *queue_offset);
            row.is_redriven = redriven
                .get(queue_id)
                .is_some_and(|sent| sent.has(*queue_offset));
            list.messages.push(row);
        }
        if list.messages.len() >= LISTED_MAX
            || bytes >= SEARCHED_BYTES_MAX
            || began.elapsed() >= SEARCH_TIMEOUT
        {
            break;
        }
    }
    list.older = list
        .older
        .filter(|_| has_more || list.examined < places.len() as u64);
    Ok(list)
}

/// Returns the places of the newest selected messages, newest first, and whether there are older ones.
fn newest(
    machine: &Machine,
    topic: &str,
    wanted: &MessageSelection,
    most: usize,
) -> Result<(Vec<Place>, bool), StoreError> {
    let numbers: Vec<u32> = {
        let state = machine.state();
        let queues = state
            .topic(topic)
            .into_iter()
            .flat_map(|topic| &topic.queues);
        queues.map(|queue| queue.number).collect()
    };
    let (index, mut places, mut has_more) = (machine.index(), Vec::<Place>::new(), false);
    for (queue_id, number) in (0..).zip(numbers) {
        if wanted.queue_id.is_some_and(|only| only != queue_id) {
            continue;
        }
        let (mut min, mut end) = index.bounds(number);
        if let Some(from_ms) = wanted.from_ms {
            min = min.max(index.offset_by_time(number, from_ms)?);
        }
        if let Some(until_ms) = wanted.until_ms {
            end = end.min(index.end_by_time(number, until_ms)?);
        }
        if let Some(before) = wanted.before {
            end = end.min(lag::first_from(machine, number, before)?);
        }
        let mut from = end.saturating_sub(most as u64).max(min);
        if let Some((_, _, oldest)) = places.get(most - 1) {
            from = from.max(lag::first_from(machine, number, oldest.physical_offset)?.min(end));
        }
        has_more |= from > min;
        while from < end {
            let units = index.read(number, from, (end - from) as usize)?;
            places.extend((from..).zip(&units).map(|(at, unit)| (queue_id, at, *unit)));
            from = if units.is_empty() {
                end
            } else {
                from + units.len() as u64
            };
        }
        places.sort_by_key(|(_, _, unit)| Reverse(unit.physical_offset));
        has_more |= places.len() > most;
        places.truncate(most);
    }
    Ok((places, has_more))
}

/// The error is shown in place of the message.
fn read(
    machine: &Machine,
    caller: &Caller,
    unit: &IndexUnit,
) -> Result<MessageRecord, &'static str> {
    let record = machine.read_record(unit.physical_offset, unit.size).ok();
    let message = record.and_then(|record| MessageRecord::decode(&record).ok());
    let message = message.ok_or("cannot be read")?;
    let guard = guarding_topic(&message.topic, |name| message.properties.get(name));
    let may_read = caller.may(Permission::to_read(&guard));
    may_read.then_some(message).ok_or("access denied")
}

fn unread(reason: &str, unit: &IndexUnit) -> ListedMessage {
    let mut row = ListedMessage::default();
    (row.stored_ms, row.bytes) = (unit.store_timestamp_ms, unit.size.into());
    reason.clone_into(&mut row.snippet);
    row
}

/// Returns the row of a message. Decompresses the start of its body.
pub fn listed(message: &MessageRecord) -> ListedMessage {
    let property = |name| {
        let value = message.properties.get(name).unwrap_or_default();
        value.chars().take(WORDS_CHARS).collect()
    };
    let mut row = ListedMessage::default();
    (row.physical_offset, row.queue_id, row.queue_offset) = (
        message.physical_offset,
        message.queue_id,
        message.queue_offset,
    );
    (row.stored_ms, row.bytes) = (message.store_timestamp_ms, message.body.len() as u64);
    (row.keys, row.tag) = (property(PROPERTY_KEYS), property(PROPERTY_TAGS));
    message
        .origin_topic()
        .unwrap_or_default()
        .clone_into(&mut row.origin_topic);
    (row.snippet, row.reconsume_times) = (snippet(message), message.reconsume_times);
    row
}

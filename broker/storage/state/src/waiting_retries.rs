//! Counts the retries of each group that wait in the delay levels, from feature level 9 on. They are lag, although
//! they are not in the retry topic yet.

use std::collections::BTreeMap;

use bytes::BufMut;
use raftmq_remoting::{
    message::MessageView,
    name::{self, SCHEDULE_TOPIC},
    properties::PROPERTY_REAL_TOPIC,
};

use crate::{
    checkpoint::parts::{read_map, read_non_empty},
    codec::{DecodeError, Reader, put_length, put_text},
    command_body::read_append,
    limits::SCHEDULE_LEVELS_MAX,
};

/// The retries of one group in one level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Waiting {
    count: u64,
    /// Queue offset of the newest. The count is only as right as deliveries are complete, and ends with this one.
    last_offset: u64,
}

/// By delay level and group. No level is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct WaitingRetries(BTreeMap<u32, BTreeMap<String, Waiting>>);

impl WaitingRetries {
    pub(crate) fn of_group(&self, group: &str) -> u64 {
        let levels = self.0.values().filter_map(|groups| groups.get(group));
        levels.map(|waiting| waiting.count).sum()
    }

    /// Counts the message of an `Append` that got this queue offset, if it is a retry that waits.
    #[inline]
    pub(crate) fn note_stored(&mut self, body: &[u8], queue_offset: u64) {
        // The hash of a tag has 32 bits; a message that waits has its due time instead.
        if let Ok((tags_code, record)) = read_append(body)
            && tags_code > i64::from(i32::MAX)
        {
            self.note_delayed(record, queue_offset);
        }
    }

    fn note_delayed(&mut self, record: &[u8], queue_offset: u64) {
        if let Ok(view) = MessageView::new(record)
            && view.topic() == SCHEDULE_TOPIC
            && (view.queue_id() as usize) < SCHEDULE_LEVELS_MAX
            && let Some(topic) = view.property(PROPERTY_REAL_TOPIC)
            && let Some(group) = name::group_of_retry_topic(topic)
        {
            let groups = self.0.entry(view.queue_id() + 1).or_default();
            let waiting = groups.entry(group.to_owned()).or_default();
            waiting.count += 1;
            waiting.last_offset = queue_offset;
        }
    }

    pub(crate) fn note_delivered(&mut self, level: u32, record: &[u8]) {
        if let Some(groups) = self.0.get_mut(&level)
            && let Ok(view) = MessageView::new(record)
            && let Some(group) = name::group_of_retry_topic(view.topic())
            && let Some(waiting) = groups.get_mut(group)
        {
            waiting.count = waiting.count.saturating_sub(1).max(1);
        }
    }

    /// Forgets the groups whose retries all lie before `next`.
    pub(crate) fn note_progress(&mut self, level: u32, next: u64) {
        if let Some(groups) = self.0.get_mut(&level) {
            groups.retain(|_, waiting| waiting.last_offset >= next);
            if groups.is_empty() {
                self.0.remove(&level);
            }
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_length(out, self.0.len());
        for (level, groups) in &self.0 {
            out.put_u32_le(*level);
            put_length(out, groups.len());
            for (group, waiting) in groups {
                put_text(out, group);
                out.put_u64_le(waiting.count);
                out.put_u64_le(waiting.last_offset);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let group = |reader: &mut Reader<'_>| {
            let group = reader.text()?.to_owned();
            let (count, last_offset) = (reader.u64()?, reader.u64()?);
            Ok((group, Waiting { count, last_offset }))
        };
        let level = |reader: &mut Reader<'_>| Ok((reader.u32()?, read_non_empty(reader, group)?));
        read_map(reader, SCHEDULE_LEVELS_MAX, level).map(Self)
    }
}

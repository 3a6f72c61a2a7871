//! The table of lite topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use bytes::BufMut;
use raftmq_remoting::body::TopicConfig;

use super::{WILDCARD, is_child, is_parent, queue_name};
use crate::{
    checkpoint::parts::read_map,
    codec::{DecodeError, Reader, put_length, put_text},
    limits::LITE_TOPICS_MAX,
    topic::QueueState,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiteTopic {
    pub queue: QueueState,
    /// Store time of its last message. Unit: ms since 1970.
    pub stored_ms: u64,
}

/// All lite topics, by [`queue_name`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiteTopics {
    pub(super) topics: BTreeMap<Arc<str>, LiteTopic>,
    /// Derived from the configurations, so that a broker without parent topics spends nothing on them.
    pub(crate) parents: BTreeSet<String>,
}

impl LiteTopics {
    pub fn get(&self, name: &str) -> Option<&LiteTopic> {
        self.topics.get(name)
    }

    pub fn count(&self) -> usize {
        self.topics.len()
    }

    /// The topics that can have lite topics, sorted.
    pub fn parents(&self) -> impl Iterator<Item = &str> {
        self.parents.iter().map(String::as_str)
    }

    /// The lite topics after this name, sorted. The empty name comes before all of them.
    pub fn after<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a LiteTopic)> + use<'a> {
        self.topics
            .range::<str, _>((Bound::Excluded(name), Bound::Unbounded))
    }

    /// The lite topics of a parent, sorted.
    pub fn of_parent<'a>(
        &'a self,
        parent: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a LiteTopic)> {
        let from = self.after(&queue_name(parent, WILDCARD));
        from.take_while(move |(name, _)| is_child(name, parent))
    }

    /// Notes whether a topic is a parent.
    pub(crate) fn configure(&mut self, topic: &TopicConfig) {
        match is_parent(topic) {
            true => self.parents.insert(topic.topic_name.clone()),
            false => self.parents.remove(&topic.topic_name),
        };
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_length(out, self.topics.len());
        for (name, topic) in &self.topics {
            put_text(out, name);
            out.put_u32_le(topic.queue.number);
            out.put_u64_le(topic.queue.next_offset);
            out.put_u64_le(topic.stored_ms);
        }
    }

    pub(crate) fn read(&mut self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        self.topics = read_map(reader, LITE_TOPICS_MAX, |reader| {
            let name = Arc::from(reader.text()?);
            let queue = QueueState {
                number: reader.u32()?,
                next_offset: reader.u64()?,
            };
            let stored_ms = reader.u64()?;
            Ok((name, LiteTopic { queue, stored_ms }))
        })?;
        Ok(())
    }
}

//! Which client wants which lite topics, and which of those have messages for it.
//!
//! The latter is kept up to date with every message and acknowledgement, so that a pop never looks at idle lite topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::BufMut;

use super::{LiteTopics, WILDCARD, queue_name, split, take_children};
use crate::{
    checkpoint::parts::{read_map, read_non_empty},
    codec::{DecodeError, Reader, put_length, put_text},
    consumer_offset::ConsumerOffsets,
    limits::LITE_SUBSCRIPTIONS_MAX,
};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberId {
    pub group: String,
    pub parent: String,
    /// Empty for a wildcard group, whose clients share one subscription.
    pub client_id: String,
}

impl SubscriberId {
    /// The number that its pops watch in place of a queue number. If two are equal, a pop merely wakes in vain.
    pub fn signal(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.group.as_bytes());
        hasher.update(self.client_id.as_bytes());
        hasher.finalize()
    }

    pub(super) fn write(&self, out: &mut impl BufMut) {
        for text in [&self.group, &self.parent, &self.client_id] {
            put_text(out, text);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            group: reader.text()?.to_owned(),
            parent: reader.text()?.to_owned(),
            client_id: reader.text()?.to_owned(),
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscriber {
    /// The lite topics that it subscribes to. They need not exist.
    pub topics: BTreeSet<String>,
    /// Those that another client of an exclusive group has taken, until this one stops listing them.
    pub evicted: BTreeSet<String>,
    /// Queue names of the subscribed lite topics with unacknowledged messages. Derived.
    pub unfinished: BTreeSet<Arc<str>>,
}

/// The subscriptions of all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscriptions {
    /// Each has a subscription or an eviction.
    subscribers: BTreeMap<Arc<SubscriberId>, Subscriber>,
    /// The subscribers of each queue name, never none. Derived.
    by_name: BTreeMap<String, BTreeSet<Arc<SubscriberId>>>,
    count: usize,
}

/// What tells whether a group has finished a lite topic.
pub(crate) type Progress<'a> = (&'a LiteTopics, &'a ConsumerOffsets);

impl Subscriptions {
    pub fn get(&self, id: &SubscriberId) -> Option<&Subscriber> {
        self.subscribers.get(id)
    }

    /// All subscribers, sorted.
    pub fn ids(&self) -> impl Iterator<Item = &Arc<SubscriberId>> {
        self.subscribers.keys()
    }

    /// Number of subscriptions and evictions.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Those that subscribe to exactly this queue name.
    pub fn to<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<SubscriberId>> + use<'a> {
        self.by_name.get(name).into_iter().flatten()
    }

    /// Those that get the messages of a lite topic, by its queue name or by a wildcard.
    pub fn readers<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<SubscriberId>> + use<'a> {
        self.to(name).chain(self.to(wildcard_of(name)))
    }

    /// Whether a subscriber has not finished this lite topic.
    pub fn is_awaited(&self, name: &str) -> bool {
        let mut readers = self.readers(name).filter_map(|id| self.get(id));
        readers.any(|reader| reader.unfinished.contains(name))
    }

    pub(super) fn add(
        &mut self,
        id: &Arc<SubscriberId>,
        lite_topic: &str,
        (topics, offsets): Progress<'_>,
    ) {
        self.remove(id, lite_topic);
        let known = self.subscribers.get_key_value(id);
        let id = Arc::clone(known.map_or(id, |(shared, _)| shared));
        let name = queue_name(&id.parent, lite_topic);
        let subscriber = self.subscribers.entry(Arc::clone(&id)).or_default();
        subscriber.topics.insert(lite_topic.to_owned());
        let all = topics
            .of_parent(&id.parent)
            .take_while(|_| lite_topic == WILDCARD);
        for (name, topic) in all.chain(topics.topics.get_key_value(name.as_str())) {
            if offsets.get(&id.group, name, 0).unwrap_or(0) < topic.queue.next_offset {
                subscriber.unfinished.insert(Arc::clone(name));
            }
        }
        self.by_name.entry(name).or_default().insert(id);
        self.count += 1;
    }

    pub(super) fn evict(&mut self, id: &Arc<SubscriberId>, lite_topic: &str) {
        self.remove(id, lite_topic);
        let subscriber = self.subscribers.entry(Arc::clone(id)).or_default();
        subscriber.evicted.insert(lite_topic.to_owned());
        self.count += 1;
    }

    /// Removes a subscription or an eviction. Returns whether it was a subscription.
    pub(super) fn remove(&mut self, id: &SubscriberId, lite_topic: &str) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(id) else {
            return false;
        };
        let name = queue_name(&id.parent, lite_topic);
        let was_subscribed = subscriber.topics.remove(lite_topic);
        self.count -= usize::from(was_subscribed || subscriber.evicted.remove(lite_topic));
        subscriber.unfinished.remove(name.as_str());
        if subscriber.topics.is_empty() && subscriber.evicted.is_empty() {
            self.subscribers.remove(id);
        }
        if let Some(ids) = self.by_name.get_mut(&name)
            && ids.remove(id)
            && ids.is_empty()
        {
            self.by_name.remove(&name);
        }
        was_subscribed
    }

    /// Removes the subscribers of a parent, whole: looking up each subscription would take many times as long.
    pub(super) fn remove_parent(&mut self, parent: &str) {
        let removed = self.subscribers.extract_if(.., |id, _| id.parent == parent);
        for (_, gone) in removed {
            self.count -= gone.topics.len() + gone.evicted.len();
        }
        take_children(&mut self.by_name, parent);
    }

    pub(crate) fn remove_all(&mut self, is_meant: impl Fn(&SubscriberId) -> bool) {
        let meant = self.subscribers.iter().filter(|(id, _)| is_meant(id));
        let pairs = meant.flat_map(|(id, subscriber)| {
            let names = subscriber.topics.union(&subscriber.evicted);
            names.map(move |name| (Arc::clone(id), name.clone()))
        });
        for (id, lite_topic) in pairs.collect::<Vec<_>>() {
            self.remove(&id, &lite_topic);
        }
    }

    /// Follows a change of a lite topic, or of one group's place in it. Signals those who have not finished it.
    pub(super) fn refresh(
        &mut self,
        name: &str,
        group: Option<&str>,
        (topics, offsets): Progress<'_>,
        signals: &mut Vec<u32>,
    ) {
        let Some((shared, topic)) = topics.topics.get_key_value(name) else {
            return;
        };
        let readers = [name, wildcard_of(name)].map(|name| self.by_name.get(name));
        let readers = readers.into_iter().flatten().flatten();
        for id in readers.filter(|id| group.is_none_or(|group| group == id.group)) {
            let Some(subscriber) = self.subscribers.get_mut(id) else {
                continue;
            };
            if offsets.get(&id.group, name, 0).unwrap_or(0) < topic.queue.next_offset {
                subscriber.unfinished.insert(Arc::clone(shared));
                signals.push(id.signal());
            } else {
                subscriber.unfinished.remove(name);
            }
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_length(out, self.subscribers.len());
        for (id, subscriber) in &self.subscribers {
            id.write(out);
            put_length(out, subscriber.topics.len() + subscriber.evicted.len());
            for name in subscriber.topics.union(&subscriber.evicted) {
                put_text(out, name);
                out.put_u8(u8::from(subscriber.evicted.contains(name)));
            }
        }
    }

    pub(crate) fn read(
        reader: &mut Reader<'_>,
        progress: Progress<'_>,
    ) -> Result<Self, DecodeError> {
        let stored = read_map(reader, LITE_SUBSCRIPTIONS_MAX, |reader| {
            let id = Arc::new(SubscriberId::read(reader)?);
            let names = read_non_empty(reader, |reader| {
                Ok((reader.text()?, reader.bool("is_evicted")?))
            })?;
            Ok((id, names))
        })?;
        let mut table = Self::default();
        for (id, names) in stored {
            for (name, is_evicted) in names {
                match is_evicted {
                    true => table.evict(&id, name),
                    false => table.add(&id, name, progress),
                }
            }
        }
        Ok(table)
    }
}

/// The queue name of the wildcard that covers this one.
fn wildcard_of(name: &str) -> &str {
    split(name)
        .and_then(|(_, own)| name.strip_suffix(own))
        .unwrap_or_default()
}

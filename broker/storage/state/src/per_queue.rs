//! A map from (group, topic, queue_id) to a value, with lookup by borrowed names. For consumer offsets, queue locks and
//! popped messages.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::lite::{PREFIX, PREFIX_END, take_children};

/// Values by group, then topic, then queue_id. Inner maps are never empty, so that equal contents have equal encodings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PerQueue<V> {
    groups: BTreeMap<String, Topics<V>>,
    len: usize,
}

impl<V> Default for PerQueue<V> {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            len: 0,
        }
    }
}

/// Values of one group, by topic and queue_id.
pub(crate) type Topics<V> = BTreeMap<String, BTreeMap<u32, V>>;

/// The topics after this name, without the lite topics, which cost nothing however many there are.
fn listed<'a, V>(
    topics: &'a Topics<V>,
    after: &str,
) -> impl Iterator<Item = (&'a String, &'a BTreeMap<u32, V>)> + use<'a, V> {
    let from = |bound: Bound<&str>| topics.range::<str, _>((bound, Bound::Unbounded));
    let before = from(Bound::Excluded(after)).take_while(|(topic, _)| topic.as_str() < PREFIX);
    before.chain(from(match after < PREFIX_END {
        true => Bound::Included(PREFIX_END),
        false => Bound::Excluded(after),
    }))
}

impl<V> PerQueue<V> {
    /// Creates the map from a checkpoint; no inner map may be empty.
    pub(crate) fn restored(groups: BTreeMap<String, Topics<V>>) -> Self {
        let len = groups
            .values()
            .flat_map(BTreeMap::values)
            .map(BTreeMap::len)
            .sum();
        Self { groups, len }
    }

    /// The nested maps, for a checkpoint.
    pub(crate) fn nested(&self) -> &BTreeMap<String, Topics<V>> {
        &self.groups
    }

    pub(crate) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<&V> {
        self.groups.get(group)?.get(topic)?.get(&queue_id)
    }

    pub(crate) fn get_mut(&mut self, group: &str, topic: &str, queue_id: u32) -> Option<&mut V> {
        self.groups
            .get_mut(group)?
            .get_mut(topic)?
            .get_mut(&queue_id)
    }

    pub(crate) fn insert(&mut self, group: &str, topic: &str, queue_id: u32, value: V) {
        let queues = match self
            .groups
            .get_mut(group)
            .and_then(|topics| topics.get_mut(topic))
        {
            Some(queues) => queues,
            None => self
                .groups
                .entry(group.to_owned())
                .or_default()
                .entry(topic.to_owned())
                .or_default(),
        };
        if queues.insert(queue_id, value).is_none() {
            self.len += 1;
        }
    }

    pub(crate) fn remove(&mut self, group: &str, topic: &str, queue_id: u32) {
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        let Some(queues) = topics.get_mut(topic) else {
            return;
        };
        if queues.remove(&queue_id).is_some() {
            self.len -= 1;
        }
        if queues.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    pub(crate) fn remove_group(&mut self, group: &str) {
        let removed = self.groups.remove(group).unwrap_or_default();
        self.len -= removed.values().map(BTreeMap::len).sum::<usize>();
    }

    /// Removes the values of a group in one topic.
    pub(crate) fn remove_pair(&mut self, group: &str, topic: &str) {
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        self.len -= topics.remove(topic).map_or(0, |queues| queues.len());
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&V) -> bool) {
        self.groups.retain(|_, topics| {
            topics.retain(|_, queues| {
                self.len -= queues.len();
                queues.retain(|_, value| is_kept(value));
                self.len += queues.len();
                !queues.is_empty()
            });
            !topics.is_empty()
        });
    }

    pub(crate) fn remove_topic(&mut self, topic: &str) {
        let len = &mut self.len;
        self.groups.retain(|_, topics| {
            *len -= topics.remove(topic).map_or(0, |queues| queues.len());
            !topics.is_empty()
        });
    }

    pub(crate) fn remove_lite_topics(&mut self, parent: &str) {
        self.groups.retain(|_, topics| {
            let removed = take_children(topics, parent);
            self.len -= removed.values().map(BTreeMap::len).sum::<usize>();
            !topics.is_empty()
        });
    }

    /// Number of values, that is of (group, topic, queue_id) triples.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// All values with their keys, sorted by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str, u32, &V)> {
        self.groups.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, queues)| {
                queues.iter().map(move |(queue_id, value)| {
                    (group.as_str(), topic.as_str(), *queue_id, value)
                })
            })
        })
    }

    /// The values of each (group, topic) after these names, sorted. Empty names come before all of them.
    pub(crate) fn after<'a>(
        &'a self,
        group: &str,
        topic: &str,
    ) -> impl Iterator<Item = (&'a str, &'a str, &'a BTreeMap<u32, V>)> + use<'a, V> {
        let own = self.groups.get_key_value(group);
        let own = own.map(|(group, topics)| (group, listed(topics, topic)));
        let own = own.into_iter().flat_map(|(group, topics)| {
            topics.map(move |(topic, queues)| (group.as_str(), topic.as_str(), queues))
        });
        let behind = (Bound::Excluded(group), Bound::Unbounded);
        let others = self.groups.range::<str, _>(behind);
        own.chain(others.flat_map(|(group, topics)| {
            let topics = listed(topics, "");
            topics.map(move |(topic, queues)| (group.as_str(), topic.as_str(), queues))
        }))
    }

    /// Topics in which a group has values, sorted.
    pub(crate) fn topics_of_group(&self, group: &str) -> impl Iterator<Item = &str> {
        let topics = self.groups.get(group).into_iter();
        topics
            .flat_map(|topics| listed(topics, ""))
            .map(|(topic, _)| topic.as_str())
    }

    /// All values of a group with their topic and queue_id, sorted.
    pub(crate) fn of_group(&self, group: &str) -> impl Iterator<Item = (&str, u32, &V)> {
        self.groups
            .get(group)
            .into_iter()
            .flat_map(|topics| listed(topics, ""))
            .flat_map(|(topic, queues)| {
                queues
                    .iter()
                    .map(move |(queue_id, value)| (topic.as_str(), *queue_id, value))
            })
    }

    pub(crate) fn groups_of_topic(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.groups
            .iter()
            .filter(move |(_, topics)| topics.contains_key(topic))
            .map(|(group, _)| group.as_str())
    }
}

//! Finds the copies of the messages with a key, and tells which belong together. Keys and unique keys repeat.

use raftmq_node::lookup::{find, real_topic};
use raftmq_remoting::{
    message::MessageRecord,
    message_id,
    name::{
        self, SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC,
    },
    properties::{
        PROPERTY_KEYS, PROPERTY_ORIGIN_GROUP, PROPERTY_ORIGIN_MESSAGE_ID, PROPERTY_REAL_TOPIC,
        PROPERTY_RETRY_TOPIC, PROPERTY_UNIQ_KEY,
    },
};
use raftmq_store::StoreError;

use super::{Subject, id_of};
use crate::messages::finder::{Finder, without_body};

const WAITING_TOPICS: [&str; 4] = [
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    TRANSACTION_HALF_TOPIC,
    TRANSACTION_CHECK_MAX_TOPIC,
];

/// The copies of one message that the log still has, oldest first. There is at least one.
#[derive(Debug, Default)]
pub(super) struct Life {
    /// On its way from the producer into its topic.
    pub own: Vec<MessageRecord>,
    /// Retries and dead letters, each with its group.
    pub returned: Vec<(String, MessageRecord)>,
}

pub(super) fn is_waiting(copy: &MessageRecord) -> bool {
    WAITING_TOPICS.contains(&copy.topic.as_str())
}

/// Returns the topic in which a copy is, or for which it waits.
pub(super) fn destination(copy: &MessageRecord) -> &str {
    real_topic(&copy.topic, copy.properties.get(PROPERTY_REAL_TOPIC))
}

impl Life {
    pub(super) fn first(&self) -> &MessageRecord {
        self.own.first().unwrap_or_else(|| &self.returned[0].1)
    }

    /// Returns the copy in its topic.
    pub(super) fn stored(&self) -> Option<&MessageRecord> {
        self.own.last().filter(|last| !is_waiting(last))
    }

    /// Returns the copy in its topic, and those that a group has caused.
    pub(super) fn copies_of(&self, group: &str) -> Vec<&MessageRecord> {
        let returned = self.returned.iter().filter(|(of, _)| of == group);
        let returned = returned.map(|(_, copy)| copy);
        self.stored().into_iter().chain(returned).collect()
    }

    fn all(&self) -> impl Iterator<Item = &MessageRecord> {
        let returned = self.returned.iter().map(|(_, copy)| copy);
        self.own.iter().chain(returned)
    }

    fn has_content_of(&self, copy: &MessageRecord) -> bool {
        let first = self.first();
        first.body == copy.body && unique_key(first) == unique_key(copy)
    }

    fn is_born_with(&self, copy: &MessageRecord) -> bool {
        let birth = |copy: &MessageRecord| (copy.born_timestamp_ms, copy.born_host);
        self.has_content_of(copy) && self.all().any(|known| birth(known) == birth(copy))
    }

    /// Whether a retry names one of these copies as its origin, or the same origin as one of them.
    fn is_named_by(&self, copy: &MessageRecord) -> bool {
        let Some(id) = origin_id(copy) else {
            return false;
        };
        let is_named = |known: &MessageRecord| id_of(known) == id || origin_id(known) == Some(id);
        self.has_content_of(copy) && self.all().any(is_named)
    }
}

fn unique_key(copy: &MessageRecord) -> Option<&str> {
    copy.properties.get(PROPERTY_UNIQ_KEY)
}

fn origin_id(copy: &MessageRecord) -> Option<&str> {
    copy.properties.get(PROPERTY_ORIGIN_MESSAGE_ID)
}

/// Returns the lives of the messages with the key or the id, oldest first.
pub(super) fn lives(finder: &mut Finder, subject: &Subject) -> Result<Vec<Life>, StoreError> {
    let Some(named) = by_id(finder, subject)? else {
        return Ok(sorted(subject, search(finder, subject, &subject.key)?));
    };
    let keys = named.properties.get(PROPERTY_KEYS).unwrap_or_default();
    let mut copies = match unique_key(&named).or(keys.split_whitespace().next()) {
        Some(key) => search(finder, subject, key)?,
        None => Vec::new(),
    };
    let address = named.physical_offset;
    copies.push(named);
    let mut lives = sorted(subject, copies);
    lives.retain(|life| life.all().any(|copy| copy.physical_offset == address));
    Ok(lives)
}

fn by_id(finder: &Finder, subject: &Subject) -> Result<Option<MessageRecord>, StoreError> {
    let Ok((host, address)) = message_id::decode(&subject.key) else {
        return Ok(None);
    };
    let found = find(&finder.node, address)?.and_then(|record| without_body(&record));
    Ok(found.filter(|message| message.store_host == host))
}

fn search(finder: &Finder, subject: &Subject, key: &str) -> Result<Vec<MessageRecord>, StoreError> {
    let topic = subject.topic.as_str();
    // The part of the log before the index takes long to search. It is skipped if the index knows the message.
    let mut copies = finder.with_key((topic, key), u64::MAX)?;
    if copies.is_empty() {
        copies = finder.with_key((topic, key), 0)?;
    }
    let first = copies.iter().map(|copy| copy.physical_offset).min();
    let of_groups = subject.groups.iter().flat_map(|group| {
        [
            name::dlq_topic(group),
            name::retry_topic(group),
            name::pop_retry_topic_v1(topic, group),
            name::pop_retry_topic_v2(topic, group),
        ]
    });
    for place in WAITING_TOPICS
        .map(str::to_owned)
        .into_iter()
        .chain(of_groups)
    {
        copies.extend(finder.with_key((&place, key), first.unwrap_or(0))?);
    }
    Ok(copies)
}

/// Returns the group whose retry or dead letter of the subject's topic this is.
fn group_of<'a>(subject: &'a Subject, copy: &MessageRecord) -> Option<&'a String> {
    let (place, property) = (destination(copy), |name| copy.properties.get(name));
    let popper =
        property(PROPERTY_ORIGIN_GROUP).filter(|_| property(PROPERTY_RETRY_TOPIC).is_none());
    let is_of = |group: &&String| {
        let is_popped = name::popped_topic(place, group) == Some(&subject.topic);
        let is_returned = place == name::retry_topic(group) || place == name::dlq_topic(group);
        is_popped && popper.is_none_or(|popper| popper == *group)
            || is_returned
                && copy
                    .origin_topic()
                    .is_none_or(|origin| origin == subject.topic)
    };
    subject.groups.iter().find(is_of)
}

fn sorted(subject: &Subject, mut copies: Vec<MessageRecord>) -> Vec<Life> {
    copies.sort_by_key(|copy| copy.physical_offset);
    copies.dedup_by_key(|copy| copy.physical_offset);
    let mut lives: Vec<Life> = Vec::new();
    for copy in copies {
        let (group, found) = if destination(&copy) == subject.topic {
            let is_on_its_way = |life: &Life| life.own.last().is_some_and(is_waiting);
            let mut earlier = lives.iter();
            (
                None,
                earlier.position(|life| is_on_its_way(life) && life.is_born_with(&copy)),
            )
        } else if let Some(group) = group_of(subject, &copy) {
            // A client that sends a retry itself gives it a new time of birth, and names the unique key as its origin.
            let tests = [Life::is_named_by, Life::is_born_with, Life::has_content_of];
            let by = |test: fn(&Life, &MessageRecord) -> bool| {
                lives.iter().rposition(|life| test(life, &copy))
            };
            (Some(group), tests.into_iter().find_map(by))
        } else {
            continue;
        };
        if found.is_none() && group.is_some() && copy.origin_topic().is_none() {
            // Nothing says that it stems from this topic.
            continue;
        }
        let at = found.unwrap_or_else(|| {
            lives.push(Life::default());
            lives.len() - 1
        });
        match group {
            Some(group) => lives[at].returned.push((group.clone(), copy)),
            None => lives[at].own.push(copy),
        }
    }
    lives
}

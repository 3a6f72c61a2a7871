//! The messages that a topic still has, so that `--append` does not send them again.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
};

use raftmq_remoting::{
    message::MessageRecord,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};

/// How many there are of each.
#[derive(Debug, Default)]
pub(super) struct Present {
    hashers: [RandomState; 2],
    counts: HashMap<[u64; 2], u32>,
}

impl Present {
    /// Without a unique key, only its time of birth tells a message from another with the same content.
    fn identity(&self, message: &MessageRecord) -> [u64; 2] {
        let names = [PROPERTY_UNIQ_KEY, PROPERTY_KEYS, PROPERTY_TAGS]
            .map(|name| message.properties.get(name));
        let born_ms = names[0].is_none().then_some(message.born_timestamp_ms);
        let hashers = self.hashers.each_ref();
        hashers.map(|hasher| hasher.hash_one((names, born_ms, &message.body[..])))
    }

    pub(super) fn add(&mut self, message: &MessageRecord) {
        *self.counts.entry(self.identity(message)).or_default() += 1;
    }

    /// Returns whether the topic has this message. Each of its messages stands for one of the archive only.
    pub(super) fn take(&mut self, message: &MessageRecord) -> bool {
        if self.counts.is_empty() {
            return false;
        }
        let identity = self.identity(message);
        let count = self.counts.get_mut(&identity).filter(|count| **count > 0);
        count.map(|count| *count -= 1).is_some()
    }
}

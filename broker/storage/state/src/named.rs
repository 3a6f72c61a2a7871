//! Where consumer groups have first named topics in which they have no offset yet, from feature level 22 on.
//!
//! A group begins there at the latest, also if its consumer dies before the first commit or the topic is created later.
//! Such a start holds no backlog, because some readers keep their offsets elsewhere. With the group's first offset, it
//! becomes the start in `claim.rs`.

use crate::{
    State,
    checkpoint::parts::{put_per_queue, read_per_queue},
    claim::Start,
    codec::{DecodeError, Reader},
    level::LEVEL_OWED,
    limits::NAMED_STARTS_MAX,
    per_queue::PerQueue,
    topic::name_is_legal,
};

/// Has one value for a group and a topic, as its queue 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamedStarts(pub(crate) PerQueue<Start>);

impl NamedStarts {
    pub fn get(&self, group: &str, topic: &str) -> Option<Start> {
        self.0.get(group, topic, 0).copied()
    }

    pub(crate) fn take(&mut self, group: &str, topic: &str) -> Option<Start> {
        let start = self.get(group, topic);
        self.0.remove(group, topic, 0);
        start
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_per_queue(out, &self.0, |out, start| start.write(out));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        read_per_queue(reader, NAMED_STARTS_MAX, Start::read).map(Self)
    }
}

impl State {
    /// Whether [`crate::ClaimChange::Name`] would record a start. A lane begins where it opens.
    pub fn lacks_start(&self, group: &str, topic: &str) -> bool {
        self.level() >= LEVEL_OWED
            && self.offsets.in_topic(group, topic).is_none()
            && self.named.get(group, topic).is_none()
            && self.named.0.len() < NAMED_STARTS_MAX
            && self.group(group).is_some()
            && self.lanes.span(group, topic).is_none()
            && name_is_legal(topic)
    }

    /// Returns the groups that have a start of any kind in a topic. Some may come twice.
    pub fn groups_with_start(&self, topic: &str) -> impl Iterator<Item = &str> {
        (self.offsets.groups_of_topic(topic))
            .chain(self.claims.adopted_groups_of(topic))
            .chain(self.named.0.groups_of_topic(topic))
    }

    pub(crate) fn name_topic(&mut self, group: &str, topic: &str, start: Start) {
        if self.lacks_start(group, topic) {
            self.named.0.insert(group, topic, 0, start);
        }
    }
}

//! The command that changes the catalog.

use bytes::BufMut;
use serde::{Deserialize, Serialize};

use super::{Catalog, Intent, Kind, Phase, Record, Version};
use crate::{
    State,
    apply::record_destination,
    codec::config_json,
    command::{EncodedCommand, RawCommand, Tag},
    command_body::{Records, read_append},
    output::{Output, Reject},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// Takes those of these records that are newer than the own.
    Merge(Vec<Record>),
    /// Gives all of these records the owner's next versions, or none. Each has the version that it replaces.
    Write {
        /// That of the record [`Kind::Owner`].
        owner: Version,
        records: Vec<Record>,
    },
    Delete(Deletion),
    Intend(Intent),
    /// Drops all records.
    Clear,
}

/// Deletes a topic or a group, unless this was done before. So a successor with the same name is safe from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    pub kind: Kind,
    pub name: String,
    pub id: u64,
    /// The deletion only counts as done.
    pub is_declined: bool,
    /// Whether the offsets of a group go too.
    pub clean_offset: bool,
    /// Rejected unless the topic has had exactly this many messages.
    pub messages: Option<u64>,
}

impl Deletion {
    pub fn new(kind: Kind, name: &str, id: u64) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            id,
            is_declined: false,
            clean_offset: false,
            messages: None,
        }
    }
}

impl CatalogChange {
    pub(crate) fn encode(&self) -> EncodedCommand {
        let json = config_json(self);
        EncodedCommand::build(Tag::ChangeCatalog, json.len(), |out| out.put_slice(&json))
    }
}

impl Catalog {
    /// Returns the records with their new versions.
    fn numbered(&self, owner: Version, mut records: Vec<Record>) -> Result<Vec<Record>, Reject> {
        for (number, record) in (self.number.saturating_add(1)..u64::MAX).zip(&mut records) {
            let expected = std::mem::replace(&mut record.version, Version { number, ..owner });
            // A record of a later owner may arrive before the news of that owner.
            if self.version(record.kind, &record.name) != expected || expected >= record.version {
                return Err(Reject::UserChanged);
            }
        }
        match self.is_on() && self.version(Kind::Owner, "") == owner {
            true => Ok(records),
            false => Err(Reject::UserChanged),
        }
    }

    pub(crate) fn intend(&mut self, intent: Intent) {
        self.intent = intent;
    }
}

impl State {
    pub(crate) fn change_catalog(
        &mut self,
        change: CatalogChange,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        match change {
            CatalogChange::Merge(records) => self.merge(records, now_ms, out)?,
            CatalogChange::Write { owner, records } => {
                let records = self.catalog.numbered(owner, records)?;
                self.merge(records, now_ms, out)?;
            }
            CatalogChange::Delete(deletion) => self.delete_once(&deletion, now_ms, out)?,
            CatalogChange::Intend(intent) => self.catalog.intent = intent,
            CatalogChange::Clear => {
                self.announce_layouts(now_ms, out);
                self.catalog = Catalog {
                    sequence: self.catalog.sequence,
                    number: self.catalog.number,
                    intent: Intent::Join,
                    ..Catalog::default()
                };
            }
        }
        out.metadata_changed = true;
        Ok(())
    }

    fn merge(&mut self, records: Vec<Record>, now_ms: u64, out: &mut Output) -> Result<(), Reject> {
        self.catalog.check(&records)?;
        let mut has_members = false;
        for record in records {
            if !self.catalog.is_news(&record) {
                continue;
            }
            has_members |= matches!(record.kind, Kind::Owner | Kind::Member);
            if record.kind == Kind::Layout {
                self.topics.announce(&record.name, now_ms, out);
            }
            self.catalog.put(record);
        }
        if has_members {
            self.announce_layouts(now_ms, out);
        }
        Ok(())
    }

    /// Layouts are registered with their topics, and only by members.
    fn announce_layouts(&mut self, now_ms: u64, out: &mut Output) {
        for topic in self.catalog.layouts.keys() {
            self.topics.announce(topic, now_ms, out);
        }
    }

    fn delete_once(
        &mut self,
        deletion: &Deletion,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        let Deletion { kind, name, id, .. } = deletion;
        let messages = self.messages_of(name);
        let records = self.catalog.records.get_mut(kind);
        let held = records.and_then(|records| records.get_mut(name));
        let held = held.ok_or(Reject::InvalidCommand)?;
        if held.deletion == *id {
            return Ok(());
        }
        if deletion.messages.is_some_and(|count| count != messages) {
            return Err(Reject::UserChanged);
        }
        held.deletion = *id;
        match kind {
            _ if deletion.is_declined => {}
            Kind::Topic => self.delete_topic(name, now_ms, out),
            Kind::Group => self.delete_group(name, deletion.clean_offset, now_ms, out),
            _ => {}
        }
        Ok(())
    }

    /// How many messages a topic has had under this broker name, including those that have expired.
    pub fn messages_of(&self, topic: &str) -> u64 {
        let queues = self.topic(topic).into_iter().flat_map(|one| &one.queues);
        queues.fold(0, |sum, queue| sum.saturating_add(queue.next_offset))
    }

    /// Whether a command sends to a sealed topic. One that was checked before the seal may follow it in the log.
    pub(crate) fn is_sealed_for(&self, raw: &RawCommand<'_>) -> bool {
        let first = || match raw.tag {
            Tag::Append => Some(read_append(raw.body).ok()?.1),
            Tag::AppendBatch => Some(Records::read(raw.body).ok()?.next().ok()??.1),
            _ => None,
        };
        let layout = || self.catalog.layout(record_destination(first()?)?.0);
        layout().is_some_and(|layout| layout.phase == Phase::Sealed)
    }
}

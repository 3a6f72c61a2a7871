//! The messages that a consumer group is owed behind its offsets, from feature level 22 on.
//!
//! A member has passed them while another subscribed to them, or they are marked for a lane whose canary has passed them.
//! They stay in their queues until the leader hands them to the group as retries.
//!
//! ```text
//! table   := as offsets, with count u32 (skipper | last_ms u64 | is_wanted u8 | count u32 (queue_id u32 | runs)*)*
//!            as the value of queue 0
//! skipper := 0 | type | expression   or   1 | lane
//! runs    := count u32 (first u64 | end u64)*
//! ```

mod change;
mod offsets;

use std::{collections::BTreeMap, ops::Range};

use bytes::BufMut;

pub use self::{
    change::{SkipChange, SkipStep},
    offsets::Offsets,
};
use crate::{
    State,
    checkpoint::parts::{put_per_queue, read_non_empty, read_per_queue},
    codec::{DecodeError, Reader, put_length, put_text},
    limits::{GROUP_SKIPPED_RUNS_MAX, SKIPPED_RUNS_MAX, SKIPPERS_MAX},
    output::Reject,
    per_queue::PerQueue,
    topic::name_is_legal,
};

/// Who has passed messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Skipper {
    /// The members of the group that have this filter.
    Filter { kind: String, expression: String },
    /// The canary of this lane of the group.
    Lane(String),
}

impl Skipper {
    fn write(&self, out: &mut impl BufMut) {
        match self {
            Self::Filter { kind, expression } => {
                out.put_u8(0);
                put_text(out, kind);
                put_text(out, expression);
            }
            Self::Lane(lane) => {
                out.put_u8(1);
                put_text(out, lane);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.bool("is_lane")? {
            false => Self::Filter {
                kind: reader.text()?.to_owned(),
                expression: reader.text()?.to_owned(),
            },
            true => Self::Lane(reader.text()?.to_owned()),
        })
    }
}

/// What one [`Skipper`] has passed in one topic. Never empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Skipped {
    /// When it passed the last message. Unit: ms since 1970.
    pub last_ms: u64,
    /// False once the members are known to want none of them, as after a release that narrows their filter.
    pub is_wanted: bool,
    /// By queue id.
    pub queues: BTreeMap<u32, Offsets>,
}

impl Skipped {
    pub fn messages(&self) -> u64 {
        self.queues.values().map(Offsets::count).sum()
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.last_ms);
        out.put_u8(self.is_wanted.into());
        put_length(out, self.queues.len());
        for (queue_id, offsets) in &self.queues {
            out.put_u32_le(*queue_id);
            offsets.write(out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            last_ms: reader.u64()?,
            is_wanted: reader.bool("is_wanted")?,
            queues: read_non_empty(reader, |reader| Ok((reader.u32()?, Offsets::read(reader)?)))?,
        })
    }
}

/// The records of one group in one topic. No offset is in two of them.
type Records = BTreeMap<Skipper, Skipped>;

fn runs_in(records: &Records) -> usize {
    let queues = records.values().flat_map(|one| one.queues.values());
    queues.map(Offsets::runs).sum()
}

/// The skipped messages of all groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SkippedTable {
    records: PerQueue<Records>,
    runs: usize,
}

impl SkippedTable {
    pub fn of(&self, group: &str, topic: &str) -> impl Iterator<Item = (&Skipper, &Skipped)> {
        self.records.get(group, topic, 0).into_iter().flatten()
    }

    pub fn get(&self, (group, topic): (&str, &str), skipper: &Skipper) -> Option<&Skipped> {
        self.records.get(group, topic, 0)?.get(skipper)
    }

    /// Every group and topic that has records, sorted.
    pub fn readers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.records.iter().map(|(group, topic, ..)| (group, topic))
    }

    /// The topics in which a group has records, sorted.
    pub fn topics_of_group(&self, group: &str) -> impl Iterator<Item = &str> {
        self.records.topics_of_group(group)
    }

    /// Returns the offsets in a queue that the group is owed.
    pub fn owed(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
    ) -> impl Iterator<Item = &Offsets> {
        let wanted = self.of(group, topic).filter(|(_, one)| one.is_wanted);
        wanted.filter_map(move |(_, one)| one.queues.get(&queue_id))
    }

    /// Counts the messages before an offset that the group is owed in a queue.
    pub fn owed_before(&self, queue: (&str, &str, u32), offset: u64) -> u64 {
        self.owed(queue).map(|one| one.count_before(offset)).sum()
    }

    /// Whether a group may pass further messages of a topic.
    pub fn has_room(&self, group: &str, topic: &str) -> bool {
        let of_group = self.records.of_group(group);
        self.runs < SKIPPED_RUNS_MAX
            && self.of(group, topic).count() < SKIPPERS_MAX
            && of_group.map(|(.., one)| runs_in(one)).sum::<usize>() < GROUP_SKIPPED_RUNS_MAX
    }

    fn edit(&mut self, (group, topic): (&str, &str), edit: impl FnOnce(&mut Records)) {
        let mut records = (self.records.get_mut(group, topic, 0))
            .map(std::mem::take)
            .unwrap_or_default();
        self.runs -= runs_in(&records);
        edit(&mut records);
        records.retain(|_, one| {
            one.queues.retain(|_, offsets| offsets.count() > 0);
            !one.queues.is_empty()
        });
        self.runs += runs_in(&records);
        match records.is_empty() {
            true => self.records.remove(group, topic, 0),
            false => self.records.insert(group, topic, 0, records),
        }
    }

    pub(crate) fn remove_pair(&mut self, group: &str, topic: &str) {
        self.edit((group, topic), Records::clear);
    }

    pub(crate) fn remove_group(&mut self, group: &str) {
        self.records.remove_group(group);
        self.count_runs();
    }

    pub(crate) fn remove_topic(&mut self, topic: &str) {
        self.records.remove_topic(topic);
        self.count_runs();
    }

    fn count_runs(&mut self) {
        self.runs = self.records.iter().map(|(.., one)| runs_in(one)).sum();
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_per_queue(out, &self.records, |out, records| {
            put_length(out, records.len());
            for (skipper, skipped) in records {
                skipper.write(out);
                skipped.write(out);
            }
        });
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let record = |reader: &mut Reader<'_>| Ok((Skipper::read(reader)?, Skipped::read(reader)?));
        let records = read_per_queue(reader, SKIPPED_RUNS_MAX, |reader| {
            read_non_empty(reader, record)
        })?;
        let mut table = Self { records, runs: 0 };
        table.count_runs();
        Ok(table)
    }
}

fn remove(records: &mut Records, queue_id: u32, runs: &[Range<u64>]) {
    let queues = records.values_mut();
    for offsets in queues.filter_map(|one| one.queues.get_mut(&queue_id)) {
        runs.iter().for_each(|run| offsets.remove(run.clone()));
    }
}

impl State {
    pub(crate) fn change_skipped(&mut self, change: SkipChange, now_ms: u64) -> Result<(), Reject> {
        let reader = (change.group.as_str(), change.topic.as_str());
        match change.step {
            SkipStep::Add {
                skipper,
                queue_id,
                runs,
            } => {
                let end = self.topics.queue_mut(reader.1, queue_id)?.next_offset;
                if !name_is_legal(reader.0) || runs.iter().any(|run| run.end > end) {
                    return Err(Reject::InvalidCommand);
                }
                if !self.skipped.has_room(reader.0, reader.1) {
                    return Err(Reject::LimitReached);
                }
                self.skipped.edit(reader, |records| {
                    remove(records, queue_id, &runs);
                    let record = records.entry(skipper).or_default();
                    (record.last_ms, record.is_wanted) = (now_ms, true);
                    let offsets = record.queues.entry(queue_id).or_default();
                    runs.into_iter().for_each(|run| offsets.insert(run));
                });
            }
            SkipStep::Remove { queue_id, runs } => {
                (self.skipped).edit(reader, |records| remove(records, queue_id, &runs));
            }
            SkipStep::Want { skipper, is_wanted } => self.skipped.edit(reader, |records| {
                if let Some(record) = records.get_mut(&skipper) {
                    record.is_wanted = is_wanted;
                }
            }),
            SkipStep::Forget { skipper } => {
                (self.skipped).edit(reader, |records| drop(records.remove(&skipper)));
            }
        }
        Ok(())
    }
}

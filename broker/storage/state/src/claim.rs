//! What each group is owed beyond its consumer offsets, from feature level 9 on.
//!
//! A group that has consumed a topic is owed every message stored since, also in queues where it has no offset yet. So
//! the state records when it got its first offset in the topic, and adopts that time from other broker names. A group
//! that broadcasts is owed nothing here, because its members keep their own offsets.

use std::collections::BTreeSet;

use bytes::BufMut;
use raftmq_remoting::name;

use crate::{
    State,
    apply::Entry,
    checkpoint::parts::{put_per_queue, read_map, read_per_queue},
    codec::{DecodeError, Reader, put_length, put_text},
    command::{Command, EncodedCommand, OffsetCommit, RawCommand, Tag},
    command_body::put_texts,
    level::LEVEL_DELIVERY,
    limits::{ADOPTED_STARTS_MAX, CONSUMER_OFFSETS_MAX, GROUPS_MAX},
    lite,
    moves::MoveChange,
    output::{Output, Reject},
    per_queue::PerQueue,
    pop_command::read_list,
    skipped::SkipChange,
    topic::name_is_legal,
};

/// Where in this log a group began to consume a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Start {
    pub physical_offset: u64,
    /// Unit: ms since 1970.
    pub time_ms: u64,
}

/// When a group began to consume a topic under another broker name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedStart {
    pub broker_name: String,
    /// By this group's clock. Unit: ms since 1970.
    pub time_ms: u64,
}

impl AdoptedStart {
    pub fn new(broker_name: &str, time_ms: u64) -> Self {
        let broker_name = broker_name.to_owned();
        Self {
            broker_name,
            time_ms,
        }
    }

    fn write(&self, out: &mut impl BufMut) {
        put_text(out, &self.broker_name);
        out.put_u64_le(self.time_ms);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::new(reader.text()?, reader.u64()?))
    }
}

impl Start {
    pub(crate) fn of(entry: &Entry<'_>) -> Self {
        Self {
            physical_offset: entry.physical_offset,
            time_ms: entry.store_timestamp_ms,
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.physical_offset);
        out.put_u64_le(self.time_ms);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            physical_offset: reader.u64()?,
            time_ms: reader.u64()?,
        })
    }
}

/// A command for what groups are owed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimChange {
    /// For each group and topic, sets the adopted start or removes it. The topic need not exist yet.
    Adopt(Vec<(String, String, Option<AdoptedStart>)>),
    /// Says whether the members of a group broadcast. A commit or a pop also ends that.
    Broadcast { group: String, is_on: bool },
    /// Changes the pending moves.
    Move(MoveChange),
    /// Removes the offsets, starts, pops, locks and moves of a group in a topic. It is then owed nothing there.
    Leave { group: String, topic: String },
    /// Sets the offset of each (queue_id, target), and discards the group's pops and pop retries in the topic.
    Skip {
        group: String,
        topic: String,
        targets: Vec<(u32, u64)>,
    },
    /// Takes acknowledged messages out of a batch in order, so that its repeat does not reopen them.
    Settle {
        group: String,
        topic: String,
        queue_id: u32,
        offsets: Vec<u64>,
    },
    /// Drops the record of a lane, if it was closed at this address.
    EndLane { lane: String, closed: u64 },
    /// Changes the skipped messages.
    Skipped(SkipChange),
    /// Records a start here, or before the oldest message, unless the group has one in the topic.
    Name {
        group: String,
        topic: String,
        from_oldest: bool,
    },
}

impl ClaimChange {
    pub(crate) fn encode(&self) -> EncodedCommand {
        match self {
            Self::Adopt(starts) => EncodedCommand::build(Tag::AdoptStarts, 64, |out| {
                put_length(out, starts.len());
                for (group, topic, start) in starts {
                    put_text(out, group);
                    put_text(out, topic);
                    out.put_u8(u8::from(start.is_some()));
                    start.iter().for_each(|start| start.write(out));
                }
            }),
            Self::Broadcast { group, is_on } => {
                EncodedCommand::build(Tag::SetBroadcast, 5 + group.len(), |out| {
                    put_text(out, group);
                    out.put_u8(u8::from(*is_on));
                })
            }
            Self::Move(change) => change.encode(),
            Self::Leave { group, topic } => put_texts(Tag::LeaveTopic, &[group, topic]),
            Self::Skip {
                group,
                topic,
                targets,
            } => EncodedCommand::build(Tag::SkipBacklog, 64, |out| {
                put_text(out, group);
                put_text(out, topic);
                put_length(out, targets.len());
                for (queue_id, target) in targets {
                    out.put_u32_le(*queue_id);
                    out.put_u64_le(*target);
                }
            }),
            Self::Settle {
                group,
                topic,
                queue_id,
                offsets,
            } => EncodedCommand::build(Tag::SettleOrdered, 64, |out| {
                put_text(out, group);
                put_text(out, topic);
                out.put_u32_le(*queue_id);
                put_length(out, offsets.len());
                offsets.iter().for_each(|offset| out.put_u64_le(*offset));
            }),
            Self::EndLane { lane, closed } => EncodedCommand::build(Tag::EndLane, 64, |out| {
                put_text(out, lane);
                out.put_u64_le(*closed);
            }),
            Self::Skipped(change) => change.encode(),
            Self::Name {
                group,
                topic,
                from_oldest,
            } => EncodedCommand::build(Tag::NameTopic, 64, |out| {
                put_text(out, group);
                put_text(out, topic);
                out.put_u8((*from_oldest).into());
            }),
        }
    }

    pub(crate) fn from_raw(raw: &RawCommand<'_>) -> Result<Command, DecodeError> {
        let reader = &mut Reader::new(raw.body);
        let change = match raw.tag {
            Tag::SetBroadcast => Self::Broadcast {
                group: reader.text()?.to_owned(),
                is_on: reader.bool("is_on")?,
            },
            Tag::ChangeMoves => Self::Move(MoveChange::read(reader)?),
            Tag::LeaveTopic => Self::Leave {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
            },
            Tag::SkipBacklog => Self::Skip {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
                targets: read_list(reader, 12, |reader| Ok((reader.u32()?, reader.u64()?)))?,
            },
            Tag::SettleOrdered => Self::Settle {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
                queue_id: reader.u32()?,
                offsets: read_list(reader, 8, Reader::u64)?,
            },
            Tag::EndLane => Self::EndLane {
                lane: reader.text()?.to_owned(),
                closed: reader.u64()?,
            },
            Tag::ChangeSkipped => Self::Skipped(SkipChange::read(reader)?),
            Tag::NameTopic => Self::Name {
                group: reader.text()?.to_owned(),
                topic: reader.text()?.to_owned(),
                from_oldest: reader.bool("from_oldest")?,
            },
            _ => {
                let mut starts = Vec::new();
                for _ in 0..reader.count(9)? {
                    let (group, topic) = (reader.text()?.to_owned(), reader.text()?.to_owned());
                    let start = reader.bool("is_there")?.then(|| AdoptedStart::read(reader));
                    starts.push((group, topic, start.transpose()?));
                }
                Self::Adopt(starts)
            }
        };
        reader.finish()?;
        Ok(Command::Claim(change))
    }
}

/// The starts of all groups. Each table has one value for a group and a topic, as its queue 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Claims {
    /// Where this feature level began, which stands in for the start of groups that had offsets before.
    pub(crate) since: Start,
    /// Counts the starts that were recorded, and those of groups that have left a topic.
    revision: u64,
    own: PerQueue<Start>,
    adopted: PerQueue<AdoptedStart>,
    broadcasting: BTreeSet<String>,
}

impl Claims {
    /// Changes whenever a group begins to consume a topic here, or leaves one.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn adopted(&self, group: &str, topic: &str) -> Option<&AdoptedStart> {
        self.adopted.get(group, topic, 0)
    }

    /// Every (group, topic, start) that was adopted, sorted.
    pub fn all_adopted(&self) -> impl Iterator<Item = (&str, &str, &AdoptedStart)> {
        let all = self.adopted.iter();
        all.map(|(group, topic, _, start)| (group, topic, start))
    }

    /// The groups with an adopted start, sorted. They need not exist under this broker name.
    pub fn adopted_groups(&self) -> impl Iterator<Item = &str> {
        self.adopted.nested().keys().map(String::as_str)
    }

    /// The groups with an adopted start in a topic, sorted.
    pub(crate) fn adopted_groups_of(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.adopted.groups_of_topic(topic)
    }

    /// The topics in which a group has an adopted start, sorted.
    pub fn adopted_topics(&self, group: &str) -> impl Iterator<Item = &str> {
        self.adopted.topics_of_group(group)
    }

    /// Whether the group's members broadcast, or did so when they were last heard.
    pub fn is_broadcasting(&self, group: &str) -> bool {
        self.broadcasting.contains(group)
    }

    /// The groups that broadcast, sorted.
    pub fn broadcasting(&self) -> impl Iterator<Item = &str> {
        self.broadcasting.iter().map(String::as_str)
    }

    /// Whether starts may be adopted for topics that do not exist here yet. They get half of the room at most.
    pub fn has_spare_room(&self) -> bool {
        self.adopted.len() < ADOPTED_STARTS_MAX / 2
    }

    /// Records that a group is owed a topic since its former one was deleted. Such a start needs no offset, like that of a
    /// broker name that is gone.
    pub(crate) fn start_again(&mut self, group: &str, topic: &str, time_ms: u64) {
        let has_room = self.adopted.len() < ADOPTED_STARTS_MAX;
        if self
            .adopted(group, topic)
            .map_or(has_room, |known| time_ms < known.time_ms)
        {
            let start = AdoptedStart::new("(former topic)", time_ms);
            self.adopted.insert(group, topic, 0, start);
            self.revision += 1;
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: &str) {
        self.own.remove_topic(topic);
        self.adopted.remove_topic(topic);
    }

    pub(crate) fn remove_group(&mut self, group: &str, clean_offset: bool) {
        self.adopted.remove_group(group);
        self.broadcasting.remove(group);
        if clean_offset {
            self.own.remove_group(group);
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        self.since.write(out);
        out.put_u64_le(self.revision);
        put_per_queue(out, &self.own, |out, start| start.write(out));
        put_per_queue(out, &self.adopted, |out, start| start.write(out));
        put_length(out, self.broadcasting.len());
        for group in &self.broadcasting {
            put_text(out, group);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let group = |reader: &mut Reader<'_>| Ok((reader.text()?.to_owned(), ()));
        Ok(Self {
            since: Start::read(reader)?,
            revision: reader.u64()?,
            own: read_per_queue(reader, CONSUMER_OFFSETS_MAX, Start::read)?,
            adopted: read_per_queue(reader, ADOPTED_STARTS_MAX, AdoptedStart::read)?,
            broadcasting: read_map(reader, GROUPS_MAX, group)?.into_keys().collect(),
        })
    }
}

impl State {
    /// Where a group began to consume a topic under this broker name; `None` if it has no offset there, or the feature
    /// level records no starts. A lane begins the topics of its base where it opens.
    pub fn start_of(&self, group: &str, topic: &str) -> Option<Start> {
        if self.lanes.span(group, topic).is_some() {
            return self.start_of_lane(group, topic);
        }
        self.offsets.in_topic(group, topic)?;
        let recorded = self.claims.own.get(group, topic, 0).copied();
        (self.level() >= LEVEL_DELIVERY).then(|| recorded.unwrap_or(self.claims.since))
    }

    /// Whether a group has consumed a topic, here or under another broker name.
    pub fn has_started(&self, group: &str, topic: &str) -> bool {
        self.start_of(group, topic).is_some() || self.claims.adopted(group, topic).is_some()
    }

    /// Returns those of these (group, topic) pairs that have no offset yet. Call it before a command that may give
    /// them one, and [`Self::note_starts`] after it.
    pub(crate) fn unstarted<'a>(
        &mut self,
        consumed: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Vec<(String, String)> {
        let mut unstarted = Vec::new();
        if self.level() < LEVEL_DELIVERY {
            return unstarted;
        }
        for (group, topic) in consumed {
            self.claims.broadcasting.remove(group);
            // Retries and lite topics begin with their first message anyway.
            if self.offsets.in_topic(group, topic).is_none()
                && !name::is_retry_topic(topic)
                && lite::split(topic).is_none()
            {
                unstarted.push((group.to_owned(), topic.to_owned()));
            }
        }
        unstarted
    }

    pub(crate) fn note_starts(&mut self, unstarted: Vec<(String, String)>, entry: &Entry<'_>) {
        for (group, topic) in unstarted {
            if self.offsets.in_topic(&group, &topic).is_some() {
                let start = self.named.take(&group, &topic).unwrap_or(Start::of(entry));
                self.claims.own.insert(&group, &topic, 0, start);
                self.claims.revision += 1;
            }
        }
    }

    pub(crate) fn commit_offsets(
        &mut self,
        mut commits: Vec<OffsetCommit>,
        entry: &Entry<'_>,
    ) -> Result<(), Reject> {
        commits.retain(|commit| {
            let pending = self
                .moves
                .get(&commit.group, &commit.topic, commit.queue_id);
            pending.is_none_or(|pending| pending.allows(commit.offset))
        });
        let consumed = commits.iter().map(|one| (&*one.group, &*one.topic));
        let unstarted = self.unstarted(consumed);
        let committed = self.offsets.commit_all(&self.topics, &commits);
        self.note_starts(unstarted, entry);
        committed
    }

    pub(crate) fn change_claims(
        &mut self,
        change: ClaimChange,
        (entry, at): (&Entry<'_>, Start),
        out: &mut Output,
    ) -> Result<(), Reject> {
        match change {
            ClaimChange::Move(change) => self.change_moves(change, entry.store_timestamp_ms, out),
            ClaimChange::Skip {
                group,
                topic,
                targets,
            } => self.skip_backlog((&group, &topic), targets, entry),
            ClaimChange::Settle {
                group,
                topic,
                queue_id,
                offsets,
            } => {
                self.offsets
                    .ordered
                    .settle((&group, &topic, queue_id), &offsets);
                Ok(())
            }
            ClaimChange::EndLane { lane, closed } => self.end_lane((&lane, closed), at, out),
            ClaimChange::Skipped(change) => self.change_skipped(change, at.time_ms),
            ClaimChange::Name {
                group,
                topic,
                from_oldest,
            } => {
                // The time stays, so that other broker names do not rewind the group.
                let physical_offset = if from_oldest { 0 } else { at.physical_offset };
                self.name_topic(
                    &group,
                    &topic,
                    Start {
                        physical_offset,
                        ..at
                    },
                );
                Ok(())
            }
            ClaimChange::Leave { group, topic } => self.leave(&group, &topic),
            ClaimChange::Adopt(starts) => self.adopt(starts),
            ClaimChange::Broadcast { group, is_on: true } => {
                self.group(&group).ok_or(Reject::GroupNotExist)?;
                self.claims.broadcasting.insert(group);
                Ok(())
            }
            ClaimChange::Broadcast { group, .. } => {
                self.claims.broadcasting.remove(&group);
                Ok(())
            }
        }
    }

    pub(crate) fn leave(&mut self, group: &str, topic: &str) -> Result<(), Reject> {
        // Its subscription, not an offset, says whether a group reads a lite topic.
        if lite::split(topic).is_some() {
            return Err(Reject::InvalidCommand);
        }
        self.offsets.next.remove_pair(group, topic);
        self.offsets.ordered.0.remove_pair(group, topic);
        self.pops.remove_pair(group, topic);
        self.locks.0.remove_pair(group, topic);
        self.moves.pending.remove_pair(group, topic);
        self.skipped.remove_pair(group, topic);
        self.named.0.remove_pair(group, topic);
        self.claims.own.remove_pair(group, topic);
        self.claims.adopted.remove_pair(group, topic);
        self.claims.revision += 1;
        Ok(())
    }

    fn adopt(&mut self, starts: Vec<(String, String, Option<AdoptedStart>)>) -> Result<(), Reject> {
        if self.claims.adopted.len() + starts.iter().filter(|one| one.2.is_some()).count()
            > ADOPTED_STARTS_MAX
        {
            return Err(Reject::LimitReached);
        }
        for (group, topic, start) in starts {
            match start {
                Some(start) if name_is_legal(&group) && name_is_legal(&topic) => {
                    self.claims.adopted.insert(&group, &topic, 0, start);
                }
                Some(_) => {}
                None => self.claims.adopted.remove(&group, &topic, 0),
            }
        }
        Ok(())
    }
}

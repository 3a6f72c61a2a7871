//! Pending moves of consumer groups, from feature level 15 on.
//!
//! A running consumer has its position in its own memory, and commits it again and again. So changing the committed offset
//! does not move a group. A move says where the group must continue in one queue. Until a consumer has followed it, commits
//! that contradict it are dropped.

mod change;

use std::ops::Range;

use bytes::BufMut;

pub use self::change::MoveChange;
use crate::{
    State,
    checkpoint::parts::{put_per_queue, read_per_queue},
    codec::{DecodeError, Reader},
    level::LEVEL_MOVES,
    limits::{MOVES_MAX, QUEUE_OFFSET_MAX},
    output::{Output, Reject},
    per_queue::PerQueue,
    topic::name_is_legal,
};

/// Why a group moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub enum MoveKind {
    /// An administrator has reset the group. It continues exactly at the target.
    Reset = 0,
    /// The same, while no member was known.
    OfflineReset = 1,
    /// The group is owed the messages from the target on. It continues there, or earlier.
    Start = 2,
    /// Its topic was deleted. The group continues at the beginning of the next topic of that name.
    Deletion = 3,
}

impl MoveKind {
    pub fn is_exact(self) -> bool {
        matches!(self, Self::Reset | Self::OfflineReset)
    }

    /// Whether a commit that waits for its answer, as those of tools do, replaces such a move.
    pub fn yields_to_tools(self) -> bool {
        matches!(self, Self::OfflineReset | Self::Deletion)
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let value = reader.u8()?;
        Self::from_repr(value).ok_or(DecodeError::IllegalValue {
            field: "kind of move",
            value: value.into(),
        })
    }
}

/// Where a group must continue in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// Larger than that of every earlier move.
    pub id: u64,
    pub kind: MoveKind,
    /// A queue offset.
    pub target: u64,
    /// When it was stored. Unit: ms since 1970.
    pub time_ms: u64,
}

impl Move {
    /// Whether the group may be at this offset.
    pub fn allows(&self, offset: u64) -> bool {
        offset == self.target || offset < self.target && !self.kind.is_exact()
    }

    fn is_expired(&self, before_ms: u64) -> bool {
        self.kind == MoveKind::Deletion && self.time_ms < before_ms
    }
}

/// The pending moves of all groups. Those of deleted topics are among them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Moves {
    last_id: u64,
    pub(crate) pending: PerQueue<Move>,
}

impl Moves {
    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<Move> {
        self.pending.get(group, topic, queue_id).copied()
    }

    pub fn is_empty(&self) -> bool {
        self.pending.len() == 0
    }

    /// Every (group, topic, queue_id, move), sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, u32, &Move)> {
        self.pending.iter()
    }

    /// Whether [`MoveChange::Expire`] would remove any.
    pub fn has_expired(&self, before_ms: u64) -> bool {
        self.iter().any(|(.., one)| one.is_expired(before_ms))
    }

    pub fn remove_group(&mut self, group: &str) {
        self.pending.remove_group(group);
    }

    /// Applies a change that is made at `now_ms`.
    pub fn apply(&mut self, change: &MoveChange, now_ms: u64) {
        match change {
            MoveChange::Put {
                group,
                topic,
                kind,
                targets,
            } => {
                for &(queue_id, target) in targets {
                    self.last_id += 1;
                    let new = Move {
                        id: self.last_id,
                        kind: *kind,
                        target,
                        time_ms: now_ms,
                    };
                    self.put((group, topic, queue_id), new);
                }
            }
            MoveChange::End {
                group,
                topic,
                queue_ids,
                up_to_id,
            } => {
                for &queue_id in queue_ids {
                    let pending = self.get(group, topic, queue_id);
                    if pending.is_some_and(|pending| pending.id <= *up_to_id) {
                        self.pending.remove(group, topic, queue_id);
                    }
                }
            }
            MoveChange::Expire { before_ms } => {
                self.pending.retain(|one| !one.is_expired(*before_ms));
            }
        }
    }

    /// Sends the groups of a deleted topic to the beginning of the queues that the next one has in addition.
    pub(crate) fn extend_deletions(&mut self, topic: &str, queue_ids: Range<u32>) {
        if queue_ids.is_empty() {
            return;
        }
        let of_deletion = self.pending.nested().iter().filter_map(|(group, topics)| {
            let mut all = topics.get(topic)?.values();
            Some((
                group.clone(),
                *all.find(|one| one.kind == MoveKind::Deletion)?,
            ))
        });
        let fitting = Vec::from_iter(of_deletion.take(MOVES_MAX / queue_ids.len()));
        for (group, deletion) in fitting {
            for queue_id in queue_ids.clone() {
                self.last_id += 1;
                let id = self.last_id;
                self.put((&group, topic, queue_id), Move { id, ..deletion });
            }
        }
    }

    /// A start never replaces a reset, or a lower target. Any other move replaces what is there.
    fn put(&mut self, (group, topic, queue_id): (&str, &str, u32), new: Move) {
        let kept = match self.get(group, topic, queue_id) {
            Some(old) if new.kind == MoveKind::Start && old.kind.is_exact() => old,
            // With the new id, so that a pull from before does not end it.
            Some(old) if new.kind == MoveKind::Start && old.target <= new.target => {
                Move { id: new.id, ..old }
            }
            None if self.pending.len() >= MOVES_MAX => {
                self.make_room();
                new
            }
            _ => new,
        };
        self.pending.insert(group, topic, queue_id, kept);
    }

    /// Drops the oldest moves, and resets last. It drops many at once, because it looks at all.
    fn make_room(&mut self) {
        let rank = |one: &Move| (one.kind.is_exact(), one.id);
        let mut ranks = Vec::from_iter(self.iter().map(|(.., one)| rank(one)));
        let first_kept = *ranks.select_nth_unstable(MOVES_MAX / 16).1;
        self.pending.retain(|one| rank(one) >= first_kept);
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.last_id);
        put_per_queue(out, &self.pending, |out, one| {
            out.put_u64_le(one.id);
            out.put_u8(one.kind as u8);
            out.put_u64_le(one.target);
            out.put_u64_le(one.time_ms);
        });
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let one = |reader: &mut Reader<'_>| {
            Ok(Move {
                id: reader.u64()?,
                kind: MoveKind::read(reader)?,
                target: reader.u64()?,
                time_ms: reader.u64()?,
            })
        };
        Ok(Self {
            last_id: reader.u64()?,
            pending: read_per_queue(reader, MOVES_MAX, one)?,
        })
    }
}

impl State {
    /// Returns the moves that deleting a topic leaves for its groups, which includes those with a pending move. Their consumers
    /// still have offsets of this topic, which would be valid in the next one as soon as that has enough messages.
    fn moves_of_deletion(&self, topic: &str) -> Vec<MoveChange> {
        let queues = self.topics.queue_count_of(topic);
        let mut groups = Vec::from_iter(self.offsets.groups_of_topic(topic));
        groups.extend(self.claims.adopted_groups_of(topic));
        groups.extend(self.moves.pending.groups_of_topic(topic));
        groups.sort_unstable();
        groups.dedup();
        let put = |group: &str| MoveChange::Put {
            group: group.to_owned(),
            topic: topic.to_owned(),
            kind: MoveKind::Deletion,
            targets: (0..queues).map(|queue_id| (queue_id, 0)).collect(),
        };
        let fitting = MOVES_MAX.checked_div(queues as usize).unwrap_or(0);
        groups.into_iter().take(fitting).map(put).collect()
    }

    /// Call it before the topic is deleted.
    pub(crate) fn move_groups_of_deleted(&mut self, topic: &str, now_ms: u64) {
        if self.level() >= LEVEL_MOVES {
            for change in self.moves_of_deletion(topic) {
                self.moves.apply(&change, now_ms);
            }
        }
    }

    pub(crate) fn change_moves(
        &mut self,
        mut change: MoveChange,
        now_ms: u64,
        out: &mut Output,
    ) -> Result<(), Reject> {
        if let MoveChange::Put {
            group,
            topic,
            kind,
            targets,
        } = &mut change
        {
            let is_too_large = |(_, target): &(u32, u64)| *target > QUEUE_OFFSET_MAX;
            if !name_is_legal(group) || !name_is_legal(topic) || targets.iter().any(is_too_large) {
                return Err(Reject::InvalidCommand);
            }
            targets.retain(|(queue_id, _)| {
                let queue = self.topics.queue(topic, *queue_id).ok();
                out.signals.extend(queue.map(|queue| queue.number));
                queue.is_some() || *kind == MoveKind::Deletion
            });
        }
        if let MoveChange::End {
            group,
            topic,
            queue_ids,
            up_to_id,
        } = &change
        {
            let mut ended = queue_ids
                .iter()
                .filter_map(|id| self.moves.get(group, topic, *id));
            // The group is still there, so it is owed the next topic even if this consumer never gets to commit.
            if let Some(one) =
                ended.find(|one| one.kind == MoveKind::Deletion && one.id <= *up_to_id)
            {
                self.claims.start_again(group, topic, one.time_ms);
            }
        }
        self.moves.apply(&change, now_ms);
        Ok(())
    }
}

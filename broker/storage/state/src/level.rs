//! Feature levels: what a group may write to its log, so that members of different releases understand
//! it.
//!
//! | Level | What it adds |
//! |---|---|
//! | 1 | commands 1-14, checkpoint version 1 |
//! | 2 | commands 15-21 (transactions, timers), checkpoint version 2 |
//! | 3 | commands 22-25 (popped messages), half messages that were given up, checkpoint version 3 |
//! | 4 | key-values `subscription` and `offset-epochs`; between members, callers and offsets that a slave has held |
//! | 5 | command 26 (users), checkpoint version 5 |
//! | 6 | lite topics, with commands 27-28 and checkpoint version 6; what members exchange for gRPC clients |
//! | 7 | between members, readings of their clocks, and problems in their reports; limits of their own for subscriptions |
//! | 8 | tokens of commands; between members, attempts of sends and checks of transactions; the attribute `dedup.window` |
//! | 9 | commands 29-30 and checkpoint version 9 (what groups are owed); between members, digests of their logs |
//! | 10 | key-values `begun-at-end` and `broker-names` |
//! | 11 | command 31 and checkpoint version 11 (the catalog); its exchange between broker names; the attribute `resize.pause` |
//! | 12 | commands 32-34 and checkpoint version 12 (packs and floors); packs between members; attributes for retention |
//! | 13 | command 35 and key-values `redriven`; the consumer in the token of a pop; between members, their pulls and consumers |
//! | 14 | a batch in order that is repeated in part keeps its rest |
//! | 15 | commands 36-37 and checkpoint version 15 (moves of groups); a deleted topic leaves moves |
//! | 16 | the attribute `resize.wait`; units in durations of attributes; key-values `lost`; between broker names, their levels |
//! | 17 | between members, whether a pull waits at a follower |
//! | 18 | commands 38-39; a repeated batch in order charges only its first message; between members, pops to give back |
//! | 19 | key-values `skipped`; between members, the filters of their consumers |
//! | 20 | command 40 and checkpoint version 20 (lanes); between members and broker names, which groups are idle |
//! | 21 | checkpoint version 21 (where this level began); compressed objects in the archive |
//! | 22 | commands 41-42 and checkpoint version 22 (skipped messages, named starts); the attribute `lane.is.removed` |
//! | 23 | the key-value `secret-agreed`, from which on members refuse a peer that does not prove their secret |
//! | 24 | the attributes `retention.unread.PREFIX` of topics |
//!
//! Every command and every version of the checkpoint belongs to a level. The level of a group is part of
//! its state. It starts at 1 and only rises, by [`Command::RaiseLevel`]. A leader proposes that once
//! every member has reported that it supports the new level, and up to [`LEVEL_FLOOR`] at once.
//! Until then nothing new is written, and an older release can still use the data. A replica that reads something beyond
//! its own release stops with an error that names the level; see [`DecodeError::NeedsLevel`].
//!
//! A new field in the JSON of a topic, a group or a membership needs a new level, too: a release that does
//! not know the field ignores it, and its state diverges.
//!
//! [`Command::RaiseLevel`]: crate::Command::RaiseLevel
//! [`DecodeError::NeedsLevel`]: crate::DecodeError::NeedsLevel

use crate::codec::DecodeError;
use crate::command::Tag;
use crate::output::Reject;

/// Level of a new group.
pub const LEVEL_MIN: u8 = 1;

/// Lowest level at which a broker serves. Every level is still applied, since old logs and archives are replayed.
pub const LEVEL_FLOOR: u8 = 18;

/// Lowest level that another member must support: that of release 0.6.0, from which groups roll to this one.
pub const LEVEL_OF_PEERS: u8 = 21;

/// Highest level that this build supports.
pub const LEVEL_MAX: u8 = 24;

/// Level of lite topics, and of all else that was added for gRPC clients.
pub(crate) const LEVEL_GRPC: u8 = 6;

/// Level from which sends are deduplicated, and members answer for the checks of transactions.
pub(crate) const LEVEL_DEDUP: u8 = 8;

/// Level from which the state records where each group began in a topic, and members compare their logs.
pub(crate) const LEVEL_DELIVERY: u8 = 9;

/// Level from which the broker names of a cluster can share a catalog.
pub(crate) const LEVEL_CATALOG: u8 = 11;

/// Level from which topics have a retention of their own, and messages can outlive their segments.
pub const LEVEL_RETENTION: u8 = 12;

/// Level from which traces name consumers, and the state remembers which dead letters were redriven.
pub(crate) const LEVEL_TRACE: u8 = 13;

/// Level from which the pending moves of groups are in the log, and a group can leave a topic.
pub(crate) const LEVEL_MOVES: u8 = 15;

/// Level from which a repeated batch in order costs only its first message an attempt, and a skip discards popped messages.
pub(crate) const LEVEL_RECEIPTS: u8 = 18;

/// Level from which the messages that members with different filters have skipped are counted in the log.
pub const LEVEL_SKIPS: u8 = 19;

/// Level from which groups can have lanes, and can expire.
pub const LEVEL_LANES: u8 = 20;

/// Level from which the archive compresses the log.
pub(crate) const LEVEL_COMPRESSION: u8 = 21;

/// Level from which skipped messages stay owed, and a group begins where it has first named a topic.
pub const LEVEL_OWED: u8 = 22;

/// Level from which a group can make its members prove their secret.
pub const LEVEL_SECRET: u8 = 23;

/// Level from which a topic can limit what some of its consumer groups keep unread.
pub const LEVEL_SHARES: u8 = 24;

impl Tag {
    /// The level that this command belongs to.
    #[inline]
    pub(crate) const fn level(self) -> u8 {
        match self {
            Self::Append
            | Self::AppendBatch
            | Self::PutTopic
            | Self::DeleteTopic
            | Self::PutGroup
            | Self::DeleteGroup
            | Self::CommitOffsets
            | Self::LockQueues
            | Self::UnlockQueues
            | Self::Deliver
            | Self::PutKv
            | Self::DeleteKv
            | Self::ChangeTopic
            | Self::ChangeGroup => 1,
            Self::RaiseLevel
            | Self::Prepare
            | Self::EndTransaction
            | Self::CheckTransactions
            | Self::StartTimer
            | Self::DeliverTimers
            | Self::RecallTimer => 2,
            Self::Pop | Self::AckPops | Self::ChangePop | Self::RetryPops => 3,
            Self::SetUser => 5,
            Self::SubscribeLite | Self::ExpireLite => LEVEL_GRPC,
            Self::AdoptStarts | Self::SetBroadcast => LEVEL_DELIVERY,
            Self::ChangeCatalog => LEVEL_CATALOG,
            Self::Pack | Self::RaiseFloors | Self::ForgetPacks => LEVEL_RETENTION,
            Self::Redrive => LEVEL_TRACE,
            Self::ChangeMoves | Self::LeaveTopic => LEVEL_MOVES,
            Self::SkipBacklog | Self::SettleOrdered => LEVEL_RECEIPTS,
            Self::EndLane => LEVEL_LANES,
            Self::ChangeSkipped | Self::NameTopic => LEVEL_OWED,
        }
    }
}

/// The level of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Level(pub(crate) u8);

impl Default for Level {
    fn default() -> Self {
        Self(LEVEL_MIN)
    }
}

impl Level {
    /// Raises the level; does nothing if the group already has it. A replica that does not support the new level must
    /// stop: as a leader, it would send others a checkpoint of a lower level (invariant C1).
    pub(crate) fn raise(&mut self, level: u8) -> Result<Result<(), Reject>, DecodeError> {
        if level > LEVEL_MAX {
            return Err(DecodeError::NeedsLevel { level });
        }
        if level < LEVEL_MIN {
            return Ok(Err(Reject::InvalidCommand));
        }
        self.0 = self.0.max(level);
        Ok(Ok(()))
    }

    /// Whether this command is applied at this level. A leader checks that before it proposes, but the entry may come
    /// from an earlier leader.
    #[inline]
    pub(crate) fn allows(self, tag: Tag) -> bool {
        // This command must be possible before the level is raised.
        tag.level() <= self.0 || tag == Tag::RaiseLevel
    }

    /// Whether half messages that were given up are kept.
    pub(crate) fn keeps_given_up(self) -> bool {
        self.0 > 2
    }

    /// Whether a batch in order that is repeated in part keeps its rest.
    pub(crate) fn keeps_rest_of_batch(self) -> bool {
        self.0 >= 14
    }
}

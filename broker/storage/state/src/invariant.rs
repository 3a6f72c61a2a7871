//! The registry of invariants. Assertions, `State::check`, tests and bug reports cite these ids.

use std::fmt;

/// Identifies a property of the replicated state that must always hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InvariantId {
    /// Queue offsets are dense.
    Q1,
    /// A topic has all queues that its configuration shows.
    Q2,
    /// Queue numbers are never reused.
    Q3,
    /// Limits of topics and queues hold.
    Q4,
    /// Scheduled delivery happens once.
    D1,
    /// Timer messages are delivered once.
    D2,
    /// Popped messages are in queues that exist.
    P1,
    /// A group has a popped message only once.
    P2,
    /// The consumer offset of a group that pops in order is at its first unacknowledged message.
    P3,
    /// A half message is resolved once.
    T1,
    /// Pending half messages are in the half queue.
    T2,
    /// Consumer offsets belong to queues that exist.
    O1,
    /// Consumer offsets move back only on request.
    O2,
    /// A queue lock has one owner.
    H1,
    /// Queue locks belong to queues that exist.
    H2,
    /// Configurations are kept under their own name.
    N1,
    /// Entries are applied once, in order.
    A1,
    /// The state is a function of the log.
    C1,
    /// A checkpoint is the whole state.
    C2,
}

impl InvariantId {
    /// All invariants, in the order of the registry.
    pub const ALL: [Self; 19] = [
        Self::Q1,
        Self::Q2,
        Self::Q3,
        Self::Q4,
        Self::D1,
        Self::D2,
        Self::P1,
        Self::P2,
        Self::P3,
        Self::T1,
        Self::T2,
        Self::O1,
        Self::O2,
        Self::H1,
        Self::H2,
        Self::N1,
        Self::A1,
        Self::C1,
        Self::C2,
    ];

    /// The invariant in one line.
    pub(crate) const fn statement(self) -> &'static str {
        match self {
            Self::Q1 => "queue offsets of a queue are dense from 0 in the order of the log",
            Self::Q2 => "a topic has at least max(readQueueNums, writeQueueNums) queues",
            Self::Q3 => "a queue number is handed out once, also across topic deletion",
            Self::Q4 => "no topic, queue or offset is beyond its limit",
            Self::D1 => "a scheduled message is delivered together with its level's progress, once",
            Self::D2 => "a timer message is delivered together with the progress of timers, once",
            Self::P1 => "a popped message lies in a queue of an existing topic",
            Self::P2 => {
                "a group has a popped message once, until it is acknowledged or stored to come again"
            }
            Self::P3 => {
                "a group that pops in order stands at the first message that it has not acknowledged"
            }
            Self::T1 => "a half message is committed or dropped at most once",
            Self::T2 => "a pending half message lies in the half queue, in the order of the log",
            Self::O1 => "a consumer offset belongs to a queue of an existing topic",
            Self::O2 => "a consumer offset goes back only by a commit that sets it",
            Self::H1 => "a queue lock changes its owner only by unlock, expiry or deletion",
            Self::H2 => "a queue lock belongs to a queue of an existing topic",
            Self::N1 => "a topic or group configuration is kept under the name inside it",
            Self::A1 => "an entry is applied at most once and in the order of its index",
            Self::C1 => "equal logs give equal states, replies and effects on every replica",
            Self::C2 => "a state decoded from a checkpoint continues like the one encoded",
        }
    }
}

impl fmt::Display for InvariantId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{self:?}: {}", self.statement())
    }
}

/// A broken invariant, and where it was found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invariant {id} is broken by {detail}")]
pub struct Violation {
    /// The broken invariant.
    pub id: InvariantId,
    /// The topic, group, queue or number that breaks it.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(id: InvariantId, detail: impl Into<String>) -> Self {
        Self {
            id,
            detail: detail.into(),
        }
    }
}

//! What a broker name knows of the life of messages: the answer to `RAFTMQ_TRACE_MESSAGE`.

use serde::{Deserialize, Serialize};

/// The messages with one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Traces {
    /// Oldest first.
    pub messages: Vec<MessageTrace>,
    /// What may be missing, and why.
    pub notes: Vec<String>,
}

/// One message that a producer has sent, with all its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct MessageTrace {
    pub broker: String,
    pub message_id: String,
    pub unique_key: String,
    pub keys: String,
    pub tag: String,
    /// Where it is now: one for each group, or a single one without a group.
    pub outcomes: Vec<TraceOutcome>,
    /// Oldest first.
    pub events: Vec<TraceEvent>,
}

/// Whether a message has arrived, or why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum TraceState {
    NotDue,
    Recalled,
    TransactionOpen,
    TransactionGivenUp,
    RolledBack,
    NoConsumer,
    Forbidden,
    Filtered,
    /// Earlier messages of its queue come first.
    Behind,
    /// It is the next of its queue.
    Next,
    /// A consumer has it, and has not finished it.
    Delivered,
    Acknowledged,
    /// The group's offset has passed it. That is all that a broker learns from a consumer that pulls.
    Passed,
    /// The consumers keep their offsets to themselves.
    Broadcast,
    Retrying,
    Dead,
    /// Also any state of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl TraceState {
    /// Returns the state in a few words.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::NotDue => "not due",
            Self::Recalled => "recalled",
            Self::TransactionOpen => "transaction open",
            Self::TransactionGivenUp => "transaction given up",
            Self::RolledBack => "rolled back",
            Self::NoConsumer => "no consumer",
            Self::Forbidden => "consuming is off",
            Self::Filtered => "filtered",
            Self::Behind => "behind another message",
            Self::Next => "next in its queue",
            Self::Delivered => "delivered",
            Self::Acknowledged => "acknowledged",
            Self::Passed => "offset passed",
            Self::Broadcast => "broadcast",
            Self::Retrying => "retrying",
            Self::Dead => "dead letter",
            Self::Unknown => "unknown",
        }
    }
}

/// Where a message is for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct TraceOutcome {
    /// Empty if it holds for all groups.
    pub group: String,
    pub state: TraceState,
    /// Whole sentences.
    pub text: String,
    /// When this state ends by itself. Unit: ms since 1970.
    pub until_ms: Option<u64>,
    /// The consumer that has the message, or the one in front of it.
    pub holder: Option<String>,
    /// Id of the message in front of it.
    pub behind: Option<String>,
}

impl TraceOutcome {
    #[must_use]
    pub fn new(state: TraceState, text: impl Into<String>) -> Self {
        Self {
            state,
            text: text.into(),
            ..Self::default()
        }
    }
}

/// A step in the life of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct TraceEvent {
    /// Unit: ms since 1970.
    pub time_ms: u64,
    /// `stored`, `waiting`, `delivered`, `extended`, `acknowledged`, `filtered`, `passed`, `retried`, `redriven` or `dead`.
    pub kind: String,
    /// The subject of `text`, if that is a group.
    pub group: String,
    pub text: String,
    /// The producer or consumer, if it is known.
    pub client: String,
    /// Physical offset of the copy that was stored.
    pub copy: Option<u64>,
}

impl TraceEvent {
    #[must_use]
    pub fn new(time_ms: u64, kind: &str, text: impl Into<String>) -> Self {
        Self {
            time_ms,
            kind: kind.to_owned(),
            text: text.into(),
            ..Self::default()
        }
    }
}

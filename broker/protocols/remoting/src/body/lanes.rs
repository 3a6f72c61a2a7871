//! What RaftMQ's tools ask and learn about lanes. RocketMQ has none of this.

use serde::{Deserialize, Serialize};

/// The body of [`crate::RequestCode::RAFTMQ_CHANGE_LANE`]. Each change can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LaneChange {
    Open {
        base: String,
        lane: String,
        property: String,
        value: String,
        /// Whether a group that has consumed as an ordinary one may become the lane. It gives up its backlog.
        #[serde(default)]
        force: bool,
    },
    Close {
        lane: String,
    },
    /// Closes the lane and pauses its group, so that its messages can be handed over.
    Stop {
        lane: String,
    },
}

impl LaneChange {
    #[must_use]
    pub fn lane(&self) -> &str {
        let (Self::Open { lane, .. } | Self::Close { lane } | Self::Stop { lane }) = self;
        lane
    }
}

/// The answer to [`crate::RequestCode::RAFTMQ_LIST_LANES`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LaneList {
    pub lanes: Vec<LaneStatus>,
    /// The groups that were lanes, and have ended.
    pub ended: Vec<String>,
}

/// A lane under one broker name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LaneStatus {
    pub lane: String,
    pub base: String,
    /// `PROPERTY=VALUE`.
    pub mark: String,
    pub is_open: bool,
    pub is_paused: bool,
    /// Unit: ms since 1970.
    pub opened_ms: Option<u64>,
    /// The client ids of its consumers.
    pub members: Vec<String>,
    /// Its messages that no consumer has come to.
    pub messages: u64,
    /// Whether the backlog was too long to read, so that `messages` includes some of the base.
    pub is_estimate: bool,
    /// Retries that are due.
    pub retries: u64,
    /// Popped messages, and retries that wait for their delay.
    pub pending: u64,
    pub dead_letters: u64,
    /// Those of `messages` and `retries` that no member of the base subscribes to.
    pub unwanted: u64,
    /// Why the messages cannot be handed to the base now.
    pub obstacle: Option<String>,
    /// The topics in which the base has yet to pass the closing of the lane.
    pub base_behind: Vec<String>,
}

/// The answer to [`crate::RequestCode::RAFTMQ_HAND_OVER_LANE`], which takes a limited number of messages at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HandedOver {
    /// Messages and retries that the base has got.
    pub messages: u64,
    pub dead_letters: u64,
    /// Messages that were passed because no member of the base subscribes to them.
    pub unwanted: u64,
    /// Whether the lane has got further, if only past the messages of others.
    pub has_moved: bool,
    /// Whether messages may be left that are not `pending`. Only a request that finds none can tell.
    pub has_more: bool,
    /// Popped messages, and retries that wait for their delay. They can be handed over when they are due.
    pub pending: u64,
    /// Whether the broker hands over what is left without further requests.
    pub goes_on: bool,
}

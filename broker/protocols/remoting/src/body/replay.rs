//! What a broker knows about a replay from a time, beside the offsets. RocketMQ does not tell.

use serde::{Deserialize, Serialize};

/// The body of the answer to [`crate::request::replay_limits`]. Times are ms since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplayLimits {
    /// Set if deleted messages may have been stored since the time. None of them was stored later than this.
    pub deleted_until_ms: Option<u64>,
    /// When the keys of an ordered topic last moved to other queues, if the replay has messages from before that.
    pub resized_ms: Option<u64>,
}

impl ReplayLimits {
    /// Adds the limits under another broker name.
    pub fn add(&mut self, other: Self) {
        self.deleted_until_ms = self.deleted_until_ms.max(other.deleted_until_ms);
        self.resized_ms = self.resized_ms.max(other.resized_ms);
    }
}

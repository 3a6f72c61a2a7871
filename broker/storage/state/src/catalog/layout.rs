//! The queues over which the keys of an ordered topic are spread.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Kind, Record};

/// The steps by which a layout is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    #[default]
    Open,
    /// Other queues are wanted, and consumers have yet to catch up.
    Preparing,
    /// The state rejects sends, so that consumers can finish.
    Sealed,
    /// These are the new queues. Producers that choose a queue themselves may still know the old ones.
    Switched,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// Rises whenever the queues change.
    pub number: u64,
    /// The number of queues by broker name.
    pub queues: BTreeMap<String, u32>,
    pub phase: Phase,
    /// When these queues replaced others. It serves only warnings, and is recorded from feature level 19 on. Unit: ms
    /// since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resized_ms: Option<u64>,
}

impl Layout {
    pub fn new(number: u64, queues: BTreeMap<String, u32>, phase: Phase) -> Self {
        Self {
            number,
            queues,
            phase,
            resized_ms: None,
        }
    }

    pub(super) fn of(record: &Record) -> Option<Self> {
        let value = (record.kind == Kind::Layout).then_some(&record.value)?;
        serde_json::from_str(value).ok()
    }
}

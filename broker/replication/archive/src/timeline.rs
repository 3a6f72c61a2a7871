//! A timeline: the history of one group. A restore, a forced recovery and a forced promotion each begin a new one, which
//! has all the log that it needs.

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Version of the layout of a timeline that this release writes and reads.
pub(crate) const FORMAT: u32 = 1;
/// Length of an id. Unit: bytes, each as two hexadecimal digits.
const ID_BYTES: usize = 6;

/// The description of a timeline. It is written before any other of its objects, and never encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Timeline {
    pub format: u32,
    pub id: String,
    pub cluster: String,
    pub broker: String,
    /// `archiveLabel`, or empty.
    pub label: String,
    /// Formation id of the log, which also names those that it went on from.
    pub formation: String,
    /// Unit: ms since 1970.
    pub created_ms: u64,
    /// A timeline of the same log that has lost objects.
    pub replaces: Option<String>,
}

/// Returns the format that a description names, whatever its other fields are.
pub(crate) fn format_in(json: &[u8]) -> Option<u32> {
    #[derive(Deserialize)]
    struct Described {
        format: u32,
    }
    let described: Described = serde_json::from_slice(json).ok()?;
    Some(described.format)
}

impl Timeline {
    /// Returns the id of a new timeline. Two leaders that begin the first one of a log at once, without `salt`, agree.
    pub(crate) fn id_of(formation: &str, label: &str, salt: &str) -> String {
        let hash = digest(&SHA256, format!("{formation}\n{label}\n{salt}").as_bytes());
        hex::encode(&hash.as_ref()[..ID_BYTES])
    }

    pub(crate) fn is_id(name: &str) -> bool {
        name.len() == 2 * ID_BYTES && name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// Returns the timeline that this one has branched from, or else the nearest earlier one of its history.
    #[must_use]
    pub fn parent_among<'a>(&self, others: impl Iterator<Item = &'a Self>) -> Option<&'a Self> {
        let ancestors = others
            .filter(|other| raftmq_replica::raft::descends_from(&self.formation, &other.formation));
        ancestors.max_by_key(|other| (other.formation.len(), other.created_ms))
    }

    /// Whether both logs went on from the same one.
    pub(crate) fn is_related(&self, other: &Self) -> bool {
        raftmq_replica::raft::are_related(&self.formation, &other.formation)
    }
}

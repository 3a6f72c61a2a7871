//! Reports that members exchange for their consoles, as JSON. Every field of a question or report
//! is optional, since the other member may run an older or newer release.

use std::{collections::BTreeMap, ops::Range};

use raftmq_telemetry::problem::Problem;
use serde::{Deserialize, Serialize};

/// A request for a member's report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Question {
    /// Request only samples after this interval.
    pub samples_after: u64,
    /// Topics whose rates are requested.
    pub topics: Vec<String>,
    /// Consumer groups whose members to count.
    pub groups: Vec<String>,
    /// How many of the busiest topics to return.
    pub busiest_topics: usize,
}

impl Question {
    /// Asks only for what every report contains.
    #[must_use]
    pub fn without_samples() -> Self {
        Self {
            samples_after: u64::MAX,
            ..Self::default()
        }
    }
}

/// A member's report about itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    pub node: u64,
    /// Its address for other members.
    pub raft_address: String,
    /// Identifies its disk, to detect another one under the same node id.
    pub incarnation: String,
    /// `LEADER`, `FOLLOWER`, `CANDIDATE` or `LEARNER`.
    pub role: String,
    pub term: u64,
    /// Index of the newest entry that it has applied.
    pub applied_index: Option<u64>,
    /// Whether it leads with a quorum.
    pub has_quorum: bool,
    /// Why it should not receive client requests; `None` if it is ready.
    pub not_ready: Option<String>,
    /// The lag of each other member, if it is the leader.
    pub lags: Vec<Lag>,
    pub version: String,
    /// Start of its process. Unit: ms since 1970.
    pub started_ms: u64,
    /// Size of the file system that holds its log. Unit: bytes.
    pub disk_bytes: u64,
    /// Free space on that file system. Unit: bytes.
    pub disk_free_bytes: u64,
    /// Whether it refuses messages because its disk is full.
    pub is_disk_full: bool,
    /// Length of its log. Unit: bytes.
    pub log_bytes: u64,
    /// Damaged ranges of its log that have not been repaired yet.
    pub damaged_places: u64,
    /// What is wrong at it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// Timer messages that are not due yet.
    pub timers_waiting: u64,
    /// Its address for clients.
    pub broker_address: String,
    /// Address of its HTTP port.
    pub http_address: String,
    /// Its recent activity, oldest first.
    pub samples: Vec<Sample>,
    /// Leaders it has seen, oldest first.
    pub elections: Vec<Election>,
    /// Repairs of damage in its log, oldest first.
    pub repairs: Vec<Repair>,
    /// Store rate by topic, over the last minute. Unit: messages/s.
    pub topic_rates: BTreeMap<String, f64>,
    /// The topics with the highest store rates.
    pub busiest_topics: Vec<(String, f64)>,
    /// Connected members by consumer group.
    pub group_members: BTreeMap<String, usize>,
}

impl Report {
    /// Returns the URL of its console. Takes the host from the client address, since the HTTP
    /// listener may be bound to `0.0.0.0`.
    pub fn console(&self) -> Option<String> {
        let (_, port) = self.http_address.rsplit_once(':')?;
        let (host, _) = self.broker_address.rsplit_once(':')?;
        Some(format!("http://{host}:{port}"))
    }
}

/// Lag of a member behind the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lag {
    /// Node id.
    pub node: u64,
    /// Entries that it is not known to have.
    pub entries: u64,
}

/// Activity of a broker during [`Sample::SPAN_MS`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// Number of the interval since 1970. Samples of different members with the same number can be added up.
    pub at: u64,
    /// Messages acknowledged to producers.
    pub stored: u64,
    /// Messages delivered to consumers.
    pub pulled: u64,
    /// Median duration of sends; 0 if there were none. Unit: µs.
    pub p50_us: u64,
    /// 99th percentile of the duration of sends; 0 if there were none. Unit: µs.
    pub p99_us: u64,
}

impl Sample {
    /// Length of the interval that one sample covers. Unit: ms.
    pub const SPAN_MS: u64 = 2_000;
    /// Number of samples kept: five minutes.
    pub const KEPT: usize = 150;

    /// Returns the intervals to keep samples for. The upper bound allows for members whose clocks are ahead.
    #[must_use]
    pub fn shown_at(now_ms: u64) -> Range<u64> {
        let (now, kept) = (now_ms / Self::SPAN_MS, Self::KEPT as u64);
        now.saturating_sub(kept)..now.saturating_add(kept)
    }
}

/// A present or former leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Election {
    /// When it was first seen. Unit: ms since 1970.
    pub at_ms: u64,
    pub term: u64,
    pub leader: u64,
}

impl Election {
    /// Number of elections kept.
    pub const KEPT: usize = 20;
}

/// Damage in a member's log that was repaired with data from other members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Repair {
    /// When it was noticed. Unit: ms since 1970.
    pub at_ms: u64,
    /// Number of damaged ranges.
    pub ranges: u64,
}

impl Repair {
    /// Number of repairs kept.
    pub const KEPT: usize = 20;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_other_releases_understand_each_other() {
        let newer = r#"{"node":2,"role":"LEADER","colour":"green"}"#;
        let report: Report = serde_json::from_str(newer).unwrap();
        assert_eq!((report.node, report.role.as_str()), (2, "LEADER"));
        assert!(report.samples.is_empty() && report.not_ready.is_none());
        assert_eq!(
            serde_json::from_str::<Question>("{}").unwrap(),
            Question::default()
        );
    }
}

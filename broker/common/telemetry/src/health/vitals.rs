//! What one broker tells about itself. The JSON names are those of `/status`, so that can be read as vitals too.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BacklogTrouble, Entrance, Finding, GroupTrouble, QuotaTrouble, TransactionTrouble};
use crate::{problem::Problem, status::RaftStatus};

/// Brokers of other releases may tell less.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Vitals {
    /// 0 for a broker of RocketMQ.
    pub node_id: u64,
    /// `LEADER`, `FOLLOWER`, `CANDIDATE` or `LEARNER`.
    pub role: String,
    pub term: u64,
    pub leader: Option<u64>,
    pub voters: Vec<Seat>,
    pub learners: Vec<Seat>,
    /// The other members, as the leader sees them.
    pub peers: Vec<Peer>,
    pub last_index: Option<u64>,
    pub ready: bool,
    pub not_ready_reason: Option<String>,
    /// Whether it belongs to a formed group.
    pub initialized: bool,
    pub has_quorum: bool,
    /// Whether its group is a master with slaves, which hold no elections.
    pub has_master: bool,
    pub is_draining: bool,
    /// Its release of RaftMQ.
    pub version: Option<String>,
    /// Its address for clients.
    pub address: Option<String>,
    /// Address of its console.
    pub console: Option<String>,
    pub disk_used_percent: Option<u8>,
    pub disk_full: bool,
    pub problems: Vec<Problem>,
    /// What else it finds wrong.
    pub findings: Vec<Finding>,
    /// `None` unless it leads, and has looked at the consumer groups.
    pub group_troubles: Option<Vec<GroupTrouble>>,
    /// What it finds about groups that need not be wrong. Earlier releases would take it for a problem if it were among
    /// the troubles.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_notes: Vec<GroupTrouble>,
    /// The transactions that hang, if it leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transaction_troubles: Vec<TransactionTrouble>,
    /// The backlogs that fill its disks, if it leads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backlog_troubles: Vec<BacklogTrouble>,
    /// The other broker names that should be running.
    pub other_names: Vec<String>,
    pub load: Load,
    pub waiting: Option<Waiting>,
    /// By key, a digest of each setting that the members must share. It is empty for a key without a value.
    pub settings: BTreeMap<String, String>,
    /// The same for the value in force, so that spellings that mean the same have one digest. Since release 0.6.0.
    pub settings_in_force: BTreeMap<String, String>,
    /// What it offers to clients that reach the leader by one address. Since release 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrance: Option<Entrance>,
    /// The quotas that keep refusing its clients.
    pub quota_troubles: Vec<QuotaTrouble>,
    /// If they were asked for, its busy intervals of the last minutes: the number of each, the messages stored and
    /// delivered in it, and the median and the 99th percentile of the send latency in µs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<[u64; 5]>,
}

/// A member of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Seat {
    pub id: u64,
    /// Its address for other members; empty if unknown.
    pub address: String,
}

impl Seat {
    #[must_use]
    pub fn new(id: u64, address: &str) -> Self {
        let address = address.to_owned();
        Self { id, address }
    }
}

/// Another member, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Peer {
    pub id: u64,
    pub lag_entries: u64,
    pub answers: bool,
}

impl Default for Peer {
    fn default() -> Self {
        Self {
            id: 0,
            lag_entries: 0,
            answers: true,
        }
    }
}

/// How busy a broker is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Load {
    /// Messages over the last ten seconds.
    pub put_per_second: f64,
    pub get_per_second: f64,
    /// 99th percentile of the send latency, if there were sends. Unit: ms.
    pub put_latency99_ms: Option<f64>,
    /// End of its log. Unit: physical offset.
    pub log_end: Option<u64>,
    /// The release of RocketMQ whose protocol it speaks, such as `V5_5_0`.
    pub protocol: Option<String>,
}

/// The messages of a broker name that consumers cannot get yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waiting {
    pub delayed: u64,
    pub timers: u64,
    pub transactions: u64,
    pub popped: u64,
}

impl From<&RaftStatus> for Vitals {
    fn from(status: &RaftStatus) -> Self {
        let seats = |members: &[crate::status::Member]| {
            Vec::from_iter(members.iter().map(|one| Seat::new(one.id, &one.address)))
        };
        let peers = status.peers.iter().map(|peer| Peer {
            id: peer.id,
            lag_entries: peer.lag_entries,
            answers: peer.answers,
        });
        Self {
            node_id: status.node_id,
            role: status.role.name().to_owned(),
            term: status.term,
            leader: status.leader_id,
            voters: seats(&status.voters),
            learners: seats(&status.learners),
            peers: peers.collect(),
            last_index: status.last_index,
            ready: status.ready,
            not_ready_reason: status.not_ready_reason.clone(),
            initialized: status.initialized,
            has_quorum: status.has_quorum,
            address: Some(status.addresses.broker.clone()),
            ..Self::default()
        }
    }
}

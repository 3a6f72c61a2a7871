//! Reports how far the replicas are, and where a master replicates.

use raftmq_node::access::{Action, Authorized, Operation, Permission};

use super::MembershipService;

/// Asks for the progress of the replicas, as this node sees it.
#[derive(Debug)]
pub struct GetReplication;

impl Operation for GetReplication {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// This node's view of the replicas.
#[derive(Debug)]
pub struct Replication {
    /// End of this node's log. Unit: physical offset.
    pub log_end: u64,
    /// The members to which it sends its log.
    pub replicas: Vec<ReplicaProgress>,
    /// `None` if this node serves as the leader.
    pub following: Option<Following>,
}

/// A follower as its leader sees it.
#[derive(Debug)]
pub struct ReplicaProgress {
    /// Raft address.
    pub address: String,
    /// End of what it is known to have. Unit: physical offset.
    pub acknowledged: u64,
    pub lag_bytes: u64,
    pub in_sync: bool,
}

/// A follower's own view of its replication.
#[derive(Debug)]
pub struct Following {
    pub hears_leader: bool,
    /// Raft address of the last known leader.
    pub leader_address: Option<String>,
    /// End of what is on this node's disk. Unit: physical offset.
    pub flushed: u64,
    /// Store time of its newest message. Unit: ms since 1970; 0 if there is none.
    pub newest_message_ms: u64,
}

/// Asks a master how to reach it. A slave asks before it is a member, at the client port.
#[derive(Debug)]
pub struct GetMaster;

impl Operation for GetMaster {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// What a master tells of itself.
#[derive(Debug)]
pub struct MasterInfo {
    pub raft_address: String,
    pub client_address: String,
    /// End of what is on its disk. Unit: physical offset.
    pub flushed: u64,
    /// Store time of its newest message. Unit: ms since 1970; 0 if there is none.
    pub newest_message_ms: u64,
}

impl MembershipService {
    pub fn replication(&self, _: Authorized<'_, GetReplication>) -> Replication {
        let node = &self.node;
        let status = node.consensus.status().borrow().clone();
        let log = node.machine.log();
        let log_end = log.max_physical();
        let gap_max = node.config().ha.max_gap_not_in_sync;
        let address = |id: u64| {
            let mut members = status.voters.iter().chain(&status.learners);
            Some(members.find(|member| member.id == id)?.address.clone())
        };
        let replicas = status.peers.iter().map(|peer| {
            // Must not block on the disk: starting brokers ask each other for this.
            let matched = peer.matched_index.and_then(|index| log.end_near(index));
            let acknowledged = matched.unwrap_or(0);
            let lag_bytes = log_end.saturating_sub(acknowledged);
            ReplicaProgress {
                address: address(peer.id).unwrap_or_default(),
                acknowledged,
                lag_bytes,
                // RocketMQ does not list disconnected replicas.
                in_sync: peer.answers && matched.is_some() && lag_bytes <= gap_max,
            }
        });
        Replication {
            log_end,
            replicas: replicas.collect(),
            following: (!node.is_serving()).then(|| Following {
                // Raft remembers the leader even after it has gone silent.
                hears_leader: node.consensus.hears_leader(),
                leader_address: status.leader_id.and_then(address),
                flushed: log.flushed_physical(),
                newest_message_ms: node.machine.last_store_timestamp_ms(),
            }),
        }
    }

    /// Returns `None` unless this node serves as the leader.
    pub fn master(&self, _: Authorized<'_, GetMaster>) -> Option<MasterInfo> {
        let (config, machine) = (self.node.config(), &self.node.machine);
        self.node.is_serving().then(|| MasterInfo {
            raft_address: config.ha_address(),
            client_address: config.addresses.leader(),
            flushed: machine.log().flushed_physical(),
            newest_message_ms: machine.last_store_timestamp_ms(),
        })
    }
}

//! The members of the group, who leads them, and whether their broker name is in service.

mod changes;
mod clocks;
mod comparison;
mod completion;
mod drain;
pub mod formation;
mod full_disk;
pub mod ha;
pub mod levels;
mod member_change;
mod name_holder;
mod peers;
mod preferred;
mod relocation;
mod status;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_config::BrokerConfig;
use raftmq_groups::{clients::session::Sessions, offsets::starts::Starts};
use raftmq_node::{Node, in_sync::InSync, leadership::ranking::Survey};
use raftmq_produce::timers::Upcoming;
use raftmq_replica::raft::ChangeError;
use raftmq_store::Disk;

pub use self::{
    changes::{AddLearner, ChangeVoters, FormGroup, RemoveLearner, TransferLeader},
    clocks::{ClockReading, ReadClock},
    comparison::{LogDigest, ReadDigest},
    drain::{DrainStatus, GetDrain, SetDrain},
    ha::promote::{GetPromotion, Promote, Promotion},
    member_change::MemberChange,
    name_holder::{GroupCard, Holder},
    peers::{Condition, MemberPeers},
    status::{Following, GetMaster, GetReplication, MasterInfo, ReplicaProgress, Replication},
};
use self::{
    drain::{Backlog, DrainKeeper},
    ha::{RoleError, RoleKeeper},
};
use crate::retention::last_copy::LastCopies;

/// Changes the members and the leader, keeps the roles of master and slave, and drains the broker name.
#[derive(Debug)]
pub struct MembershipService {
    node: Arc<Node>,
    peers: Arc<dyn MemberPeers>,
    /// The role of this broker in master-slave mode.
    part: RoleKeeper,
    in_sync: Arc<InSync>,
    drain: Arc<DrainKeeper>,
    backlog: Backlog,
    last_copies: Arc<LastCopies>,
}

impl MembershipService {
    pub fn new(
        node: Arc<Node>,
        peers: Arc<dyn MemberPeers>,
        part: RoleKeeper,
        in_sync: Arc<InSync>,
        sessions: Arc<Sessions>,
        timers: Arc<Upcoming>,
        starts: Arc<Starts>,
    ) -> Self {
        Self {
            last_copies: LastCopies::start(Arc::clone(&node), Arc::clone(&timers)),
            backlog: Backlog {
                node: Arc::clone(&node),
                sessions,
                timers,
                starts,
            },
            drain: Arc::default(),
            node,
            peers,
            part,
            in_sync,
        }
    }

    /// Returns the background tasks.
    pub fn tasks(&self, disk: Arc<dyn Disk>) -> Vec<BoxFuture<'static, ()>> {
        let node = || Arc::clone(&self.node);
        let root = self.node.config().store_root.clone();
        vec![
            Box::pin(formation::save(node(), root, Arc::clone(&disk))),
            Box::pin(levels::run(node())),
            Box::pin(drain::run(Arc::clone(&self.drain), self.backlog.clone())),
            Box::pin(full_disk::leave_full_disk(node())),
            Box::pin(clocks::run(node(), Arc::clone(&self.peers), disk)),
            Box::pin(preferred::run(node())),
            Box::pin(Arc::clone(&self.last_copies).run()),
            Box::pin(relocation::run(node())),
            Box::pin(completion::run(
                node(),
                Arc::clone(&self.part.discovery),
                Arc::clone(&self.backlog.timers),
            )),
        ]
    }

    /// Returns the tasks that maintain the roles of master and slave. If one of them ends, the broker must end too.
    pub fn role_tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, Result<(), RoleError>>> {
        if self.node.config().enable_dledger_commit_log {
            return Vec::new();
        }
        vec![
            Box::pin(ha::follow::run(Arc::clone(self))),
            Box::pin(ha::slave::run(Arc::clone(self))),
            Box::pin(ha::master::run(Arc::clone(self))),
        ]
    }

    /// Compares the log with those of the other members. Ends only if the broker must restart to replace its copy.
    pub fn compare_logs(&self, disk: Arc<dyn Disk>) -> BoxFuture<'static, Result<(), RoleError>> {
        let (node, peers) = (Arc::clone(&self.node), Arc::clone(&self.peers));
        Box::pin(comparison::run(node, peers, disk))
    }

    /// Returns the broker id to register while `leader` leads, see [`RoleKeeper::follower_id`].
    pub fn follower_id(&self, config: &BrokerConfig, leader: Option<u64>) -> u64 {
        self.part.follower_id(config, leader)
    }

    /// Transfers the leadership to the voter that is best suited, as before a stop. Returns its node id.
    pub async fn resign(&self) -> Result<u64, ChangeError> {
        let ranks = Survey::take(&self.node).await.ranks();
        self.node.consensus.transfer_leader_by(ranks).await
    }
}

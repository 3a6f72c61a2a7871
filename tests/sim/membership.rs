//! An administrator of the group: adds every node that does not vote yet, and removes replaced ones. Also checks that a
//! term has one leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raftmq_telemetry::status::{Member, RaftRole};

use super::{cluster::Cluster, master_slave, node::Node, random::Random};

/// Interval of the checks. Unit: ms.
const LOOK_MS: u64 = 500;
/// Timeout of an administrator who does not give up early.
const PATIENCE: Duration = Duration::from_secs(60);
/// Maximum lag at which a learner becomes a voter. Unit: entries.
const LAG_MAX: u64 = 50;

/// The administrator; see the module documentation.
#[derive(Debug, Default)]
pub struct Membership {
    next_ms: u64,
    /// If set, administrators sometimes give up in the middle of a change.
    pub drops: Option<Random>,
    /// Number of changes that were given up.
    pub dropped: u64,
    leaders: BTreeMap<u64, u64>,
    /// Number of requested changes.
    pub changes: u64,
    /// Terms with two leaders.
    pub problems: Vec<String>,
}

impl Membership {
    /// Performs the next step if it is due, and reports a second leader of a term.
    pub fn tend(&mut self, cluster: &Cluster) {
        self.look(cluster);
        // Slaves join by themselves.
        if cluster.now_ms < self.next_ms || cluster.has_master() {
            return;
        }
        self.next_ms = cluster.now_ms + LOOK_MS;
        self.form(cluster);
        self.complete(cluster);
    }

    /// Forms a group of the running nodes, unless they have one.
    fn form(&self, cluster: &Cluster) {
        let statuses = cluster.nodes.iter().map(Node::status);
        let Some(statuses) = statuses.collect::<Option<Vec<_>>>() else {
            return;
        };
        if statuses.iter().any(|status| status.initialized) || !cluster.nodes[0].waits {
            return;
        }
        let members = statuses.iter().map(|status| Member {
            id: status.node_id,
            address: status.addresses.raft.clone(),
            incarnation: status.incarnation.clone(),
        });
        let (members, own) = (members.collect(), statuses[0].incarnation.clone());
        cluster.nodes[0].administrate(|admin| async move {
            // It is requested again until the status shows it.
            let _ = admin.form_group(own, members).await;
        });
    }

    /// Returns the timeout of the next change.
    fn patience(&mut self) -> Duration {
        let given_up = |random: &mut Random| random.once_in(2).then(|| random.below(60));
        match self.drops.as_mut().and_then(given_up) {
            Some(ms) => {
                self.dropped += 1;
                Duration::from_millis(ms)
            }
            None => PATIENCE,
        }
    }

    /// R5: only one node claims to lead in a term.
    fn look(&mut self, cluster: &Cluster) {
        for node in &cluster.nodes {
            let Some(status) = node.status() else {
                continue;
            };
            if status.role != RaftRole::Leader {
                continue;
            }
            let leader = *self.leaders.entry(status.term).or_insert(status.node_id);
            if leader != status.node_id {
                self.problems.push(format!(
                    "R5: {leader} and {} lead in term {}",
                    status.node_id, status.term
                ));
            }
        }
    }

    /// Whether exactly the nodes of the cluster vote, according to the newest leader. In master-slave mode, whether
    /// they are a master and its slaves.
    pub fn is_complete(cluster: &Cluster) -> bool {
        if cluster.has_master() {
            return master_slave::is_complete(cluster);
        }
        let statuses = cluster.nodes.iter().filter_map(|node| node.status());
        let leaders = statuses.filter(|status| status.role == RaftRole::Leader);
        let newest = leaders.max_by_key(|status| status.term);
        newest.is_some_and(|status| {
            let voters: BTreeSet<u64> = status.voters.iter().map(|member| member.id).collect();
            voters == wanted(cluster) && status.learners.is_empty()
        })
    }

    /// Asks every node that considers itself the leader to take the next step.
    fn complete(&mut self, cluster: &Cluster) {
        let wanted = wanted(cluster);
        for leader in &cluster.nodes {
            let Some(status) = leader.status() else {
                continue;
            };
            let voters: BTreeSet<u64> = status.voters.iter().map(|member| member.id).collect();
            if status.role != RaftRole::Leader || voters == wanted {
                continue;
            }
            // An administrator who gave up does not finish the second half of the change: the group must do so by
            // itself.
            if self.drops.is_some() && status.joint {
                continue;
            }
            let is_member = |id: u64| {
                let learners = status.learners.iter().map(|member| member.id);
                voters.contains(&id) || learners.into_iter().any(|learner| learner == id)
            };
            let stays = |node: &&Node| wanted.contains(&node.raft_id());
            let missing =
                (cluster.nodes.iter().filter(stays)).find(|node| !is_member(node.raft_id()));
            if let Some(node) = missing {
                let Some(own) = node.status() else {
                    continue;
                };
                let (id, address) = (node.raft_id(), node.raft_address());
                let incarnation = own.incarnation.clone();
                leader.administrate_for(self.patience(), move |admin| async move {
                    // It is requested again until the status shows it.
                    let _ = admin.add_learner(id, address, incarnation).await;
                });
                continue;
            }
            let behind = status.peers.iter().any(|peer| {
                let matched = peer.matched_index.unwrap_or(0);
                wanted.contains(&peer.id)
                    && matched + LAG_MAX < status.last_index.unwrap_or(0)
                    && !voters.contains(&peer.id)
            });
            if !behind {
                self.changes += 1;
                let wanted = wanted.clone();
                leader.administrate_for(self.patience(), move |admin| async move {
                    let _ = admin.change_membership(wanted, None, false).await;
                });
            }
        }
    }
}

fn wanted(cluster: &Cluster) -> BTreeSet<u64> {
    let nodes = cluster.nodes.iter();
    let staying = nodes.filter(|node| !cluster.leaving.contains(&node.id));
    staying.map(Node::raft_id).collect()
}

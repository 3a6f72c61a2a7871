//! What people do to disks: they wipe them, clone them, and let one fill up before the others.

use std::{sync::Arc, time::Duration};

use raftmq_telemetry::status::RaftRole;
use tokio::time::sleep;

use super::{Stage, catch_up, leader};
use crate::sim::{
    client::{Client, Pulled},
    cluster::{CLIENTS, Cluster, STEP_MS},
    node::{End, Node},
    workload::Workload,
};

/// Longest absence of the only complete log. A wiped node may take 10 s to restart and give up on a silent peer.
/// Unit: ms.
const AWAY_MS: u64 = 30_000;
/// How long copies run: many election timeouts. Unit: ms.
const CLONES_MS: u64 = 6_000;
/// Time limit for a purge, a hand-over, or a pull that causes one. Unit: ms.
const SOON_MS: u64 = 10_000;
/// Pause of a client between retries.
const PAUSE: Duration = Duration::from_millis(100);

/// Makes one follower delete its closed segments, although they have not expired. Returns whether it had any.
///
/// # Errors
/// When it does not catch up after a restart.
pub fn purge_alone(cluster: &mut Cluster, at: usize) -> Result<bool, String> {
    let restart = |cluster: &mut Cluster| {
        cluster.nodes[at].kill(End::Killed);
        cluster.restart_later(at);
        catch_up(cluster)
    };
    let lines = cluster.nodes[at].lines.clone();
    cluster.nodes[at]
        .lines
        .extend(["fileReservedTime=0", "unreadRetention=0"].map(str::to_owned));
    restart(cluster)?;
    let mut client = Client::new(Arc::clone(&cluster.clients_net));
    let target = cluster.nodes[at].client_address();
    cluster.await_client(SOON_MS, async move {
        client.delete_expired(&target).await;
        sleep(Duration::from_secs(2)).await;
    });
    cluster.nodes[at].lines = lines;
    restart(cluster)?;
    let status = cluster.nodes[at].status();
    Ok(status.is_some_and(|status| status.purged_index.is_some()))
}

/// Returns the highest term among the nodes that run.
fn newest_term(nodes: &[Node]) -> Option<u64> {
    let statuses = nodes.iter().filter_map(Node::status);
    statuses.map(|status| status.term).max()
}

impl Stage<'_> {
    /// Two nodes acknowledge messages. One of them is wiped, and runs with the third while the other is away.
    pub(super) fn wiped(&mut self) -> Result<bool, String> {
        let Some((leads, behind)) = self.leader_and_follower() else {
            return Ok(false);
        };
        let mut pair = [leads, 3 - leads - behind];
        pair.rotate_left(self.random.below(2) as usize);
        let [wiped, witness] = pair;
        if self.cluster.nodes[wiped].waits {
            // The group names its disk, and refuses another one.
            return Ok(false);
        }
        self.cluster.nodes[behind].kill(End::Killed);
        let missed = self.works_through(&self.cluster.nodes[leads].client_address(), 3_000);
        self.run_for(STEP_MS, 3_000);
        let term = newest_term(&self.cluster.nodes);
        let away_ms = self.random.below(AWAY_MS);
        if self.random.once_in(2) {
            self.cluster.pause(witness, away_ms);
        } else {
            self.cluster.nodes[witness].kill(End::Killed);
            self.cluster
                .restart_at(witness, self.cluster.now_ms + away_ms);
        }
        self.cluster.nodes[wiped].kill(End::Killed);
        self.cluster.nodes[wiped].restore(Vec::new());
        self.cluster.restart_later(wiped);
        self.cluster.restart_later(behind);
        let elected = self.cluster.step_until(away_ms, |cluster| {
            let status = cluster.nodes[behind].status();
            let status = status.filter(|status| missed && Some(status.term) > term);
            status.is_some_and(|status| status.leader_id == Some(status.node_id))
        });
        match elected {
            true => Err("a wiped node has elected one that lacks messages".to_owned()),
            false => Ok(true),
        }
    }

    /// Starts copies of all disks, with new addresses in their files or with the old ones. One original runs, which
    /// would give its vote to any of them.
    pub(super) fn cloned(&mut self) -> Result<bool, String> {
        let mut term = newest_term(&self.cluster.nodes);
        let clones = self.cluster.nodes.iter_mut().map(|node| {
            node.kill(End::Killed);
            node.clone_at(CLIENTS + node.id)
        });
        let mut clones: Vec<Node> = clones.collect();
        let peer = |clone: &Node| format!("n{}-{}", clone.id - CLIENTS, clone.raft_address());
        let peers = clones.iter().map(peer).collect::<Vec<_>>().join(";");
        let edited = self
            .random
            .once_in(2)
            .then(|| format!("dLegerPeers={peers}"));
        for clone in &mut clones {
            clone.lines.extend(edited.clone());
            clone.start();
        }
        self.cluster.restart_later(self.random.below(3) as usize);
        let takes_part = self.cluster.step_until(CLONES_MS, |cluster| {
            let leads = clones.iter_mut().any(|clone| {
                clone.run(STEP_MS);
                clone
                    .status()
                    .is_some_and(|status| status.role == RaftRole::Leader)
            });
            if !cluster.nodes.iter().any(Node::is_up) {
                term = term.max(newest_term(&clones));
            }
            // A new term needs the original's pre-vote. A copy that wins it may never get to serve.
            leads || newest_term(&clones) > term
        });
        let ran = clones.iter().any(|clone| clone.status().is_some());
        for clone in &mut clones {
            clone.kill(End::Killed);
        }
        match takes_part {
            true => Err("a copy takes part in the original's elections".to_owned()),
            false => Ok(ran),
        }
    }

    /// A node with a short log is made the leader, and a consumer asks it for the first message.
    pub(super) fn uneven_purge(&mut self) -> Result<bool, String> {
        let Some((leads, short)) = self.leader_and_follower() else {
            return Ok(false);
        };
        if !self.cluster.has_spare_id() || !purge_alone(self.cluster, short)? {
            return Ok(false);
        }
        let id = self.cluster.nodes[short].raft_id();
        self.cluster.ask(leads, SOON_MS, |admin| async move {
            admin.transfer_leader(Some(id)).await
        });
        self.run_for(STEP_MS, 5_000);
        let mut client = Client::new(Arc::clone(&self.cluster.clients_net));
        let target = self.cluster.nodes[short].client_address();
        let pulled = self.cluster.await_client(SOON_MS, async move {
            loop {
                match client
                    .pull(&target, (Workload::pullers_group(), 0), 0, false)
                    .await
                {
                    Pulled::Nothing => sleep(PAUSE).await,
                    answer => return answer,
                }
            }
        });
        if !matches!(pulled, Some(Pulled::Found(_))) {
            let leader = leader(self.cluster).map(|status| status.node_id);
            return Err(format!(
                "node {id} has purged, {leader:?} leads, and a pull from offset 0 gets {pulled:?}"
            ));
        }
        // In the end, every replica must have every message.
        Ok(self.cluster.replace(short))
    }
}

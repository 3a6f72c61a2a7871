//! A group that was restored, imported or recovered has one member. Its leader takes in the others of `dLegerPeers` when
//! they run with empty data folders, as `raftmq admin add` would.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use raftmq_config::RaftPeer;
use raftmq_replica::raft::ChangeError;
use tokio::time::{Instant, sleep};

use super::ha::find::Discovery;
use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer waits first. A script that adds it by itself is done by then.
const WAIT: Duration = Duration::from_secs(5);
/// Most entries that a learner may lack when it gets its vote.
const LACKS_MAX: u64 = 1_000;

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>, discovery: Arc<dyn Discovery>) {
    let (mut waiting, mut strangers) = (BTreeMap::new(), BTreeSet::new());
    loop {
        node.until_serving().await;
        sleep(node.until_tick(CHECK_INTERVAL)).await;
        let missing = node.missing_peers();
        if missing.is_empty() || !node.is_serving() || !matches!(node.branch().await, Ok(Some(_))) {
            continue;
        }
        for peer in missing {
            let config = Arc::clone(&node.config());
            let seen = discovery.look_at(&config, &peer.address).await.ok();
            let Some(seen) = seen.filter(|seen| seen.refusal.is_none()) else {
                waiting.remove(&peer.id);
                continue;
            };
            let is_learner = node.other_members().contains(&peer.id);
            if !is_learner && seen.formation.is_some() {
                // One with this group's log was removed on purpose.
                if seen.formation != node.consensus.formation() && strangers.insert(peer.id) {
                    tracing::warn!(
                        peer = peer.name,
                        "this peer has the log of another group, which it may have formed by starting first. To have it \
                         join, stop all such peers, move their data folders away, and start them again"
                    );
                }
            } else if waiting
                .entry(peer.id)
                .or_insert_with(Instant::now)
                .elapsed()
                >= WAIT
                && let Err(error) = take_in(&node, &peer, seen.incarnation).await
            {
                tracing::warn!(peer = peer.name, %error, "failed to take in a peer; trying again");
                waiting.remove(&peer.id);
            }
        }
    }
}

/// Takes the next step: the peer becomes a learner, and a voter once it has the log.
async fn take_in(node: &Node, peer: &RaftPeer, incarnation: String) -> Result<(), ChangeError> {
    let (changes, (voters, _)) = (node.consensus.changes(), node.consensus.members());
    if !node.other_members().contains(&peer.id) {
        tracing::info!(
            peer = peer.name,
            "a peer with an empty data folder joins the group"
        );
        return changes
            .add_learner(peer.id, peer.address.clone(), incarnation)
            .await;
    }
    let status = Arc::clone(&node.consensus.status().borrow());
    let has_log = status.peers.iter().any(|one| {
        one.id == peer.id
            && one.answers
            && one.matched_index.is_some()
            && one.lag_entries < LACKS_MAX
    });
    let before = BTreeSet::from_iter(voters.iter().map(|voter| voter.id));
    if !has_log || before.contains(&peer.id) {
        return Ok(());
    }
    let after = before.iter().copied().chain([peer.id]).collect();
    changes.change_membership(after, Some(before), false).await
}

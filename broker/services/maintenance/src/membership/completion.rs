//! A group that was restored, imported or recovered has one member. Its leader takes in the others of `dLegerPeers` when
//! they run with empty data folders, as `raftmq admin add` would.
//!
//! Only a learner that this process has added gets a vote here. The log does not say who added a learner, so one that an
//! earlier process added waits for `raftmq admin add`, like one that an administrator has added.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use raftmq_node::{Node, error::Error};
use raftmq_produce::timers::Upcoming;
use tokio::time::{Instant, sleep};

use super::ha::find::Discovery;
use crate::retention::voter_change::check_room;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer waits first. A script that adds it by itself is done by then.
const WAIT: Duration = Duration::from_secs(5);
/// Most entries that a learner may lack when it gets its vote.
const LACKS_MAX: u64 = 1_000;

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>, discovery: Arc<dyn Discovery>, timers: Arc<Upcoming>) {
    let (mut waiting, mut strangers) = (BTreeMap::new(), BTreeSet::new());
    let mut added = BTreeSet::new();
    loop {
        node.until_serving().await;
        sleep(node.until_tick(CHECK_INTERVAL)).await;
        let (missing, (_, learners)) = (node.missing_peers(), node.consensus.members());
        let is_learner = |id: u64| learners.iter().any(|learner| learner.id == id);
        added.retain(|id| is_learner(*id));
        waiting.retain(|id, _| missing.iter().any(|peer| peer.id == *id) && !is_learner(*id));
        if missing.is_empty() || !node.is_serving() || !matches!(node.branch().await, Ok(Some(_))) {
            continue;
        }
        for peer in missing {
            if is_learner(peer.id) {
                if added.contains(&peer.id)
                    && let Err(error) = promote(&node, &timers, peer.id).await
                {
                    tracing::warn!(peer = peer.name, %error, "failed to give a peer its vote; trying again");
                }
                continue;
            }
            let config = Arc::clone(&node.config());
            let seen = discovery.look_at(&config, &peer.address).await.ok();
            let Some(seen) = seen.filter(|seen| seen.refusal.is_none()) else {
                waiting.remove(&peer.id);
                continue;
            };
            if seen.formation.is_some() {
                // One with this group's log was removed on purpose.
                if seen.formation != node.consensus.formation() && strangers.insert(peer.id) {
                    tracing::warn!(
                        peer = peer.name,
                        "this peer has the log of another group, which it may have formed by starting first. To have it \
                         join, stop all such peers, move their data folders away, and start them again"
                    );
                }
                continue;
            }
            let waited = waiting
                .entry(peer.id)
                .or_insert_with(Instant::now)
                .elapsed();
            // An administrator may have added it while the peers were asked.
            if waited < WAIT || node.other_members().contains(&peer.id) {
                continue;
            }
            tracing::info!(
                peer = peer.name,
                "a peer with an empty data folder joins the group"
            );
            // Also if the outcome is unknown.
            added.insert(peer.id);
            let changes = node.consensus.changes();
            if let Err(error) = changes
                .add_learner(peer.id, peer.address, seen.incarnation)
                .await
            {
                tracing::warn!(peer = peer.name, %error, "failed to take in a peer; trying again");
                waiting.remove(&peer.id);
            }
        }
    }
}

/// Makes a learner a voter, if it has the log and the room for the backlog.
async fn promote(node: &Arc<Node>, timers: &Arc<Upcoming>, id: u64) -> Result<(), Error> {
    let (changes, (voters, _)) = (node.consensus.changes(), node.consensus.members());
    let status = Arc::clone(&node.consensus.status().borrow());
    let has_log = status.peers.iter().any(|one| {
        one.id == id && one.answers && one.matched_index.is_some() && one.lag_entries < LACKS_MAX
    });
    let before = BTreeSet::from_iter(voters.iter().map(|voter| voter.id));
    if !has_log || before.contains(&id) {
        return Ok(());
    }
    let after = before.iter().copied().chain([id]).collect();
    check_room(node, timers, &after).await?;
    Ok(changes
        .change_membership(after, Some(before), false)
        .await?)
}

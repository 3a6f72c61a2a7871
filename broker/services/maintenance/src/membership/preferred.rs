//! Hands the leadership to the member that `preferredLeaderId` names, once that has been fit to lead for a while.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    Node,
    leadership::ranking::{Survey, preferred},
};
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the member must have been fit. The time doubles whenever the leadership soon comes back, so that a member
/// that keeps failing, or keeps handing it on, costs clients little.
const STABLE_MIN: Duration = Duration::from_secs(10);
const STABLE_MAX: Duration = Duration::from_mins(30);
const SOON: Duration = Duration::from_mins(5);

/// Returns the best voter that is preferred to this node, has nothing wrong with it, and is no worse in other ways.
async fn fit_voter(node: &Node) -> Option<u64> {
    let own = node.config().raft.self_id;
    let before = Vec::from_iter(preferred(node).into_iter().take_while(|id| *id != own));
    // No report shows a stall, and the voter that has just left this node the lead may stall again.
    if before.is_empty() || node.consensus.stalls().in_a_row() > 0 {
        return None;
    }
    let mut better = Survey::take(node).await.better().into_iter();
    let best = better.find(|voter| before.contains(&voter.id) && voter.standing.is_sound());
    best.map(|voter| voter.id)
}

pub(super) async fn run(node: Arc<Node>) {
    let (mut needed, mut handed_over) = (STABLE_MIN, None::<Instant>);
    // A member, the term in which it was first found fit, and when.
    let mut fit: Option<((u64, Option<u64>), Instant)> = None;
    loop {
        node.until_serving().await;
        if let Some(since) = handed_over.take() {
            needed = if since.elapsed() < SOON {
                STABLE_MAX.min(2 * needed)
            } else {
                STABLE_MIN
            };
        }
        sleep(node.until_tick(CHECK_INTERVAL)).await;
        let best = fit_voter(&node).await;
        let now = best.map(|id| (id, node.serving_term()));
        fit = fit
            .filter(|(before, _)| Some(*before) == now)
            .or(now.map(|now| (now, Instant::now())));
        if let Some(((id, Some(_)), _)) = fit.take_if(|(_, since)| since.elapsed() >= needed) {
            match node.consensus.transfer_leader(Some(id)).await {
                Ok(leader) => tracing::info!(leader, "the preferred leader leads now"),
                Err(error) => tracing::warn!(%error, "failed to hand over to the preferred leader"),
            }
            handed_over = Some(Instant::now());
        }
    }
}

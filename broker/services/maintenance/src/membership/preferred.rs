//! Hands the leadership to the member that `preferredLeaderId` names, once that has been fit to lead for a while.

use std::{sync::Arc, time::Duration};

use raftmq_node::node::Node;
use tokio::time::{Instant, sleep};

use super::{MemberPeers, successor::fit_voters};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the member must have been fit. The time doubles whenever the leadership soon comes back, so that a member
/// that keeps failing, or keeps handing it on, costs clients little.
const STABLE_MIN: Duration = Duration::from_secs(10);
const STABLE_MAX: Duration = Duration::from_mins(30);
const SOON: Duration = Duration::from_mins(5);

/// Returns the node ids that are preferred to this one, the best first.
fn better(node: &Node) -> Vec<u64> {
    let config = node.config();
    let ids = config
        .preferred_leaders
        .iter()
        .filter_map(|name| raftmq_config::node_id(name));
    let ids = ids.filter(|_| config.enable_dledger_commit_log);
    ids.take_while(|id| *id != config.raft.self_id).collect()
}

pub(super) async fn run(node: Arc<Node>, peers: Arc<dyn MemberPeers>) {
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
        let better = better(&node);
        let voters = if better.is_empty() {
            Vec::new()
        } else {
            fit_voters(&node, &*peers).await
        };
        let best = better.into_iter().find(|id| voters.contains(id));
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

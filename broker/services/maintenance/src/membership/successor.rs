//! Chooses the next leader by what it could serve: a voter with a complete log and free disk space goes first.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_node::node::Node;
use raftmq_replica::raft::ChangeError;
use tokio::time::{Instant, sleep};

use super::MemberPeers;

/// Longest wait for a report. A healthy voter answers within milliseconds.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);
/// Interval between checks of a leader's disk. Disks of equal size fill up within it, and then nobody hands over.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a full leader stays if only shorter logs have room. Their leader hands back when a consumer needs what it
/// lacks (`purged.rs`), so producers and such consumers take turns.
const SHORT_LOG_PAUSE: Duration = Duration::from_secs(30);

/// How well a voter would lead, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Complete,
    ShortLog,
    DiskFull,
    Unavailable,
}

/// Transfers the leadership to the voter that is best suited, and returns its id.
pub(super) async fn hand_over(node: &Node, peers: &dyn MemberPeers) -> Result<u64, ChangeError> {
    let ranks = survey(node, peers, 0).await.into_iter();
    let ranks = ranks.map(|(fitness, id)| (id, fitness as u8));
    node.consensus.transfer_leader_by(ranks.collect()).await
}

/// Hands over whenever this node leads, its disk takes no messages, and a quorum without it has room for them.
pub(super) async fn leave_full_disk(node: Arc<Node>, peers: Arc<dyn MemberPeers>) {
    let is_stuck = || node.is_serving() && !node.has_room_for_message(0);
    loop {
        node.until_serving().await;
        sleep(node.until_tick(CHECK_INTERVAL)).await;
        let since = Instant::now();
        while is_stuck() {
            sleep(CHECK_INTERVAL).await;
            let log = node.machine.log();
            let own_bytes = log.max_physical().saturating_sub(log.min_physical());
            let others = survey(&node, &*peers, own_bytes).await;
            let Some(voter) = relief(&others, since.elapsed()).filter(|_| is_stuck()) else {
                continue;
            };
            match node.consensus.transfer_leader(Some(voter)).await {
                Ok(leader) => tracing::warn!(leader, "the disk is full; another node leads now"),
                Err(error) => tracing::warn!(%error, "the disk is full; failed to hand over"),
            }
        }
    }
}

/// Returns the other voters that can serve all that this leader can.
pub(super) async fn fit_voters(node: &Node, peers: &dyn MemberPeers) -> Vec<u64> {
    let log = node.machine.log();
    let own_bytes = log.max_physical().saturating_sub(log.min_physical());
    let voters = survey(node, peers, own_bytes).await.into_iter();
    voters
        .filter(|(fitness, _)| *fitness == Fitness::Complete)
        .map(|(_, id)| id)
        .collect()
}

/// Hands over to one of these members, whose clocks are right, if it is fit.
pub(super) async fn leave_wrong_clock(node: &Node, peers: &dyn MemberPeers, right: &[u64]) {
    let mut voters = fit_voters(node, peers).await.into_iter();
    let Some(voter) = voters.find(|id| right.contains(id)) else {
        return;
    };
    match node.consensus.transfer_leader(Some(voter)).await {
        Ok(leader) => tracing::warn!(
            leader,
            "the machine's clock is wrong; another node leads now"
        ),
        Err(error) => tracing::warn!(%error, "the machine's clock is wrong; failed to hand over"),
    }
}

/// Returns the voter that takes over from a leader whose disk has been full for this time.
fn relief(others: &[(Fitness, u64)], full_for: Duration) -> Option<u64> {
    let roomy = others
        .iter()
        .filter(|(fitness, _)| *fitness < Fitness::DiskFull);
    // Otherwise new messages would use up the space that a quorum needs for consumer offsets.
    let is_quorum = 2 * roomy.clone().count() > others.len() + 1;
    let (fitness, id) = roomy.min().filter(|_| is_quorum)?;
    (*fitness == Fitness::Complete || full_for >= SHORT_LOG_PAUSE).then_some(*id)
}

/// Asks the other voters. A log is complete if it is as long as the longest of theirs, and as `least_bytes`.
async fn survey(node: &Node, peers: &dyn MemberPeers, least_bytes: u64) -> Vec<(Fitness, u64)> {
    let (voters, _) = node.consensus.members();
    let own = node.config().raft.self_id;
    let others = voters.iter().map(|voter| voter.id).filter(|id| *id != own);
    let others: Vec<u64> = others.collect();
    let deadline = Instant::now() + REPORT_TIMEOUT;
    let reports = join_all(others.iter().map(|id| peers.condition(*id, deadline))).await;
    let lengths = reports.iter().flatten().map(|report| report.log_bytes);
    // Logs are purged by whole segments. Smaller differences are entries on their way.
    let slack = node.machine.log().config().segment_bytes / 2;
    let complete = lengths.fold(least_bytes, u64::max).saturating_sub(slack);
    let fitness = reports.iter().map(|report| match report {
        None => Fitness::Unavailable,
        Some(report) if !report.is_ready => Fitness::Unavailable,
        Some(report) if report.is_disk_full => Fitness::DiskFull,
        Some(report) if report.log_bytes < complete => Fitness::ShortLog,
        Some(_) => Fitness::Complete,
    });
    fitness.zip(others).collect()
}

#[cfg(test)]
mod tests {
    use super::{Fitness::*, *};

    #[test]
    fn a_full_leader_leaves_only_for_a_quorum_with_room_and_later_for_a_short_log() {
        let (at_once, later) = (CHECK_INTERVAL, SHORT_LOG_PAUSE);
        assert_eq!(relief(&[(ShortLog, 2), (Complete, 3)], at_once), Some(3));
        assert_eq!(relief(&[(ShortLog, 2), (ShortLog, 3)], at_once), None);
        assert_eq!(relief(&[(ShortLog, 2), (ShortLog, 3)], later), Some(2));
        assert_eq!(relief(&[(Complete, 2), (DiskFull, 3)], later), None);
        assert_eq!(relief(&[(Complete, 2), (Unavailable, 3)], later), None);
        assert_eq!(relief(&[], later), None);
    }
}

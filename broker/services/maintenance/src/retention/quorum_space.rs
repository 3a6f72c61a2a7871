//! Lets the leader act on the disks of the other voters.
//!
//! A member makes room with packs, which the leader must store and a quorum must commit. So sends stop while too few voters
//! have room for them, and a leader without room for packs makes way for a voter that has some.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raftmq_node::{
    Node,
    leadership::ranking::{Survey, Voter, hand_over},
    local::{findings::Finding, log_peers::DiskReport, members::ask_each},
};
use raftmq_store::DiskSpace;
use raftmq_telemetry::status::RaftStatus;
use tokio::time::{Instant, sleep};

use super::{
    disk_space,
    packing::{Packer, working_room},
    voter_disks::lag_bytes,
};

/// The voters are asked whenever the log has grown by this much, or by an eighth of a segment. Unit: bytes.
const STEP_BYTES: u64 = 1 << 20;
const SEGMENT_PART: u64 = 8;
/// Interval between questions while it grows more slowly. Other programs fill disks too.
const SLOW_INTERVAL: Duration = Duration::from_secs(2);
/// How much longer that interval is while the log does not grow at all.
const RESTING_DELAY: Duration = Duration::from_secs(30);
/// Longest interval between looks at a log that rests.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for a voter. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);

/// The last report of each other voter that is alive; `None` if it has given none yet.
type Disks = BTreeMap<u64, Option<DiskReport>>;

/// Follows the disks whenever this node leads.
pub(super) async fn run(node: Arc<Node>, packer: Arc<Packer>) {
    loop {
        node.until_serving().await;
        lead(&node, &packer).await;
        node.findings.set(Finding::QuorumFull, false);
        node.findings.set(Finding::QuorumAtReserve, false);
        sleep(disk_space::CHECK_INTERVAL).await;
    }
}

async fn lead(node: &Node, packer: &Packer) {
    let (log, mut disks) = (node.machine.log(), Disks::new());
    let step = STEP_BYTES.min(log.config().segment_bytes / SEGMENT_PART);
    let (mut asked_end, mut next) = (0, Instant::now());
    while node.is_serving() {
        let end = log.max_physical();
        let growth = end.abs_diff(asked_end);
        let due = if growth > 0 {
            next
        } else {
            next + RESTING_DELAY
        };
        let was_full = node.findings.has(Finding::QuorumFull);
        if growth >= step || Instant::now() >= due || was_full {
            (asked_end, next) = (end, Instant::now() + SLOW_INTERVAL);
            let status = Arc::clone(&node.consensus.status().borrow());
            disks = survey(node, &status, &disks).await;
            note_quorum(node, &disks, status.voters.len());
        }
        if packer.take_refusal() {
            make_way(node).await;
        }
        sleep(if Instant::now() < next {
            disk_space::CHECK_INTERVAL
        } else {
            disk_space::interval(node).min(node.until_tick(IDLE_INTERVAL))
        })
        .await;
    }
}

async fn survey(node: &Node, status: &RaftStatus, known: &Disks) -> Disks {
    let votes = |id: &u64| status.voters.iter().any(|voter| voter.id == *id);
    // Raft's status is a moment old, so the silent ones are asked too.
    let others = Vec::from_iter(status.peers.iter().map(|peer| peer.id).filter(votes));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let answers = ask_each(&others, |id| node.log_peers.disk(id, deadline)).await;
    let late = status
        .peers
        .iter()
        .filter(|peer| peer.answers && answers.silent.contains(&peer.id))
        .map(|peer| (peer.id, known.get(&peer.id).copied().flatten()));
    let watermark = node.config().retention.warning_ratio;
    let heard = answers.heard.iter().map(|&(id, disk)| {
        let disk = once_caught_up(disk, lag_bytes(node, status, id), watermark);
        (id, Some(disk))
    });
    heard.chain(late).collect()
}

/// Returns what a voter will report when it has stored the entries that it lacks. A quorum can count on no more than that.
fn once_caught_up(mut disk: DiskReport, lag_bytes: u64, watermark_percent: u8) -> DiskReport {
    disk.free_bytes = disk.free_bytes.saturating_sub(lag_bytes);
    let space = DiskSpace {
        used_bytes: disk.volume_bytes.saturating_sub(disk.free_bytes),
        available_bytes: disk.free_bytes,
    };
    disk.is_full |= lag_bytes > 0 && space.used_percent() > watermark_percent;
    disk
}

/// Returns the full voters with less than `free_bytes`, if there is no quorum without them.
fn in_the_way(disks: &Disks, voters: usize, free_bytes: u64) -> Vec<u64> {
    let full = disks
        .iter()
        .filter(|(_, disk)| disk.is_some_and(|disk| disk.is_full && disk.free_bytes < free_bytes));
    let full = Vec::from_iter(full.map(|(id, _)| *id));
    let with_leader = disks.len() - full.len() + 1;
    if 2 * with_leader > voters {
        Vec::new()
    } else {
        full
    }
}

fn note_quorum(node: &Node, disks: &Disks, voters: usize) {
    let at_reserve = in_the_way(
        disks,
        voters,
        node.disk.reserve(node.machine.log()) + working_room(node.machine.log()),
    );
    node.findings
        .set(Finding::QuorumAtReserve, !at_reserve.is_empty());
    let full = in_the_way(disks, voters, u64::MAX);
    let refuse_messages = !full.is_empty();
    if node.findings.set(Finding::QuorumFull, refuse_messages) != refuse_messages {
        tracing::warn!(
            refuse_messages,
            full = raftmq_telemetry::health::node_names(&full),
            "disk watermark of other voters"
        );
    }
}

/// The lead only moves to clearly more free space, so it does not go back and forth.
async fn make_way(node: &Node) {
    let status = Arc::clone(&node.consensus.status().borrow());
    let survey = Survey::take(node).await.with_full_leader();
    // A hand-over to a voter that is far behind would hold up the commits of offsets until it fails.
    let is_roomier = |voter: &Voter| {
        let peer = status.peers.iter().find(|peer| peer.id == voter.id);
        let keeps_up = peer.is_some_and(|peer| peer.matched_index >= status.applied_index);
        keeps_up && survey.has_more_space(voter)
    };
    // A leader with a shorter log would hand back to this node when consumers ask for the older messages.
    let has_quorum = survey.has_quorum_of(is_roomier);
    let mut voters = survey.better();
    voters.retain(|voter| is_roomier(voter) && (has_quorum || survey.has_whole_log(voter)));
    hand_over(node, voters, "no room for packs").await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_is_full_if_the_entries_that_it_lacks_would_fill_it() {
        let mut disk = DiskReport::new(false, 400);
        disk.volume_bytes = 1_000;
        let is_full = [0, 300, 301, 5_000].map(|lag| once_caught_up(disk, lag, 90).is_full);
        assert_eq!(is_full, [false, false, true, true]);
    }

    #[test]
    fn full_voters_stop_sends_only_if_a_quorum_needs_them() {
        let [full, roomy] = [true, false].map(|is_full| Some(DiskReport::new(is_full, 0)));
        let rows: [(&[_], _, &[u64]); 7] = [
            (&[full, roomy], 3, &[]),
            (&[full, None], 3, &[]),
            (&[full, full], 3, &[2, 3]),
            (&[full], 3, &[2]),
            (&[], 3, &[]),
            (&[full, full, roomy, roomy], 5, &[]),
            (&[roomy, full, full], 4, &[3, 4]),
        ];
        for (alive, voters, expected) in rows {
            let disks = (2..).zip(alive.iter().copied()).collect();
            assert_eq!(in_the_way(&disks, voters, 1), expected, "{alive:?}");
        }
    }
}

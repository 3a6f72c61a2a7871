//! Hands over from a leader whose disk is full.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    Node,
    leadership::ranking::{Survey, hand_over},
};
use tokio::time::{Instant, sleep};

/// Interval between checks of a leader's disk. Disks of equal size fill up within it, and then nobody hands over.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a full leader stays if only shorter logs have room. Their leader hands back when a consumer needs what it
/// lacks (`purged.rs`), so producers and such consumers take turns.
const SHORT_LOG_PAUSE: Duration = Duration::from_secs(30);

/// Hands over whenever this node leads, its disk takes no messages, and a quorum without it has room for them.
pub(super) async fn leave_full_disk(node: Arc<Node>) {
    let is_stuck = || node.is_serving() && !node.has_room_for_message(0);
    loop {
        node.until_serving().await;
        sleep(node.until_tick(CHECK_INTERVAL)).await;
        let since = Instant::now();
        while is_stuck() {
            sleep(CHECK_INTERVAL).await;
            let survey = Survey::take(&node).await;
            // Otherwise new messages would use up the space that a quorum needs for consumer offsets.
            if !is_stuck() || !survey.has_quorum_of(|voter| voter.standing.has_room()) {
                continue;
            }
            let has_waited = since.elapsed() >= SHORT_LOG_PAUSE;
            let mut voters = survey.better();
            voters.retain(|voter| {
                voter.standing.has_room() && (has_waited || survey.has_whole_log(voter))
            });
            hand_over(&node, voters, "the disk is full").await;
        }
    }
}

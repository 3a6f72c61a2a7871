//! Refuses a change of the voters after which a quorum could not hold the backlog.
//!
//! A member whose volume is too small only falls behind, as long as the others are a quorum. Once it is needed for one,
//! sends stop until the backlog fits it. If it is full, the change itself cannot be committed.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_produce::timers::Upcoming;
use raftmq_telemetry::health::node_names;

use super::{
    expiry::Expiry,
    off_thread,
    plan::Planner,
    voter_disks::{room_of_quorum, rooms_at_watermark},
};

/// As the leader, fails if these voters have less room than the present ones, and too little for the backlog.
pub(crate) async fn check_room(
    node: &Arc<Node>,
    timers: &Arc<Upcoming>,
    voters: &BTreeSet<u64>,
) -> Result<(), Error> {
    if !node.is_serving() {
        return Ok(());
    }
    let (present, _) = node.consensus.members();
    let present = BTreeSet::from_iter(present.iter().map(|voter| voter.id));
    let rooms = rooms_at_watermark(node, Vec::from_iter(&present | voters)).await?;
    // A silent member may return with any volume.
    let before = room_of_quorum(present.iter().map(|id| rooms[id].unwrap_or(u64::MAX)));
    let after = room_of_quorum(voters.iter().map(|id| rooms[id].unwrap_or(0)));
    if after == 0 {
        // No majority has told. Either it is down, which Raft refuses, or it runs a release that does not tell.
        return Ok(());
    }
    // Only whole segments are purged, so a smaller difference changes nothing. Equal volumes never refuse.
    if before.saturating_sub(after) <= node.machine.log().config().segment_bytes {
        return Ok(());
    }
    let (expiry, timers) = (Expiry::forecast(node), Arc::clone(timers));
    let survey = move || Planner::new(&expiry, &timers)?.backlogs();
    let backlogs = off_thread(survey).await?;
    if backlogs.is_worth_copying(after) {
        return Ok(());
    }
    let small = Vec::from_iter(
        voters
            .iter()
            .copied()
            .filter(|id| rooms[id].is_some_and(|room| room <= after)),
    );
    let text = format!(
        "no quorum of the new voters is known to have room for the {} MiB of unconsumed or retained messages, so the \
         group would stop. Enlarge the volume of {}, start any voter that is down, or let \
         the consumers catch up. `raftmq admin` skips this check with --force",
        (backlogs.backlog + backlogs.promised).div_ceil(1 << 20),
        node_names(&small),
    );
    Err(Error::new(Cause::Conflict, text))
}

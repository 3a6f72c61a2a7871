//! What the leader reports about lanes.

use std::{sync::Arc, time::Duration};

use raftmq_groups::clients::activity::Way;
use raftmq_produce::dead_letters;
use raftmq_replica::lag::lanes::{Backlog, conflict};
use raftmq_telemetry::health::{Cause, GroupTrouble};

use super::{
    MonitoringService,
    group_watch::{is_paused, largest},
    watch::{Lasting, SPREADING},
};

/// How long a consumer counts as reading after its last call.
const READS_WITHIN: Duration = Duration::from_secs(30);

impl MonitoringService {
    /// Returns a note for each lane, and its problems; `None` if the disk is too busy.
    pub(super) async fn check_lanes(&self, lasting: &mut Lasting) -> Option<Vec<GroupTrouble>> {
        let (node, now_ms, mut troubles) = (&self.node, self.node.clock.now_ms(), Vec::new());
        let lanes = Vec::from_iter(node.machine.state().lanes.iter().cloned());
        for lane in lanes {
            let (group, is_open) = (lane.group.as_str(), lane.closed.is_none());
            let seconds = now_ms.saturating_sub(lane.opened.time_ms) / 1_000;
            let mut report = |cause, messages| {
                troubles.push(GroupTrouble::new(cause, (group, ""), messages, seconds))
            };
            report(
                if is_open {
                    Cause::LaneOpen
                } else {
                    Cause::LaneClosed
                },
                0,
            );
            if is_open && conflict(&node.machine.state(), &lane.base, now_ms).is_some() {
                report(Cause::LaneConflict, 0);
            }
            let (machine, record) = (Arc::clone(&node.machine), lane.clone());
            let count = move || {
                (
                    Backlog::of(&machine, &record).messages_at_most(),
                    dead_letters::waiting(&machine, &record.group),
                )
            };
            let (waiting, dead) = node.cold_reads.run(count).await.ok()?;
            let reads = |way| self.sessions.activity.reads_any(group, way, READS_WITHIN);
            let is_read =
                (self.sessions.has_consumers(group) || reads(Way::Pull) || reads(Way::Pop))
                    && !is_paused(node, group);
            // Dead letters keep a closed lane from ending, and no consumer takes them.
            let left = if is_read { 0 } else { waiting } + if is_open { 0 } else { dead };
            if left > 0 && lasting.has_lasted(format!("lane {group}"), SPREADING) {
                report(Cause::LaneForgotten, left);
            }
        }
        Some(largest(troubles))
    }
}

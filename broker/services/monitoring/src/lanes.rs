//! What the leader reports about lanes.

use std::{sync::Arc, time::Duration};

use raftmq_groups::clients::activity::Way;
use raftmq_produce::dead_letters;
use raftmq_remoting::name;
use raftmq_replica::lag::lanes::{Backlog, Unread, conflict};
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
            let mut report = |cause, topic: &str, messages| {
                troubles.push(GroupTrouble::new(cause, (group, topic), messages, seconds));
            };
            report(
                if is_open {
                    Cause::LaneOpen
                } else {
                    Cause::LaneClosed
                },
                "",
                0,
            );
            if is_open && conflict(&node.machine.state(), &lane.base, now_ms).is_some() {
                report(Cause::LaneConflict, "", 0);
            }
            let (machine, record) = (Arc::clone(&node.machine), lane.clone());
            let count = move || {
                (
                    Backlog::of(&machine, &record),
                    dead_letters::waiting(&machine, &record.group),
                )
            };
            let (backlog, dead) = node.cold_reads.run(count).await.ok()?;
            for Unread {
                topic,
                queue_id,
                offsets,
                ..
            } in &backlog.unread
            {
                // The leader moves a lane past the messages of its base, so it stands still only at one of its own.
                let key = format!("lane {group} {topic} {queue_id} {}", offsets.start);
                let origin = Some(topic.as_str()).filter(|topic| !name::is_retry_topic(topic));
                if !self.is_read(group, origin) && lasting.has_lasted(key, SPREADING) {
                    report(Cause::LaneForgotten, topic, offsets.end - offsets.start);
                }
            }
            // Dead letters keep a closed lane from ending, and no consumer takes them.
            let pending = if self.is_read(group, None) {
                0
            } else {
                backlog.popped + backlog.delayed
            };
            let left = pending + if is_open { 0 } else { dead };
            if left > 0 && lasting.has_lasted(format!("lane {group}"), SPREADING) {
                report(Cause::LaneForgotten, "", left);
            }
        }
        Some(largest(troubles))
    }

    /// Whether a group has a consumer that can get the messages of this topic, or else of any.
    pub(super) fn is_read(&self, group: &str, topic: Option<&str>) -> bool {
        let sessions = &self.sessions;
        let reads = |way| match topic {
            Some(topic) => sessions.activity.reads(group, topic, way, READS_WITHIN),
            None => sessions.activity.reads_any(group, way, READS_WITHIN),
        };
        let has_member = topic.map_or_else(
            || sessions.has_consumers(group),
            |topic| sessions.subscribes(group, topic),
        );
        (has_member || reads(Way::Pull) || reads(Way::Pop)) && !is_paused(&self.node, group)
    }
}

//! Asks the voters about their disks, and works out the room that a quorum has for the log.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{join, try_join_all};
use raftmq_node::{Node, error::Error, local::log_peers::RoomReport};
use raftmq_telemetry::status::RaftStatus;
use tokio::time::Instant;

use super::{headroom::MARGIN_PERCENT_MAX, off_thread, packing::working_room};

/// Longest wait for a voter. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns how much of this leader's log a member has yet to store, which will take that much of the room that it reports.
pub(super) fn lag_bytes(node: &Node, status: &RaftStatus, id: u64) -> u64 {
    let peer = status.peers.iter().find(|peer| peer.id == id);
    let progress = peer.and_then(|peer| Some((peer.matched_index?, peer.lag_entries)));
    let end_of = |index| node.machine.log().end_near(index).unwrap_or(0);
    progress.map_or(0, |(matched, entries)| {
        end_of(matched + entries).saturating_sub(end_of(matched))
    })
}

/// Returns how long the log of a member can get at most, and the size of its volume; `None` if it is silent.
async fn disk_of(node: &Node, id: u64) -> Result<Option<(u64, u64)>, Error> {
    if id == node.config().raft.self_id {
        let (report, log) = (RoomReport::of(node), Arc::clone(node.machine.log()));
        let space = off_thread(move || log.look_at_space()).await?;
        return Ok(Some((report.capacity_bytes, space.total_bytes())));
    }
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let (log, disk) = join(
        node.log_peers.room(id, deadline),
        node.log_peers.disk(id, deadline),
    )
    .await;
    let both = log.zip(disk.filter(|disk| disk.volume_bytes > 0));
    Ok(both.map(|(log, disk)| (log.capacity_bytes, disk.volume_bytes)))
}

/// Returns how long the log of each of these members can get until it has to make room; `None` for a silent one. That is at
/// `diskSpaceCleanForciblyRatio`, or earlier if the copy of a segment would not fit above it (`headroom.rs`).
pub(super) async fn rooms_at_watermark(
    node: &Node,
    ids: Vec<u64>,
) -> Result<BTreeMap<u64, Option<u64>>, Error> {
    let disks = try_join_all(ids.iter().map(|id| disk_of(node, *id))).await?;
    let spared_percent = 100_u8.saturating_sub(node.config().retention.clean_forcibly_ratio);
    let log = node.machine.log();
    let segment_bytes = log.config().segment_bytes;
    let room = |(capacity_bytes, volume_bytes): (u64, u64)| {
        let part = |percent: u8| volume_bytes / 100 * u64::from(percent);
        let for_copy =
            segment_bytes + working_room(log) + part(MARGIN_PERCENT_MAX.min(spared_percent));
        // The open segment cannot be purged.
        capacity_bytes
            .saturating_sub(part(spared_percent).max(for_copy))
            .max(segment_bytes)
    };
    let rooms = disks.into_iter().map(|disk| disk.map(room));
    Ok(ids.into_iter().zip(rooms).collect())
}

/// Returns the largest room that a majority has; `u64::MAX` without members.
pub(super) fn room_of_quorum(rooms: impl Iterator<Item = u64>) -> u64 {
    let mut rooms = Vec::from_iter(rooms);
    rooms.sort_unstable_by(|one, other| other.cmp(one));
    rooms.get(rooms.len() / 2).copied().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_is_that_of_the_best_quorum() {
        let rows: [(&[u64], _); 4] = [
            (&[3], 3),
            (&[90, 70], 70),
            (&[20, 90, 70], 70),
            (&[20, 20, 90], 20),
        ];
        for (rooms, expected) in rows {
            assert_eq!(room_of_quorum(rooms.iter().copied()), expected, "{rooms:?}");
        }
    }
}

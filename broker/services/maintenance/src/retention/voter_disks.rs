//! Asks the voters about their disks, and works out the room that a quorum has for the log.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_node::{Node, error::Error, local::log_peers::RoomReport};
use raftmq_replica::disk_guard::RoomLimits;
use raftmq_store::DiskSpace;
use raftmq_telemetry::status::RaftStatus;
use tokio::time::Instant;

use super::off_thread;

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

/// The disk of one member.
#[derive(Clone, Copy, Debug)]
struct MemberDisk {
    volume_bytes: u64,
    /// What the log occupies, including purged segments whose files are still being deleted.
    log_bytes: u64,
    /// How long the log can get if it takes the last byte of the volume.
    capacity_bytes: u64,
    /// Whether the usage is above `diskSpaceCleanForciblyRatio`.
    is_short: bool,
    /// Whether the member lacks the room for this leader's entries, and so learns of no floor or commit.
    is_stuck: bool,
}

impl MemberDisk {
    /// `space` must not be older than `log`, or a log that has just been purged would seem to be short of space.
    fn new(node: &Node, id: u64, log: RoomReport, space: DiskSpace) -> Self {
        let status = Arc::clone(&node.consensus.status().borrow());
        let limits = RoomLimits::of_segment(node.machine.log().config().segment_bytes);
        Self {
            volume_bytes: space.total_bytes(),
            log_bytes: log.capacity_bytes.saturating_sub(log.room_bytes),
            capacity_bytes: log.capacity_bytes,
            is_short: space.used_percent() > node.config().retention.clean_forcibly_ratio,
            is_stuck: log.room_bytes < lag_bytes(node, &status, id) + limits.follower_room,
        }
    }

    async fn own(node: &Node) -> Result<Self, Error> {
        let (report, log) = (RoomReport::of(node), Arc::clone(node.machine.log()));
        let space = off_thread(move || log.look_at_space()).await?;
        Ok(Self::new(node, node.config().raft.self_id, report, space))
    }

    /// Returns the disks of these members; `None` for a silent one. `self` is this member's.
    async fn ask_all(self, node: &Node, ids: &[u64]) -> Vec<Option<Self>> {
        let own_id = node.config().raft.self_id;
        let ask = async |id: u64| match id == own_id {
            true => Some(self),
            false => Self::ask(node, id).await,
        };
        join_all(ids.iter().map(|id| ask(*id))).await
    }

    async fn ask(node: &Node, id: u64) -> Option<Self> {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let log = node.log_peers.room(id, deadline).await?;
        let disk = node.log_peers.disk(id, deadline).await;
        let disk = disk.filter(|disk| disk.volume_bytes > 0)?;
        let space = DiskSpace {
            used_bytes: disk.volume_bytes.saturating_sub(disk.free_bytes),
            available_bytes: disk.free_bytes,
        };
        Some(Self::new(node, id, log, space))
    }
}

/// Returns how long the log of each of these members can get below `diskSpaceCleanForciblyRatio`; `None` for a silent
/// one.
pub(super) async fn rooms_at_watermark(
    node: &Node,
    ids: Vec<u64>,
) -> Result<BTreeMap<u64, Option<u64>>, Error> {
    let own = MemberDisk::own(node).await?;
    let disks = own.ask_all(node, &ids).await;
    let spared_percent = 100_u8.saturating_sub(node.config().retention.clean_forcibly_ratio);
    let room = |disk: MemberDisk| {
        let spared = disk.volume_bytes / 100 * u64::from(spared_percent);
        let room = disk.capacity_bytes.saturating_sub(spared);
        room.max(node.machine.log().config().segment_bytes)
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

/// This member's disk, and those of the voters.
#[derive(Debug)]
pub(super) struct VoterDisks {
    own: MemberDisk,
    /// This member is among them if it votes. A silent voter is `None`.
    voters: Vec<Option<MemberDisk>>,
    segment_bytes: u64,
}

impl VoterDisks {
    pub(super) async fn ask(node: &Node) -> Result<Self, Error> {
        let own = MemberDisk::own(node).await?;
        let (voters, _) = node.consensus.members();
        let ids = Vec::from_iter(voters.iter().map(|voter| voter.id));
        Ok(Self {
            own,
            voters: own.ask_all(node, &ids).await,
            segment_bytes: node.machine.log().config().segment_bytes,
        })
    }

    /// Returns the size of the log that a quorum can hold; `None` while a quorum is below the watermark or silent.
    ///
    /// A log that is above the watermark has all its room, and loses consumed messages until it is below again. It
    /// counts as at least one segment, because the open segment cannot be purged.
    pub(super) fn quorum_room(&self) -> Option<u64> {
        let room = |disk: &Option<MemberDisk>| match disk {
            Some(disk) if disk.is_short => self.usable_bytes(disk).max(self.segment_bytes),
            _ => u64::MAX,
        };
        let room = room_of_quorum(self.voters.iter().map(room));
        (room < u64::MAX).then_some(room)
    }

    /// Returns the room of a member that is above the watermark.
    ///
    /// A log that has taken the last byte of its volume can be longer than this leader's on a larger one. A backlog
    /// between the two sizes would be neither cut nor copied, and the stuck member would never shrink its log.
    fn usable_bytes(&self, disk: &MemberDisk) -> u64 {
        let own = &self.own;
        match disk.is_stuck && own.is_short && disk.volume_bytes < own.volume_bytes {
            true => disk.log_bytes.min(own.log_bytes),
            false => disk.log_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first is this member's. Each has the size of its volume, and that of its log if the disk is short of space.
    /// A volume of 0 is a silent voter.
    fn disks(rows: &[(u64, Option<u64>)]) -> VoterDisks {
        let disk = |&(volume_bytes, short): &(u64, Option<u64>)| {
            (volume_bytes > 0).then_some(MemberDisk {
                volume_bytes,
                log_bytes: short.unwrap_or(1),
                capacity_bytes: volume_bytes,
                is_short: short.is_some(),
                is_stuck: short.is_some_and(|bytes| bytes >= volume_bytes),
            })
        };
        let voters = Vec::from_iter(rows.iter().map(disk));
        VoterDisks {
            own: voters[0].unwrap(),
            voters,
            segment_bytes: 10,
        }
    }

    #[test]
    fn the_room_is_that_of_the_best_quorum() {
        let short = |bytes| (100, Some(bytes));
        let (roomy, silent) = ((100, None), (0, None));
        let rows: [(&[_], _); 8] = [
            (&[roomy], None),
            (&[short(3)], Some(10)),
            (&[roomy, short(70)], Some(70)),
            (&[short(20), roomy, roomy], None),
            (&[short(20), roomy, silent], None),
            (&[short(20), short(70), silent], Some(70)),
            (&[roomy, short(20), short(70)], Some(70)),
            (&[short(80), short(20), short(70)], Some(70)),
        ];
        for (voters, expected) in rows {
            assert_eq!(disks(voters).quorum_room(), expected, "{voters:?}");
        }
    }

    #[test]
    fn a_stuck_member_has_no_more_room_than_a_leader_with_a_larger_volume() {
        let (stuck, follows, roomy) = ((100, Some(100)), (100, Some(95)), (80, None));
        let rows = [
            ([(110, Some(88)), stuck, roomy], 88),
            ([(110, Some(88)), follows, roomy], 95),
            ([(100, Some(20)), stuck, roomy], 100),
            ([(110, None), stuck, (80, Some(70))], 100),
        ];
        for (voters, expected) in rows {
            assert_eq!(disks(&voters).quorum_room(), Some(expected), "{voters:?}");
        }
    }
}

//! Decides whether the group has room for a pack. One that no quorum can take would hold up every later entry, and so the
//! offsets with which consumers free the space.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    Node,
    local::{
        log_peers::RoomReport,
        members::{Answers, ask_each},
    },
};
use tokio::time::Instant;

use super::voter_disks::lag_bytes;

/// Longest wait for a voter. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);

/// Who lacks the room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortage {
    Leader,
    Quorum,
}

/// Takes from the room of each member what it needs for a copy of its own, if it has to purge older segments before packs
/// for the log up to `location` free anything there. Otherwise the copies of a member with a shorter log could fill it for good.
fn reserve_own_copies<'a>(
    node: &Node,
    members: impl Iterator<Item = &'a mut RoomReport>,
    location: u64,
    spare_bytes: u64,
) {
    let rolls = node.consensus.checkpoints().rolls();
    let ends = rolls.iter().map(|roll| roll.physical_offset);
    let ends = ends.chain([node.machine.log().min_physical()]);
    let start = ends.filter(|end| *end < location).max().unwrap_or(0);
    let own_copy = node.machine.log().config().segment_bytes + spare_bytes;
    for member in members.filter(|member| member.log_start < start) {
        member.room_bytes = member.room_bytes.saturating_sub(own_copy);
    }
}

/// As the leader, checks that a pack for the log before `location` leaves `spare_bytes`. It may pass the watermark: packs
/// are what makes room.
pub(super) async fn check(
    node: &Node,
    location: u64,
    pack_bytes: u64,
    spare_bytes: u64,
) -> Result<(), Shortage> {
    let status = Arc::clone(&node.consensus.status().borrow());
    let votes = |id: &u64| status.voters.iter().any(|voter| voter.id == *id);
    let alive = status.peers.iter().filter(|peer| peer.answers);
    let alive = Vec::from_iter(alive.map(|peer| peer.id).filter(votes));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let mut others = ask_each(&alive, |id| node.log_peers.room(id, deadline)).await;
    for (id, other) in &mut others.heard {
        let lag = lag_bytes(node, &status, *id);
        other.room_bytes = other.room_bytes.saturating_sub(lag);
    }
    let bytes = node.proposer.waiting_bytes() as u64 + pack_bytes;
    let (mut own, voters) = (RoomReport::of(node), status.voters.len());
    let heard = others.heard.iter_mut().map(|(_, other)| other);
    reserve_own_copies(node, heard.chain([&mut own]), location, spare_bytes);
    judge(own, &others, voters, bytes, spare_bytes)
}

/// As a follower, checks the same for the packs that it is about to send for the log before `location`.
///
/// A follower that is behind may not know that they are stored already, or no longer needed. The leader then needs no
/// room for them, so the check is left to it.
pub(super) async fn check_at(
    node: &Node,
    (leader, location): (u64, u64),
    bytes: u64,
    spare_bytes: u64,
) -> Result<(), Shortage> {
    let voters = Vec::from_iter(node.consensus.members().0.iter().map(|voter| voter.id));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let ask = async |id: u64| match id == node.config().raft.self_id {
        true => Some(RoomReport::of(node)),
        false => node.log_peers.room(id, deadline).await,
    };
    let mut others = ask_each(&voters, &ask).await;
    let is_behind = RoomReport::of(node).room_bytes < spare_bytes
        || others
            .heard
            .iter()
            .any(|(_, one)| one.log_start >= location);
    let at = others.heard.iter().position(|(id, _)| *id == leader);
    let Some(at) = at.filter(|_| !is_behind) else {
        return Ok(());
    };
    let heard = others.heard.iter_mut().map(|(_, one)| one);
    reserve_own_copies(node, heard, location, spare_bytes);
    let (_, of_leader) = others.heard.remove(at);
    judge(of_leader, &others, voters.len(), bytes, spare_bytes)
}

/// `others` are the voters that Raft hears. One that is late with its answer may have room.
fn judge(
    own: RoomReport,
    others: &Answers<RoomReport>,
    voters: usize,
    bytes: u64,
    spare_bytes: u64,
) -> Result<(), Shortage> {
    let heard = || others.heard.iter().map(|(_, other)| other);
    let full = heard().chain([&own]).filter(|one| one.is_full).count();
    // A full member may stay so until the consumers have caught up, and the spare must last for their offsets.
    let may_stay_full = voters > 1 && full < voters;
    let wanted = bytes + if may_stay_full { 2 } else { 1 } * spare_bytes;
    let tight = heard().filter(|one| one.room_bytes < wanted).count();
    let able = 1 + others.heard.len() + others.silent.len() - tight;
    if own.room_bytes < wanted {
        Err(Shortage::Leader)
    } else if tight > 0 && 2 * able <= voters {
        Err(Shortage::Quorum)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Shortage::*, *};

    #[test]
    fn a_pack_needs_room_at_the_leader_and_at_a_quorum() {
        let roomy = RoomReport::new(0, 0, 1_000, false);
        let [empty, tight, enough] = [0, 15, 25].map(|bytes| RoomReport::new(0, 0, bytes, true));
        let rows: [(_, &[_], &[u64], _, _); 10] = [
            (tight, &[], &[], 1, Ok(())),
            (empty, &[], &[], 1, Err(Leader)),
            (tight, &[tight, tight], &[], 3, Ok(())),
            (tight, &[empty, empty], &[], 3, Err(Quorum)),
            (tight, &[roomy, tight], &[], 3, Err(Leader)),
            (roomy, &[tight, tight], &[], 3, Err(Quorum)),
            (roomy, &[empty, enough], &[], 3, Ok(())),
            (roomy, &[empty], &[9], 3, Ok(())),
            (enough, &[tight], &[], 3, Err(Quorum)),
            (enough, &[enough], &[], 3, Ok(())),
        ];
        for (own, heard, silent, voters, expected) in rows {
            let others = Answers {
                heard: (2..).zip(heard.iter().copied()).collect(),
                silent: silent.to_vec(),
            };
            let verdict = judge(own, &others, voters, 5, 10);
            assert_eq!(verdict, expected, "{own:?} {others:?}");
        }
    }
}

//! The one order in which voters are wanted as the leader.
//!
//! Many conditions make a leader hand over. If each had its own idea of a fit successor, one would undo what another
//! has done: a preferred leader with a wrong clock would get the lead back for ever. So each of them takes a [`Survey`],
//! and hands over only to a voter that is strictly better. The exceptions are a leader that stops, one whose disk stalls,
//! and one that has purged what a consumer asks for (`purged.rs`).

use std::{cmp::Reverse, time::Duration};

use futures::future::join_all;
use raftmq_replica::raft::Ranks;
use tokio::time::Instant;

use crate::{Node, local::log_peers::Standing};

/// Longest wait for a report. A healthy voter answers within milliseconds.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);
/// A disk has clearly more free space if it has this much more, or five eighths of a small segment. That is the room
/// which copying a backlog takes besides the copies. Unit: bytes.
const CLEARLY_BYTES: u64 = 5 << 20;

/// The space on a disk, the best first. Full disks are compared with a full leader's, or else with the best of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Space {
    Room,
    FullWithMore,
    Full,
    FullWithLess,
}

/// What counts against a voter, the worst first. The lowest rank is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_unavailable: bool,
    is_damaged: bool,
    space: Space,
    has_wrong_clock: bool,
    /// The address itself and not a flag: if the longest log is that of a voter which cannot lead, the others still differ.
    log_start: u64,
    /// The place in `preferredLeaderId`.
    preference: usize,
}

/// Another voter.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    pub id: u64,
    pub standing: Standing,
}

/// The voters, as the leader has found them at one moment.
#[derive(Debug)]
pub struct Survey {
    leader: Voter,
    others: Vec<Voter>,
    /// The node ids in `preferredLeaderId`.
    preferred: Vec<u64>,
    clearly_bytes: u64,
}

/// Returns the node ids in `preferredLeaderId`, the best first.
pub fn preferred(node: &Node) -> Vec<u64> {
    let config = node.config();
    let names = config.preferred_leaders.iter();
    let ids = names.filter_map(|name| raftmq_config::node_id(name));
    ids.filter(|_| config.enable_dledger_commit_log).collect()
}

impl Survey {
    /// Asks the other voters.
    pub async fn take(node: &Node) -> Self {
        let (log, own_id) = (node.machine.log(), node.config().raft.self_id);
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let ask = async |id: u64| {
            let standing = node.log_peers.standing(id, deadline).await;
            let standing = standing.unwrap_or_default();
            Voter { id, standing }
        };
        let (voters, _) = node.consensus.members();
        let ids = Vec::from_iter(
            voters
                .iter()
                .map(|voter| voter.id)
                .filter(|id| *id != own_id),
        );
        let others = join_all(ids.into_iter().map(&ask)).await;
        let standing = Standing {
            is_ready: true,
            free_bytes: node.disk.free_bytes(),
            log_start: Some(log.min_physical()),
            ..Standing::with(&node.problems())
        };
        Self {
            leader: Voter {
                id: own_id,
                standing,
            },
            others,
            preferred: preferred(node),
            clearly_bytes: CLEARLY_BYTES.min(log.config().segment_bytes / 8 * 5),
        }
    }

    /// Counts the leader as full, because it has no room for a copy.
    #[must_use]
    pub fn with_full_leader(mut self) -> Self {
        self.leader.standing.is_full = true;
        self
    }

    fn space(&self, standing: &Standing) -> Space {
        let full = self.others.iter().filter(|one| one.standing.is_full);
        let measure = match self.leader.standing.is_full {
            true => self.leader.standing.free_bytes,
            false => full.map(|one| one.standing.free_bytes).max().unwrap_or(0),
        };
        match standing.free_bytes {
            _ if !standing.is_full => Space::Room,
            free if free.abs_diff(measure) < self.clearly_bytes => Space::Full,
            free if free > measure => Space::FullWithMore,
            _ => Space::FullWithLess,
        }
    }

    fn rank(&self, Voter { id, standing }: &Voter) -> Rank {
        let preference = self.preferred.iter().position(|one| one == id);
        Rank {
            is_unavailable: !standing.is_ready,
            is_damaged: standing.is_damaged,
            space: self.space(standing),
            has_wrong_clock: standing.has_wrong_clock,
            log_start: standing
                .log_start
                .or(self.leader.standing.log_start)
                .unwrap_or(0),
            preference: preference.unwrap_or(usize::MAX),
        }
    }

    /// Returns the other voters, the best first.
    pub(crate) fn others(&self) -> Vec<Voter> {
        let mut others = self.others.clone();
        others.sort_by_key(|one| (self.rank(one), Reverse(one.standing.free_bytes)));
        others
    }

    /// Returns the voters that are strictly better than the leader, the best first.
    pub fn better(&self) -> Vec<Voter> {
        let mut others = self.others();
        others.retain(|one| self.rank(one) < self.rank(&self.leader));
        others
    }

    /// Returns the order of the other voters for a leader that has to go. Equal voters have equal ranks.
    pub fn ranks(&self) -> Ranks {
        let place = |one: &Voter| {
            let before = self
                .others
                .iter()
                .filter(|other| self.rank(other) < self.rank(one));
            (one.id, u8::try_from(before.count()).unwrap_or(u8::MAX))
        };
        self.others.iter().map(place).collect()
    }

    /// Whether the other voters that pass a test are a quorum without the leader.
    pub fn has_quorum_of(&self, test: impl Fn(&Voter) -> bool) -> bool {
        2 * self.others.iter().filter(|one| test(one)).count() > self.others.len() + 1
    }

    /// Whether a voter has purged no more than the leader.
    pub fn has_whole_log(&self, voter: &Voter) -> bool {
        self.rank(voter).log_start <= self.rank(&self.leader).log_start
    }

    /// Whether a voter has clearly more free space than the leader.
    pub fn has_more_space(&self, voter: &Voter) -> bool {
        let least = self
            .leader
            .standing
            .free_bytes
            .saturating_add(self.clearly_bytes);
        voter.standing.free_bytes >= least
    }
}

/// Asks these voters to take over, one after the other, for as long as this node leads. `why` begins the log lines.
pub async fn hand_over(node: &Node, voters: Vec<Voter>, why: &str) {
    for voter in voters {
        match node.consensus.transfer_leader(Some(voter.id)).await {
            Ok(leader) => return tracing::warn!(leader, "{why}; another node leads now"),
            Err(error) => tracing::warn!(%error, "{why}; failed to hand over"),
        }
        if !node.is_serving() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_telemetry::problem::{Problem, Reason};

    use super::*;

    fn with(reasons: &[Reason]) -> Standing {
        let problems = Vec::from_iter(reasons.iter().map(|reason| Problem::new(*reason, "")));
        Standing {
            is_ready: true,
            free_bytes: 100,
            log_start: Some(0),
            ..Standing::with(&problems)
        }
    }

    fn sound() -> Standing {
        with(&[])
    }

    fn from(log_start: u64) -> Standing {
        let log_start = Some(log_start);
        Standing {
            log_start,
            ..sound()
        }
    }

    fn full(free_bytes: u64) -> Standing {
        Standing {
            free_bytes,
            ..with(&[Reason::DiskFull])
        }
    }

    /// The ids are the positions.
    fn survey(leader: u64, voters: &[Standing], preferred: &[u64]) -> Survey {
        let voters = (0..)
            .zip(voters)
            .map(|(id, &standing)| Voter { id, standing });
        let mut others = Vec::from_iter(voters);
        Survey {
            leader: others.remove(leader as usize),
            others,
            preferred: preferred.to_vec(),
            clearly_bytes: 10,
        }
    }

    fn better(survey: &Survey) -> Vec<u64> {
        survey.better().iter().map(|one| one.id).collect()
    }

    #[test]
    fn each_mark_outweighs_all_later_ones_together() {
        use Reason::{ClockSkew, DiskFull, IndexDamaged, LogDiffers, LogGap};
        let late = |standing| Standing {
            log_start: Some(9),
            ..standing
        };
        let not_ready = Standing {
            is_ready: false,
            ..sound()
        };
        let pairs = [
            (
                Standing::default(),
                late(with(&[LogGap, DiskFull, ClockSkew])),
            ),
            (not_ready, late(with(&[LogGap, DiskFull, ClockSkew]))),
            (with(&[LogDiffers]), late(with(&[DiskFull, ClockSkew]))),
            (with(&[LogGap]), late(with(&[DiskFull, ClockSkew]))),
            (with(&[IndexDamaged]), late(with(&[DiskFull, ClockSkew]))),
            (with(&[DiskFull]), late(with(&[ClockSkew]))),
            (with(&[ClockSkew]), late(sound())),
            (late(sound()), sound()),
        ];
        for (preferred, other) in pairs {
            let voters = [preferred, other];
            assert_eq!(better(&survey(0, &voters, &[0])), [1], "{voters:?}");
            assert_eq!(better(&survey(1, &voters, &[0])), [0; 0], "{voters:?}");
        }
    }

    #[test]
    fn among_equals_only_the_preference_moves_the_lead() {
        let voters = [sound(), with(&[Reason::UnreadAtRisk]), sound()];
        assert_eq!(better(&survey(0, &voters, &[])), [0; 0]);
        assert_eq!(better(&survey(0, &voters, &[2, 1])), [2, 1]);
        assert_eq!(better(&survey(1, &voters, &[2, 1])), [2]);
    }

    #[test]
    fn among_full_disks_clearly_more_space_is_better() {
        assert_eq!(
            better(&survey(0, &[full(50), full(59), full(0)], &[2])),
            [0; 0]
        );
        assert_eq!(
            better(&survey(0, &[full(50), full(60), full(90)], &[])),
            [2, 1]
        );
        assert_eq!(
            better(&survey(0, &[full(50), from(9), full(500)], &[])),
            [1, 2]
        );
        let roomy = survey(0, &[sound(), full(110), full(100)], &[]);
        assert_eq!(better(&roomy), [0; 0]);
        assert_eq!(better(&roomy.with_full_leader()), [1]);
    }

    #[test]
    fn a_preferred_voter_does_not_take_the_lead_from_a_longer_log() {
        assert_eq!(
            better(&survey(1, &[from(9), from(5), full(0)], &[0])),
            [0; 0]
        );
        let untold = Standing {
            log_start: None,
            ..sound()
        };
        assert_eq!(better(&survey(1, &[untold, from(5)], &[0])), [0]);
    }

    #[test]
    fn a_leader_that_has_to_go_ranks_worse_voters_too() {
        let voters = [sound(), Standing::default(), from(9), full(0), from(9)];
        let ranks = survey(0, &voters, &[]).ranks();
        assert_eq!(ranks, Ranks::from([(1, 3), (2, 0), (3, 2), (4, 0)]));
    }

    #[test]
    fn no_two_voters_hand_over_to_each_other() {
        let (damaged, skewed) = (with(&[Reason::LogGap]), with(&[Reason::ClockSkew]));
        let kinds = [
            sound(),
            from(5),
            damaged,
            skewed,
            full(0),
            full(9),
            full(18),
        ];
        for number in 0..kinds.len().pow(3) {
            let voters = [0, 1, 2].map(|at| kinds[number / kinds.len().pow(at) % kinds.len()]);
            for preferred in [&[][..], &[0], &[1, 0]] {
                let goes = |from, to| better(&survey(from, &voters, preferred)).contains(&to);
                assert!(!(goes(0, 1) && goes(1, 0)), "{voters:?}");
            }
        }
    }
}

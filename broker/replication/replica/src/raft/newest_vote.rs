//! Detects that a leader with a stalled disk has been replaced before Raft says so.
//!
//! openraft reports the new role of this node once its vote for the successor is on disk. Until
//! then this node would count as the leader, and its clients would wait for answers that never come.

use std::sync::Arc;

use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;

use super::types::{TypeConfig, Vote};

/// The last vote that Raft's core has begun to save. By then it has given up every earlier term.
#[derive(Clone, Debug, Default)]
pub(super) struct NewestVote(Arc<Mutex<Option<Vote>>>);

impl NewestVote {
    pub(super) fn note(&self, vote: Vote) {
        *self.0.lock() = Some(vote);
    }

    /// Returns the metrics as they will be once the vote is on disk, if it ends this node's leadership. Most often
    /// it is for the node that leads then.
    pub(super) fn foresee(&self, mut metrics: RaftMetrics<TypeConfig>) -> RaftMetrics<TypeConfig> {
        let newest = *self.0.lock();
        let replaces = |vote: &Vote| {
            let leader = vote.leader_id;
            leader.term > metrics.current_term && leader.voted_for != metrics.id
        };
        let Some(vote) = newest.filter(replaces) else {
            return metrics;
        };
        if metrics.state == ServerState::Leader {
            metrics.state = ServerState::Follower;
            metrics.current_term = vote.leader_id.term;
            metrics.current_leader = Some(vote.leader_id.voted_for);
            metrics.vote = vote;
            metrics.last_quorum_acked = None;
            metrics.replication = None;
            metrics.heartbeat = None;
        }
        metrics
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::{storage::RaftLogStorage, vote::leader_id_std::LeaderId};
    use raftmq_store::{CommitLog, LogConfig, RealDisk};

    use super::*;
    use crate::raft::log_store::{LogStore, SnapshotBoundary};

    fn vote(term: u64, voted_for: u64) -> Vote {
        Vote {
            leader_id: LeaderId { term, voted_for },
            committed: false,
        }
    }

    #[test]
    fn a_leader_is_replaced_once_it_votes_for_another_one() {
        let newest = NewestVote::default();
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.current_term = 5;
        metrics.state = ServerState::Leader;
        metrics.current_leader = Some(1);
        for own_or_old in [vote(5, 1), vote(4, 2), vote(6, 1)] {
            newest.note(own_or_old);
            let foreseen = newest.foresee(metrics.clone());
            assert_eq!(foreseen, metrics, "{own_or_old}");
        }
        newest.note(vote(6, 2));
        let foreseen = newest.foresee(metrics.clone());
        assert_eq!(foreseen.state, ServerState::Follower);
        assert_eq!(foreseen.current_term, 6);
        assert_eq!(foreseen.current_leader, Some(2));
        // It leads again.
        metrics.current_term = 7;
        assert_eq!(newest.foresee(metrics.clone()), metrics);
        metrics.current_term = 5;
        metrics.state = ServerState::Follower;
        assert_eq!(newest.foresee(metrics.clone()), metrics);
    }

    #[tokio::test]
    async fn a_vote_is_known_before_the_disk_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let config = LogConfig::new(dir.path());
        let (log, ..) = CommitLog::open(Arc::new(RealDisk), config, None).unwrap();
        let mut store = LogStore::new(log, SnapshotBoundary::default(), 1);
        // Another thread writes it; the test does not wait for that.
        drop(store.save_vote(&vote(6, 2)).now_or_never());
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.state = ServerState::Leader;
        let foreseen = store.newest_vote.foresee(metrics);
        assert_eq!(foreseen.state, ServerState::Follower);
    }
}

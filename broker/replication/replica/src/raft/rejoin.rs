//! Lets a member with an empty log back into its group, where the membership does not name its disk (raft:I5).
//!
//! Such a node may have been wiped. It has then forgotten what it acknowledged and whom it voted for, and only the
//! other voters can tell. So they are polled:
//!
//! - It votes only if all of them answer, and none has more of the log than the candidate, or a rival vote.
//! - A leader takes it back only if no later leader can exist. Otherwise a leader that was paused while the others
//!   went on would find a quorum again, and overwrite what they committed.
//!
//! From its first entry until it has caught up, `guard.rs` withholds its vote.
//!
//! The poll is a pre-vote for term 0, which changes nothing and which every release answers.

use std::{io, time::Duration};

use futures::future::join_all;
use openraft::raft::{VoteRequest, VoteResponse};
use raftmq_store::CommitLog;
use raftmq_telemetry::health::node_name;
use tokio::time::timeout;

use super::{
    peer,
    transport::Transport,
    types::{TypeConfig, Vote},
    wire::{self, Channel, Hello, Kind},
};

/// Longest wait for a voter. A healthy one needs three round trips.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether a log has nothing but the first entry, which each node of `dLegerPeers` writes by itself.
pub(super) fn is_empty(log: &CommitLog) -> bool {
    let last = log.last_id().or(log.purged_id());
    last.is_none_or(|last| last.index == 0)
}

/// Returns whether the sender of `hello` belongs to a group that has had a leader.
pub(super) fn is_established(hello: &Hello) -> bool {
    hello.formation.as_ref().is_some_and(|id| !id.is_empty())
}

/// Returns whether a pre-vote only asks for this node's vote and the end of its log.
pub(super) fn is_poll(request: &VoteRequest<TypeConfig>) -> bool {
    request.vote.leader_id.term == 0
}

/// The votes and log ends of the voters other than the empty node and the one that wants its support.
#[derive(Debug, Default)]
pub(super) struct Poll {
    answers: Vec<(u64, VoteResponse<TypeConfig>)>,
    silent: Vec<u64>,
}

impl Poll {
    /// Asks these nodes, given by id and address.
    pub(super) async fn take(transport: &Transport, voters: Vec<(u64, String)>) -> Self {
        let asked = voters.into_iter().map(|(id, address)| async move {
            (
                id,
                timeout(POLL_TIMEOUT, ask(transport, id, &address)).await,
            )
        });
        let mut poll = Self::default();
        for (id, answer) in join_all(asked).await {
            match answer {
                Ok(Ok(answer)) => poll.answers.push((id, answer)),
                Ok(Err(_)) | Err(_) => poll.silent.push(id),
            }
        }
        poll
    }

    /// Checks that the empty node may vote for a candidate.
    ///
    /// # Errors
    /// The reason why not.
    pub(super) fn check_candidate(&self, request: &VoteRequest<TypeConfig>) -> Result<(), String> {
        if let Some(id) = self.silent.first() {
            return Err(must_start(*id));
        }
        let wanted = request.vote.leader_id;
        for (id, answer) in &self.answers {
            if answer.last_log_id > request.last_log_id {
                return Err(format!(
                    "{id} has more of the log than the candidate",
                    id = node_name(id)
                ));
            }
            let given = answer.vote.leader_id;
            if given.term >= wanted.term && given != wanted {
                return Err(format!(
                    "{id} has voted for another candidate",
                    id = node_name(id)
                ));
            }
        }
        Ok(())
    }

    /// Checks that the leader of `term` may count on the empty node.
    ///
    /// # Errors
    /// The reason why not.
    pub(super) fn check_leader(&self, term: u64) -> Result<(), String> {
        let mut witnesses = 1;
        for (id, answer) in &self.answers {
            if answer.vote.leader_id.term > term {
                return Err(format!("{id} knows a later term", id = node_name(id)));
            }
            witnesses += usize::from(answer.vote.leader_id.term == term);
        }
        let voters = 2 + self.answers.len() + self.silent.len();
        match self.silent.first() {
            Some(id) if witnesses <= voters / 2 => Err(must_start(*id)),
            _ => Ok(()),
        }
    }
}

fn must_start(id: u64) -> String {
    format!(
        "{id} does not answer, and may have the only copy of acknowledged messages. Start it; if its disk \
         is lost too, use `raftmq recover` on a broker that has the log",
        id = node_name(id)
    )
}

async fn ask(
    transport: &Transport,
    id: u64,
    address: &str,
) -> Result<VoteResponse<TypeConfig>, io::Error> {
    let Transport { net, local, .. } = transport;
    let mut connection = peer::connect(net, local, id, address, Channel::Control).await?;
    let request = VoteRequest::new(Vote::new(0, local.id), None);
    let frame = wire::encode_vote(Kind::PreVote, &request);
    wire::decode_vote_result(connection.call(&frame, Kind::VoteResult).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LogId;

    /// Each answer has a vote and the index at which a log ends.
    fn poll(answers: &[(Vote, u64)], silent: &[u64]) -> Poll {
        let answers = answers.iter().map(|(vote, index)| {
            let last = Some(LogId::new_term_index(1, *index));
            (3, VoteResponse::new(vote, last, false))
        });
        Poll {
            answers: answers.collect(),
            silent: silent.to_vec(),
        }
    }

    #[test]
    fn a_candidate_needs_the_longest_log_of_all_and_no_rival() {
        let request = VoteRequest::new(Vote::new(5, 1), Some(LogId::new_term_index(1, 9)));
        let allows = |vote, index, silent: &[u64]| {
            let poll = poll(&[(vote, index)], silent);
            poll.check_candidate(&request).is_ok()
        };
        assert!(allows(Vote::new(4, 3), 9, &[]));
        assert!(allows(Vote::new(5, 1), 9, &[]));
        assert!(!allows(Vote::new(4, 3), 10, &[]));
        assert!(!allows(Vote::new(5, 3), 9, &[]));
        assert!(!allows(Vote::new(4, 3), 9, &[4]));
    }

    #[test]
    fn a_leader_needs_all_answers_or_a_majority_without_the_empty_node() {
        let [empty, follower, later] = [0, 5, 6].map(|term| (Vote::new(term, 1), 0));
        assert!(poll(&[], &[]).check_leader(5).is_ok());
        assert!(poll(&[empty], &[]).check_leader(5).is_ok());
        assert!(poll(&[follower, follower], &[5]).check_leader(5).is_ok());
        assert!(poll(&[follower, empty], &[5]).check_leader(5).is_err());
        assert!(poll(&[], &[3]).check_leader(5).is_err());
        assert!(poll(&[later], &[]).check_leader(5).is_err());
    }
}

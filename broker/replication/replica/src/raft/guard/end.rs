//! The question where the log of a leader ends, and the answer.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::{Raft, async_runtime::watch::WatchReceiver};

use crate::raft::{
    machine::RaftMachine,
    types::{LogId, TypeConfig, Vote},
    wire::{self, Kind},
};

/// What a leader tells about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderEnd {
    pub vote: Vote,
    /// Its last entry.
    pub last: LogId,
    /// The last entry that it counts as acknowledged by the node that asks.
    pub acknowledged: Option<LogId>,
}

impl LeaderEnd {
    /// Returns whether it comes from `id` as the leader of its term, and not from a node that has
    /// begun to follow another one meanwhile: its log then ends somewhere within the other's.
    pub(super) fn is_of_leader(&self, id: u64) -> bool {
        let is_leader = self.vote.committed && self.vote.leader_id.voted_for == id;
        is_leader && self.last.committed_leader_id().term == self.vote.leader_id.term
    }

    /// Returns whether the node with the vote `own` may have acknowledged entries to a later leader.
    pub(super) fn is_before(&self, own: &Vote) -> bool {
        self.vote.leader_id.term < own.leader_id.term
    }
}

/// Tells node `from` where the log of this leader, `id`, ends, and makes Raft ready to start over with
/// that node.
pub(crate) async fn answer_end(
    raft: &Raft<TypeConfig, RaftMachine>,
    id: u64,
    from: u64,
) -> Result<Bytes, io::Error> {
    // Raft remembers this until it is used. A leader of a later term needs no permission.
    let allowed = raft.trigger().allow_next_revert(&from, true).await;
    let allowed = allowed.map_err(io::Error::other)?.is_ok();
    let state = raft.with_raft_state(|state| (*state.vote_ref(), state.log_ids.last().copied()));
    let (vote, last) = state.await.map_err(io::Error::other)?;
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_same = metrics.current_term == vote.leader_id.term;
    let replication = metrics.replication.as_ref().filter(|_| allowed && is_same);
    // While the progress is unknown there is no answer, and the node asks again.
    let acknowledged = replication.map(|progress| progress.get(&from).copied().flatten());
    let end = last
        .zip(acknowledged)
        .map(|(last, acknowledged)| LeaderEnd {
            vote,
            last,
            acknowledged,
        });
    Ok(encode_answer(
        end.filter(|end| end.is_of_leader(id)).as_ref(),
    ))
}

pub(crate) fn encode_answer(end: Option<&LeaderEnd>) -> Bytes {
    let mut out = BytesMut::with_capacity(96);
    wire::put_frame(&mut out, Kind::LogEndResult, |out| {
        out.put_u8(u8::from(end.is_some()));
        if let Some(end) = end {
            wire::put_vote(out, &end.vote);
            wire::put_log_id(out, Some(&end.last));
            wire::put_log_id(out, end.acknowledged.as_ref());
        }
    });
    out.freeze()
}

/// `None` when the sender does not lead.
pub(crate) fn decode_answer(mut body: Bytes) -> Result<Option<LeaderEnd>, io::Error> {
    let body = &mut body;
    let mut decode = || {
        if body.try_get_u8().ok()? == 0 {
            return Some(None);
        }
        let vote = wire::get_vote(body)?;
        let (last, acknowledged) = (wire::get_log_id(body)??, wire::get_log_id(body)?);
        Some(Some(LeaderEnd {
            vote,
            last,
            acknowledged,
        }))
    };
    decode().ok_or_else(|| wire::malformed("log end result"))
}

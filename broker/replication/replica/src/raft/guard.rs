//! A node that lost the end of its log casts no vote until the log is complete again (raft:I3).
//!
//! It may have acknowledged the lost entries, and a leader may have committed them on the strength of that. If it
//! voted, two nodes without those entries could elect one of themselves. So it grants no vote and no pre-vote, takes
//! over from no leader and does not stand, across restarts, until it has applied everything up to a goal: the end of
//! the log that a leader had when it was asked after the start.
//!
//! - what this leader counts as acknowledged by this node, lost or not, is before that end;
//! - what earlier leaders committed is in the log of every later leader, since this node's vote
//!   elected none of them;
//! - the end of a leader's log has the leader's own term, so having applied it means that all of it
//!   is committed.
//!
//! The commit index of a leader would not do: the leader may yet commit an entry on the strength of
//! an acknowledgement that this node gave before it lost the entry. Nor would the end of the log of
//! a node that has just begun to follow: the log of its leader goes on.
//!
//! For the same reasons it may vote for a candidate whose log reaches the goal, or ends in a later
//! term than that of this node's own vote when it lost the entries: it acknowledged nothing to a
//! leader of such a term, and that leader was elected without this node vouching for what is lost. So
//! a group of three in which another disk is lost as well still elects the third node, if that
//! certainly has everything.
//!
//! A loss is detected in two ways. At the start, the log ends before what was synced. Or the leader
//! counts more as acknowledged than this node has: a disk did not keep what it had synced, or an
//! older copy of the volume came back. So each leader is asked, from the start until its entries
//! fit. With `ASYNC_FLUSH`, a power cut may cause the latter by contract: then the node goes on
//! voting.
//!
//! A leader that remembers acknowledgements of this node would not send the lost entries again, and
//! would not believe that they are missing. The question makes it ready to start over with this
//! node. So no entry and no heartbeat is accepted from it before.
//!
//! A new member of a recovered group is guarded in the same way from its first leader on: the memberships
//! that it applies on its way through the log may name its id, and those of other new members, for lost
//! disks. Two of them could elect one another by such a membership.
//!
//! So is a member that comes back with an empty log, see `rejoin.rs`.
//!
//! `tests/models/guard.rs` models all of this but the last two paragraphs.
//!
//! ```text
//!   question:  no body
//!   answer:    1 if it leads, else 0 | vote | id of its last entry | last that it counts as
//!              acknowledged by the asker
//! ```

mod end;

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use openraft::{Raft, async_runtime::watch::WatchReceiver, raft::VoteRequest};
use parking_lot::Mutex;
use raftmq_store::{CommitLog, FlushPolicy};
use raftmq_telemetry::health::node_name;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

pub(crate) use self::end::{LeaderEnd, answer_end, decode_answer, encode_answer};
use super::{
    ConsensusParts, NoteFormation,
    candidacy::{Candidacy, Objection},
    dead_leader::DeadLeader,
    log_store::decode_vote,
    machine::RaftMachine,
    peer,
    rejoin::{self, Poll},
    repair_peers::blocking,
    start::may_lead,
    transport::Transport,
    types::{LogId, TypeConfig, Vote},
    wire::{self, Channel, Hello, Kind},
};
use crate::{metrics::Metrics, survivor::first_formation};

/// Pause between checks whether the log is complete.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait for the leader's answer, at each of its addresses; the leader waits longer for ours.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Decides whether this node takes part in elections.
pub(super) struct VoteGuard {
    runtime: Handle,
    raft: Raft<TypeConfig, RaftMachine>,
    transport: Transport,
    /// Ids and addresses of the configured peers.
    configured: Vec<(u64, String)>,
    log: Arc<CommitLog>,
    dead_leader: Arc<DeadLeader>,
    candidacy: Candidacy,
    /// What this node has lost; `None` = it votes.
    lost: Mutex<Option<Lost>>,
    /// Held while the guard begins or ends, on disk and in memory.
    changing: tokio::sync::Mutex<()>,
    /// Leaders, with the incarnations of their disks, whose entries have fitted since the start: they count
    /// nothing as acknowledged that is missing here.
    fitted: Mutex<BTreeSet<(u64, String)>>,
    note_formation: NoteFormation,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for VoteGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VoteGuard")
            .field("lost", &self.lost)
            .finish_non_exhaustive()
    }
}

/// Tells whether a log has everything that this node may have acknowledged and lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lost {
    /// Term of this node's vote after the loss: it had acknowledged nothing of a later term.
    term: u64,
    /// The latest end of a leader's log that this node has learned after the loss.
    goal: Option<LogId>,
}

impl Lost {
    fn of(vote: Option<Vote>) -> Self {
        let term = vote.map_or(0, |vote| vote.leader_id.term);
        Self { term, goal: None }
    }

    /// Raises the goal to `last`. Any goal would do; one that never decreases is the simplest to reason about.
    fn aim_at(&mut self, last: LogId) {
        self.goal = self.goal.max(Some(last));
    }

    /// Returns whether the log of a candidate that ends with `last` has everything that was lost.
    fn is_in(&self, last: Option<LogId>) -> bool {
        let reaches = |last| self.goal.is_some_and(|goal| last >= goal);
        last.is_some_and(|last| last.committed_leader_id().term > self.term || reaches(last))
    }

    /// Returns whether everything up to the goal is applied here, and on disk.
    fn is_back(&self, applied: Option<LogId>, flushed: Option<u64>) -> bool {
        let reached = |goal: LogId| applied >= Some(goal) && flushed >= Some(goal.index());
        self.goal.is_some_and(reached)
    }
}

impl VoteGuard {
    /// Starts from the state recorded in the log, and watches until the log is complete again.
    pub(super) fn start(
        runtime: &Handle,
        raft: &Raft<TypeConfig, RaftMachine>,
        transport: &Transport,
        parts: &ConsensusParts,
    ) -> Arc<Self> {
        let (log, metrics) = (parts.machine.log(), &parts.metrics);
        let dead_leader = DeadLeader::new(
            transport.local.id,
            raft.clone(),
            transport.clone(),
            Arc::clone(metrics),
        );
        let peers = parts.raft.peers.iter();
        let candidacy = {
            let (raft, dead_leader) = (raft.clone(), Arc::clone(&dead_leader));
            let no_room = (!may_lead(parts)).then_some(Objection::NoRoom);
            let end_lost = log.is_guarded().then_some(Objection::EndLost);
            Candidacy::new(no_room.into_iter().chain(end_lost), move |may| {
                raft.runtime_config().elect(may);
                dead_leader.stand(may);
            })
        };
        let this = Arc::new(Self {
            runtime: runtime.clone(),
            raft: raft.clone(),
            transport: transport.clone(),
            configured: peers.map(|peer| (peer.id, peer.address.clone())).collect(),
            log: Arc::clone(log),
            dead_leader,
            candidacy,
            lost: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            fitted: Mutex::default(),
            note_formation: Arc::clone(&parts.note_formation),
            metrics: Arc::clone(metrics),
        });
        metrics.raft.votes_withheld.set(0);
        if log.is_guarded() {
            // Raft would not have started with an unreadable vote.
            let vote = log.read_vote().and_then(|vote| decode_vote(&vote).ok());
            this.withhold(vote);
        }
        this
    }

    /// Passes on that the connection on which `peer` sends entries has ended.
    pub(super) fn connection_ended(&self, peer: u64) {
        self.dead_leader.connection_ended(peer);
    }

    fn lost(&self) -> Option<Lost> {
        *self.lost.lock()
    }

    /// Returns whether this node has yet to get what it has lost, or the log of the recovered group that it joins.
    pub(super) fn withholds_votes(&self) -> bool {
        self.lost().is_some()
    }

    /// Sets whether this node may stand for election, as far as its disk space is concerned.
    pub(super) fn stand(&self, may: bool) {
        self.candidacy.object(Objection::NoRoom, !may);
    }

    /// Checks whether this node may answer a vote or a pre-vote of a candidate whose log ends with
    /// `last`, or, without one, a transfer.
    ///
    /// # Errors
    /// The reason why not.
    pub(super) fn check_vote(&self, last: Option<LogId>) -> Result<(), io::Error> {
        if self.lost().is_none_or(|lost| lost.is_in(last)) {
            return Ok(());
        }
        let id = self.transport.local.id;
        Err(io::Error::other(format!(
            "no vote: {id} lost the end of its log and has not recovered it yet",
            id = node_name(id)
        )))
    }

    /// Returns whether this node may have been wiped without the sender of `hello` being able to tell.
    pub(super) fn may_be_wiped(&self, hello: &Hello) -> bool {
        let knows_group = || self.transport.local.members.rejoining().is_some();
        hello.expects.is_empty()
            && rejoin::is_empty(&self.log)
            && (rejoin::is_established(hello) || knows_group())
    }

    /// Checks that a node with an empty log may answer a vote or a pre-vote (raft:I5).
    ///
    /// # Errors
    /// The reason why not.
    pub(super) async fn check_candidate(
        &self,
        hello: &Hello,
        request: &VoteRequest<TypeConfig>,
    ) -> Result<(), io::Error> {
        if !self.may_be_wiped(hello) {
            return Ok(());
        }
        let local = &self.transport.local;
        let mut others = self.configured.clone();
        others.retain(|(id, _)| ![local.id, hello.from].contains(id));
        let poll = Poll::take(&self.transport, others).await;
        poll.check_candidate(request).map_err(|reason| {
            // A leader may have sent the log meanwhile.
            if rejoin::is_empty(&self.log) {
                local.members.note_rejoining(Some(&reason));
            }
            io::Error::other(reason)
        })
    }

    /// Checks that this leader may take back the sender of `hello`, if that is a voter with an empty log (raft:I5).
    ///
    /// # Errors
    /// The reason why not.
    pub(super) async fn check_follower(&self, hello: &Hello) -> Result<(), io::Error> {
        let local = &self.transport.local;
        let (voters, _) = local.members.parts();
        let is_unnamed =
            (voters.iter()).any(|voter| voter.id == hello.from && voter.incarnation.is_empty());
        let is_established = local.members.formation().is_some_and(|id| !id.is_empty());
        if !is_unnamed || !is_established || hello.formation.as_deref() != Some("") {
            return Ok(());
        }
        let others = voters.into_iter().map(|voter| (voter.id, voter.address));
        let others = others.filter(|(id, _)| ![local.id, hello.from].contains(id));
        let term = self.raft.metrics().borrow_watched().current_term;
        let poll = Poll::take(&self.transport, others.collect()).await;
        poll.check_leader(term).map_err(|reason| {
            let reason = format!("{} has an empty log, and {reason}", node_name(hello.from));
            local
                .members
                .refuse(hello.from, &hello.incarnation, &reason);
            io::Error::other(reason)
        })
    }

    /// Checks whether this node may take over from a leader.
    ///
    /// # Errors
    /// The reason why not.
    pub(super) fn check_stand(&self) -> Result<(), String> {
        self.check_vote(None).map_err(|error| error.to_string())?;
        if !self.candidacy.is_objected(Objection::NoRoom) {
            return Ok(());
        }
        let id = self.transport.local.id;
        Err(format!("the disk of {id} is full", id = node_name(id)))
    }

    /// Decides whether to accept entries and heartbeats from the sender of `hello`. A guarded node first asks where
    /// that leader's log ends. A node that does not know yet whether it lost anything asks what the leader counts as
    /// acknowledged.
    ///
    /// # Errors
    /// When the peer does not answer, does not lead, or has another log.
    pub(super) async fn admit(self: &Arc<Self>, hello: &Hello) -> Result<Admission, io::Error> {
        let peer = hello.from;
        let members = &self.transport.local.members;
        let joins = members.new_formation(hello.formation.as_deref());
        if joins.is_none() {
            self.recall_formation(hello).await;
        }
        let is_wiped = joins.is_none() && self.may_be_wiped(hello);
        if is_wiped {
            let waits = "catches up before it votes, which needs the other voters running";
            members.note_rejoining(Some(waits));
        } else if self.lost().is_none() && joins.is_none() {
            members.note_rejoining(None);
            // A node that knows no members has never had a leader.
            let is_unknown = self.addresses(peer).is_empty();
            let fitted = self.fitted.lock();
            if is_unknown || fitted.contains(&disk_of(hello)) {
                return Ok(Admission::Welcome);
            }
        }
        let told = self.ask(peer).await?;
        let own = self.raft.with_raft_state(|state| *state.vote_ref());
        let own = own.await.map_err(io::Error::other)?;
        if told.is_before(&own) {
            return Ok(Admission::Deposed(own));
        }
        self.check_formation(hello, &told)?;
        match joins {
            Some(formation) => {
                // Runs to its end even if the connection is closed.
                let join = Arc::clone(self).join(peer, formation.to_owned(), told.vote);
                let joined = self.runtime.spawn(join).await;
                joined.map_err(io::Error::other)??;
            }
            None if is_wiped => {
                let begun = self.runtime.spawn(Arc::clone(self).begin(told.vote));
                begun.await.map_err(io::Error::other)??;
            }
            None => self.compare(peer, &told).await?,
        }
        let mut lost = self.lost.lock();
        if let Some(lost) = &mut *lost {
            lost.aim_at(told.last);
            tracing::info!(
                leader = peer,
                goal = lost.goal.map(|id| id.index),
                "votes again once the goal is applied"
            );
        }
        Ok(Admission::Welcome)
    }

    /// A node that stopped before it saved the formation id would look wiped to its leader. Its log has the id, but
    /// perhaps one that was never committed. So it takes the id from there once a leader tells the same one.
    async fn recall_formation(&self, hello: &Hello) {
        let members = &self.transport.local.members;
        let is_unknown = members.formation().is_none_or(|own| own.is_empty());
        if !is_unknown || !rejoin::is_established(hello) || rejoin::is_empty(&self.log) {
            return;
        }
        let log = Arc::clone(&self.log);
        let first = blocking(move || first_formation(&log)).await;
        // If the log cannot be read, the leader polls the other voters, as for a wiped node.
        if first.is_ok_and(|first| first == hello.formation) {
            members.set_formation(hello.formation.as_deref());
        }
    }

    /// Refuses a leader without a formation id whose log ends before what is applied here. A leader has
    /// no id while it has only begun to apply its log, or leads a group that was formed anew a moment
    /// ago (raft:I4). In the former case its log has everything that is applied here.
    fn check_formation(&self, hello: &Hello, told: &LeaderEnd) -> Result<(), io::Error> {
        let own = self.transport.local.members.formation();
        let is_known = own.is_some_and(|own| !own.is_empty());
        let is_told = hello.formation.as_ref().is_none_or(|told| !told.is_empty());
        let applied = self.raft.metrics().borrow_watched().last_applied;
        if is_told || !is_known || applied.map(|id| id.index()) <= Some(told.last.index()) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the log of leader {} ends before the last entry committed here; it may belong to a new group",
            hello.from
        )))
    }

    /// Records that entries of the sender of `hello` follow on this node's log.
    pub(super) fn entries_fit(&self, hello: &Hello) {
        let mut fitted = self.fitted.lock();
        fitted.insert(disk_of(hello));
    }

    /// Withholds votes if this node lacks entries that a leader counts as acknowledged by it.
    async fn compare(self: &Arc<Self>, peer: u64, told: &LeaderEnd) -> Result<(), io::Error> {
        let last = (self.raft).with_raft_state(|state| state.log_ids.last().copied());
        let last = last.await.map_err(io::Error::other)?;
        if told.acknowledged <= last {
            return Ok(());
        }
        tracing::warn!(
            leader = peer,
            last = last.map(|id| id.index),
            acknowledged = told.acknowledged.map(|id| id.index),
            "this node is missing entries that it has acknowledged"
        );
        if matches!(self.log.config().flush, FlushPolicy::Async { .. }) {
            return Ok(());
        }
        // Runs to its end even if the connection is closed.
        let begun = self.runtime.spawn(Arc::clone(self).begin(told.vote));
        begun.await.map_err(io::Error::other)?
    }

    async fn begin(self: Arc<Self>, vote: Vote) -> Result<(), io::Error> {
        let _changing = self.changing.lock().await;
        self.begin_changing(vote).await
    }

    /// Makes this node a member of the recovered group that `leader` leads. The guard and the formation id
    /// are both durable before entries are accepted: the first entries have the former id, and after a
    /// restart this node would take itself for a member of the former group.
    async fn join(
        self: Arc<Self>,
        leader: u64,
        formation: String,
        vote: Vote,
    ) -> Result<(), io::Error> {
        let _changing = self.changing.lock().await;
        let members = &self.transport.local.members;
        if let Some(reason) = members.other_formation(leader, Some(&formation)) {
            return Err(io::Error::other(reason));
        }
        if members.new_formation(Some(&formation)).is_none() {
            // Another connection of this leader was first.
            return Ok(());
        }
        if self.log.last_id().is_some() {
            // The log may be that of the former group, where equal ids may stand for different entries.
            return Err(io::Error::other(members.note_stranger(leader, &formation)));
        }
        tracing::info!(
            leader,
            "joining a recovered group; this node votes once it has the group's log"
        );
        self.begin_changing(vote).await?;
        let (note, noted) = (Arc::clone(&self.note_formation), formation.clone());
        blocking(move || note(&noted))
            .await
            .map_err(io::Error::other)?;
        members.set_formation(Some(&formation));
        Ok(())
    }

    /// Withholds votes from now on. This is durable before entries are accepted, since accepting them
    /// makes the leader forget what it counted. `vote` is the leader's: this node's own may come from an
    /// older copy. The caller must hold `changing`.
    async fn begin_changing(self: &Arc<Self>, vote: Vote) -> Result<(), io::Error> {
        if self.lost().is_some() {
            return Ok(());
        }
        let log = Arc::clone(&self.log);
        blocking(move || log.begin_guard())
            .await
            .map_err(io::Error::other)?;
        self.withhold(Some(vote));
        Ok(())
    }

    fn withhold(self: &Arc<Self>, vote: Option<Vote>) {
        *self.lost.lock() = Some(Lost::of(vote));
        self.candidacy.object(Objection::EndLost, true);
        self.metrics.raft.votes_withheld.set(1);
        if self.log.last_id().is_some() {
            tracing::warn!(
                "this node lost the end of its log and does not vote until it has recovered it"
            );
        } else {
            tracing::info!(
                "this node has an empty log, and does not vote until it has that of its group"
            );
        }
        self.runtime.spawn(Arc::clone(self).watch());
    }

    /// Returns the addresses at which a peer may be, from the membership and from the configuration. A node that lost
    /// its whole log knows no members, and one that was down for long may know an old address.
    fn addresses(&self, peer: u64) -> Vec<String> {
        let known = self.transport.local.members.addresses().into_iter();
        let known = known.chain(self.configured.iter().cloned());
        let mut addresses: Vec<String> = (known.filter(|(id, _)| *id == peer))
            .map(|(_, address)| address)
            .collect();
        addresses.dedup();
        addresses
    }

    /// Asks a leader where its log ends and what it counts as acknowledged. It is then ready to
    /// start over with this node.
    async fn ask(&self, peer: u64) -> Result<LeaderEnd, io::Error> {
        let mut told = Err(io::Error::other(format!(
            "{peer} is unknown",
            peer = node_name(peer)
        )));
        // Its own word goes first: if it is a copy of a master, the original answers at the address known here.
        let introduced = self.transport.local.members.introduced(peer);
        let mut known = self.addresses(peer);
        known.retain(|address| Some(address) != introduced.as_ref());
        for address in introduced.into_iter().chain(known) {
            told = (timeout(ANSWER_TIMEOUT, self.ask_at(peer, &address)).await)
                .unwrap_or_else(|elapsed| Err(elapsed.into()));
            if told.is_ok() {
                break;
            }
        }
        told?.filter(|told| told.is_of_leader(peer)).ok_or_else(|| {
            io::Error::other(format!("{peer} does not lead", peer = node_name(peer)))
        })
    }

    async fn ask_at(&self, peer: u64, address: &str) -> Result<Option<LeaderEnd>, io::Error> {
        let Transport { net, local, .. } = &self.transport;
        let mut connection =
            peer::connect_leader(net, local, peer, address, Channel::Repair).await?;
        let frame = wire::encode_raw(Kind::LogEnd, &[]);
        let body = connection.call(&frame, Kind::LogEndResult).await?;
        decode_answer(body)
    }

    /// Ends the guard once the log is complete.
    async fn watch(self: Arc<Self>) {
        while let Some(lost) = self.lost() {
            sleep(CHECK_INTERVAL).await;
            let applied = self.raft.metrics().borrow_watched().last_applied;
            if !lost.is_back(applied, self.log.flushed_index()) {
                continue;
            }
            let _changing = self.changing.lock().await;
            let log = Arc::clone(&self.log);
            if let Err(error) = blocking(move || log.end_guard()).await {
                tracing::error!(%error, "failed to save that this node votes again");
                continue;
            }
            *self.lost.lock() = None;
            self.metrics.raft.votes_withheld.set(0);
            self.candidacy.object(Objection::EndLost, false);
            self.transport.local.members.note_rejoining(None);
            tracing::warn!("the log is complete again; this node votes again");
        }
    }
}

fn disk_of(hello: &Hello) -> (u64, String) {
    (hello.from, hello.incarnation.clone())
}

/// Whether a leader that connects is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// Its entries are accepted.
    Welcome,
    /// This node has this vote of a later term. The leader must learn of it: it leads the others,
    /// so no node votes for this one, which follows no other.
    Deposed(Vote),
}

#[cfg(test)]
#[path = "guard_test.rs"]
mod tests;

//! Consensus: the only folder that names openraft.
//!
//! [`Consensus`] is what the rest of the broker sees: propose a batch, watch the role, forward a
//! request to the leader, change the group. Raft's tasks run on a runtime of their own with one
//! thread, so that a burst of client work never delays a heartbeat.

mod alone;
mod append_stream;
mod bookmark;
mod boundary;
mod candidacy;
mod candidate;
mod catch_up;
mod confirm;
mod dead_leader;
mod election_pace;
mod error;
mod existing_group;
mod fence;
mod first_entry;
mod forward;
mod founder;
pub mod fuzzing;
mod gate;
mod group;
mod guard;
mod ha;
mod handshakes;
mod intake;
mod levels;
mod log_store;
#[cfg(test)]
mod long_poll_test;
mod machine;
mod members;
mod mend;
mod newest_vote;
mod peer;
mod pulse;
mod purge;
mod reach;
mod rejoin;
mod repair_checkpoint;
mod repair_peers;
mod runtime;
mod server;
mod snapshot_guard;
mod snapshot_intake;
#[cfg(test)]
mod stall_test;
mod start;
#[cfg(test)]
mod start_test;
#[cfg(test)]
mod suite_test;
mod transfer;
mod transport;
mod types;
mod visit;
mod watch_role;
mod wire;

use std::{
    future::pending,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{Raft, errors::ClientWriteError};
use raftmq_remoting::RemotingCommand;
use raftmq_state::Reply;
use raftmq_store::CommitLog;
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    time::{Instant, sleep},
};

pub(crate) use self::alone::{group_of_all, vote_for_itself};
pub use self::{
    alone::{
        SavedVote, are_related, descends_from, group_of, has_ancestor, is_recovered, is_restored,
        recovered_formation, restored_formation, voters_of,
    },
    candidate::Stalls,
    error::{ChangeError, ProposeError},
    fence::Location,
    forward::{ForwardError, ForwardHandler, ForwardOutcome},
    founder::Founder,
    gate::IntakeGate,
    group::MemberChanges,
    ha::Replica,
    repair_peers::{Asked, RepairPeers, RepairSource, Rounds, blocking},
    runtime::timed,
    start::{ConsensusParts, NoteFormation},
    transfer::Ranks,
    visit::{Seen, Visitor, see},
    watch_role::Role,
};
use self::{
    candidate::Candidate,
    confirm::Confirmer,
    forward::Forwarder,
    guard::VoteGuard,
    log_store::{LogStore, SnapshotBoundary},
    machine::RaftMachine,
    peer::Local,
    pulse::{Patience, Pulse},
    purge::Purger,
    runtime::observe_polls,
    server::RaftServer,
    snapshot_guard::{SnapshotGuard, SnapshotObjection},
    snapshot_intake::SnapshotIntake,
    start::{
        check_addresses, pulse_of, raft_config, raft_machine, serve_peers, start_raft,
        start_runtime, transport_of,
    },
    transfer::Transfers,
    types::{Batch, Callback, TypeConfig},
    watch_role::Own,
};
use crate::{checkpoint::Checkpoints, machine::Machine, status::RaftStatus};

/// Log filter for openraft, which logs every step at info level.
pub const RAFT_LOG_FILTER: &str = "openraft=error";
/// How long to wait for the answer of a deposed leader once its successor is known. A leader that
/// hands over answers everything it has accepted within milliseconds.
const LATE_ANSWER_MAX: Duration = Duration::from_millis(300);

/// This node's part in its Raft group.
#[derive(Debug)]
pub struct Consensus {
    raft: Raft<TypeConfig, RaftMachine>,
    local: Local,
    log: Arc<CommitLog>,
    machine: Arc<Machine>,
    runtime: Handle,
    role: watch::Receiver<Role>,
    status: watch::Receiver<Arc<RaftStatus>>,
    forwarder: Forwarder,
    confirmer: Arc<Confirmer>,
    guard: Arc<VoteGuard>,
    founder: Founder,
    changes: MemberChanges,
    purger: Purger,
    snapshot_guard: SnapshotGuard,
    /// Set before Raft is stopped on purpose.
    stopping: Arc<AtomicBool>,
    transfers: Arc<Transfers>,
    stalls: Arc<Stalls>,
    pulse: Pulse,
    /// Beats with each heartbeat from another leader.
    heard: Pulse,
    /// Dropping it stops the runtime thread.
    _stop: oneshot::Sender<()>,
}

impl Consensus {
    /// Starts Raft over the restored data and forms the group on first start.
    ///
    /// Boxed so that all of openraft is compiled with this crate: the body of an async method is
    /// compiled by the crate that awaits it.
    ///
    /// # Errors
    /// When the timings are impossible, a thread cannot be started, or Raft finds its storage
    /// inconsistent.
    pub fn start(parts: ConsensusParts) -> BoxFuture<'static, Result<Arc<Self>, io::Error>> {
        Box::pin(Self::begin(parts))
    }

    async fn begin(parts: ConsensusParts) -> Result<Arc<Self>, io::Error> {
        let (runtime, stop) = start_runtime()?;
        observe_polls(&runtime, &parts.metrics.raft.long_poll_seconds);
        let (config, heard) = (raft_config(&parts)?, Pulse::new());
        let transport = transport_of(&parts, Patience::new(&runtime, &heard, &parts.raft));
        let local = transport.local.clone();
        let (boundary, stopping) = (SnapshotBoundary::default(), Arc::<AtomicBool>::default());
        let (log, applied) = (Arc::clone(parts.machine.log()), Arc::clone(&parts.machine));
        local.read_first_entry(&log).await;
        let (machine, snapshot_target) = raft_machine(&parts, &boundary)?;
        mend::start(&runtime, &transport, &parts);
        let store = LogStore::new(Arc::clone(&log), Arc::clone(&boundary), local.id);
        let purging = (transport.purge_point.clone(), store.removals.clone());
        let newest_vote = store.newest_vote.clone();
        let raft = start_raft(&runtime, config, &transport, store, machine).await?;
        check_addresses(&runtime, &transport, &parts.raft);
        let links = parts.forwards.runtime().unwrap_or_else(|| runtime.clone());
        let guard = VoteGuard::start(&runtime, &raft, &transport, &parts);
        let server = RaftServer {
            raft: raft.clone(),
            local: local.clone(),
            formation: parts.raft.formation,
            boundary,
            snapshots: SnapshotIntake::default(),
            guard: Arc::clone(&guard),
            candidate: Candidate::new(local.id, &raft, &guard, &log, &parts.metrics),
            forwards: parts.forwards,
            heard: heard.clone(),
            log: Arc::clone(&log),
            checkpoints: Arc::clone(&parts.checkpoints),
            machine: Arc::clone(&parts.machine),
            room: parts.room,
            metrics: Arc::clone(&parts.metrics),
        };
        let own = Own::new(&local, parts.addresses, parts.machine, newest_vote);
        let watched = watch_role::start(
            &runtime,
            raft.clone(),
            own,
            heard.clone(),
            Arc::clone(&stopping),
            parts.metrics,
        );
        let consensus = Arc::new(Self {
            transfers: Transfers::new(&raft, &transport, &runtime, &watched.role),
            changes: MemberChanges::start(&runtime, &raft, &local, &watched.role),
            pulse: pulse_of(&runtime, raft.clone()),
            confirmer: Confirmer::new(raft.clone(), runtime.clone()),
            founder: Founder::new(&runtime, &raft, &local, &log),
            purger: Purger::new(&raft, parts.checkpoints, snapshot_target, purging),
            snapshot_guard: transport.snapshot_guard.clone(),
            raft,
            local,
            log,
            machine: applied,
            guard,
            forwarder: Forwarder::new(transport, links),
            runtime: runtime.clone(),
            role: watched.role,
            status: watched.status,
            stopping,
            stalls: Arc::clone(&server.candidate.stalls),
            heard,
            _stop: stop,
        });
        // Before the first vote: a node that has the first entry knows the members of the group.
        let (founder, saved) = (&consensus.founder, consensus.checkpoints());
        let forming = founder.form_group_of_peers(&parts.raft, &parts.net, parts.listener, saved);
        serve_peers(&runtime, server, forming.await?);
        Ok(consensus)
    }

    /// Returns Raft's runtime. Tasks that talk to Raft for every batch run here, which saves a
    /// wake-up across threads.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns a receiver of this node's role, which changes when a leader is elected, lost, or ready to serve.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Returns this node's current role. Every request checks it, and needs no receiver of its own.
    pub fn role_now(&self) -> watch::Ref<'_, Role> {
        self.role.borrow()
    }

    /// Returns a receiver of the group's status. Role changes are published at once, progress a few times a second.
    pub fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.status.clone()
    }

    /// Returns the highest feature level that all members support; `None` while one of them is not
    /// connected to this node.
    pub fn common_level(&self) -> Option<u8> {
        self.local.members.common_level(self.local.id)
    }

    /// Returns the highest feature level that this node and the members connected to it support.
    pub fn connected_level(&self) -> u8 {
        self.local.members.levels().lowest()
    }

    /// Whether all members that this node is connected to have proved its secret.
    pub fn are_connected_members_proven(&self) -> bool {
        let members = &self.local.members;
        let ids = members.addresses().into_iter().map(|(id, _)| id);
        members.levels().are_proven(ids)
    }

    /// Returns why no member may be added, if nothing could tell it from a stranger.
    pub fn why_no_newcomers(&self) -> Option<String> {
        self.local.why_no_newcomers()
    }

    /// Returns the formation id of this node's log; `None` while it is unknown.
    pub fn formation(&self) -> Option<String> {
        let formation = self.local.members.formation();
        formation.filter(|known| !known.is_empty())
    }

    /// Returns the founder, which forms the group of this node.
    pub fn founder(&self) -> &Founder {
        &self.founder
    }

    /// Changes the members of the group.
    pub fn changes(&self) -> &MemberChanges {
        &self.changes
    }

    /// Sets whether this node stands for election: a leader must be able to write.
    pub fn stand_for_election(&self, may: bool) {
        self.guard.stand(may);
    }

    /// Returns the gate that new batches pass on their way to Raft. It is closed during a leadership transfer.
    pub fn intake(&self) -> IntakeGate {
        self.transfers.intake.clone()
    }

    /// Proposes a batch of `count` commands. `done` runs exactly once, on the task that applies the
    /// batch or finds that it cannot be applied, and gets the index of its entry and a reply to
    /// each command. If `term` is given, the batch is proposed in that term only.
    pub async fn propose(
        &self,
        payload: Bytes,
        count: u32,
        term: Option<u64>,
        done: impl FnOnce(Result<(u64, Vec<Reply>), ProposeError>) + Send + 'static,
    ) {
        // Raft would report this too, but not while it waits for a stalled disk.
        if self.role_now().leader.is_some() {
            return done(Err(ProposeError::NotLeader));
        }
        let batch = Batch::new(payload, count);
        let done = Arc::new(parking_lot::Mutex::new(Some(done)));
        let finish = move |result| {
            let done = done.lock().take();
            if let Some(done) = done {
                done(result);
            }
        };
        let refuse = finish.clone();
        let responder = Callback::new(
            move |result: openraft::raft::ClientWriteResult<TypeConfig>| {
                finish(match result {
                    Ok(response) => Ok((response.log_id.index(), response.data.0)),
                    Err(ClientWriteError::ForwardToLeader(_)) => Err(ProposeError::NotLeader),
                    Err(ClientWriteError::LogEntryDiscarded(_)) => Err(ProposeError::Unknown(
                        "the leader changed before the entry was committed",
                    )),
                    Err(error) => Err(ProposeError::Stopped(error.to_string())),
                });
            },
        );
        let write = self.raft.write(batch).responder(responder);
        let write = match term {
            Some(term) => write.with_leader(term),
            None => write,
        };
        if let Err(fatal) = write.await {
            refuse(Err(ProposeError::Stopped(fatal.to_string())));
        }
    }

    /// Returns the term in which a quorum confirms that this node leads now. A leader that was
    /// partitioned or paused does not notice at once that it was replaced, and would serve stale
    /// reads until then.
    pub async fn confirm_leadership(&self) -> Option<u64> {
        self.confirmer.confirm().await
    }

    /// Waits until this node has applied the entry with this index, or Raft has stopped.
    pub async fn until_applied(&self, index: u64) {
        let applied = self.raft.wait(None);
        let _ = applied.applied_index_at_least(Some(index), "apply").await;
    }

    /// Forwards a client's request to the current leader and waits for its answer until `deadline`.
    /// The future can be dropped at any time.
    ///
    /// # Errors
    /// When there is no leader, it cannot be reached, or does not answer in time.
    pub async fn forward(
        &self,
        peer: SocketAddr,
        command: &RemotingCommand,
        deadline: Instant,
    ) -> Result<Option<RemotingCommand>, ForwardError> {
        let mut role = self.role.clone();
        let leader = role.borrow_and_update().leader.clone();
        // The leader that a copy remembers is that of the original.
        let is_own = |_: &_| !self.local.members.fence.is_closed() && !self.replays_former_group();
        let Some((leader, address)) = leader.filter(is_own) else {
            return Err(ForwardError::NotLeader);
        };
        let superseded = superseded(role, leader);
        self.forwarder
            .forward((leader, &address), (peer, command), superseded, deadline)
            .await
    }

    /// Whether this node has joined a restored or recovered group, and has only applied the part of the log that the
    /// former group wrote. The members and addresses that it knows are then those of that group, which may still run.
    fn replays_former_group(&self) -> bool {
        let joined = self.formation().filter(|joined| is_recovered(joined));
        // After a restart it may have applied nothing yet.
        joined.is_some_and(|joined| {
            self.machine
                .formation()
                .is_none_or(|applied| applied != joined)
        })
    }

    /// Sends a request to one member, leader or not, and waits for its answer until `deadline`. The
    /// future can be dropped at any time.
    ///
    /// # Errors
    /// When the node is not a member, cannot be reached, or does not answer in time. A new member of a restored group
    /// reaches nobody while its log still names the members of the original.
    pub async fn ask_member(
        &self,
        member: u64,
        request: (SocketAddr, &RemotingCommand),
        deadline: Instant,
    ) -> Result<Option<RemotingCommand>, ForwardError> {
        if self.guard.withholds_votes() && self.replays_former_group() {
            let reason = "this broker does not have the log of its group yet";
            return Err(ForwardError::Unreachable(io::Error::other(reason)));
        }
        let status = Arc::clone(&self.status.borrow());
        let mut members = status.voters.iter().chain(&status.learners);
        let Some(found) = members.find(|known| known.id == member) else {
            return Err(ForwardError::Unreachable(io::ErrorKind::NotFound.into()));
        };
        self.forwarder
            .forward((member, &found.address), request, pending(), deadline)
            .await
    }

    /// Transfers leadership to `to`, or to the most up-to-date follower that may lead, and returns
    /// the id of the new leader. New batches wait meanwhile, so that no send fails. If no node
    /// takes over, this node goes on leading. The transfer continues even if the caller goes away.
    ///
    /// # Errors
    /// When this node does not lead, `to` is not another voter, or no node takes over in time.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, ChangeError> {
        self.transfers.hand_over(to, Ranks::new(), 0).await
    }

    /// Like [`Self::transfer_leader`] to any follower, but those with a lower rank are tried first.
    ///
    /// # Errors
    /// See [`Self::transfer_leader`].
    pub async fn transfer_leader_by(&self, ranks: Ranks) -> Result<u64, ChangeError> {
        self.transfers.hand_over(None, ranks, 0).await
    }

    /// Like [`Self::transfer_leader`], but to a follower whose disk is healthier than this node's.
    ///
    /// # Errors
    /// See [`Self::transfer_leader`].
    pub async fn leave_stalled_disk(&self) -> Result<u64, ChangeError> {
        let in_a_row = self.stalls.in_a_row().saturating_add(1);
        let moved = self.transfers.hand_over(None, Ranks::new(), in_a_row).await;
        // Counted even if no node took over, so that it is not retried at once.
        self.stalls.note(in_a_row, true);
        moved
    }

    /// Returns the record of leadership transfers caused by stalled disks.
    pub fn stalls(&self) -> &Stalls {
        &self.stalls
    }

    /// Returns how long Raft's tasks and the state machine have not answered; about a second when they are healthy.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.pulse.age()
    }

    /// Returns the checkpoints on disk; retention chooses among their roll points.
    #[must_use]
    pub fn checkpoints(&self) -> &Arc<Checkpoints> {
        &self.purger.checkpoints
    }

    /// Purges the log up to the checkpoint at `index`. First makes that checkpoint Raft's snapshot,
    /// so that a node that is further behind can still catch up. Returns when the segments are
    /// gone.
    ///
    /// # Errors
    /// When the checkpoint is damaged, or Raft has stopped or does not take the snapshot.
    pub async fn purge(&self, index: u64) -> Result<(), ChangeError> {
        self.begin_purge(index).await?;
        self.await_removals().await;
        Ok(())
    }

    /// Like [`Self::purge`], but returns while the files are still being removed.
    ///
    /// # Errors
    /// As for [`Self::purge`].
    pub async fn begin_purge(&self, index: u64) -> Result<(), ChangeError> {
        self.purger.purge(index).await
    }

    /// Has `objection` asked before each snapshot that this node sends.
    pub fn guard_snapshots(&self, objection: SnapshotObjection) {
        self.snapshot_guard.set(objection);
    }

    /// Waits until the files of purged segments are gone.
    pub async fn await_removals(&self) {
        self.purger.removals.done().await;
    }

    /// Stops Raft's tasks. Sends in progress end with an unknown outcome.
    pub async fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        // Reads that wait for a damaged entry must not delay the stop.
        self.log.damage().set_repairable(false);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "stop raft");
        }
    }
}

/// Resolves when another node has led for long enough that `leader` would have answered.
async fn superseded(mut role: watch::Receiver<Role>, leader: u64) {
    let leads_now = |role: &Role| {
        let other = role.leader.as_ref().is_some_and(|(id, _)| *id != leader);
        role.serving || other
    };
    // An error means that the process is stopping; then connections end as well.
    if role.wait_for(leads_now).await.is_err() {
        pending::<()>().await;
    }
    sleep(LATE_ANSWER_MAX).await;
}

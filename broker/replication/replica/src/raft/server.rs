//! Serves Raft messages from peers on the Raft port.

use std::{io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use openraft::{
    EntryPayload, Raft,
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, AppendError},
};
use raftmq_host::framing::frame_io::Refusals;
use raftmq_state::level::LEVEL_FLOOR;
use raftmq_store::{CommitLog, HEADER_BYTES, RangeSource};
use raftmq_telemetry::health::node_name;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    candidate::{self, Agreed, Candidate},
    forward::{self, ForwardHandler},
    guard::{self, Admission, VoteGuard},
    ha::Continuity,
    intake::{Intake, Unanswered},
    log_store::SnapshotBoundary,
    machine::{RaftMachine, receive_snapshot},
    members,
    peer::{self, Local, PeerConnection, PeerReader},
    pulse::Pulse,
    rejoin,
    repair_peers::{RepairSource, serve_ranges},
    runtime::timed,
    snapshot_intake::{SnapshotIntake, Taken},
    types::{LogId, TypeConfig, Vote},
    wire::{self, AppendAnswer, Channel, Hello, Kind},
};
use crate::{
    checkpoint::Checkpoints,
    config::GroupFormation,
    disk_guard::{RoomLimits, room},
    machine::Machine,
    metrics::Metrics,
    net::{Accepted, Listener},
};

/// Maximum number of connections from peers. A group of 7 with a few reconnects in flight uses 40.
const PEER_CONNECTIONS_MAX: usize = 256;
/// Maximum number of append answers in one write.
const ANSWERS_MAX: usize = 64;
/// Maximum bytes of entries of one append stream that wait for the disk. Healthy followers stay below: a
/// leader sends 1 MiB at a time.
const UNANSWERED_BYTES_MAX: u32 = 64 << 20;
/// Assumed size of an entry without commands, on the large side.
const ENTRY_BYTES_SMALL: u64 = 1024;
/// How often a request checks for room in the log. With [`ROOM_PAUSE`] it waits less long than the
/// leader waits for its answer.
const ROOM_LOOKS_MAX: u32 = 40;
/// Pause between two checks for room in the log.
const ROOM_PAUSE: Duration = Duration::from_millis(100);
/// How long after a waiting pull its consumer still counts as present.
const PULL_RETURNS_WITHIN: Duration = Duration::from_secs(1);
/// Name of the listener in metrics.
const LISTENER: &str = "raft";

/// Serves peers until the listener breaks.
pub(crate) struct RaftServer {
    pub raft: Raft<TypeConfig, RaftMachine>,
    pub local: Local,
    pub formation: GroupFormation,
    pub boundary: SnapshotBoundary,
    pub snapshots: SnapshotIntake,
    pub guard: Arc<VoteGuard>,
    pub candidate: Candidate,
    pub forwards: Arc<dyn ForwardHandler>,
    /// Beats with the heartbeats of a leader.
    pub heard: Pulse,
    pub log: Arc<CommitLog>,
    pub checkpoints: Arc<Checkpoints>,
    pub machine: Arc<Machine>,
    pub room: RoomLimits,
    pub metrics: Arc<Metrics>,
}

impl std::fmt::Debug for RaftServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftServer")
            .field("local", &self.local)
            .finish_non_exhaustive()
    }
}

impl RaftServer {
    /// Accepts and serves connections until the listener fails.
    pub(crate) async fn serve(self: Arc<Self>, mut listener: Box<dyn Listener>) -> io::Error {
        let connections = Arc::new(Semaphore::new(PEER_CONNECTIONS_MAX));
        let intake = Arc::new(Intake::default());
        let mut tasks = JoinSet::new();
        let mut refusals = Refusals::default();
        loop {
            let accepted = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => return error,
            };
            while tasks.try_join_next().is_some() {}
            let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else {
                if let Some(count) = refusals.count(Instant::now()) {
                    tracing::warn!(peer = %accepted.peer, count, "refusing peer connections: too many");
                }
                self.metrics.connections.refused(LISTENER);
                continue;
            };
            let open = self.metrics.connections.accepted(LISTENER);
            let (server, intake) = (Arc::clone(&self), Arc::clone(&intake));
            let serve = async move {
                let peer = accepted.peer;
                if let Err(error) = server.connection(accepted, &intake).await {
                    tracing::debug!(%peer, %error, "peer connection closed");
                }
                drop((permit, open));
            };
            tasks.spawn(timed("peer", serve));
            if self.local.security.is_some() {
                // In a burst, unfinished handshakes must get to evict each other before they fill the port.
                tokio::task::yield_now().await;
            }
        }
    }

    async fn connection(
        self: Arc<Self>,
        accepted: Accepted,
        intake: &Arc<Intake>,
    ) -> Result<(), io::Error> {
        let (mut connection, hello) = peer::admit(accepted, &self.local, |_| None).await?;
        connection.track_memory(intake);
        let members = &self.local.members;
        let serve = async {
            match hello.channel {
                Channel::Append => self.append_stream(connection, &hello, None).await,
                Channel::Heartbeat => {
                    let heard = Some(&self.heard);
                    self.append_stream(connection, &hello, heard).await
                }
                Channel::Control => self.control(connection, &hello).await,
                Channel::Forward => {
                    forward::serve_on_its_runtime(connection, Arc::clone(&self.forwards)).await
                }
                Channel::Repair => self.repair(connection, &hello).await,
            }
        };
        tokio::select! {
            biased;
            result = serve => {
                // Appends only, not heartbeats: when the append stream ends, all its entries are in the log.
                if hello.channel == Channel::Append {
                    self.guard.connection_ended(hello.from);
                }
                result
            }
            reason = members.until_refused(hello.from, &hello.incarnation),
                if hello.channel.is_for_members_only() => {
                members.refuse(hello.from, &hello.incarnation, &reason);
                Err(io::Error::other(reason))
            }
        }
    }

    /// Checks whether this node may take part in an election started by the sender of `hello`.
    ///
    /// The membership is read from Raft itself, in the order of its messages: the one that
    /// connections were checked against may be a moment older. A node that waits to be formed into
    /// a group has an empty log, possibly because it lost its disk. It votes only for a group that
    /// names its very data folder, which therefore never had another log (raft:I2).
    ///
    /// `last` is where the log of the candidate ends; `None` when this node itself is asked to stand.
    async fn check_electoral(&self, hello: &Hello, last: Option<LogId>) -> Result<(), io::Error> {
        self.guard.check_vote(last)?;
        let from = hello.from;
        let state = self.raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective();
            let named = membership
                .get_node(&from)
                .map(|node| node.incarnation.clone());
            (membership.log_id().is_some(), named.unwrap_or_default())
        });
        let (formed, named) = state.await.map_err(io::Error::other)?;
        if let Err(reason) = members::compare(from, &named, &hello.incarnation) {
            let members = &self.local.members;
            members.refuse(from, &hello.incarnation, &reason);
            return Err(io::Error::other(reason));
        }
        let named_here = hello.expects == self.local.incarnation;
        if formed || named_here || self.formation == GroupFormation::Peers {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "no vote for {from}: this node waits to be formed into its group and that node's \
             membership does not name its incarnation",
            from = node_name(from)
        )))
    }

    /// Serves an append stream; `heard` beats with each accepted request.
    async fn append_stream(
        &self,
        connection: PeerConnection,
        hello: &Hello,
        heard: Option<&Pulse>,
    ) -> Result<(), io::Error> {
        let admission = self.guard.admit(hello).await?;
        if let Admission::Deposed(own) = admission {
            return refuse_append(connection, own).await;
        }
        let PeerConnection {
            reader, mut writer, ..
        } = connection;
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let formation = hello.formation.as_deref();
        let continuity = Continuity::new(&self.local, &self.log, applied, formation);
        let (unanswered, mut answered) = Unanswered::new(UNANSWERED_BYTES_MAX);
        let appends = Appends {
            reader,
            continuity,
            machine: Arc::clone(&self.machine),
            limits: self.room,
            unanswered,
        };
        let requests = stream::unfold(appends, Appends::next);
        // Answers that are ready together leave in one write: one flush often completes several.
        let mut results = Box::pin(self.raft.stream_append(requests).ready_chunks(ANSWERS_MAX));
        let mut answers = BytesMut::new();
        let mut fits = false;
        let mut watched_at = None;
        while let Some(ready) = results.next().await {
            let is_unwatched = !self.is_watched(&mut watched_at);
            for result in ready {
                drop(answered.try_recv());
                let result = result.map_err(io::Error::other)?;
                match (heard, &result) {
                    (Some(heard), Ok(_)) => {
                        heard.beat();
                        // Also for a leader that connected long ago.
                        self.local.taken_as(&hello.expects);
                    }
                    (None, Ok(_)) if !fits => {
                        self.guard.entries_fit(hello);
                        fits = true;
                    }
                    (None, Ok(_)) | (_, Err(_)) => {}
                }
                let answer = AppendAnswer {
                    result,
                    is_unwatched,
                };
                wire::put_append_result(&mut answers, &answer);
            }
            writer.send(&answers).await?;
            answers.clear();
        }
        Ok(())
    }

    /// Whether this node wants to hear of each commit at once. A slave does, since it serves consumers when its master has
    /// gone. So does a node at which a pull waits, or did at `last`: a consumer that was just answered is about to return.
    fn is_watched(&self, last: &mut Option<Instant>) -> bool {
        if self.machine.long_poll.parked() > 0 {
            *last = Some(Instant::now());
        }
        last.is_some_and(|last| last.elapsed() < PULL_RETURNS_WITHIN)
            || self.raft.metrics().borrow_watched().state.is_learner()
    }

    /// Serves ranges of the log to a node whose own log is damaged.
    async fn repair(&self, mut connection: PeerConnection, hello: &Hello) -> Result<(), io::Error> {
        let source = RepairSource {
            ranges: RangeSource::of(&self.log),
            checkpoints: Arc::clone(&self.checkpoints),
        };
        while let Some((kind, _)) = serve_ranges(&mut connection, &source).await? {
            if kind != Kind::LogEnd {
                return Err(wire::malformed("repair"));
            }
            self.guard.check_follower(hello).await?;
            let answer = guard::answer_end(&self.raft, self.local.id, hello.from).await?;
            connection.writer.send(&answer).await?;
        }
        Ok(())
    }

    async fn control(
        &self,
        mut connection: PeerConnection,
        hello: &Hello,
    ) -> Result<(), io::Error> {
        let mut agreed = None;
        while let Some((kind, body)) = connection.reader.next().await? {
            let answer = match kind {
                Kind::Vote => {
                    let request = wire::decode_vote(body, self.own_vote().await?)?;
                    self.check_electoral(hello, request.last_log_id).await?;
                    self.guard.check_candidate(hello, &request).await?;
                    let response = self.raft.vote(request).await.map_err(io::Error::other)?;
                    wire::encode_vote_result(&response)
                }
                Kind::PreVote => {
                    let request = wire::decode_vote(body, self.own_vote().await?)?;
                    if !rejoin::is_poll(&request) {
                        self.check_electoral(hello, request.last_log_id).await?;
                        self.guard.check_candidate(hello, &request).await?;
                    }
                    let response = self
                        .raft
                        .pre_vote(request)
                        .await
                        .map_err(io::Error::other)?;
                    wire::encode_vote_result(&response)
                }
                Kind::Transfer => {
                    let request = wire::decode_transfer(body)?;
                    self.check_electoral(hello, None).await?;
                    let answer = self.candidate.take_over(request, agreed.take()).await?;
                    candidate::encode_answer(Kind::TransferResult, &answer)
                }
                Kind::MayLead => {
                    let stalls = candidate::decode_question(body)?;
                    let answer = self.may_lead(hello, stalls).await;
                    let frame = candidate::encode_answer(Kind::MayLeadResult, &answer);
                    agreed = answer.ok();
                    frame
                }
                Kind::SnapshotBegin => {
                    if self.guard.may_be_wiped(hello) {
                        // A deposed leader is refused below, by its vote.
                        self.guard.admit(hello).await?;
                    }
                    self.snapshot(body, &mut connection, hello.from).await?
                }
                _ => return Err(wire::malformed("control")),
            };
            connection.writer.send(&answer).await?;
        }
        Ok(())
    }

    async fn own_vote(&self) -> Result<Vote, io::Error> {
        let own = self.raft.with_raft_state(|state| *state.vote_ref());
        own.await.map_err(io::Error::other)
    }

    /// Agrees to take over from the sender of `hello`, or returns why not.
    async fn may_lead(&self, hello: &Hello, stalls: u8) -> Result<Agreed, String> {
        let electoral = self.check_electoral(hello, None).await;
        electoral.map_err(|error| error.to_string())?;
        self.candidate.may_lead(stalls).await
    }

    async fn snapshot(
        &self,
        begin: Bytes,
        connection: &mut PeerConnection,
        from: u64,
    ) -> Result<Bytes, io::Error> {
        let (vote, length) = wire::decode_snapshot_begin(begin)?;
        let own = self.own_vote().await?;
        let announced = (from, vote, length);
        let (data, _turn) = match self.snapshots.take(connection, announced, own).await? {
            Taken::Whole(data, turn) => (data, turn),
            Taken::Refused(later) => {
                return Ok(wire::encode_vote_only(Kind::SnapshotResult, &later));
            }
        };
        let snapshot = receive_snapshot(data).await?;
        // Raft may purge the log before the state machine has installed the snapshot.
        let mut noted = None;
        if let Some(decoded) = &snapshot.snapshot.decoded {
            noted = Some(decoded.restored.position.id);
            self.boundary.note(decoded.restored.position.clone());
        }
        let response = self
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(io::Error::other)?;
        if let Some(id) = noted.filter(|_| response.vote != vote) {
            // A later vote came in between, and Raft did not take the snapshot.
            self.boundary.forget(&id);
        }
        Ok(wire::encode_vote_only(Kind::SnapshotResult, &response.vote))
    }
}

/// The requests of an append stream, in order.
struct Appends {
    reader: PeerReader,
    continuity: Continuity,
    machine: Arc<Machine>,
    limits: RoomLimits,
    unanswered: Unanswered,
}

impl Appends {
    /// Returns the next request once this node can take it; `None` at the end of the stream.
    async fn next(mut self) -> Option<(AppendEntriesRequest<TypeConfig>, Self)> {
        let request = match self.reader.next_append().await {
            Ok(request) => request?,
            Err(error) => {
                tracing::debug!(%error, "append stream closed");
                return None;
            }
        };
        if !self.continuity.is_same(&request).await || !self.continuity.admits(&request) {
            return None;
        }
        let payloads = request.entries.iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(batch) => (HEADER_BYTES + batch.payload.len()) as u64,
            EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_BYTES_SMALL,
        });
        let payloads: u64 = payloads.sum();
        // Old data is served only after the entry that raises its level, so that may use the reserve.
        let reserve = match self.machine.level() < LEVEL_FLOOR {
            true => self.limits.election_room,
            false => self.limits.follower_room,
        };
        if !has_room(self.machine.log(), reserve, payloads, &self.unanswered).await {
            tracing::debug!("append stream closed: the disk has no room for its entries");
            return None;
        }
        self.unanswered.add(payloads).await;
        Some((request, self))
    }
}

/// Returns whether there is room for `payloads` bytes of entries beside `reserve`, after waiting a while for it.
/// A node with a full disk then falls behind, because a failed write would end its process.
async fn has_room(log: &CommitLog, reserve: u64, payloads: u64, unanswered: &Unanswered) -> bool {
    for _ in 0..ROOM_LOOKS_MAX {
        // Those that Raft has not answered may not be written yet. They count twice, because their index and the
        // checkpoints take space before the last one is written. So fewer are in flight as the disk fills up.
        if payloads == 0 || room(log) >= reserve + payloads + 2 * unanswered.bytes() {
            return true;
        }
        sleep(ROOM_PAUSE).await;
    }
    false
}

/// Tells a leader that this node has a vote of a later term. If the leader has moved on to a later
/// term itself, it must connect again.
async fn refuse_append(connection: PeerConnection, own: Vote) -> Result<(), io::Error> {
    let PeerConnection {
        mut reader,
        mut writer,
        ..
    } = connection;
    let Some(request) = reader.next_append().await? else {
        return Ok(());
    };
    if request.vote.leader_id.term >= own.leader_id.term {
        return Err(io::Error::other("the leader's term is later than it said"));
    }
    let mut answer = BytesMut::new();
    wire::put_append_result(&mut answer, &Err(AppendError::HigherVote(own)).into());
    writer.send(&answer).await
}

//! Sends Raft messages: openraft's network over peer connections.
//!
//! Each peer has three connections: the pipelined append stream, heartbeats, and one for votes,
//! transfers and snapshots. They are opened on first use and again after an error.

use std::{future::Future, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use openraft::{
    OptionalSend,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use parking_lot::Mutex;
use raftmq_telemetry::health::node_name;
use tokio::time::{Instant, sleep, timeout};

use super::{
    append_stream, candidate,
    election_pace::VOTE_MAX,
    handshakes::Spares,
    machine::SnapshotData,
    peer::{self, Local, PeerConnection},
    pulse::Patience,
    purge::PurgePoint,
    snapshot_guard::SnapshotGuard,
    types::{PeerNode, Snapshot, TypeConfig, Vote},
    wire::{self, Channel, Kind},
};
use crate::{host::simulated, net::Net};

/// Pause before a peer that did not answer is tried again. Short: a restarted follower should be
/// back in the quorum at once, and a refused connect on a LAN costs next to nothing.
const BACKOFF: Duration = Duration::from_millis(100);
/// How long a dropped request must have waited to count as unanswered.
const ANSWER_MIN: Duration = Duration::from_millis(100);
/// Size of a snapshot chunk on the wire.
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Longest time for one chunk of a snapshot, and for the answer to the whole.
const SNAPSHOT_STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the clients of openraft's replication, heartbeat and snapshot tasks.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub net: Arc<dyn Net>,
    pub local: Local,
    /// Decides whether it is time to stand for election.
    pub patience: Patience,
    pub(super) purge_point: PurgePoint,
    pub(super) snapshot_guard: SnapshotGuard,
    /// How long after its sending an answered heartbeat lets the leader take writes.
    lease: Duration,
    /// Present if connections may use TLS.
    spares: Option<Spares>,
}

/// A connection that is kept between uses; empty while a stream uses it.
pub(super) type Slot = Arc<Mutex<Option<PeerConnection>>>;

/// Client for one peer, for one of openraft's tasks.
#[derive(Debug)]
pub(crate) struct PeerClient {
    dialer: Dialer,
    channel: Channel,
    stream: Slot,
    control: Slot,
}

impl Transport {
    pub(super) fn new(
        net: &Arc<dyn Net>,
        local: &Local,
        patience: Patience,
        lease: Duration,
    ) -> Self {
        Self {
            net: Arc::clone(net),
            local: local.clone(),
            patience,
            lease,
            spares: net.peer_security().map(|_| Spares::default()),
            purge_point: PurgePoint::default(),
            snapshot_guard: SnapshotGuard::default(),
        }
    }

    /// Creates the transport of a node on a healthy machine.
    #[cfg(test)]
    pub(super) fn on(net: impl Net + 'static, local: Local) -> Self {
        Self {
            net: Arc::new(net),
            local,
            spares: None,
            lease: Duration::from_millis(375),
            patience: Patience {
                heard: super::pulse::Pulse::new(),
                lateness: super::pulse::Lateness::default(),
                pace: super::election_pace::ElectionPace::default(),
                election_timeout: Duration::ZERO,
            },
            purge_point: PurgePoint::default(),
            snapshot_guard: SnapshotGuard::default(),
        }
    }

    fn client(&self, target: u64, node: &PeerNode, channel: Channel) -> PeerClient {
        PeerClient {
            dialer: Dialer {
                transport: Arc::new(self.clone()),
                target,
                address: node.address.as_str().into(),
            },
            channel,
            stream: Slot::default(),
            control: Slot::default(),
        }
    }

    /// Creates a client for questions and requests that openraft does not know.
    pub(crate) fn control_client(&self, target: u64, node: &PeerNode) -> PeerClient {
        self.client(target, node, Channel::Control)
    }
}

impl RaftNetworkFactory<TypeConfig> for Transport {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> PeerClient {
        self.client(target, node, Channel::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerNode) -> PeerClient {
        self.client(target, node, Channel::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &PeerNode) -> PeerClient {
        self.client(target, node, Channel::Control)
    }
}

pub(super) fn unreachable(error: &io::Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

pub(super) fn broken(error: &io::Error) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(error))
}

/// Opens connections to one peer.
#[derive(Clone, Debug)]
pub(super) struct Dialer {
    transport: Arc<Transport>,
    target: u64,
    address: Arc<str>,
}

impl Dialer {
    /// Takes a kept connection, unless it is retired or the membership has named another disk for the peer.
    pub(super) fn take(&self, slot: &Slot) -> Option<PeerConnection> {
        let kept = slot.lock().take();
        let kept = kept.filter(|kept| !kept.writer.retirement.is_due());
        let members = &self.transport.local.members;
        kept.filter(|kept| members.check(self.target, &kept.incarnation).is_ok())
    }

    pub(super) fn peer(&self) -> (u64, String) {
        (self.target, self.address.to_string())
    }

    pub(super) fn lease(&self) -> Duration {
        self.transport.lease
    }

    pub(super) fn purge_point(&self) -> &PurgePoint {
        &self.transport.purge_point
    }

    pub(super) async fn connect(&self, channel: Channel) -> Result<PeerConnection, io::Error> {
        let Transport { net, local, .. } = &*self.transport;
        let connected = peer::connect(net, local, self.target, &self.address, channel).await;
        match &connected {
            Ok(_) => local.reach.reached(self.target),
            Err(error) => self.note_failure(error),
        }
        connected
    }

    fn note_failure(&self, error: &io::Error) {
        let reach = &self.transport.local.reach;
        reach.failed(self.target, &self.address, error);
    }
}

/// A request in progress; records a failure when dropped without an answer. A caller may give up a request that
/// takes too long, and a machine that is gone refuses nothing.
struct Unanswered<'a> {
    dialer: &'a Dialer,
    since: Instant,
    is_over: bool,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if !self.is_over && self.since.elapsed() >= ANSWER_MIN {
            self.dialer.note_failure(&no_answer());
        }
    }
}

fn no_answer() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer")
}

impl PeerClient {
    async fn connect(&self, channel: Channel) -> Result<PeerConnection, io::Error> {
        match &self.dialer.transport.spares {
            Some(spares) if channel == Channel::Control => spares.connect(&self.dialer).await,
            _ => self.dialer.connect(channel).await,
        }
    }

    /// Sends one request on the control connection and returns its answer.
    async fn call(
        &mut self,
        frame: &Bytes,
        answer: Kind,
        limit: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let work = async {
            let mut connection = match self.dialer.take(&self.control) {
                Some(connection) => connection,
                None => self
                    .connect(Channel::Control)
                    .await
                    .map_err(|e| unreachable(&e))?,
            };
            let body = connection
                .call(frame, answer)
                .await
                .map_err(|e| broken(&e))?;
            *self.control.lock() = Some(connection);
            Ok(body)
        };
        let mut request = Unanswered {
            dialer: &self.dialer,
            since: Instant::now(),
            is_over: false,
        };
        match timeout(limit, work).await {
            Ok(result) => {
                request.is_over = true;
                result
            }
            Err(_) => Err(unreachable(&no_answer())),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let responses = self.stream_append(stream::iter([request]), option).await?;
        match responses.collect::<Vec<_>>().await.pop() {
            Some(result) => result,
            None => Err(broken(&io::ErrorKind::UnexpectedEof.into())),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let (dialer, slot) = (self.dialer.clone(), Arc::clone(&self.stream));
        let answers = append_stream::answers(dialer, self.channel, input, slot);
        ready(Ok(answers)).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let frame = wire::encode_vote(Kind::Vote, &request);
        let limit = option.hard_ttl().max(VOTE_MAX);
        let body = self.call(&frame, Kind::VoteResult, limit).await?;
        wire::decode_vote_result(body).map_err(|error| broken(&error))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A leader's vote comes from `dead_leader.rs`, which is certain that this leader is dead.
        if !request.vote.committed && !self.dialer.transport.patience.is_over().await {
            let reason =
                "this node was slow itself: another node may already lead or win an election";
            return Err(unreachable(&io::Error::other(reason)));
        }
        let frame = wire::encode_vote(Kind::PreVote, &request);
        let body = self
            .call(&frame, Kind::VoteResult, option.hard_ttl())
            .await?;
        wire::decode_vote_result(body).map_err(|error| broken(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let work = self.send_snapshot(vote, snapshot.snapshot.bytes);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = work => result.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error))),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let limit = option.hard_ttl().max(TRANSFER_LIMIT_MIN);
        let answer = if *request.to_node_id() == self.dialer.target {
            self.take_over(&request, 0, limit).await
        } else {
            self.transfer(&request, limit).await
        };
        answer
            .map(Ok)
            .map_err(|reason| RPCError::Network(NetworkError::from_string(reason)))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

/// Minimum timeout of a transfer request: the target first waits for its own log flush.
const TRANSFER_LIMIT_MIN: Duration = Duration::from_millis(500);

impl PeerClient {
    /// Asks whether the peer may lead; returns the reason if not. `stalls`: see
    /// [`candidate::encode_question`].
    pub(super) async fn may_lead(&mut self, stalls: u8, limit: Duration) -> Result<(), String> {
        let question = candidate::encode_question(stalls);
        let answer = self.call(&question, Kind::MayLeadResult, limit).await;
        let target = self.dialer.target;
        let body =
            answer.map_err(|error| format!("ask {target}: {error}", target = node_name(target)))?;
        candidate::decode_answer(&body)
    }

    /// Asks the peer again whether it may lead, and then to take over; returns the reason if it does not.
    pub(super) async fn take_over(
        &mut self,
        request: &TransferLeaderRequest<TypeConfig>,
        stalls: u8,
        limit: Duration,
    ) -> Result<(), String> {
        self.may_lead(stalls, limit).await?;
        self.transfer(request, limit).await
    }

    async fn transfer(
        &mut self,
        request: &TransferLeaderRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<(), String> {
        let frame = wire::encode_transfer(request);
        let answer = self.call(&frame, Kind::TransferResult, limit).await;
        let target = self.dialer.target;
        let body = answer
            .map_err(|error| format!("tell {target}: {error}", target = node_name(target)))?;
        candidate::decode_answer(&body)
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Bytes,
    ) -> Result<SnapshotResponse<TypeConfig>, io::Error> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "snapshot transfer stalled");
        let mut connection = match self.connect(Channel::Control).await {
            Ok(connection) => connection,
            Err(error) => {
                // openraft reads the state again for the next try, and applies nothing meanwhile:
                // so wait for the peer.
                drop(snapshot);
                self.peer_is_back().await;
                return Err(error);
            }
        };
        let (guard, target) = (&self.dialer.transport.snapshot_guard, self.dialer.target);
        if let Some(reason) = guard.objection(target).await {
            drop((snapshot, connection));
            guard.until_allowed(target, &reason).await;
            return Err(io::Error::other(reason));
        }
        let begin = wire::encode_snapshot_begin(&vote, snapshot.len() as u64);
        connection.writer.send(&begin).await?;
        let answer = timeout(SNAPSHOT_STEP_TIMEOUT, connection.reader.next());
        match answer.await.map_err(timed_out)?? {
            Some((Kind::SnapshotReady, _)) => {}
            Some((Kind::SnapshotResult, body)) => {
                return Ok(SnapshotResponse::new(wire::decode_vote_only(body)?));
            }
            Some(_) => return Err(wire::malformed("unexpected")),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        for chunk in snapshot.chunks(part_bytes()) {
            let frame = wire::encode_raw(Kind::SnapshotChunk, chunk);
            let write = connection.writer.send_within(SNAPSHOT_STEP_TIMEOUT, &frame);
            write.await?;
        }
        let answer = connection.reader.expect(Kind::SnapshotResult);
        let body = timeout(SNAPSHOT_STEP_TIMEOUT, answer)
            .await
            .map_err(timed_out)??;
        Ok(SnapshotResponse::new(wire::decode_vote_only(body)?))
    }

    /// Waits until the peer can be connected to again.
    async fn peer_is_back(&self) {
        loop {
            sleep(BACKOFF).await;
            if self.connect(Channel::Control).await.is_ok() {
                return;
            }
        }
    }
}

/// Returns the size of a chunk. A simulation has small snapshots, and wants many chunks all the same.
fn part_bytes() -> usize {
    simulated(|simulation| simulation.snapshot_part_bytes())
        .flatten()
        .unwrap_or(SNAPSHOT_CHUNK_BYTES)
}

#[cfg(test)]
#[path = "transport_test.rs"]
mod tests;

//! A connection between two brokers: a hello, then frames in both directions.
//!
//! A future that uses either half may be dropped at any await. A reader keeps the received part of a
//! frame. After an interrupted write, a writer refuses all others: the other side would take the
//! next frame for the rest of the interrupted one.

mod open;
mod proof;
mod refusal;

use self::refusal::earlier_release;
use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use openraft::raft::AppendEntriesRequest;
use prometheus::IntCounter;
use raftmq_state::level::LEVEL_MAX;
use raftmq_telemetry::health::node_name;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    time::{Instant, timeout, timeout_at},
};

pub(super) use self::open::{admit, greet};
use self::{
    proof::{NO_PROOF, Transcript, with_secret},
    refusal::{refusal, stranger_refusal},
};
use super::{
    first_entry::FirstEntry,
    intake::{Held, Intake},
    levels::Told,
    members::Members,
    reach::Reach,
    types::TypeConfig,
    wire::{self, ANY_NODE, Channel, Hello, HelloAnswer, Kind, WIRE_VERSION, checksum},
};
use crate::{
    config::RaftConfig,
    metrics::Metrics,
    net::{Net, PeerAdmission, PeerSecurity, Retirement, Stream},
};

/// Longest time from connect to the end of the hello. A healthy peer needs a round trip.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for the other side to receive one write, unless the caller sets another limit. A
/// healthy peer reads all the time; the largest frame is a little over 16 MiB, which a network of
/// 100 Mbit/s carries in 1.4 s.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time from the first byte of a frame to its last, so that a slow sender cannot hold
/// memory. As long as the longest write timeout, that of a snapshot chunk.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// Free space made in the read buffer before each read.
const READ_BYTES: usize = 64 << 10;
/// Free space below which the read buffer grows.
const READ_BYTES_MIN: usize = 4 << 10;
/// Maximum growth of the read buffer ahead of the received bytes, whatever length a frame
/// announces. The usual append request (1 MiB of entries) still gets its space at once.
const READ_AHEAD_BYTES_MAX: usize = (1 << 20) + (64 << 10);
/// How many append frames like the last ones a new block of the read buffer has room for.
const BLOCK_FRAMES: usize = 4;
/// Size from which a frame is not copied behind its checksums.
const UNCOPIED_BYTES_MIN: usize = 64 << 10;

/// Identity of this node, as sent in every hello.
#[derive(Clone, Debug)]
pub(crate) struct Local {
    pub cluster: String,
    pub group: String,
    pub id: u64,
    /// Incarnation of this node's data folder.
    pub incarnation: String,
    /// The other members, and what the membership says about them.
    pub members: Arc<Members>,
    /// First entry of its log.
    pub first_entry: Arc<FirstEntry>,
    /// Nodes that cannot be connected to.
    pub reach: Arc<Reach>,
    /// Checks who connects; `None` = anybody may, in plain text.
    pub security: Option<Arc<dyn PeerSecurity>>,
    /// Decides who is admitted without TLS; `None` = anybody.
    pub admission: Option<Arc<dyn PeerAdmission>>,
    /// Counts frames that do not match their checksum.
    pub(crate) mismatches: IntCounter,
}

impl Local {
    /// Creates the identity of a node that knows no members yet.
    pub(crate) fn new(
        cluster: &str,
        raft: &RaftConfig,
        incarnation: &str,
        metrics: &Metrics,
        net: &dyn Net,
    ) -> Self {
        Self {
            cluster: cluster.to_owned(),
            group: raft.group.clone(),
            id: raft.self_id,
            incarnation: incarnation.to_owned(),
            members: Arc::new(Members::new(metrics.raft.refused_peers_total.clone())),
            first_entry: Arc::default(),
            reach: Arc::default(),
            security: net.peer_security(),
            admission: net.peer_admission(),
            mismatches: metrics.raft.checksum_mismatches_total.clone(),
        }
    }

    /// See [`PeerAdmission::why_no_newcomers`].
    pub(super) fn why_no_newcomers(&self) -> Option<String> {
        self.admission.as_ref()?.why_no_newcomers()
    }

    /// Returns the error of a hello, counted if that had changed on its way.
    fn counted(&self, error: io::Error) -> io::Error {
        if checksum::is_mismatch(&error) {
            self.mismatches.inc();
        }
        error
    }

    /// Records that a peer took this node for the member with folder `expects`. If that is right,
    /// earlier refusals came from an older membership.
    pub(super) fn taken_as(&self, expects: &str) {
        if expects == self.incarnation {
            self.members.taken();
        }
    }

    /// Returns node `id` of the group used in unit tests.
    #[cfg(test)]
    pub(super) fn of_test(id: u64) -> Self {
        let refused = IntCounter::new("r", "R.").expect("a valid name");
        Self {
            cluster: "c".into(),
            group: "g".into(),
            id,
            incarnation: format!("disk-{id}"),
            mismatches: IntCounter::new("m", "M.").expect("a valid name"),
            members: Arc::new(Members::new(refused)),
            first_entry: Arc::default(),
            reach: Arc::default(),
            security: None,
            admission: None,
        }
    }
}

/// Receiving half of a connection.
pub(crate) struct PeerReader {
    half: ReadHalf<Stream>,
    buffer: BytesMut,
    /// Likely size of the next append frame. It gets its room beforehand: a frame that outgrows its block is copied.
    expected: usize,
    /// When the wait for the rest of the frame in `buffer` began.
    begun: Option<Instant>,
    /// Whether the hello is complete. Until then, only a hello or its answer is read.
    introduced: bool,
    /// Its share of the memory for unfinished frames of all connections; `None` = not counted.
    held: Option<Held>,
    /// Present if frames have checksums, and counts those that do not match.
    pub(super) mismatches: Option<IntCounter>,
    /// Checksum of the frame in `buffer`, once its prefix is read.
    checksum: Option<u32>,
    /// Present unless the other side has proved the secret. The group may demand that after the connection has begun.
    unproven: Option<Arc<dyn PeerAdmission>>,
}

/// Sending half of a connection.
pub(crate) struct PeerWriter {
    half: WriteHalf<Stream>,
    /// Whether a write has begun and not ended. Stays set when the write fails or its future is dropped.
    is_cut: bool,
    /// Whether frames have checksums.
    pub is_checked: bool,
    /// Feature level that the other side told, if this node connected to it.
    told: Option<Told>,
    /// Tells the side that has connected when to replace the connection.
    pub(crate) retirement: Retirement,
}

/// Both halves of a connection.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub reader: PeerReader,
    pub writer: PeerWriter,
    /// Incarnation of the other side's data folder, as told by it.
    pub incarnation: String,
    /// Whether the other side has proved the secret.
    is_proven: bool,
}

impl std::fmt::Debug for PeerReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerReader")
            .field("buffered", &self.buffer.len())
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for PeerWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerWriter")
    }
}

impl PeerReader {
    /// Returns the next frame; `None` when the peer closed between frames. Waits without limit for
    /// a frame to begin, and [`FRAME_TIMEOUT`] for the rest of it. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<(Kind, Bytes)>, io::Error> {
        let frame = self.next_unverified().await?;
        if let (Some((kind, body)), Some(told)) = (&frame, self.checksum.take()) {
            match kind {
                Kind::Append => drop(self.verified_append(body.clone(), told)?),
                _ if crc32c::crc32c(body) == told => {}
                _ => return Err(self.mismatch()),
            }
        }
        Ok(frame)
    }

    /// Like [`Self::next`], for a frame that must be an append request.
    pub(crate) async fn next_append(
        &mut self,
    ) -> Result<Option<AppendEntriesRequest<TypeConfig>>, io::Error> {
        match (self.next_unverified().await?, self.checksum.take()) {
            (Some((Kind::Append, body)), Some(told)) => self.verified_append(body, told).map(Some),
            (Some((Kind::Append, body)), None) => wire::decode_append(body).map(Some),
            (Some(_), _) => Err(wire::malformed("append")),
            (None, _) => Ok(None),
        }
    }

    fn verified_append(
        &self,
        body: Bytes,
        told: u32,
    ) -> Result<AppendEntriesRequest<TypeConfig>, io::Error> {
        let request = wire::decode_append(body).ok();
        request
            .filter(|request| wire::append_checksum(request).is_ok_and(|found| found == told))
            .ok_or_else(|| self.mismatch())
    }

    /// Counts a frame that has changed. The error ends the connection, and the sender tries again on a new one.
    fn mismatch(&self) -> io::Error {
        self.mismatches.iter().for_each(IntCounter::inc);
        tracing::warn!("a frame from a peer does not match its checksum; check the network");
        checksum::mismatch()
    }

    /// Removes a whole frame from the buffer, if it has one.
    fn take_frame(&mut self) -> Result<Option<(Kind, Bytes)>, io::Error> {
        if !self.introduced {
            wire::check_introduction(&self.buffer)?;
        }
        if self.awaits_prefix() {
            self.checksum = checksum::read_prefix(&self.buffer).map_err(|_| self.mismatch())?;
            if self.checksum.is_none() {
                return Ok(None);
            }
            self.buffer.advance(checksum::PREFIX_BYTES);
        }
        wire::take_frame(&mut self.buffer)
    }

    /// Whether the other side must prove the secret, and has not.
    fn lacks_proof(&self) -> bool {
        self.unproven.as_ref().is_some_and(|one| one.needs_proof())
    }

    fn awaits_prefix(&self) -> bool {
        self.mismatches.is_some() && self.checksum.is_none()
    }

    async fn next_unverified(&mut self) -> Result<Option<(Kind, Bytes)>, io::Error> {
        loop {
            if let Some(frame) = self.take_frame()? {
                if self.lacks_proof() {
                    return Err(io::Error::new(io::ErrorKind::PermissionDenied, NO_PROOF));
                }
                if let (Kind::Append, body) = &frame {
                    let expected = (body.len() * 9 / 8).max(self.expected * 7 / 8);
                    self.expected = expected.min(READ_AHEAD_BYTES_MAX / BLOCK_FRAMES);
                }
                self.begun = None;
                self.count()?;
                return Ok(Some(frame));
            }
            if !self.buffer.is_empty() {
                self.begun.get_or_insert_with(Instant::now);
            }
            self.count()?;
            self.make_room();
            let read = self.half.read_buf(&mut self.buffer);
            let read = match self.begun {
                Some(begun) => timeout_at(begun + FRAME_TIMEOUT, read)
                    .await
                    .map_err(|_| timed_out("the rest of a frame did not arrive in time"))?,
                None => read.await,
            };
            if read? == 0 {
                return if self.buffer.is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }

    /// Counts the received part of a large frame.
    fn count(&mut self) -> Result<(), io::Error> {
        let bytes = self.buffer.len();
        let Some(held) = &mut self.held else {
            return Ok(());
        };
        held.set(if bytes > READ_AHEAD_BYTES_MAX {
            bytes
        } else {
            0
        })
    }

    /// Makes room for the next read. Allocates a new block only when the current one is nearly used
    /// up: payloads in the log's tail keep their block alive.
    fn make_room(&mut self) {
        let missing = match self.awaits_prefix() {
            true => 0,
            false => wire::missing_bytes(&self.buffer),
        };
        let ahead = match missing {
            0 => self.expected.max(READ_BYTES_MIN),
            missing => missing.min(READ_AHEAD_BYTES_MAX),
        };
        if self.buffer.capacity() - self.buffer.len() < ahead {
            let usual = if self.introduced {
                READ_BYTES.max(BLOCK_FRAMES * self.expected)
            } else {
                READ_BYTES_MIN
            };
            self.buffer.reserve(ahead.max(usual));
        }
    }

    /// Returns the next frame, which must be of `kind`.
    pub(crate) async fn expect(&mut self, kind: Kind) -> Result<Bytes, io::Error> {
        match self.next().await? {
            Some((found, body)) if found == kind => Ok(body),
            Some(_) => Err(wire::malformed("unexpected")),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl PeerWriter {
    /// Writes what is left of `frames`. There is no timeout; the caller sets one. When this future was dropped before
    /// its end, the only way to go on is another call with the same `frames`.
    pub(super) async fn drain(&mut self, frames: &mut impl Buf) -> Result<(), io::Error> {
        self.is_cut = true;
        while frames.has_remaining() {
            // The system call that gathers is the slower one.
            let written = if frames.chunk().len() < frames.remaining() {
                self.half.write_buf(frames).await?
            } else {
                let written = self.half.write(frames.chunk()).await?;
                frames.advance(written);
                written
            };
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        self.half.flush().await?;
        self.is_cut = false;
        Ok(())
    }

    /// Writes whole frames, within [`WRITE_TIMEOUT`].
    pub(crate) async fn send(&mut self, frames: &[u8]) -> Result<(), io::Error> {
        self.send_within(WRITE_TIMEOUT, frames).await
    }

    /// Writes whole frames within `limit`. After an error, or when this future was dropped before its
    /// end, every further write is refused.
    pub(crate) async fn send_within(
        &mut self,
        limit: Duration,
        frames: &[u8],
    ) -> Result<(), io::Error> {
        if self.is_cut {
            let reason = "an earlier frame to this peer was cut off";
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, reason));
        }
        timeout(limit, self.write(frames))
            .await
            .map_err(|_| timed_out("the peer does not read what is sent"))?
    }

    async fn write(&mut self, mut frames: &[u8]) -> Result<(), io::Error> {
        if !self.is_checked {
            return self.drain(&mut frames).await;
        }
        let mut copied = BytesMut::with_capacity(frames.len().min(UNCOPIED_BYTES_MIN) * 9 / 8 + 16);
        while !frames.is_empty() {
            let (frame, others) = checksum::put_first_prefix(&mut copied, frames);
            frames = others;
            if frame.len() < UNCOPIED_BYTES_MIN {
                copied.extend_from_slice(frame);
            } else {
                self.drain(&mut Buf::chain(&mut copied, frame)).await?;
            }
        }
        self.drain(&mut copied).await
    }
}

impl PeerConnection {
    pub(crate) fn new(stream: Stream) -> Self {
        let (read, write) = tokio::io::split(stream);
        Self {
            reader: PeerReader {
                half: read,
                buffer: BytesMut::new(),
                expected: 0,
                begun: None,
                introduced: false,
                held: None,
                mismatches: None,
                checksum: None,
                unproven: None,
            },
            writer: PeerWriter {
                half: write,
                is_cut: false,
                is_checked: false,
                told: None,
                retirement: Retirement::default(),
            },
            incarnation: String::new(),
            is_proven: false,
        }
    }

    fn note_proof(&mut self, is_proven: bool, admission: Option<&Arc<dyn PeerAdmission>>) {
        self.is_proven = is_proven;
        self.reader.unproven = admission.filter(|_| !is_proven).cloned();
    }

    /// Sends and expects checksums from now on.
    fn check_frames(&mut self, local: &Local) {
        self.reader.mismatches = Some(local.mismatches.clone());
        self.writer.is_checked = true;
    }

    /// Accepts frames of every kind from now on.
    fn introduced(mut self, incarnation: String) -> Self {
        self.reader.introduced = true;
        self.incarnation = incarnation;
        self
    }

    /// Counts the memory of unfinished frames on this connection.
    pub(super) fn track_memory(&mut self, intake: &Arc<Intake>) {
        self.reader.held = Some(intake.held());
    }

    /// Sends one frame and waits for the answer. There is no timeout; the caller sets one.
    pub(crate) async fn call(&mut self, frame: &[u8], answer: Kind) -> Result<Bytes, io::Error> {
        self.writer.send(frame).await?;
        self.reader.expect(answer).await
    }
}

/// Connects to node `to` at `address` and introduces this node.
///
/// # Errors
/// When it cannot be reached, refuses this node, or is not the expected member.
pub(crate) async fn connect(
    net: &Arc<dyn Net>,
    local: &Local,
    to: u64,
    address: &str,
    channel: Channel,
) -> Result<PeerConnection, io::Error> {
    let expects = local.members.named(to);
    let (connection, answer) = introduce(net, local, (to, address), channel, expects).await?;
    let incarnation = &connection.incarnation;
    if let Err(reason) = local.members.check(to, incarnation) {
        local.members.refuse(to, incarnation, &reason);
        return Err(io::Error::other(reason));
    }
    taken(connection, (to, address), &answer.refusal)
}

/// Like [`connect`], but to a node that says it leads: it may have returned with another disk than
/// the one in the membership that this node knows.
///
/// # Errors
/// When it cannot be reached or does not take this node.
pub(crate) async fn connect_leader(
    net: &Arc<dyn Net>,
    local: &Local,
    to: u64,
    address: &str,
    channel: Channel,
) -> Result<PeerConnection, io::Error> {
    let anybody = String::new();
    let (connection, answer) = introduce(net, local, (to, address), channel, anybody).await?;
    taken(connection, (to, address), &answer.refusal)
}

/// Returns the formation id of the log of node `id`, as in [`Hello::formation`].
///
/// # Errors
/// When it cannot be reached.
pub(super) async fn formation_of(
    net: &Arc<dyn Net>,
    local: &Local,
    id: u64,
    address: &str,
) -> Result<Option<String>, io::Error> {
    let anybody = String::new();
    let (_, answer) = introduce(net, local, (id, address), Channel::Repair, anybody).await?;
    Ok(answer.formation)
}

fn taken(
    connection: PeerConnection,
    (to, address): (u64, &str),
    refusal: &str,
) -> Result<PeerConnection, io::Error> {
    match refusal {
        "" => Ok(connection),
        _ if to == ANY_NODE => Err(io::Error::other(refusal.to_owned())),
        _ => Err(io::Error::other(format!(
            "{to} at {address} refused the connection: {refusal}",
            to = node_name(to)
        ))),
    }
}

/// Connects, and returns the peer's answer to the hello, which may refuse this node.
async fn introduce(
    net: &Arc<dyn Net>,
    local: &Local,
    (to, address): (u64, &str),
    channel: Channel,
    expects: String,
) -> Result<(PeerConnection, HelloAnswer), io::Error> {
    if local.members.fence.blocks(channel) {
        return Err(io::Error::other(
            "this node has not been reached at its own address",
        ));
    }
    let hello = Hello {
        version: WIRE_VERSION,
        cluster: local.cluster.clone(),
        group: local.group.clone(),
        from: local.id,
        to,
        channel,
        incarnation: local.incarnation.clone(),
        expects,
        address: local.members.known().remove(&local.id).unwrap_or_default(),
        level: LEVEL_MAX,
        formation: local.members.formation(),
        first_entry: local.first_entry.told(),
        nonce: String::new(),
    };
    let work = async {
        let greeted = greet(net, address, &hello).await;
        if let Err(error) = &greeted
            && error.kind() == io::ErrorKind::PermissionDenied
        {
            local.members.refuse_log(to, "denied", &error.to_string());
        }
        let (mut connection, answer) = greeted.map_err(|error| local.counted(error))?;
        if answer.is_stranger {
            let reason = format!(
                "the broker at {address} refuses this one: {}",
                answer.refusal
            );
            local.members.refuse_log(to, "stranger", &reason);
        }
        if let Some(reason) = earlier_release(local, to, answer.level) {
            return Err(io::Error::other(reason));
        }
        connection.check_frames(local);
        let stranger = (local.members).other_formation(to, answer.formation.as_deref());
        let stranger = stranger.or_else(|| local.other_first_entry(to, answer.first_entry));
        if let Some(reason) = stranger {
            return Err(io::Error::other(reason));
        }
        let levels = local.members.levels();
        connection.writer.told = Some(levels.connected(to, answer.level, connection.is_proven));
        Ok((connection.introduced(answer.incarnation.clone()), answer))
    };
    timeout(HELLO_TIMEOUT, work).await.map_err(|_| {
        timed_out(&format!(
            "connect {to} at {address}: no answer",
            to = node_name(to)
        ))
    })?
}

fn timed_out(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

/// Decodes a peer's answer to the hello.
pub(super) fn read_answer(body: &[u8]) -> Result<HelloAnswer, io::Error> {
    let answer = serde_json::from_slice::<HelloAnswer>(body);
    checksum::check_field(body, answer.as_ref().map_or(0, |answer| answer.level))?;
    answer.map_err(|_| wire::malformed("answer to the hello"))
}

/// Like [`admit`], for a bare stream of a test.
pub(crate) async fn accept(
    stream: Stream,
    local: &Local,
) -> Result<(PeerConnection, Hello), io::Error> {
    let address = Ipv4Addr::LOCALHOST.into();
    answer_hello((stream, address), local, |_| Ok(()), |_| None).await
}

/// Reads the hello of a new connection and answers it, if it passes `check`. An error closes the connection.
async fn answer_hello(
    (stream, address): (Stream, IpAddr),
    local: &Local,
    check: impl FnOnce(&Hello) -> Result<(), io::Error>,
    refuse: impl Fn(&Hello) -> Option<String>,
) -> Result<(PeerConnection, Hello), io::Error> {
    let mut connection = PeerConnection::new(stream);
    let body = timeout(HELLO_TIMEOUT, connection.reader.expect(Kind::Hello))
        .await
        .map_err(|_| timed_out("no hello from a peer"))??;
    let hello = serde_json::from_slice::<Hello>(&body);
    let level = hello.as_ref().map_or(0, |hello| hello.level);
    checksum::check_field(&body, level).map_err(|error| local.counted(error))?;
    let hello = hello.map_err(|_| wire::malformed("hello"))?;
    check(&hello)?;
    let mut answer = HelloAnswer::default();
    if let Some(secret) = with_secret(local.admission.as_ref()).filter(|_| !hello.nonce.is_empty())
    {
        let challenge = Transcript::challenge(secret, &mut connection, &body);
        answer.signatures = timeout(HELLO_TIMEOUT, challenge)
            .await
            .map_err(|_| timed_out("no proof from a peer"))??;
    }
    connection.note_proof(!answer.signatures.is_empty(), local.admission.as_ref());
    let unadmitted = stranger_refusal(&connection, address, local);
    answer.is_stranger = unadmitted.is_some();
    let stranger = unadmitted.or_else(|| refusal(&hello, local));
    if stranger.is_none() {
        local.members.meet(hello.from, &hello.address);
        local.members.fence.observe(&hello);
    }
    let refusal = stranger.or_else(|| refuse(&hello));
    let answer = answer_body(local, refusal.as_deref(), answer)?;
    connection
        .writer
        .send_within(HELLO_TIMEOUT, &wire::encode_raw(Kind::HelloResult, &answer))
        .await?;
    connection.check_frames(local);
    match refusal {
        None => Ok((connection.introduced(hello.incarnation.clone()), hello)),
        Some(reason) => Err(io::Error::other(format!(
            "refused {}: {reason}",
            node_name(hello.from)
        ))),
    }
}

/// Encodes the answer to a hello. `admitted` has the outcome of the caller's proof. A stranger learns the formation id too:
/// with an empty folder, it would otherwise form a group of its own.
fn answer_body(
    local: &Local,
    refusal: Option<&str>,
    admitted: HelloAnswer,
) -> Result<Vec<u8>, io::Error> {
    let refusal = refusal.unwrap_or_default();
    let answer = HelloAnswer {
        incarnation: local.incarnation.clone(),
        refusal: refusal.to_owned(),
        level: LEVEL_MAX,
        formation: local.members.formation(),
        first_entry: local.first_entry.told(),
        ..admitted
    };
    let json = serde_json::to_vec(&answer).map_err(io::Error::other)?;
    Ok(checksum::with_field(json))
}

#[cfg(test)]
#[path = "peer_test.rs"]
mod tests;

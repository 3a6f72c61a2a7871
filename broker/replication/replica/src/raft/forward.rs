//! Forwards client requests from a replica to the leader, and the answers back.
//!
//! There is one link per peer: a connection and a task that owns it. Requests are numbered per
//! link, because the ids (`opaque`) of different clients collide.
//!
//! ```text
//!   callers ──► queue ──► write ═══════► read ──► a task each ──► answers ──► write ═════╗
//!      ▲                                                                                 ║
//!      └── table of waiters ◄──── read ◄═════════════════════════════════════════════════╝
//! ```
//!
//! Each end writes and reads concurrently, and this end reads answers without waiting for anything
//! else, so the two ends never wait for each other. Every caller has a deadline. It is sent with
//! the request, in terms of the clock of the leader's end (see [`clock`]), so that the leader skips
//! requests whose callers have given up.

mod clock;
mod frames;
mod gather;
mod serve;
#[cfg(test)]
mod tests;
mod waiting;

use std::{collections::BTreeMap, future::Future, io, net::SocketAddr, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use raftmq_remoting::{RemotingCommand, frame};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, sleep_until, timeout},
};

pub use self::serve::{ForwardHandler, ForwardOutcome};
use self::{
    clock::LeaderClock,
    frames::{put_command, too_long},
    gather::{Gatherer, joined},
    waiting::Waiting,
};
pub(super) use self::{
    frames::{
        decode_answer, decode_clock, decode_request, encode_answer, encode_clock, encode_request,
    },
    serve::serve_on_its_runtime,
};
use super::{
    peer::{self, PeerConnection, PeerReader, PeerWriter},
    transport::Transport,
    wire::{ANY_NODE, Channel, Kind, malformed},
};

/// Maximum number of requests waiting to be written to the leader.
const QUEUE_MAX: usize = 1024;
/// Maximum bytes of requests waiting to be written to the leader: a few of the largest.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Why a forwarded request was not answered.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// Nothing was done with the request: it may be sent elsewhere.
    #[error("the addressed node does not lead")]
    NotLeader,
    /// Nothing was done with the request: no connection to the leader.
    #[error("cannot reach the leader: {0}")]
    Unreachable(io::Error),
    /// Nothing was done with the request: it came to the leader too late.
    #[error("the request reached the leader too late")]
    Late,
    /// The request was sent but not answered: it may or may not have been carried out.
    #[error("no answer from the leader, outcome unknown")]
    Unknown,
}

pub(super) type Answer = Result<Option<RemotingCommand>, ForwardError>;

/// A request that waits to be written.
#[derive(Debug)]
struct Outgoing {
    id: u64,
    peer: SocketAddr,
    deadline: Instant,
    frame: Bytes,
    /// Its share of [`QUEUE_BYTES_MAX`].
    _room: OwnedSemaphorePermit,
}

/// Queues requests for one leader.
#[derive(Clone, Debug)]
struct Link {
    queue: mpsc::Sender<Outgoing>,
    room: Arc<Semaphore>,
    waiting: Arc<Waiting>,
}

/// Sends requests to leaders, over one link per peer.
#[derive(Debug)]
pub struct Forwarder {
    transport: Transport,
    links: Mutex<BTreeMap<u64, Link>>,
    runtime: tokio::runtime::Handle,
}

impl Forwarder {
    /// Creates a forwarder whose links run on `runtime`.
    pub fn new(transport: Transport, runtime: tokio::runtime::Handle) -> Self {
        Self {
            transport,
            links: Mutex::default(),
            runtime,
        }
    }

    /// Sends `command` of the client at `peer` to `leader` and waits for its answer until the
    /// deadline, or until `superseded` resolves: a leader that is paused or cut off neither answers
    /// nor closes the connection. The future can be dropped at any time: a request that is not
    /// written by then never will be.
    pub async fn forward(
        &self,
        (leader, address): (u64, &str),
        (peer, command): (SocketAddr, &RemotingCommand),
        superseded: impl Future<Output = ()>,
        deadline: Instant,
    ) -> Answer {
        let mut bytes = BytesMut::new();
        if !put_command(command, &mut bytes) {
            return Ok(Some(too_long(command)));
        }
        let link = self.link(leader, address);
        let Some(mut waiter) = link.waiting.begin() else {
            return Err(link.waiting.unreachable());
        };
        let request = (waiter.id(), peer, bytes.freeze());
        let work = async {
            link.enqueue(request, deadline).await;
            waiter.answer().await
        };
        let nothing_done = tokio::select! {
            biased;
            answer = work => return answer,
            () = superseded => ForwardError::NotLeader,
            () = sleep_until(deadline) => ForwardError::Unreachable(io::ErrorKind::TimedOut.into()),
        };
        waiter.give_up(nothing_done)
    }

    /// Sends `command` to the node that listens at `address`, over a connection of its own. The future
    /// can be dropped at any time.
    ///
    /// # Errors
    /// When no node answers within `limit`, or the node takes no requests from this one.
    pub(super) async fn ask_at(
        &self,
        address: &str,
        (peer, command): (SocketAddr, &RemotingCommand),
        limit: Duration,
    ) -> Result<Option<RemotingCommand>, io::Error> {
        let work = async {
            let Transport { net, local, .. } = &self.transport;
            let connection = peer::connect(net, local, ANY_NODE, address, Channel::Forward).await?;
            let PeerConnection {
                mut reader,
                mut writer,
                ..
            } = connection;
            let clock = decode_clock(reader.expect(Kind::ForwardClock).await?)?;
            let mut bytes = BytesMut::new();
            frame::encode(command, &mut bytes);
            let deadline = clock.saturating_add(clock::millis(limit));
            writer
                .send(&encode_request(0, deadline, peer, &bytes))
                .await?;
            loop {
                match reader.next().await? {
                    Some((Kind::ForwardClock, _)) => {}
                    Some((Kind::ForwardResult, body)) => {
                        return decode_answer(body)?.1.map_err(io::Error::other);
                    }
                    Some(_) => return Err(malformed("forward result")),
                    None => return Err(io::ErrorKind::UnexpectedEof.into()),
                }
            }
        };
        timeout(limit, work).await?
    }

    /// Returns the link to `leader`. A new link dials in its own task, once for all waiting requests. One that
    /// it replaces ends when its last caller has an answer.
    fn link(&self, leader: u64, address: &str) -> Link {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&leader)
            && link.waiting.is_usable()
        {
            return link.clone();
        }
        let (queue, requests) = mpsc::channel(QUEUE_MAX);
        let link = Link {
            queue,
            room: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
            waiting: Arc::default(),
        };
        let open = waiting::CloseOnDrop(Arc::clone(&link.waiting));
        let (transport, address) = (self.transport.clone(), address.to_owned());
        self.runtime.spawn(async move {
            let ended = run_link(&transport, (leader, &address), requests, &open.0).await;
            if let Err(error) = ended {
                tracing::debug!(leader, %error, "connection to the leader closed");
            }
        });
        links.insert(leader, link.clone());
        link
    }
}

impl Link {
    /// Queues a request. If the link ends meanwhile, the caller learns it from the table of waiters.
    async fn enqueue(&self, (id, peer, frame): (u64, SocketAddr, Bytes), deadline: Instant) {
        let bytes = u32::try_from(frame.len().min(QUEUE_BYTES_MAX)).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.room).acquire_many_owned(bytes).await else {
            return;
        };
        let outgoing = Outgoing {
            id,
            peer,
            deadline,
            frame,
            _room: room,
        };
        let _ = self.queue.send(outgoing).await;
    }
}

/// Dials, then moves requests and answers until the connection breaks, is silent for too long, or the
/// forwarder is dropped.
async fn run_link(
    transport: &Transport,
    (leader, address): (u64, &str),
    requests: mpsc::Receiver<Outgoing>,
    waiting: &Waiting,
) -> Result<(), io::Error> {
    let Transport { net, local, .. } = transport;
    let connection = peer::connect(net, local, leader, address, Channel::Forward).await;
    let connection = connection.inspect_err(|error| waiting.not_connected(error))?;
    waiting.connected(connection.writer.retirement.clone());
    let PeerConnection {
        mut reader, writer, ..
    } = connection;
    let first = timeout(clock::SILENCE_MAX, reader.expect(Kind::ForwardClock)).await??;
    let clock = LeaderClock::new(decode_clock(first)?);
    // Two futures that are polled concurrently; neither is dropped before the link ends.
    tokio::select! {
        biased;
        ended = read_answers(reader, waiting, &clock) => ended,
        ended = write_requests(writer, requests, waiting, &clock) => ended,
    }
}

async fn read_answers(
    mut reader: PeerReader,
    waiting: &Waiting,
    clock: &LeaderClock,
) -> Result<(), io::Error> {
    loop {
        match timeout(clock::SILENCE_MAX, reader.next()).await?? {
            Some((Kind::ForwardClock, body)) => clock.set(decode_clock(body)?),
            Some((Kind::ForwardResult, body)) => {
                let (id, answer) = decode_answer(body)?;
                waiting.complete(id, answer);
            }
            Some(_) => return Err(malformed("forward result")),
            None => return Ok(()),
        }
    }
}

async fn write_requests(
    mut writer: PeerWriter,
    requests: mpsc::Receiver<Outgoing>,
    waiting: &Waiting,
    clock: &LeaderClock,
) -> Result<(), io::Error> {
    let mut requests = Gatherer::new(requests, |request| request.frame.len());
    while let Some(some) = requests.next().await {
        let wanted = some
            .iter()
            .filter(|request| waiting.begin_write(request.id));
        let encode = |request: &Outgoing| {
            let deadline = clock.at(request.deadline);
            encode_request(request.id, deadline, request.peer, &request.frame)
        };
        writer.send(&joined(wanted.map(encode).collect())).await?;
    }
    Ok(())
}

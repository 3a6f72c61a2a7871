//! The leader's end of a link.

use std::{future::ready, io, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use raftmq_host::budget::{Account, Holder, Permit};
use raftmq_remoting::RemotingCommand;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    clock::{self, millis},
    frames::{decode_request, encode_answer, encode_clock},
    gather::{Gatherer, joined},
};
use crate::raft::{
    peer::{PeerConnection, PeerReader, PeerWriter},
    wire::{Kind, malformed},
};

/// Maximum number of forwarded requests of one peer that are being handled or whose answers wait to
/// be written. Beyond it no more are read.
const FORWARDS_MAX: usize = 1024;
/// The same for long polls, which are counted apart so that they hold up no send.
const WAITS_MAX: usize = 1 << 17;

/// Outcome of a forwarded request.
#[derive(Debug)]
pub enum ForwardOutcome {
    /// Handled; a oneway request has no answer.
    Handled(Option<Box<RemotingCommand>>),
    /// This node is not the serving leader; nothing was done.
    NotLeader,
    /// The caller has given up; nothing was done.
    Late,
}

/// Handles requests that other brokers forward to the leader.
pub trait ForwardHandler: Send + Sync {
    /// Handles `command` of the client at `peer`, unless the deadline has passed when its turn comes.
    /// Work that has begun may continue when the returned future is dropped.
    fn handle(
        &self,
        command: RemotingCommand,
        peer: SocketAddr,
        deadline: Instant,
    ) -> BoxFuture<'static, ForwardOutcome>;

    /// Whether a request may wait for many seconds.
    fn may_wait(&self, command: &RemotingCommand) -> bool;

    /// Returns the runtime that handles and forwards requests. Links run there, so that a request changes no thread.
    /// By default they run on Raft's.
    fn runtime(&self) -> Option<Handle>;

    /// Returns the account that is charged for answers until they are written, once there is one.
    fn account(&self) -> Option<Arc<Account>>;
}

/// An answer to be written, and what it holds until then: the place of its request, and its memory.
type Outgoing = (Bytes, (OwnedSemaphorePermit, Option<Permit>));

/// Runs [`serve`] on the handler's runtime, until the future is dropped.
pub(in crate::raft) async fn serve_on_its_runtime(
    connection: PeerConnection,
    handler: Arc<dyn ForwardHandler>,
) -> Result<(), io::Error> {
    let runtime = handler.runtime().unwrap_or_else(Handle::current);
    let mut task = JoinSet::new();
    task.spawn_on(async move { serve(connection, &*handler).await }, &runtime);
    task.join_next().await.unwrap_or(Ok(Ok(())))?
}

/// Handles forwarded requests concurrently until the connection ends. Answers carry the id of their
/// request. The reader may wait for the writer, which waits only for the peer.
pub(super) async fn serve(
    connection: PeerConnection,
    handler: &dyn ForwardHandler,
) -> Result<(), io::Error> {
    let PeerConnection { reader, writer, .. } = connection;
    let begun = Instant::now();
    let (answers, ready) = mpsc::channel(FORWARDS_MAX + WAITS_MAX);
    tokio::select! {
        biased;
        ended = write_answers(writer, ready, begun) => ended,
        ended = read_requests(reader, handler, &answers, begun) => ended,
    }
}

async fn write_answers(
    mut writer: PeerWriter,
    ready: mpsc::Receiver<Outgoing>,
    begun: Instant,
) -> Result<(), io::Error> {
    let mut ready = Gatherer::new(ready, |(answer, _)| answer.len());
    loop {
        writer.send(&encode_clock(millis(begun.elapsed()))).await?;
        let clock_due = Instant::now() + clock::INTERVAL;
        // Under load an answer is always ready; the clock must be sent all the same.
        while Instant::now() < clock_due {
            match timeout_at(clock_due, ready.next()).await {
                Ok(Some(some)) => {
                    let (answers, held): (Vec<_>, Vec<_>) = some.into_iter().unzip();
                    writer.send(&joined(answers)).await?;
                    drop(held);
                }
                Ok(None) => return Ok(()),
                Err(_) => break,
            }
        }
    }
}

async fn read_requests(
    mut reader: PeerReader,
    handler: &dyn ForwardHandler,
    answers: &mpsc::Sender<Outgoing>,
    begun: Instant,
) -> Result<(), io::Error> {
    let places = Arc::new(Semaphore::new(FORWARDS_MAX));
    let waits = Arc::new(Semaphore::new(WAITS_MAX));
    // Aborted with the connection, since these answers could not be sent any more.
    let mut tasks = JoinSet::new();
    while let Some((kind, body)) = reader.next().await? {
        if kind != Kind::Forward {
            return Err(malformed("forward"));
        }
        while tasks.try_join_next().is_some() {}
        let request = decode_request(body)?;
        let places = if handler.may_wait(&request.command) {
            &waits
        } else {
            &places
        };
        let place = Arc::clone(places).acquire_owned().await;
        let place = place.map_err(io::Error::other)?;
        let deadline = begun.checked_add(Duration::from_millis(request.deadline_ms));
        let deadline = deadline.ok_or_else(|| malformed("forward"))?;
        let work = if Instant::now() < deadline {
            handler.handle(request.command, request.peer, deadline)
        } else {
            Box::pin(ready(ForwardOutcome::Late))
        };
        let (answers, account) = (answers.clone(), handler.account());
        tasks.spawn(async move {
            let answer = encode_answer(request.id, work.await);
            // Not as `Answers`: those are limited for each account, and all peers share this one.
            let memory = account.map(|account| account.take(Holder::Received, answer.len()));
            // The channel has room for as many answers as there are permits. The connection may have ended.
            let _ = answers.send((answer, (place, memory))).await;
        });
    }
    Ok(())
}

//! A client connection: a reader that dispatches requests, and a writer that drains responses. Responses may
//! come in any order and from any task.

use std::{
    collections::HashMap,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::{
    budget::{Account, Holder, NoRoom, Permit, UNSENT_BYTES_MAX},
    framing::{
        frame_io::{self, ConnectionError, FrameWriter},
        intake::{Intake, Received},
        outgoing::Outgoing,
    },
    limits::{CONNECTION_IDLE_TIMEOUT, WRITE_BUFFER_BYTES_IDLE, WRITE_BUFFER_IDLE_TIME},
    lobby::Pass,
    net::Stream,
    when_woken::WhenWoken,
};
use raftmq_namesrv::{RouteRefresh, ZoneLimit};
use raftmq_node::access::Caller;
use raftmq_peers::refusal::{Refusal, understood};
use raftmq_remoting::{RemotingCommand, RequestCode};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::timeout,
};

use super::{farewell::Farewell, logins::Logins, origin::Origin, throttle::Throttle};

/// Memory that one connection may hold with its requests and their responses. Above it, nothing more is read
/// until some is released, so TCP slows the client down. Unit: bytes.
const HELD_BYTES_MAX: usize = 64 << 20;
/// Maximum number of unanswered requests per connection.
const IN_FLIGHT_REQUESTS_MAX: usize = 8192;
/// Unsent bytes at which a client that does not read is disconnected. Only messages that the client did not
/// request can exceed this: the largest response has 16 MiB, in addition to [`UNSENT_BYTES_MAX`] of others.
const OUT_BYTES_HARD: usize = 32 << 20;
/// Size of a frame without its body: header and properties. Unit: bytes.
const HEAD_BYTES: usize = 4 << 10;
/// How long a client gets to close a connection once all its requests are answered.
const LINGER_TIMEOUT: Duration = Duration::from_millis(300);

/// Time to answer the requests that were read before a revocation. Some may still be permitted.
const REVOKED_GRACE: Duration = Duration::from_secs(1);

/// A connected client. Owns the response buffer and the table of requests sent to the client. Each lock is
/// held only for an append or a lookup.
#[derive(Debug)]
pub struct Connection {
    /// Id of this connection, unique within the process.
    pub id: u64,
    /// Address of the client.
    pub peer: SocketAddr,
    /// The client before any signature.
    pub(crate) caller: Caller,
    pub(super) logins: Logins,
    /// `None` at a broker without authentication.
    pub(super) pass: Option<Arc<Pass>>,
    pub(super) throttle: Throttle,
    /// `None` unless an external listener or the access port has accepted it.
    pub(super) origin: Option<Origin>,
    /// Memory account of the client. Also tells whether the connection is closed.
    pub(crate) account: Arc<Account>,
    /// Whether and how the client is asked to connect to another broker.
    pub(super) farewell: Farewell,
    /// For clients that use an external listener as their name server.
    pub(super) refresh: RouteRefresh,
    pub(super) zone_limit: ZoneLimit,
    out: Mutex<Outgoing>,
    /// Notified when `out` gets its first frame or the connection is to close.
    wake_writer: Notify,
    /// No more requests are read, and the writer ends once all are answered.
    finishing: AtomicBool,
    in_flight_requests: AtomicUsize,
    next_opaque: AtomicI32,
    calls: Mutex<HashMap<i32, oneshot::Sender<RemotingCommand>>>,
}

/// Counts a request as unanswered until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight {
    connection: Arc<Connection>,
    permit: Permit,
    /// `None` at a broker without authentication.
    signer: Option<Box<Caller>>,
}

impl InFlight {
    /// Keeps the result of authentication, for a request that may have to begin again.
    pub(super) fn signed_by(&mut self, signer: Caller) {
        self.signer = Some(Box::new(signer));
    }

    /// Returns the caller of the request.
    pub(super) fn caller(&self) -> &Caller {
        self.signer.as_deref().unwrap_or(&self.connection.caller)
    }

    /// Returns the connection that waits for the answer.
    pub(super) fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Assigns the memory of the request to `holder`.
    pub(crate) fn becomes(&mut self, holder: Holder) {
        self.permit.becomes(holder);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.in_flight_requests.fetch_sub(1, Ordering::SeqCst);
        // Wakes tasks that wait for the account.
        self.permit.clear();
        if connection.finishing.load(Ordering::SeqCst) {
            connection.wake_writer.notify_one();
        }
    }
}

/// A request to the client. Removed from the table when the caller stops waiting.
struct Call<'a> {
    connection: &'a Connection,
    opaque: i32,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.connection.calls().remove(&self.opaque);
    }
}

impl Connection {
    /// Creates a connection without a client.
    #[cfg(test)]
    pub(crate) fn without_client(id: u64) -> Self {
        let gauge = || prometheus::IntGauge::new("g", "h").expect("a legal name");
        let labels = prometheus::IntGaugeVec::new(prometheus::opts!("v", "h"), &["holder"]);
        let budget =
            raftmq_host::budget::Budget::new(1 << 20, &gauge(), &labels.expect("a legal name"));
        Self::new(id, test_caller(), None, budget.account())
    }

    fn new(id: u64, caller: Caller, origin: Option<Origin>, account: Arc<Account>) -> Self {
        Self {
            id,
            peer: caller.address,
            caller,
            origin,
            out: Mutex::new(Outgoing::new(&account)),
            account,
            farewell: Farewell::default(),
            refresh: RouteRefresh::default(),
            zone_limit: ZoneLimit::default(),
            logins: Logins::default(),
            pass: None,
            throttle: Throttle::default(),
            wake_writer: Notify::new(),
            finishing: AtomicBool::new(false),
            in_flight_requests: AtomicUsize::new(0),
            next_opaque: AtomicI32::new(0),
            calls: Mutex::default(),
        }
    }

    fn out(&self) -> MutexGuard<'_, Outgoing> {
        self.out.lock()
    }

    /// Queues the response to a request with this code, with addresses that the client can reach.
    pub(super) fn answer(&self, code: RequestCode, response: &RemotingCommand) {
        if let Some(refusal) = self.farewell.instead_of(code, response) {
            return self.send(&refusal);
        }
        let origin = self.origin.as_ref();
        match origin.and_then(|origin| origin.readdressed(code, response)) {
            Some(readdressed) => self.send(&readdressed),
            None => self.send(response),
        }
    }

    /// Queues `command` for writing. Never blocks; a client that does not read is disconnected.
    pub fn send(&self, command: &RemotingCommand) {
        if self.is_closed() {
            return;
        }
        let (is_first, waiting) = {
            let mut out = self.out();
            let is_first = out.is_empty();
            out.push(command);
            (is_first, out.bytes())
        };
        if waiting > OUT_BYTES_HARD {
            tracing::debug!(peer = %self.peer, waiting, "closing the connection: the client does not read");
            self.close();
        }
        if is_first {
            self.wake_writer.notify_one();
        }
    }

    /// Sends a request to the client and waits up to `limit` for its response. Returns `None` at once if the
    /// connection closes, or if there is no memory for the request. Cancellation-safe.
    pub async fn call(
        &self,
        mut command: RemotingCommand,
        limit: Duration,
    ) -> Option<RemotingCommand> {
        let bytes = command.body.len() + HEAD_BYTES;
        let room = self.account.try_take(Holder::Answers, bytes)?;
        let opaque = self.next_opaque.fetch_add(1, Ordering::Relaxed);
        command.opaque = opaque;
        let (sender, receiver) = oneshot::channel();
        self.calls().insert(opaque, sender);
        let _call = Call {
            connection: self,
            opaque,
        };
        // Closing ends the existing calls, but this one may have been added after that.
        if self.is_closed() {
            return None;
        }
        self.send(&command);
        drop(room);
        timeout(limit, receiver).await.ok()?.ok()
    }

    fn calls(&self) -> MutexGuard<'_, HashMap<i32, oneshot::Sender<RemotingCommand>>> {
        self.calls.lock()
    }

    /// Closes the connection and drops unsent frames.
    pub fn close(&self) {
        self.account.close();
        // This wakes their callers.
        self.calls().clear();
        self.wake_writer.notify_one();
    }

    /// Whether the connection is closed or about to be.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.account.is_closed()
    }

    /// Returns the number of unanswered requests.
    pub(super) fn unanswered(&self) -> usize {
        self.in_flight_requests.load(Ordering::SeqCst)
    }

    /// Whether the client waits for nothing: all requests are answered, and no further one is arriving.
    pub(super) fn is_quiet(&self) -> bool {
        self.unanswered() == 0 && !self.account.is_receiving()
    }

    /// Waits until a user of this connection has lost a right that it holds here.
    async fn revoked(&self) {
        self.caller.until_rules(|| !self.logins.are_valid()).await;
    }

    /// Makes the writer check its state again.
    pub(super) fn wake(&self) {
        self.wake_writer.notify_one();
    }

    /// Counts a request as unanswered.
    fn begin(self: &Arc<Self>, permit: Permit) -> InFlight {
        self.in_flight_requests.fetch_add(1, Ordering::SeqCst);
        InFlight {
            connection: Arc::clone(self),
            permit,
            signer: None,
        }
    }

    /// Stops reading requests; see [`Self::is_finished`].
    fn finish(&self) {
        self.finishing.store(true, Ordering::SeqCst);
        self.wake_writer.notify_one();
    }

    /// Whether reading has stopped and every request is answered.
    fn is_finished(&self) -> bool {
        self.finishing.load(Ordering::SeqCst) && self.unanswered() == 0 && self.out().is_empty()
    }

    /// Whether responses are held back until every request has one.
    fn holds_answers(&self) -> bool {
        self.farewell.holds() && !self.finishing.load(Ordering::SeqCst)
    }

    /// Whether to read from the client: it reads its responses, and does not hold too much memory.
    fn may_read(&self) -> bool {
        self.account.held_bytes() <= HELD_BYTES_MAX
            && self.account.unsent_bytes() <= UNSENT_BYTES_MAX
            && self.unanswered() <= IN_FLIGHT_REQUESTS_MAX
    }

    fn complete(&self, response: RemotingCommand) {
        let call = self.calls().remove(&response.opaque);
        if let Some(call) = call {
            // The caller may have given up at this very moment.
            let _ = call.send(response);
        }
    }
}

/// Closes the connection on drop, because the task that serves it may be cancelled.
struct Closing(Arc<Connection>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Serves a connection until it closes, `stopping` turns true or `parting` completes. In the latter two
/// cases, requests that were already read are still answered. `dispatch` must not block; it receives every
/// request for which there is memory. Returns whether `parting` ended the connection.
pub(crate) async fn serve<P: Future<Output = ()>>(
    accepted: Accepted,
    mut stopping: watch::Receiver<bool>,
    dispatch: impl FnMut(&Arc<Connection>, RemotingCommand, InFlight),
    refused: impl Fn(),
    parting: impl FnOnce(Arc<Connection>) -> P,
) -> bool {
    let Accepted {
        id,
        caller,
        stream,
        account,
        origin,
        pass,
    } = accepted;
    let peer = caller.address;
    let connection = Arc::new(Connection {
        pass: pass.clone(),
        ..Connection::new(id, caller, origin, Arc::clone(&account))
    });
    let _closing = Closing(Arc::clone(&connection));
    let (reader, writer) = frame_io::open(stream, CONNECTION_IDLE_TIMEOUT);
    let mut intake = Intake::new(reader, account).with_pass(pass);
    let mut write = pin!(write(&connection, writer));
    let ending = {
        let read = pin!(read(&connection, &mut intake, dispatch, refused));
        let asked = pin!(asked_to_end(&connection, &mut stopping, parting));
        tokio::select! {
            biased;
            result = WhenWoken::new(read) => Ending::Closed(result),
            result = &mut write => Ending::Closed(result),
            // Polled after the reader, so that no request that has arrived is lost.
            ending = WhenWoken::new(asked) => ending,
        }
    };
    let has_parted = matches!(ending, Ending::Parted);
    let result = match ending {
        Ending::Closed(result) => result,
        Ending::Revoked => {
            connection.finish();
            let written = timeout(REVOKED_GRACE, write).await;
            intake.discard(LINGER_TIMEOUT).await;
            written.unwrap_or(Ok(()))
        }
        Ending::Stopped | Ending::Parted => {
            connection.finish();
            let result = write.await;
            intake.discard(LINGER_TIMEOUT).await;
            result
        }
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "client connection ends");
    }
    has_parted
}

/// Why a connection is no longer read.
enum Ending {
    Closed(Result<(), ConnectionError>),
    Revoked,
    Stopped,
    Parted,
}

/// Waits until the broker has a reason to end the connection.
async fn asked_to_end<P: Future<Output = ()>>(
    connection: &Arc<Connection>,
    stopping: &mut watch::Receiver<bool>,
    parting: impl FnOnce(Arc<Connection>) -> P,
) -> Ending {
    let stopped = async {
        // A dropped sender means the same as a stop.
        let _ = stopping.wait_for(|stop| *stop).await;
        super::farewell::before_stop(connection).await;
    };
    tokio::select! {
        biased;
        () = connection.revoked() => Ending::Revoked,
        () = stopped => Ending::Stopped,
        () = parting(Arc::clone(connection)) => Ending::Parted,
    }
}

/// An accepted connection that is about to be served.
pub(crate) struct Accepted {
    /// Id of this connection, unique within the process.
    pub(crate) id: u64,
    pub(crate) caller: Caller,
    /// The connected stream.
    pub(crate) stream: Stream,
    /// Memory account of the client.
    pub(crate) account: Arc<Account>,
    /// The external listener that accepted it, if any.
    pub(crate) origin: Option<Origin>,
    pub(crate) pass: Option<Arc<Pass>>,
}

async fn read(
    connection: &Arc<Connection>,
    intake: &mut Intake,
    mut dispatch: impl FnMut(&Arc<Connection>, RemotingCommand, InFlight),
    refused: impl Fn(),
) -> Result<(), ConnectionError> {
    // Long polls are answered within the idle time, so a silent connection is dead.
    while let Some(received) = intake.next().await? {
        match received {
            Received::Taken(command, _) if command.is_response() => connection.complete(command),
            Received::Taken(command, permit) => match connection.farewell.hear(&command) {
                Some(response) => connection.send(&response),
                None => {
                    let in_flight = connection.begin(permit);
                    dispatch(connection, command, in_flight);
                }
            },
            Received::Refused(command) => {
                refused();
                let response = Refusal::from(NoRoom::Busy).response(&command);
                let is_awaited = !command.is_response() && !command.is_oneway();
                if is_awaited && let Some(response) = understood(&command, &response) {
                    connection.send(&response);
                }
            }
        }
        connection.throttle.resume(&connection.farewell).await;
        if connection
            .account
            .until(|| connection.may_read())
            .await
            .is_err()
        {
            return Ok(());
        }
    }
    Ok(())
}

async fn write(
    connection: &Arc<Connection>,
    mut writer: FrameWriter,
) -> Result<(), ConnectionError> {
    let mut batch = Outgoing::new(&connection.account);
    while !connection.is_closed() {
        if connection.holds_answers() {
            connection.wake_writer.notified().await;
            continue;
        }
        std::mem::swap(&mut *connection.out(), &mut batch);
        if batch.is_empty() {
            if connection.is_finished() {
                return Ok(writer.finish().await?);
            }
            idle(connection, &mut batch).await;
            continue;
        }
        batch.write_to(&mut writer).await?;
    }
    Ok(())
}

/// Waits until there may be something to write. Frees large buffers if that takes a while.
async fn idle(connection: &Connection, batch: &mut Outgoing) {
    let woken = connection.wake_writer.notified();
    let is_small = |out: &Outgoing| out.capacity() <= WRITE_BUFFER_BYTES_IDLE;
    if is_small(batch) && is_small(&connection.out()) {
        return woken.await;
    }
    if timeout(WRITE_BUFFER_IDLE_TIME, woken).await.is_ok() {
        return;
    }
    batch.shrink();
    connection.out().shrink();
}

#[cfg(test)]
pub(super) fn test_caller() -> Caller {
    use raftmq_node::access::{Identity, Listener, OpenAccess};
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    Caller::new(
        Arc::new(OpenAccess),
        Identity::Anonymous,
        address,
        Listener::Remoting,
    )
}

#[cfg(test)]
#[path = "connection_test.rs"]
mod tests;

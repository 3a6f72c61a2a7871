//! The name server: listener, connections, and the state behind them.
//!
//! Owns the one lock of the name server ([`Shared::state`]), which is held only while a request is
//! answered from memory, never across an await, and the file of the key-value configuration. A
//! broker is dropped as soon as its connection closes.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::BytesMut;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use raftmq_config::{ConfigError, NamesrvConfig};
use raftmq_host::{
    budget::{self, Account, Budget, Holder, SHARE_BYTES},
    framing::{
        frame_io::{self, ConnectionError, FrameWriter},
        intake::{Intake, Received},
    },
    limits::CONNECTIONS_MAX,
    lobby::{Lobby, Pass},
    net::{Accepted, Listener, Net},
    process::blocking,
};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, frame};
use raftmq_telemetry::metrics::TlsMetrics;
use raftmq_tls::{Peeked, Protocol, RECONNECT_GRACE, Tls, TlsError};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    access::{Access, Attempt, Gate},
    access_addresses,
    kv_config::{KvConfig, KvFile},
    layout_file::LayoutFile,
    reconnect::{RouteRefresh, Witness},
    requests::{OF_CLIENTS, Reject, Request},
    route_table::{ConnectionId, RouteTable},
    state::{Answer, State},
    zones::ZoneLimit,
};

/// How long clients have at a stop to read the responses that are being written. A client that
/// reads nothing would otherwise have a minute, longer than supervisors wait.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The name server failed.
#[derive(Debug, thiserror::Error)]
pub enum NamesrvError {
    /// The port is taken, or the address does not belong to this machine.
    #[error("name server: listen on {address}: {source}")]
    Bind {
        /// The configured address.
        address: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
    /// The file of the key-value configuration cannot be read.
    #[error("name server: read key-value configuration {}: {source}", path.display())]
    LoadKv {
        /// The configured path.
        path: PathBuf,
        /// Error of the system, or of the text.
        source: io::Error,
    },
    /// A certificate, a key or a TLS setting cannot be used.
    #[error("name server: set up TLS: {0}")]
    Tls(#[from] TlsError),
    /// The accounts of the configuration cannot be used.
    #[error("name server: read accounts: {0}")]
    Accounts(#[from] ConfigError),
    /// The listener failed.
    #[error("name server: accept connection: {0}")]
    Accept(#[from] io::Error),
}

/// Listens as configured and serves until `shutdown` is true or its sender is dropped.
pub async fn serve(
    config: NamesrvConfig,
    net: Arc<dyn Net>,
    shutdown: watch::Receiver<bool>,
) -> Result<(), NamesrvError> {
    NameServer::new(config)?.serve(net, shutdown).await
}

/// A name server. Other parts of the process can ask it without a connection.
#[derive(Debug, Clone)]
pub struct NameServer(Arc<Shared>);

/// For requests without a connection. They register nothing that would be dropped with one.
const NO_CONNECTION: ConnectionId = ConnectionId(u64::MAX);

impl NameServer {
    /// Creates a name server and reads its key-value configuration.
    pub fn new(config: NamesrvConfig) -> Result<Self, NamesrvError> {
        Ok(Self(Arc::new(Shared::new(config, None)?)))
    }

    /// Like [`Self::new`], inside a broker, which owns the TLS settings and reloads their files.
    pub fn embedded(config: NamesrvConfig, tls: Arc<Tls>) -> Result<Self, NamesrvError> {
        Ok(Self(Arc::new(Shared::new(config, Some(tls))?)))
    }

    /// Listens as configured and serves until `shutdown` is true or its sender is dropped.
    pub async fn serve(
        &self,
        net: Arc<dyn Net>,
        shutdown: watch::Receiver<bool>,
    ) -> Result<(), NamesrvError> {
        let address = self.0.state().config.listen_address();
        let listener = net.bind(address).await;
        let listener = listener.map_err(|source| NamesrvError::Bind { address, source })?;
        self.accept(listener, shutdown).await
    }

    /// Boxed, so that it is compiled with this crate's optimisation and not with the caller's.
    fn accept(
        &self,
        listener: Box<dyn Listener>,
        shutdown: watch::Receiver<bool>,
    ) -> BoxFuture<'_, Result<(), NamesrvError>> {
        Box::pin(serve_on(listener, &self.0, shutdown))
    }

    /// Returns whether clients and tools send such requests to name servers, and not to brokers.
    #[must_use]
    pub fn is_asked(code: RequestCode) -> bool {
        OF_CLIENTS.contains(&code)
    }

    /// Answers a request for which [`Self::is_asked`] holds, with the addresses for clients of an
    /// external listener. It does not check who asks; see [`Self::answer_client`].
    pub async fn answer(
        &self,
        command: &RemotingCommand,
        listener: Option<&str>,
    ) -> RemotingCommand {
        debug_assert!(Self::is_asked(RequestCode(command.code)));
        self.0.respond(command, NO_CONNECTION, listener).await
    }

    /// Like [`Self::answer`], under the access rules. `account` is that of the client's connection.
    pub async fn answer_client(
        &self,
        attempt: Attempt<'_>,
        account: &Account,
        listener: Option<&str>,
    ) -> RemotingCommand {
        debug_assert!(Self::is_asked(RequestCode(attempt.command.code)));
        self.0
            .respond_checked(attempt, account, NO_CONNECTION, listener)
            .await
    }

    /// Lets a broker decide on access from now on. Only the first call has an effect.
    pub fn guard_with(&self, gate: Weak<dyn Gate>) {
        self.0.access.gate.get_or_init(|| gate);
    }

    /// Asks a broker from now on whether its leader is still there.
    pub fn consult(&self, witness: Weak<dyn Witness>) {
        self.0.state().witness = Some(witness);
    }
}

async fn serve_on(
    listener: Box<dyn Listener>,
    shared: &Arc<Shared>,
    shutdown: watch::Receiver<bool>,
) -> Result<(), NamesrvError> {
    if let Ok(address) = listener.local_addr() {
        tracing::info!(%address, "name server started");
    }
    let connection_ids = AtomicU64::new(0);
    let serve_one = |accepted: Accepted| {
        let connection = Connection {
            id: ConnectionId(connection_ids.fetch_add(1, Ordering::Relaxed)),
            account: shared.budget.account(),
            peer: accepted.peer,
            pass: shared
                .access
                .is_on()
                .then(|| shared.lobby.enter(accepted.peer.ip())),
            zone_limit: ZoneLimit::default(),
        };
        let (shared, shutdown) = (Arc::clone(shared), shutdown.clone());
        async move {
            let (id, pass) = (connection.id, connection.pass.clone());
            let serving = pin!(serve_connection(
                Arc::clone(&shared),
                accepted,
                connection,
                shutdown
            ));
            if Pass::unless_evicted(pass.as_deref(), serving)
                .await
                .is_none()
            {
                shared.connection_closed(id);
            }
        }
    };
    let refused = || shared.lobby.make_room();
    let stop = stopped(shutdown.clone());
    let drained_too_slowly = async {
        stopped(shutdown.clone()).await;
        sleep(DRAIN_TIMEOUT).await;
    };
    // Returning drops the connections that are left.
    tokio::select! {
        biased;
        served = frame_io::accept_loop(listener, CONNECTIONS_MAX, stop, serve_one, refused) => Ok(served?),
        () = shared.access.follow_files() => Ok(()),
        () = shared.tls.follow_files(), if shared.owns_tls => Ok(()),
        () = expire_silent(shared) => Ok(()),
        () = keep_layouts(shared) => Ok(()),
        () = drained_too_slowly => Ok(()),
    }
}

/// Resolves when the process stops.
async fn stopped(mut shutdown: watch::Receiver<bool>) {
    // A dropped sender means the same as a stop.
    let _ = shutdown.wait_for(|stop| *stop).await;
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Locked while the file is written, by the thread that writes it.
    kv_file: Arc<tokio::sync::Mutex<KvFile>>,
    layout_file: tokio::sync::Mutex<LayoutFile>,
    /// The memory that clients may hold.
    budget: Arc<Budget>,
    access: Arc<Access>,
    lobby: Arc<Lobby>,
    tls: Arc<Tls>,
    /// False inside a broker.
    owns_tls: bool,
    /// Ages are measured from here, by the monotonic clock.
    started: Instant,
}

impl Shared {
    fn new(config: NamesrvConfig, of_broker: Option<Arc<Tls>>) -> Result<Self, NamesrvError> {
        let access = Arc::new(Access::new(&config.auth, of_broker.is_some())?);
        let (tls, owns_tls) = match of_broker {
            Some(tls) => (tls, false),
            None => (
                Arc::new(Tls::load(&config.tls, TlsMetrics::default())?),
                true,
            ),
        };
        let path = config.kv_config_path.clone();
        let kv = KvConfig::load(&path).map_err(|source| NamesrvError::LoadKv {
            path: path.clone(),
            source,
        })?;
        let bytes = budget::bytes_of(config.memory_budget_bytes);
        let layout_file = LayoutFile::load(&config);
        let state = State {
            table: RouteTable::after(layout_file.layouts().clone()),
            kv,
            kv_changes: 0,
            witness: None,
            config,
        };
        Ok(Self {
            state: Mutex::new(state),
            kv_file: Arc::new(tokio::sync::Mutex::new(KvFile::new(path))),
            layout_file: tokio::sync::Mutex::new(layout_file),
            // A name server has no port for metrics.
            budget: Budget::unseen(bytes),
            access: Arc::clone(&access),
            lobby: Lobby::new(bytes, move || !access.is_audit_only()),
            tls,
            owns_tls,
            started: Instant::now(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panic ends the process in release builds; in tests the next user may continue.
        self.state.lock()
    }

    /// Returns the time since the name server was created. Unit: ms.
    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn respond(
        self: &Arc<Self>,
        command: &RemotingCommand,
        connection: ConnectionId,
        listener: Option<&str>,
    ) -> RemotingCommand {
        match self.answer(command, connection, listener).await {
            Ok(mut answer) => {
                if command.ext_fields.contains(access_addresses::FIELD) {
                    let addresses = self.state().table.access_addresses();
                    answer.fields.push((access_addresses::FIELD, addresses));
                }
                let response = RemotingCommand::response_to(command, ResponseCode::SUCCESS);
                let fields = answer.fields.into_iter();
                fields
                    .fold(response, |response, (name, value)| {
                        response.with_ext(name, value)
                    })
                    .with_body(answer.body)
            }
            Err(Reject(code, remark)) => {
                RemotingCommand::response_to(command, code).with_remark(remark)
            }
        }
    }

    async fn respond_checked(
        self: &Arc<Self>,
        attempt: Attempt<'_>,
        account: &Account,
        connection: ConnectionId,
        listener: Option<&str>,
    ) -> RemotingCommand {
        let was_guest = attempt.pass.is_some_and(Pass::is_guest);
        if let Some(refusal) = self
            .access
            .refusal(attempt, self.tls.requires_certificates())
        {
            return refusal;
        }
        let response = self.respond(attempt.command, connection, listener).await;
        let bytes = account.held_bytes()
            + response.body.len()
            + response.remark.as_ref().map_or(0, String::len);
        let Some(pass) = attempt
            .pass
            .filter(|pass| was_guest && pass.is_guest() && bytes > SHARE_BYTES)
        else {
            return response;
        };
        // A guest must not hold a large response while it waits for memory. It can only look up, so ask again.
        drop(response);
        match pass.reserve(bytes).await {
            Ok(()) => self.respond(attempt.command, connection, listener).await,
            Err(_) => no_room(attempt.command),
        }
    }

    async fn answer(
        self: &Arc<Self>,
        command: &RemotingCommand,
        connection: ConnectionId,
        listener: Option<&str>,
    ) -> Result<Answer, Reject> {
        let request = Request::decode(command, connection)?;
        let may_forget = matches!(
            request,
            Request::WipeWritePerm { .. } | Request::DeleteTopic { .. }
        );
        let now_ms = self.now_ms();
        let (answer, number) = {
            let mut state = self.state();
            let mode = self.tls.mode();
            state.config.tls.mode = mode;
            state.config.auth.audit_only = self.access.is_audit_only();
            let answer = state.answer(request, now_ms, listener)?;
            self.access.set_audit_only(state.config.auth.audit_only);
            if self.owns_tls && state.config.tls.mode != mode {
                self.tls.apply(&state.config.tls);
            }
            (answer, state.kv_changes)
        };
        if answer.kv_changed {
            self.persist(number).await?;
        }
        if may_forget {
            self.save_layouts().await;
        }
        Ok(answer)
    }

    async fn save_layouts(&self) {
        let mut file = self.layout_file.lock().await;
        let layouts = self.state().table.layouts();
        if let Err(error) = file.save(layouts).await {
            tracing::warn!(%error, "failed to write the queues of ordered topics; their keys may move after a restart");
        }
    }

    /// Waits until the key-value configuration is on disk, as of change `number` or later. Changes that come while it
    /// is written share the next write, so that only one copy of the text exists.
    async fn persist(self: &Arc<Self>, number: u64) -> Result<(), Reject> {
        let mut file = Arc::clone(&self.kv_file).lock_owned().await;
        if file.written() >= number {
            return Ok(());
        }
        let shared = Arc::clone(self);
        // The lock moves to the writing thread: no other write can start, even if this caller is dropped.
        let write = move || {
            let (text, newest) = {
                let state = shared.state();
                (state.kv.text()?, state.kv_changes)
            };
            file.write(&text, newest)
        };
        let written = match blocking(write).await {
            Ok(written) => written,
            Err(error) => Err(io::Error::other(error)),
        };
        written.map_err(|error| {
            tracing::error!(%error, "failed to write key-value configuration");
            let remark = format!("write key-value configuration: {error}");
            Reject(ResponseCode::SYSTEM_ERROR, remark)
        })
    }

    fn connection_closed(&self, connection: ConnectionId) {
        let dropped = self.state().table.connection_closed(connection);
        for address in dropped {
            tracing::info!(%address, "broker dropped: its connection closed");
        }
    }
}

/// Keeps the file of the layouts up to date, forever. A slow disk must not hold up [`expire_silent`].
async fn keep_layouts(shared: &Shared) {
    loop {
        let interval_ms = shared.state().config.scan_not_active_broker_interval_ms;
        sleep(Duration::from_millis(interval_ms)).await;
        shared.save_layouts().await;
    }
}

/// Drops silent brokers, forever.
async fn expire_silent(shared: &Shared) {
    loop {
        let interval_ms = shared.state().config.scan_not_active_broker_interval_ms;
        sleep(Duration::from_millis(interval_ms)).await;
        let now_ms = shared.now_ms();
        let dropped = shared.state().table.expire(now_ms);
        for address in dropped {
            tracing::warn!(%address, "broker dropped: silent for too long");
        }
    }
}

/// A connection of the name server, and the memory that its client holds.
struct Connection {
    id: ConnectionId,
    account: Arc<Account>,
    peer: SocketAddr,
    /// `None` without authentication.
    pass: Option<Arc<Pass>>,
    zone_limit: ZoneLimit,
}

/// Serves one connection, request by request.
async fn serve_connection(
    shared: Arc<Shared>,
    accepted: Accepted,
    connection: Connection,
    shutdown: watch::Receiver<bool>,
) {
    let Accepted { stream, peer } = accepted;
    let idle_timeout = Duration::from_secs(shared.state().config.channel_max_idle_seconds);
    let stop = stopped(shutdown);
    tokio::pin!(stop);
    let admitted = tokio::select! {
        biased;
        () = &mut stop => None,
        admitted = shared.tls.accept(Peeked::new(stream), peer, Protocol::Remoting, idle_timeout) => admitted,
    };
    let Some(mut admitted) = admitted else {
        return;
    };
    let (reader, mut writer) = frame_io::open(admitted.stream, idle_timeout);
    let mut intake =
        Intake::new(reader, Arc::clone(&connection.account)).with_pass(connection.pass.clone());
    let refresh = RouteRefresh::default();
    loop {
        let received = tokio::select! {
            biased;
            () = &mut stop => break,
            () = &mut admitted.revoked => {
                drop((intake, writer));
                // A broker keeps its routes until it has connected again with TLS.
                let _ = tokio::time::timeout(RECONNECT_GRACE, stop).await;
                return shared.connection_closed(connection.id);
            }
            received = intake.next() => received,
            () = refresh.over(|| shared.state().table.has_shared_address()) => break,
        };
        if let Ok(Some(Received::Taken(command, _))) = &received {
            refresh.hear(command);
        }
        let served = match received {
            Ok(Some(received)) => answer_one(&shared, received, &connection, &mut writer).await,
            Ok(None) => break,
            Err(error) => Err(error),
        };
        if let Err(error) = served {
            tracing::debug!(%peer, %error, "connection closed");
            break;
        }
    }
    shared.connection_closed(connection.id);
    // The connection is over, whether or not the peer gets this.
    let _ = writer.finish().await;
}

/// Answers one request. Its memory is released when the response is written, and only then is the
/// next one read.
async fn answer_one(
    shared: &Arc<Shared>,
    received: Received,
    connection: &Connection,
    writer: &mut FrameWriter,
) -> Result<(), ConnectionError> {
    let (command, response, _held) = match received {
        Received::Taken(command, _) if command.is_response() => return Ok(()),
        Received::Taken(mut command, permit) => {
            connection.zone_limit.apply(&mut command);
            let attempt = Attempt {
                command: &command,
                client: connection.peer,
                pass: connection.pass.as_deref(),
            };
            let response = shared
                .respond_checked(attempt, &connection.account, connection.id, None)
                .await;
            connection.zone_limit.learn(&response);
            (command, response, Some(permit))
        }
        Received::Refused(command) if command.is_response() => return Ok(()),
        Received::Refused(command) => {
            let response = no_room(&command);
            (command, response, None)
        }
    };
    if command.is_oneway() {
        return Ok(());
    }
    let mut frame = BytesMut::new();
    frame::encode(&response, &mut frame);
    drop(response);
    // The client may take any time to read the response, so it needs memory of its own. Every
    // request may be repeated, and clients ask the next name server.
    let held = connection.account.try_take(Holder::Answers, frame.len());
    if held.is_none() {
        frame.clear();
        frame::encode(&no_room(&command), &mut frame);
    }
    Ok(writer.write(&mut frame).await?)
}

/// Refuses a request: clients that do not read their responses, or do not complete their requests,
/// hold too much memory.
fn no_room(command: &RemotingCommand) -> RemotingCommand {
    tracing::debug!(code = command.code, "no memory for a request");
    RemotingCommand::response_to(command, ResponseCode::SYSTEM_BUSY)
        .with_remark("[OVERLOAD]the name server has no memory for more requests")
}

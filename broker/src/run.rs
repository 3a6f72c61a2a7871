//! The composition root: opens the store, starts Raft, opens the ports, and stops in reverse.

mod access;
mod disk_threads;
mod error;
#[cfg(test)]
mod errors_test;
mod floor;
mod folders;
mod grpc_port;
mod import;
mod peer_secret;
mod peer_tls;
mod ports;
mod registration;
mod repair_at_start;
mod restore;
mod rival;
mod role;
mod send_only;
mod stop;
mod store;
mod survivor;
mod tls;
mod wait;
mod waiting;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::Router;
use raftmq_config::{BrokerConfig, NamesrvConfig};
use raftmq_host::{
    clock::Clock,
    net::{Listener, Net, TcpNet},
    process::blocking,
};
use raftmq_http::{Admin, StartupServer};
use raftmq_maintenance::retention::disk_space;
use raftmq_namesrv::Routes;
use raftmq_node::{Node, access::Authorizer};
use raftmq_peers::{
    broker::{Broker, BrokerParts},
    peer::PeerClient,
};
use raftmq_remoting_clients::server::{self, ForwardedRequests, serve_further_ports};
use raftmq_replica::{
    disk_guard::RoomLimits,
    long_poll::LongPoll,
    machine::Machine,
    raft::{Consensus, ConsensusParts},
};
use raftmq_store::{Disk, PinnedDisk};
use raftmq_telemetry::{metrics::Metrics, status::NodeAddresses};
use raftmq_tls::Tls;
use tokio::{
    sync::{oneshot, watch},
    task::{JoinHandle, JoinSet},
    time::sleep,
};

pub use self::error::RunError;
pub(crate) use self::survivor::{LocalSurvivors, open_survivor};
use self::{
    disk_threads::start_disk_threads,
    folders::Folders,
    grpc_port::GrpcPort,
    peer_secret::PeerSecret,
    ports::{ClosedPorts, HttpPort, bind_raft},
    registration::{register, register_send_only},
    stop::StopClock,
    waiting::{Waiting, own_namesrv},
};
use crate::host::Host;

/// Timeout for committing gathered consumer offsets; without a quorum this would never finish.
const COMMITS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the last upload to the archive. A bucket that has just begun to hang must not hold up a restart.
const ARCHIVE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for transferring the leadership before the process stops anyway.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the new leader to commit the entries of the old one, and the interval at which that is
/// checked.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
const SETTLE_POLL: Duration = Duration::from_millis(1);
/// Timeout for unregistering from the name servers.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for answering the requests already read: a little longer than the one in `server`.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs a name server until `shutdown` turns true.
///
/// # Errors
/// When its port or its key-value file cannot be used.
pub(crate) async fn run_namesrv(
    config: NamesrvConfig,
    shutdown: watch::Receiver<bool>,
) -> Result<(), RunError> {
    Ok(raftmq_namesrv::serve(config, Arc::new(TcpNet), shutdown).await?)
}

/// Runs a broker on `host` until `shutdown` turns true.
///
/// # Errors
/// When the data folder or a port cannot be used, or a server breaks.
pub async fn run_broker(
    host: Host,
    config: BrokerConfig,
    shutdown: watch::Receiver<bool>,
) -> Result<(), RunError> {
    Box::pin(run_authorized(host, None, config, shutdown)).await
}

/// Like [`run_broker`], with other access rules than those of the configuration.
pub(crate) async fn run_authorized(
    mut host: Host,
    authorizer: Option<Arc<dyn Authorizer>>,
    config: BrokerConfig,
    shutdown: watch::Receiver<bool>,
) -> Result<(), RunError> {
    access::load(&config)?;
    raftmq_archive::Archive::check(&config.archive.location)?;
    let metrics = Arc::new(Metrics::new());
    let peers = peer_tls::install(&config, &mut host.net, &metrics)?;
    let tls = Arc::new(Tls::load(&config.tls, metrics.tls.clone())?.with_peers(peers));
    let (opened, folders) = oneshot::channel::<Folders>();
    let named_machines = access::follow_named_machines(config.auth.nearness.clone());
    let run = Box::pin(start_and_serve(
        host, authorizer, config, metrics, &tls, opened, shutdown,
    ));
    let lost = async { Some(folders.await.ok()?.until_lost().await) };
    tokio::select! {
        biased;
        ended = run => ended,
        Some(error) = lost => Err(error),
        // Never ends. A start may be waiting for a renewed certificate.
        () = tls.follow_files() => Ok(()),
        () = named_machines => Ok(()),
    }
}

#[expect(clippy::too_many_lines, reason = "the steps of a start, in order")]
async fn start_and_serve(
    host: Host,
    authorizer: Option<Arc<dyn Authorizer>>,
    mut config: BrokerConfig,
    metrics: Arc<Metrics>,
    tls: &Arc<Tls>,
    folders: oneshot::Sender<Folders>,
    shutdown: watch::Receiver<bool>,
) -> Result<(), RunError> {
    let pinned = Arc::new(PinnedDisk::new(host.disk));
    let (mut net, clock, disk) = (host.net, host.clock, Arc::clone(&pinned) as Arc<dyn Disk>);
    let secret = PeerSecret::install(&config, &disk, &mut net).await?;
    let waiting = Waiting::new(&config, &net, tls, &shutdown);
    let mut early_http = None;
    if restore::is_wanted(&config, (&disk, &net)).await? {
        let (routes, reception) = match config.restore.from_import {
            true => {
                let (routes, reception) =
                    import::open(&config, &disk, store_host(&config).await?).await?;
                (routes, Some(reception))
            }
            false => (Router::new(), None),
        };
        let (_, http) =
            early_http.insert(serve_startup(&config, &net, tls, routes, &metrics).await?);
        let restored = Box::pin(async {
            match reception {
                Some(reception) => import::wait(reception, http.as_ref()).await,
                None => Ok(restore::run(&config, &disk, http.as_ref()).await?),
            }
        });
        if waiting
            .unless_stopped(restored)
            .await
            .transpose()?
            .is_none()
        {
            return Ok(());
        }
        http.iter()
            .for_each(|http| http.report(StartupServer::FIRST_STEP));
    }
    floor::check(&config, &disk).await?;
    rival::recall(&config, &disk).await?;
    let settled = role::begin(&mut config, &disk, &net, tls.outgoing(&net), clock.now_ms());
    let settled = Box::pin(settled);
    let Some(part) = waiting.unless_stopped(settled).await.transpose()? else {
        return Ok(());
    };
    if let Some(peers) = tls.peers() {
        peers.set_node(config.raft.self_id)?;
    }
    let store_host = store_host(&config).await?;
    let raft_listener = bind_raft(&config, &net).await?;
    let client_ports = ClosedPorts::bind(&config, &net).await?;
    let (http_address, http) = match early_http {
        Some(serving) => serving,
        None => serve_startup(&config, &net, tls, Router::new(), &metrics).await?,
    };
    let grpc = GrpcPort::claim(&config, &net).await?;
    let report = |step| http.iter().for_each(|http| http.report(step));
    let stop = shutdown.clone();
    let start = repair_at_start::open(&config, &disk, &net, raft_listener, &metrics, stop);
    let Some((opened, raft_listener)) = start.await? else {
        return Ok(());
    };
    // The receiver outlives this function.
    let _ = folders.send(Folders::pin(&config, pinned, &opened)?);
    start_disk_threads(opened.flusher, opened.preallocator, &metrics)?;
    let long_poll = Arc::new(LongPoll::default());
    let machine = Arc::new(Machine::new(
        opened.state,
        opened.index,
        Arc::clone(&opened.log),
        Arc::clone(&long_poll),
        opened.last_store_timestamp_ms,
    ));
    let forwards = Arc::new(ForwardedRequests::on_this_runtime());
    let consensus = Consensus::start(ConsensusParts {
        cluster: config.cluster_name.clone(),
        raft: config.raft.clone(),
        incarnation: opened.incarnation,
        formation: opened.formation,
        note_formation: store::note_formation(&config, &disk),
        addresses: addresses(&config, http_address, &grpc),
        net: Arc::clone(&net),
        listener: raft_listener,
        machine: Arc::clone(&machine),
        checkpoints: opened.checkpoints,
        applied: opened.applied,
        membership: opened.membership,
        checkpoint_physical: opened.checkpoint_physical,
        forwards: Arc::clone(&forwards) as _,
        room: RoomLimits::of_segment(config.log.segment_bytes),
        metrics: Arc::clone(&metrics),
    });
    report("applying the log and looking for the group");
    // With an empty data folder this first looks for an existing group, for up to a minute.
    let consensus = waiting.unless_stopped(consensus).await;
    let Some(consensus) = consensus.transpose().map_err(RunError::Raft)? else {
        return Ok(());
    };
    report("checking that no other broker is the master");
    Box::pin(rival::check(&config, (&disk, &net), (&consensus, &machine))).await?;
    if !role::check(&mut config, &part, &consensus, &waiting).await? {
        return Ok(());
    }
    let parts = BrokerParts {
        namesrv: own_namesrv(&config, &consensus, tls).await?,
        routes: Routes::of_broker(tls.outgoing(&net), &config)
            .with_extra(Arc::clone(&net), &config),
        node: start_node(config, store_host, clock, machine, consensus, metrics),
        authorizer,
        long_poll,
        part,
    };
    let mut guard = JoinSet::new();
    guard.spawn(secret.run(Arc::clone(&parts.node), Arc::clone(&disk)));
    let broker = Broker::new(parts, Arc::clone(tls));
    forwards.begin(&broker);
    host.admin
        .send_replace(Some(Arc::new(Admin::local(&broker))));
    serve_until(
        broker,
        (tls.outgoing(&net), net),
        disk,
        client_ports,
        grpc,
        http,
        shutdown,
    )
    .await
}

/// Opens the HTTP port, if there is one, for probes and the progress of the start.
async fn serve_startup(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
    tls: &Arc<Tls>,
    routes: Router,
    metrics: &Arc<Metrics>,
) -> Result<(Option<SocketAddr>, Option<StartupServer>), RunError> {
    let http = HttpPort::bind(config, net).await?;
    Ok((
        http.address(),
        http.serve_startup(tls::of_http_port(config, tls), routes, metrics),
    ))
}

fn start_node(
    config: BrokerConfig,
    store_host: SocketAddr,
    clock: Arc<dyn Clock>,
    machine: Arc<Machine>,
    consensus: Arc<Consensus>,
    metrics: Arc<Metrics>,
) -> Arc<Node> {
    let peers = Arc::new(PeerClient::new(Arc::clone(&consensus), store_host));
    let node = Node::start(
        config, store_host, clock, machine, consensus, metrics, peers,
    );
    // Before the first client connects: its message might already be too much for the disk.
    disk_space::look(&node);
    node
}

/// Reads what the last run has left in the data folder for the first clients.
async fn recall(broker: &Broker, disk: &Arc<dyn Disk>) {
    broker.services.offsets.restore_held(disk).await;
    broker.services.membership.recall_clock_steps(disk).await;
}

/// Starts the ports and background tasks of a broker that has joined its group, and stops them at `shutdown`.
async fn serve_until(
    broker: Arc<Broker>,
    (net, plain_net): (Arc<dyn Net>, Arc<dyn Net>),
    disk: Arc<dyn Disk>,
    client_ports: ClosedPorts,
    grpc: GrpcPort,
    http: Option<StartupServer>,
    mut shutdown: watch::Receiver<bool>,
) -> Result<(), RunError> {
    // A snapshot is enough: no key that is used below can change.
    let config = Arc::clone(&broker.config());
    recall(&broker, &disk).await;
    let (client_listener, keeper) = client_ports.open(&config, &net).await?;
    let (leave_clients, clients_leaving) = watch::channel(false);
    if let Some(keeper) = keeper {
        tokio::spawn(keeper.run(Arc::clone(&broker), clients_leaving.clone()));
    }
    // It serves the calls that other brokers relay, also without a port.
    let gateway = raftmq_grpc::start(
        Arc::clone(&broker),
        broker.tls.outgoing_uninterrupted(&plain_net),
        clients_leaving.clone(),
    );
    let grpc = grpc.open(&net).await?;
    let grpc = grpc.map(|listener| raftmq_grpc::serve(Arc::clone(&gateway), listener));
    // Ports close only after the leadership has moved and the name servers have been told.
    let (close_ports, ports_closing) = watch::channel(false);
    let mut servers: JoinSet<Result<(), RunError>> = JoinSet::new();
    if let Some(listener) = http.map(StartupServer::finish) {
        let (broker, closing) = (Arc::clone(&broker), ports_closing.clone());
        servers.spawn(serve_http(listener, broker, closing));
    }
    if let Some(namesrv) = broker.namesrv.clone() {
        let (net, closing) = (Arc::clone(&net), ports_closing.clone());
        servers.spawn(async move { namesrv.serve(net, closing).await.map_err(RunError::from) });
    }
    servers.spawn(tls::follow_config(Arc::clone(&broker)));
    role::keep(&mut servers, &broker.services.membership, &disk);
    let (unregister, unregistering) = watch::channel(false);
    let nets = (Arc::clone(&net), plain_net);
    let registrar = tokio::spawn(register(Arc::clone(&broker), nets, unregistering.clone()));
    let (served, leaving) = (Arc::clone(&broker), clients_leaving.clone());
    let further = tokio::spawn(serve_further_ports(served, Arc::clone(&net), leaving));
    let send_only = config.send_through_followers.then(|| {
        let stopping = unregistering.clone();
        tokio::spawn(register_send_only(Arc::clone(&broker), net, stopping))
    });
    let mut tasks = broker.services.start(&disk);
    let clients = server::serve(Arc::clone(&broker), client_listener, None, clients_leaving);
    let mut clients = tokio::spawn(serve_both(clients, grpc));
    wait::tell_of_start(&config);
    tasks.spawn(wait::tell_of_wait(Arc::clone(&broker)));
    let ended = tokio::select! {
        biased;
        _ = shutdown.wait_for(|stop| *stop) => Ok(()),
        Some(ended) = servers.join_next() => ended.map_err(io::Error::other)?,
        ended = &mut clients => Ok(ended.map_err(io::Error::other)??),
    };
    let clock = StopClock::start();
    hand_over(&broker, &clock).await;
    unregister.send_replace(true);
    await_registrars([Some(registrar), send_only], &clock).await;
    leave_clients.send_replace(true);
    if !clients.is_finished()
        && let Some(Err(error)) = clock.step("answer clients", CLIENTS_TIMEOUT, clients).await
    {
        tracing::warn!(%error, "failed to close client connections");
    }
    clock
        .step("answer clients of further ports", CLIENTS_TIMEOUT, further)
        .await;
    close(&broker, &disk, &close_ports, &clock).await;
    clock
        .last_step("end the background tasks", tasks.shutdown())
        .await;
    ended
}

/// Serves remoting and gRPC clients, until both have left or a listener breaks.
async fn serve_both(
    remoting: impl Future<Output = io::Result<()>>,
    grpc: Option<impl Future<Output = io::Result<()>>>,
) -> io::Result<()> {
    match grpc {
        Some(grpc) => futures::future::try_join(remoting, grpc).await.map(drop),
        None => remoting.await,
    }
}

async fn await_registrars<T>(registrars: [Option<JoinHandle<T>>; 2], clock: &StopClock) {
    let unregistered = async {
        for registrar in registrars.into_iter().flatten() {
            // The broker is stopping, so a failure no longer matters.
            let _ = registrar.await;
        }
    };
    clock
        .step("leave the name servers", UNREGISTER_TIMEOUT, unregistered)
        .await;
}

/// Serves the HTTP port, with the console unless it is disabled.
async fn serve_http(
    listener: Box<dyn Listener>,
    broker: Arc<Broker>,
    closing: watch::Receiver<bool>,
) -> Result<(), RunError> {
    let metrics = Arc::clone(&broker.metrics);
    let admin = Arc::new(Admin::local(&broker));
    let tls = tls::of_http_port(&broker.config(), &broker.tls);
    let pages = if broker.config().console_enable {
        raftmq_console::router(broker, closing.clone())
    } else {
        Router::new()
    };
    Ok(raftmq_http::serve(listener, tls, admin, pages, metrics, closing).await?)
}

/// Transfers the leadership, if this node has it, and waits for the outcome of pending proposals. The new
/// leader commits them, so this node must stay until it has heard the result.
async fn hand_over(broker: &Broker, clock: &StopClock) {
    let consensus = broker.consensus();
    let commits = broker.services.flush();
    clock
        .step("commit consumer offsets", COMMITS_TIMEOUT, commits)
        .await;
    let voters = consensus.status().borrow().voters.len();
    if broker.is_serving() && voters > 1 {
        flush_archive(broker, clock).await;
        let transfer = broker.services.membership.resign();
        match clock
            .step("transfer the leadership", HAND_OVER_TIMEOUT, transfer)
            .await
        {
            Some(Ok(leader)) => tracing::info!(leader, "transferred the leadership"),
            Some(Err(error)) => tracing::warn!(%error, "failed to transfer the leadership"),
            None => {}
        }
    }
    let settled = async {
        while !broker.proposer().is_idle() {
            sleep(SETTLE_POLL).await;
        }
    };
    clock
        .step(
            "wait for the outcome of some requests",
            SETTLE_TIMEOUT,
            settled,
        )
        .await;
}

async fn flush_archive(broker: &Broker, clock: &StopClock) {
    let uploaded = broker.services.archive.flush();
    clock
        .step("upload the end of the log", ARCHIVE_TIMEOUT, uploaded)
        .await;
}

/// Stops the remaining parts, from the ports down to the disk.
async fn close(
    broker: &Broker,
    disk: &Arc<dyn Disk>,
    close_ports: &watch::Sender<bool>,
    clock: &StopClock,
) {
    let saved = broker.services.offsets.save_held(disk);
    clock
        .step("save the held offsets", COMMITS_TIMEOUT, saved)
        .await;
    flush_archive(broker, clock).await;
    let consensus = broker.consensus();
    broker.proposer().close();
    close_ports.send_replace(true);
    clock.last_step("stop raft", consensus.stop()).await;
    let log = Arc::clone(broker.node.machine.log());
    let flushed = blocking(move || log.flush_with_hints());
    match clock.last_step("flush the log", flushed).await {
        Some(Ok(Err(error))) => tracing::warn!(%error, "failed to flush the log"),
        Some(Err(error)) => tracing::warn!(%error, "failed to flush the log"),
        Some(Ok(Ok(()))) | None => {}
    }
    broker.node.machine.log().close();
}

/// Returns the addresses at which other nodes reach this one.
fn addresses(config: &BrokerConfig, http: Option<SocketAddr>, grpc: &GrpcPort) -> NodeAddresses {
    NodeAddresses {
        broker: config.addresses.broker(),
        raft: config.ha_address(),
        http: http.map(|address| address.to_string()).unwrap_or_default(),
        grpc: grpc.address(config),
    }
}

/// Returns the address that goes into message ids. It is the one at which clients find the leader, so ids
/// stay valid for the life of the group. A host name is resolved only once.
async fn store_host(config: &BrokerConfig) -> Result<SocketAddr, RunError> {
    let address = config.addresses.leader();
    if let Ok(address) = address.parse() {
        return Ok(address);
    }
    let (key, value) = match &config.addresses.leader_service_address {
        Some(service) => ("leaderServiceAddress", service),
        None => ("brokerIP1", &config.addresses.broker_ip1),
    };
    let unresolved = |source| RunError::Address {
        key,
        value: value.clone(),
        source,
    };
    raftmq_host::net::resolve(&address)
        .await
        .map_err(unresolved)
}

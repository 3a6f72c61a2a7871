//! Client ports besides `listenPort`: those of external listeners, the access port, and those for clients that look for
//! the leader. They open and close with the configuration. A port keeper shares the latter, and the access port.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_config::{BrokerConfig, ClientPort, bind_address_for};
use raftmq_host::net::{Listener, Net, SocketLink, listener_of};
use raftmq_peers::broker::Broker;
use raftmq_replica::raft::Role;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    access_port::AccessPort,
    misplaced::Elsewhere,
    origin::OutsidePort,
    remoting::{self, Entrance},
};

/// Back-off before a port that could not be opened is tried again.
const BIND_AGAIN: Duration = Duration::from_secs(5);

/// Interval at which a missing port keeper is looked for, as it may start together with the broker. Also the
/// back-off for one that drops each connection at once, for example because it has too many open files.
const FIND_AGAIN: Duration = Duration::from_secs(1);

/// Timeout for the port keeper to hand over its sockets.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(1);

/// An open port. It closes when this is dropped, after answering the requests that were read.
struct Open {
    stop: watch::Sender<bool>,
    /// The same socket, to share with the port keeper.
    socket: Option<TcpListener>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Further(ClientPort),
    Access,
}

impl Purpose {
    fn name(&self) -> Option<&str> {
        match self {
            Self::Further(port) => port.listener.as_deref(),
            Self::Access => Some("remotingListenPort"),
        }
    }

    fn entrance(&self, address: SocketAddr, elsewhere: &watch::Sender<Elsewhere>) -> Entrance {
        match self {
            Self::Further(port) => Entrance {
                outside: (port.listener.as_deref()).map(|name| OutsidePort::Listener(name.into())),
                elsewhere: port.for_leader.then(|| elsewhere.subscribe()),
            },
            Self::Access => Entrance {
                outside: Some(OutsidePort::Access(Arc::new(AccessPort::new(address)))),
                elsewhere: Some(elsewhere.subscribe()),
            },
        }
    }
}

/// Returns the ports to open. The access port comes last, so that it takes no port of another key.
fn wanted_ports(config: &BrokerConfig) -> Vec<(SocketAddr, Purpose)> {
    let (given, mut wanted) = (config.addresses.bind_address, Vec::new());
    for port in config.further_ports() {
        let listeners = config.addresses.external_listeners.iter();
        let own = listeners.filter(|listener| Some(&listener.name) == port.listener.as_ref());
        let advertised = own
            .flat_map(|own| [own.address.as_deref(), own.leader()])
            .flatten();
        let ip = bind_address_for(given, advertised);
        wanted.push((SocketAddr::new(ip, port.number), Purpose::Further(port)));
    }
    // The name server binds its port in another task.
    if let Some(port) = config
        .proxy
        .port()
        .filter(|port| Some(*port) != config.namesrv_port)
    {
        let ip = bind_address_for(given, config.proxy.access_address().as_deref());
        wanted.push((SocketAddr::new(ip, port), Purpose::Access));
    }
    wanted
}

/// Keeps the configured ports open until `stopping` turns true.
pub fn serve(
    broker: Arc<Broker>,
    net: Arc<dyn Net>,
    stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(keep_open(broker, net, stopping))
}

async fn keep_open(broker: Arc<Broker>, net: Arc<dyn Net>, mut stopping: watch::Receiver<bool>) {
    let mut changes = broker.node.live_config.changes();
    let mut keeper = Keeper::new(broker.config().addresses.leader_port.keeper.clone());
    let elsewhere = watch::Sender::new(None);
    let mut following = std::pin::pin!(follow_leader(&broker, &elsewhere));
    let mut open: BTreeMap<(SocketAddr, Purpose), Open> = BTreeMap::new();
    let mut ports = JoinSet::new();
    // Ports that could not be opened, so that each failure is logged only once.
    let mut failed: BTreeSet<SocketAddr> = BTreeSet::new();
    loop {
        changes.borrow_and_update();
        let config = Arc::clone(&broker.config());
        let wanted = wanted_ports(&config);
        open.retain(|port, open| wanted.contains(port) && !open.stop.is_closed());
        // Ports that the keeper holds cannot be bound here.
        keeper.find().await;
        let mut again = None;
        for port in wanted {
            if open.contains_key(&port) {
                continue;
            }
            let (address, purpose) = (port.0, &port.1);
            match listen(&*net, address, purpose, &mut keeper).await {
                Ok((listener, socket)) => {
                    tracing::info!(%address, listener = purpose.name(), "listening on a further port for clients");
                    let (stop, stopped) = watch::channel(false);
                    let entrance = purpose.entrance(address, &elsewhere);
                    let broker = Arc::clone(&broker);
                    ports.spawn(remoting::serve(broker, listener, Some(entrance), stopped));
                    failed.remove(&address);
                    open.insert(port, Open { stop, socket });
                }
                Err(error) => {
                    if failed.insert(address) {
                        tracing::warn!(%address, listener = purpose.name(), %error, "cannot listen on a further port for clients; trying again");
                    }
                    again = Some(BIND_AGAIN);
                }
            }
        }
        let access = open.keys().find(|(_, purpose)| *purpose == Purpose::Access);
        keeper.note_access_port(access.map(|(address, _)| address.port()));
        keeper.give(open.values()).await;
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => break,
            // Never fails: `broker`, which is held here, owns the sender.
            _ = changes.changed() => {}
            () = &mut following => {}
            Some(ended) = ports.join_next() => {
                if let Ok(Err(error)) = ended {
                    tracing::warn!(%error, "failed to accept a connection on a further port for clients");
                }
            }
            () = keeper.missed() => {}
            () = sleep(again.unwrap_or_default()), if again.is_some() => {}
        }
    }
    // The port keeper accepts clients from now on.
    drop(keeper);
    drop(open);
    while ports.join_next().await.is_some() {}
}

/// Notifies the ports for the leader's clients when another node leads, or may lead because this one has lost its
/// quorum: a leader that is cut off never hears of its successor. Never returns.
async fn follow_leader(broker: &Broker, elsewhere: &watch::Sender<Elsewhere>) {
    let (mut roles, mut status) = (broker.consensus().role(), broker.consensus().status());
    let mut known = (None, false);
    loop {
        let role: Role = roles.borrow_and_update().clone();
        status.mark_unchanged();
        let other = role.leader.as_ref().map(|(id, _)| *id);
        let is_cut_off = broker.node.is_cut_off();
        if (other, is_cut_off) != known {
            known = (other, is_cut_off);
            elsewhere.send_replace((other.is_some() || is_cut_off).then(Instant::now));
        }
        tokio::select! {
            biased;
            Ok(()) = roles.changed() => {}
            Ok(()) = status.changed() => {}
            // Both end with Raft.
            else => return std::future::pending().await,
        }
    }
}

/// Takes a port over from the port keeper, or binds it. Also returns the socket to share with the keeper.
async fn listen(
    net: &dyn Net,
    address: SocketAddr,
    purpose: &Purpose,
    keeper: &mut Keeper,
) -> io::Result<(Box<dyn Listener>, Option<TcpListener>)> {
    let is_kept = !matches!(purpose, Purpose::Further(port) if !port.for_leader);
    if !is_kept || keeper.path.is_none() {
        return Ok((net.bind(address).await?, None));
    }
    if let Some(kept) = keeper.take(address.port()) {
        return Ok((listener_of(kept.try_clone()?)?, Some(kept)));
    }
    let listener = net.bind(address).await?;
    let socket = listener.share()?;
    Ok((listener, Some(socket)))
}

/// Connection to the port keeper of this broker (`port_keeper.rs`), if it has one. The broker also works
/// without it.
struct Keeper {
    path: Option<PathBuf>,
    link: Option<SocketLink>,
    /// Sockets that it kept while no broker ran.
    kept: Vec<TcpListener>,
    /// When it was last looked for.
    looked: Option<Instant>,
    /// Whether its absence was logged.
    is_told: bool,
}

impl Keeper {
    fn new(path: Option<PathBuf>) -> Self {
        Self {
            path,
            link: None,
            kept: Vec::new(),
            looked: None,
            is_told: false,
        }
    }

    /// Connects to the port keeper, which then stops accepting clients, and takes over its sockets.
    async fn find(&mut self) {
        let Some(path) = self.path.as_ref().filter(|_| self.link.is_none()) else {
            return;
        };
        let meet = async {
            let link = SocketLink::connect(path).await?;
            let kept = link.take().await?;
            Ok::<_, io::Error>((link, kept.ok_or(io::ErrorKind::UnexpectedEof)?))
        };
        let met = timeout(KEEPER_TIMEOUT, meet).await;
        self.looked = Some(Instant::now());
        match met.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok((link, kept)) => {
                self.link = Some(link);
                self.kept = kept;
                self.is_told = false;
            }
            Err(error) if !self.is_told => {
                let path = path.display();
                tracing::warn!(%path, %error, "no port keeper: the ports close with this process");
                self.is_told = true;
            }
            Err(_) => {}
        }
    }

    /// Returns the socket that it kept for a port.
    fn take(&mut self, port: u16) -> Option<TcpListener> {
        let has_port = |socket: &TcpListener| socket.local_addr().is_ok_and(|is| is.port() == port);
        let at = self.kept.iter().position(has_port)?;
        Some(self.kept.swap_remove(at))
    }

    fn note_access_port(&self, port: Option<u16>) {
        if let Some(path) = self.path.as_ref().filter(|_| self.link.is_some())
            && let Err(error) = crate::port_keeper::access_port::write(path, port)
        {
            tracing::warn!(%error, "the port keeper will not be able to relay the clients of the access port");
        }
    }

    /// Shares the open sockets with the port keeper, replacing all previous ones.
    async fn give<'a>(&mut self, open: impl Iterator<Item = &'a Open>) {
        self.kept.clear();
        let Some(link) = &self.link else {
            return;
        };
        let sockets: Vec<&TcpListener> = open.filter_map(|open| open.socket.as_ref()).collect();
        if let Err(error) = link.give(&sockets).await {
            tracing::debug!(%error, "lost the port keeper");
            self.link = None;
        }
    }

    /// Waits until the port keeper has to be looked for again: it has exited, was not found, or did not
    /// accept the sockets.
    async fn missed(&mut self) {
        if let Some(link) = &self.link {
            // It sends nothing unless asked.
            while let Ok(Some(_)) = link.take().await {}
            self.link = None;
        }
        match self.looked {
            Some(looked) => sleep_until(looked + FIND_AGAIN).await,
            // No port keeper is configured.
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::SocketListener;

    use super::*;

    /// A broker that has found its port keeper, which then exits.
    async fn left_by_its_keeper(door: &SocketListener, path: PathBuf) -> Keeper {
        let mut keeper = Keeper::new(Some(path));
        let accept = async {
            let link = door.accept().await.unwrap();
            link.give(&[]).await.unwrap();
        };
        tokio::join!(keeper.find(), accept);
        assert!(keeper.link.is_some());
        keeper
    }

    #[tokio::test]
    async fn a_port_keeper_that_ends_while_it_is_given_sockets_is_looked_for_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keeper");
        let door = SocketListener::bind(&path).unwrap();
        let mut keeper = left_by_its_keeper(&door, path).await;
        keeper.give(std::iter::empty()).await;
        assert!(keeper.link.is_none());
        let missed = timeout(10 * FIND_AGAIN, keeper.missed()).await;
        assert!(missed.is_ok(), "the next one would never have the ports");
    }

    #[tokio::test]
    async fn a_port_keeper_that_gives_up_each_link_is_not_looked_for_without_a_pause() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("keeper");
        let door = SocketListener::bind(&path).unwrap();
        let began = Instant::now();
        let mut keeper = left_by_its_keeper(&door, path).await;
        keeper.missed().await;
        assert!(began.elapsed() >= FIND_AGAIN);
        let mut none = Keeper::new(None);
        none.find().await;
        assert!(timeout(FIND_AGAIN / 10, none.missed()).await.is_err());
    }
}

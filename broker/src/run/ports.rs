//! Binds the ports of a broker process. This happens before it joins the group, so that a port that is taken
//! fails the start, and the status reports the HTTP port that was actually bound.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::{BoxFuture, Either, OptionFuture, select};
use raftmq_config::{BrokerConfig, HTTP_PORT_DEFAULT, HTTP_PORT_TRIES, RaftPeer};
use raftmq_host::net::{Accepted, Listener, Net};
use raftmq_http::{HttpTls, StartupServer};
use raftmq_remoting_clients::port_keeper::ListenPortKeeper;
use raftmq_telemetry::metrics::Metrics;
use tokio::time::{Instant, sleep};

use super::RunError;

/// Retries for a port that is taken, and the pause before each: five seconds in all.
const BIND_RETRIES: u32 = 50;
const BIND_PAUSE: Duration = Duration::from_millis(100);

/// Binds a port. RocketMQ's usual Raft ports are in the ephemeral range, where an outgoing connection of any
/// process may briefly occupy one. So a port that is taken is retried for a while.
pub(super) async fn bind(
    net: &Arc<dyn Net>,
    address: SocketAddr,
    purpose: &'static str,
) -> Result<Box<dyn Listener>, RunError> {
    let mut bound = net.bind(address).await;
    for _ in 0..BIND_RETRIES {
        if !bound.as_ref().is_err_and(is_taken) {
            break;
        }
        tracing::debug!(%address, purpose, "port is in use; trying again");
        sleep(BIND_PAUSE).await;
        bound = net.bind(address).await;
    }
    bound.map_err(|source| RunError::Bind {
        address,
        purpose,
        source,
    })
}

fn is_taken(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

/// Binds the Raft port: the one of this node's entry in `dLegerPeers`, or the replication port.
pub(super) async fn bind_raft(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
) -> Result<Box<dyn Listener>, RunError> {
    let port = config.raft.self_peer().map_or(0, RaftPeer::port);
    let address = SocketAddr::new(config.raft.bind_address, port);
    bind(net, address, config.raft_port_key()).await
}

/// Distance from `listenPort` down to the VIP port, which clients before 4.5.1 and RocketMQ's dashboard use
/// unless `vipChannelEnabled` is false.
const VIP_CHANNEL_DISTANCE: u16 = 2;

/// Request timeout of clients. Source: RocketMQ's clients, 3 s.
const CLIENT_PATIENCE: Duration = Duration::from_secs(3);

/// The client ports while the broker starts. Clients can already connect, and those that connect near the end
/// of the start are served.
pub(super) struct ClosedPorts {
    /// `None` while a port keeper serves them.
    clients: Option<Clients>,
    since: Instant,
}

/// The listener for clients, and the keeper that is to share its sockets.
pub(super) type OpenPorts = (Box<dyn Listener>, Option<ListenPortKeeper>);

/// `listenPort`, and the VIP port if there is one.
type Clients = (Box<dyn Listener>, Option<Box<dyn Listener>>);

impl ClosedPorts {
    pub(super) async fn bind(config: &BrokerConfig, net: &Arc<dyn Net>) -> Result<Self, RunError> {
        let address = SocketAddr::new(config.addresses.bind_address, config.addresses.listen_port);
        ListenPortKeeper::dismiss_former(config, address).await;
        let keeper = OptionFuture::from(config.keeper_socket().map(ListenPortKeeper::meet)).await;
        let is_kept = match keeper {
            Some(Ok(mut keeper)) => keeper.has_or_releases(address).await,
            Some(Err(_)) | None => false,
        };
        Ok(Self {
            clients: match is_kept {
                true => None,
                false => Some(bind_clients(config, net, None).await?),
            },
            since: Instant::now(),
        })
    }

    /// Returns the listener for clients. After a long start, for example with a log repair, the old
    /// connections are reset: their requests have timed out or another broker has handled them, and a stale
    /// offset commit would move a group back.
    pub(super) async fn open(
        self,
        config: &BrokerConfig,
        net: &Arc<dyn Net>,
    ) -> Result<OpenPorts, RunError> {
        let keeper = OptionFuture::from(config.keeper_socket().map(ListenPortKeeper::meet)).await;
        if let Some(Err(error)) = &keeper {
            tracing::warn!(%error, "no port keeper: listenPort closes with this process");
        }
        let mut keeper = keeper.and_then(Result::ok);
        let fresh = self
            .clients
            .filter(|_| self.since.elapsed() < CLIENT_PATIENCE);
        let (main, vip) = match fresh {
            Some(clients) => clients,
            None => bind_clients(config, net, keeper.as_mut()).await?,
        };
        if let Some(keeper) = &mut keeper {
            keeper.add(&*main);
            vip.iter().for_each(|vip| keeper.add(&**vip));
        }
        let listener = match vip {
            Some(vip) => Box::new(ClientPorts {
                main,
                vip,
                vip_first: false,
            }),
            None => main,
        };
        Ok((listener, keeper))
    }
}

/// Binds the client ports: `listenPort`, and the VIP port below it unless that is taken.
async fn bind_clients(
    config: &BrokerConfig,
    net: &Arc<dyn Net>,
    mut keeper: Option<&mut ListenPortKeeper>,
) -> Result<Clients, RunError> {
    let mut kept = |address| keeper.as_mut()?.take(address);
    let clients = &config.addresses;
    let address = SocketAddr::new(clients.bind_address, clients.listen_port);
    let main = match kept(address) {
        Some(main) => main,
        None => bind(net, address, "listenPort").await?,
    };
    let Some(port) = clients.listen_port.checked_sub(VIP_CHANNEL_DISTANCE) else {
        return Ok((main, None));
    };
    if port == 0 || config.own_ports().any(|own| own == port) {
        return Ok((main, None));
    }
    let address = SocketAddr::new(clients.bind_address, port);
    if let Some(vip) = kept(address) {
        return Ok((main, Some(vip)));
    }
    match net.bind(address).await {
        Ok(vip) => Ok((main, Some(vip))),
        Err(error) => {
            tracing::warn!(
                %address, %error,
                "listenPort - 2 cannot be bound: clients before 4.5.1 need vipChannelEnabled=false"
            );
            Ok((main, None))
        }
    }
}

/// Two ports that offer the same service.
struct ClientPorts {
    main: Box<dyn Listener>,
    vip: Box<dyn Listener>,
    /// Which port is polled first. It alternates, so that neither port can starve the other.
    vip_first: bool,
}

impl Listener for ClientPorts {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.main.local_addr()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        self.vip_first = !self.vip_first;
        let (first, second) = if self.vip_first {
            (&mut self.vip, &mut self.main)
        } else {
            (&mut self.main, &mut self.vip)
        };
        // `accept` is cancellation-safe, so the port that is not ready loses nothing.
        Box::pin(async move {
            match select(first.accept(), second.accept()).await {
                Either::Left((accepted, _)) | Either::Right((accepted, _)) => accepted,
            }
        })
    }
}

/// The HTTP port, if the process has one.
pub(super) struct HttpPort(Option<(Box<dyn Listener>, SocketAddr)>);

impl HttpPort {
    /// Binds `httpPort`. Classic properties files do not have this key, and three such brokers on one machine
    /// must work: without it, the next ports are tried if the default one is taken.
    pub(super) async fn bind(config: &BrokerConfig, net: &Arc<dyn Net>) -> Result<Self, RunError> {
        let at = |port| SocketAddr::new(config.http_bind_address, port);
        let listener = match config.http_port {
            Some(0) => return Ok(Self(None)),
            Some(port) => bind(net, at(port), "httpPort").await?,
            None => Self::bind_default(at, config.namesrv_port, net).await?,
        };
        let address = listener.local_addr().map_err(|source| RunError::Bind {
            address: at(config.http_port.unwrap_or(HTTP_PORT_DEFAULT)),
            purpose: "httpPort",
            source,
        })?;
        tracing::info!(%address, "HTTP port");
        Ok(Self(Some((listener, address))))
    }

    async fn bind_default(
        at: impl Fn(u16) -> SocketAddr,
        namesrv_port: Option<u16>,
        net: &Arc<dyn Net>,
    ) -> Result<Box<dyn Listener>, RunError> {
        let ports = (HTTP_PORT_DEFAULT..).take(HTTP_PORT_TRIES.into());
        // The name server binds its port later.
        let free = ports.filter(|port| Some(*port) != namesrv_port);
        for address in free.map(&at) {
            match net.bind(address).await {
                Err(error) if is_taken(&error) => {
                    tracing::info!(%address, "the default HTTP port is in use, perhaps by another broker or by RocketMQ's exporter; trying the next one");
                }
                bound => {
                    return bound.map_err(|source| RunError::Bind {
                        address,
                        purpose: "httpPort",
                        source,
                    });
                }
            }
        }
        bind(net, at(HTTP_PORT_DEFAULT), "httpPort").await
    }

    /// Returns the address that was bound.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.0.as_ref().map(|(_, address)| *address)
    }

    /// Starts answering probes and `routes`.
    pub(super) fn serve_startup(
        self,
        tls: HttpTls,
        routes: axum::Router,
        metrics: &Arc<Metrics>,
    ) -> Option<StartupServer> {
        let (listener, address) = self.0?;
        Some(StartupServer::start(
            listener, address, tls, routes, metrics,
        ))
    }
}

#[cfg(test)]
#[path = "ports_test.rs"]
mod tests;

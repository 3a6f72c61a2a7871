//! `raftmq port-keeper`: a small process that keeps the leader ports of a broker open while the broker
//! restarts.
//!
//! The broker opens these ports and shares the sockets (`server/ports.rs`), so they stay open when its
//! process dies and no client is refused. While no broker runs, the keeper accepts connections and relays
//! each one to another member of the group, which ends it gracefully after a while. A restarted broker gets
//! the sockets back.
//!
//! It keeps the access port too, whose clients go to the same port of another member (`access_port.rs`).
//!
//! A keeper of `listenPort` does the same for the broker's own address, until clients have a new route. The broker starts it
//! and tells it the members (`listen_port.rs`).

pub(crate) mod access_port;
mod backlog;
mod listen_port;
mod preamble;

use std::{
    io,
    net::{SocketAddr, TcpListener},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use futures::{
    StreamExt as _,
    future::{join_all, pending},
    stream::FuturesUnordered,
};
use raftmq_config::BrokerConfig;
use raftmq_host::net::{Net, SocketLink, SocketListener, Stream, relay_listener_of, resolve_all};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{RequestCode, frame};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional_with_sizes},
    sync::{Notify, Semaphore},
    time::{sleep, timeout},
};

use self::backlog::Backlog;
pub use self::{listen_port::ListenPortKeeper, preamble::Preamble};

/// Request code that asks a member to take a relayed connection. Not one of RocketMQ's.
pub(crate) const RELAY: RequestCode = RequestCode(0x5262);
/// Response field: whether that member leads.
pub(crate) const LEADS: &str = "leads";
/// Response field: see [`group_of`].
pub(crate) const GROUP: &str = "group";
/// Request field: the client has connected to the own address of the broker that is down.
pub(crate) const ABSENT: &str = "absent";

/// Distance from a leader port to the port at which a member accepts all clients.
const MEMBER_PORT_DISTANCE: u16 = 1;
/// Maximum number of relayed connections. Each takes about 20 KB, half of it in the kernel. Further clients
/// wait in the accept queues until the broker is back, which usually takes a second.
const RELAYS_MAX: usize = 500;
/// Buffer size of a relayed connection, per direction. Unit: bytes.
const BUFFER_BYTES: usize = 4 << 10;
/// Timeout for a member's response. A healthy one needs milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// Interval at which all members are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// Timeout for finding a member: clients give up a send after 3 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for finding the leader. Clients that are refused still have time to try another broker name.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const ASK_FOR_LEADER_AGAIN: Duration = Duration::from_millis(15);
/// How long `listenPort` is kept. Clients fetch routes every 30 s, and one fetch may fail.
const KEPT: Duration = Duration::from_secs(65);
/// How long relays may go on after that. Members end them sooner.
const RELAYS_TIMEOUT: Duration = Duration::from_secs(65);

/// Whether the members of a broker's group are expected to have port keepers.
pub(crate) fn is_used(config: &BrokerConfig) -> bool {
    config.addresses.leader_port.keeper.is_some() || config.keeper_socket().is_some()
}

/// Names the group of a broker. Another broker may have got the address of a member, and must not get its messages.
pub(crate) fn group_of(broker: &Broker) -> String {
    let (config, formation) = (broker.config(), broker.consensus().formation());
    let names = (&config.cluster_name, &config.broker_name);
    format!("{names:?}{}", formation.unwrap_or_default())
}

/// Keeps the ports of the broker that connects to `door`, for as long as the process lives. `members` are the
/// host names of its group; all addresses of each are tried.
pub fn run(
    door: SocketListener,
    net: Arc<dyn Net>,
    members: Vec<String>,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(keep_ports(door, None, net, members))
}

/// Like [`run`], for a `door` that is at `socket`. Beside that, the broker notes which of its ports is the access port.
pub fn run_at<'a>(
    door: SocketListener,
    socket: &'a Path,
    net: Arc<dyn Net>,
    members: Vec<String>,
) -> BoxFuture<'a, io::Result<()>> {
    Box::pin(keep_ports(door, Some(socket), net, members))
}

async fn keep_ports(
    door: SocketListener,
    socket: Option<&Path>,
    net: Arc<dyn Net>,
    members: Vec<String>,
) -> io::Result<()> {
    let mut relays = Relays::new(net, Members::Hosts(members.into()));
    let mut sockets = Vec::new();
    loop {
        let link = tokio::select! {
            biased;
            link = door.accept() => link?,
            () = relays.stand_in(&sockets) => continue,
        };
        tracing::info!("a broker holds the ports");
        sockets = share(&door, link, sockets).await?;
        relays.access_port = socket.and_then(access_port::read);
        tracing::info!(
            ports = sockets.len(),
            "the broker has ended; relaying its clients to other members"
        );
    }
}

/// Keeps the `listenPort` of the broker that connects to `door`, which is at `socket`. Returns when that broker has been
/// gone for long enough, or its group has no leader: a port that leads nowhere is worse than a closed one.
pub fn run_for_listen_port<'a>(
    door: SocketListener,
    net: Arc<dyn Net>,
    socket: &'a Path,
) -> BoxFuture<'a, io::Result<()>> {
    Box::pin(keep_listen_port(door, net, socket))
}

async fn keep_listen_port(
    door: SocketListener,
    net: Arc<dyn Net>,
    socket: &Path,
) -> io::Result<()> {
    let mut relays = Relays::new(net, Members::Addresses(Arc::default(), Arc::default()));
    let mut sockets = Vec::new();
    loop {
        let link = tokio::select! {
            biased;
            link = door.accept() => link?,
            () = relays.in_vain.notified() => break,
            () = listen_port::until_removed(socket) => break,
            _ = timeout(KEPT, relays.stand_in(&sockets)) => break,
        };
        sockets = share(&door, link, sockets).await?;
        let (group, members) = listen_port::read_members(socket).unwrap_or_default();
        if sockets.is_empty() || members.is_empty() {
            break;
        }
        tracing::info!("port keeper: the broker has ended; relaying its clients to the leader");
        (relays.members, relays.in_vain) = (
            Members::Addresses(group.into(), members.into()),
            Arc::default(),
        );
    }
    // The next broker starts another keeper.
    listen_port::remove_files(socket);
    drop((door, sockets));
    let _ = timeout(
        RELAYS_TIMEOUT,
        relays.places.acquire_many(RELAYS_MAX as u32),
    )
    .await;
    Ok(())
}

/// Leaves the ports to a broker until it is gone. Returns the sockets that it had then.
async fn share(
    door: &SocketListener,
    mut link: SocketLink,
    mut sockets: Vec<TcpListener>,
) -> io::Result<Vec<TcpListener>> {
    let mut backlog = Backlog::default();
    'links: loop {
        let given: Vec<&TcpListener> = sockets.iter().collect();
        if link.give(&given).await.is_err() {
            break;
        }
        loop {
            tokio::select! {
                biased;
                // The previous broker process is exiting.
                newer = door.accept() => {
                    link = newer?;
                    std::mem::take(&mut backlog).drop_if_stale(&sockets);
                    break;
                }
                taken = link.take() => match taken {
                    Ok(Some(taken)) => sockets = taken,
                    Ok(None) | Err(_) => break 'links,
                },
                () = backlog.watch(&sockets) => {}
            }
        }
    }
    backlog.drop_if_stale(&sockets);
    Ok(sockets)
}

/// Where clients are relayed to.
#[derive(Clone)]
enum Members {
    /// Any member, at the port above the one that the client has used, or at the same access port.
    Hosts(Arc<[String]>),
    /// The leader of this group among these.
    Addresses(Arc<str>, Arc<[String]>),
}

/// Clones share the limit on relayed connections.
#[derive(Clone)]
struct Relays {
    net: Arc<dyn Net>,
    members: Members,
    access_port: Option<u16>,
    places: Arc<Semaphore>,
    /// Notified when no member was found for a client.
    in_vain: Arc<Notify>,
}

impl Relays {
    fn new(net: Arc<dyn Net>, members: Members) -> Self {
        Self {
            net,
            members,
            access_port: None,
            places: Arc::new(Semaphore::new(RELAYS_MAX)),
            in_vain: Arc::default(),
        }
    }

    /// Accepts connections in place of the broker until the future is dropped. Relays that have begun
    /// continue.
    async fn stand_in(&self, sockets: &[TcpListener]) {
        for result in join_all(sockets.iter().map(|socket| self.accept(socket))).await {
            if let Err(error) = result {
                tracing::warn!(%error, "failed to accept a connection");
            }
        }
        pending().await
    }

    async fn accept(&self, socket: &TcpListener) -> io::Result<()> {
        let own = socket.local_addr()?.port();
        let is_access_port = self.access_port == Some(own);
        let port = if is_access_port {
            own
        } else {
            own.saturating_add(MEMBER_PORT_DISTANCE)
        };
        let mut listener = relay_listener_of(socket.try_clone()?)?;
        loop {
            let place = Arc::clone(&self.places).acquire_owned().await;
            let accepted = listener.accept().await?;
            let relays = self.clone();
            tokio::spawn(async move {
                let client = match is_access_port {
                    true => access_port::unless_keeper(accepted.stream).await,
                    false => Some(accepted.stream),
                };
                if let Some(client) = client {
                    relays.relay(client, accepted.peer, port).await;
                }
                drop(place);
            });
        }
    }

    async fn relay(&self, mut client: Stream, peer: SocketAddr, port: u16) {
        let limit = match self.members {
            Members::Hosts(_) => SEARCH_TIMEOUT,
            Members::Addresses(..) => LEADER_TIMEOUT,
        };
        let Ok(mut member) = timeout(limit, self.find(peer, port)).await else {
            self.in_vain.notify_one();
            tracing::debug!(port, "no member accepts a client");
            return;
        };
        let (from, to) = (BUFFER_BYTES, BUFFER_BYTES);
        // The result does not matter: client and member notice the end themselves.
        let _ = copy_bidirectional_with_sizes(&mut client, &mut member, from, to).await;
    }

    /// Connects to a member that responds, preferably to the leader.
    async fn find(&self, client: SocketAddr, port: u16) -> Stream {
        let (names, group): (Vec<String>, Option<&str>) = match &self.members {
            Members::Hosts(hosts) => (
                hosts.iter().map(|name| format!("{name}:{port}")).collect(),
                None,
            ),
            Members::Addresses(group, addresses) => (addresses.to_vec(), Some(group)),
        };
        let needs_leader = group.is_some();
        loop {
            let addresses = join_all(names.iter().map(|name| resolve_all(name))).await;
            let addresses = addresses.into_iter().flatten().flatten();
            let asked = addresses.map(|address| async move {
                let address = address.to_string();
                let asked = timeout(ANSWER_TIMEOUT, ask(&*self.net, &address, client, group)).await;
                asked.ok()?.ok()
            });
            let (mut answers, mut other) = (FuturesUnordered::from_iter(asked), None);
            while let Some(answer) = answers.next().await {
                match answer {
                    Some((leader, true)) => return leader,
                    Some((member, false)) => other = Some(member),
                    None => {}
                }
            }
            if let Some(member) = other.filter(|_| !needs_leader) {
                return member;
            }
            sleep(if needs_leader {
                ASK_FOR_LEADER_AGAIN
            } else {
                ASK_AGAIN
            })
            .await;
        }
    }
}

/// Connects to a member, asks it to take a client, and returns whether it leads. A member of an earlier
/// release does not know the request, but takes the client too. With a `group`, no other leader counts.
async fn ask(
    net: &dyn Net,
    address: &str,
    client: SocketAddr,
    group: Option<&str>,
) -> io::Result<(Stream, bool)> {
    let mut member = net.connect(address).await?;
    let mut bytes = Preamble::encode_for(client, group.is_some());
    member.write_all(&bytes).await?;
    bytes.clear();
    loop {
        // The member sends nothing else before the client does.
        if let Some(answer) = frame::decode(&mut bytes).map_err(io::Error::other)? {
            // The broker of a new group may have ended before it knew the formation id.
            let is_own = answer
                .ext_fields
                .text(GROUP)
                .starts_with(group.unwrap_or_default());
            return Ok((
                member,
                is_own && answer.ext_fields.get(LEADS) == Some("true"),
            ));
        }
        if member.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

#[cfg(test)]
#[path = "port_keeper_test.rs"]
mod tests;

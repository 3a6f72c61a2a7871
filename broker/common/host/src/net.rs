//! The network seam: only this file and its folder name `tokio::net`.
//!
//! All other code reaches the network through [`Net`], so that a simulation can provide a
//! deterministic one. Streams are plain bytes: no frames, no TLS, no retries here.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "this is the real network"
)]

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::time::{Instant, timeout};

use crate::framing::frame_io::Refusals;
use crate::limits::{ACCEPT_BACKLOG, CONNECT_TIMEOUT, WRITE_STALL_TIMEOUT};

use self::{accepted::AcceptedStream, hosts::HostsFile, resolver::Resolver};

mod accepted;
mod hosts;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
mod peer;
mod resolver;
mod sockets;
mod taken;

pub use self::hosts::is_absent_host;
pub use self::hosts::is_unlisted_host;
pub use self::peer::{
    ClaimCheck, PeerAdmission, PeerSecurity, Retirement, with_peer_admission, with_peer_security,
};
pub use self::sockets::{SocketLink, SocketListener};
pub use self::taken::{explain_bind_error, is_taken_by_connection};

/// Name resolution of the process, shared by all its connections.
static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| {
    Resolver::new(Box::new(|address| {
        Box::pin(async move { lookup_host(address).await.map(Iterator::collect) })
    }))
});

/// Pause before `accept` is tried again when the process is out of file descriptors. Unit: ms.
/// Accepting again at once would spin, because the waiting connection stays in the backlog.
const ACCEPT_RETRY_MS: u64 = 50;

/// Head start of one address of a name before the next is tried in parallel. Source: RFC 8305.
const HEAD_START: Duration = Duration::from_millis(250);

/// Idle time before the system sends keep-alive probes, so that a machine that is gone is noticed
/// within [`LOST_TIMEOUT`] even when there is nothing to send. Linux waits two hours by default.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// Pause between two probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the other machine may leave data or probes unacknowledged, or its window closed, before the system ends
/// the connection; the same as the limit for a client that accepts no byte. Writers have their own deadlines: this
/// one is for data that was written and is not waited for. Linux waits about 15 minutes by default.
const LOST_TIMEOUT: Duration = WRITE_STALL_TIMEOUT;

const _: () =
    assert!(KEEPALIVE_IDLE.as_secs() + KEEPALIVE_INTERVAL.as_secs() < LOST_TIMEOUT.as_secs());

/// A connected byte stream, both directions.
pub trait AsyncStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> AsyncStream for T {}

/// A boxed [`AsyncStream`], as returned by `connect` and `accept`.
pub type Stream = Box<dyn AsyncStream>;

/// An accepted connection.
pub struct Accepted {
    /// The connected stream.
    pub stream: Stream,
    /// Address of the peer.
    pub peer: SocketAddr,
}

impl Debug for Accepted {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Accepted")
            .field("peer", &self.peer)
            .finish_non_exhaustive()
    }
}

/// Opens listeners and connections.
pub trait Net: Send + Sync + Debug {
    /// Listens on `address`; port 0 picks a free port, see [`Listener::local_addr`].
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;

    /// Connects to `address`, a `host:port` whose name is resolved again on every call: in
    /// Kubernetes a peer keeps its name and changes its address.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Returns what secures connections between members; `None` if they are always plain.
    fn peer_security(&self) -> Option<Arc<dyn PeerSecurity>>;

    /// Returns what decides who may talk to a member; `None` if this is no member's network.
    fn peer_admission(&self) -> Option<Arc<dyn PeerAdmission>>;
}

/// A bound socket that accepts connections.
pub trait Listener: Send {
    /// Returns the address the listener is bound to, with the real port.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Waits for the next connection. Cancel-safe. After an error the listener must not be used
    /// again; failures that concern a single connection are retried inside.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;

    /// Returns the same socket for another process, which then accepts from it too. Only for real networks.
    fn share(&self) -> io::Result<std::net::TcpListener> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// [`Net`] over TCP: no delay, keep-alive, address reuse.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNet;

impl Net for TcpNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let socket = socket_for(address)?;
            // A restarted process must get its port although old connections linger in TIME_WAIT.
            socket.set_reuseaddr(true)?;
            if address.is_ipv6() && address.ip().is_unspecified() {
                // Whether `::` covers IPv4 too would otherwise depend on a setting of the system.
                SockRef::from(&socket).set_only_v6(false)?;
            }
            // Accepted connections inherit this from their listener.
            enable_keepalive(&socket)?;
            let bound = socket.bind(address);
            bound.map_err(|error| explain_bind_error(address, error))?;
            let listener = socket.listen(ACCEPT_BACKLOG)?;
            let failures = Refusals::default();
            Ok(Box::new(TcpAcceptor {
                listener,
                failures,
                is_relay: false,
            }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            match timeout(CONNECT_TIMEOUT, connect_any(address)).await {
                Ok(stream) => stream.map(|stream| Box::new(stream) as Stream),
                Err(_) => Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!(
                        "connect {address}: no answer in {} ms",
                        CONNECT_TIMEOUT.as_millis()
                    ),
                )),
            }
        })
    }

    fn peer_security(&self) -> Option<Arc<dyn PeerSecurity>> {
        None
    }

    fn peer_admission(&self) -> Option<Arc<dyn PeerAdmission>> {
        None
    }
}

struct TcpAcceptor {
    listener: TcpListener,
    failures: Refusals,
    is_relay: bool,
}

impl Listener for TcpAcceptor {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn share(&self) -> io::Result<std::net::TcpListener> {
        Ok(self.listener.as_fd().try_clone_to_owned()?.into())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            loop {
                match self.listener.accept().await {
                    Ok((stream, mut peer)) => {
                        // A socket for both IP families shows IPv4 clients at mapped IPv6 addresses.
                        peer.set_ip(peer.ip().to_canonical());
                        return Ok(Accepted {
                            stream: Box::new(AcceptedStream::new(stream, self.is_relay)),
                            peer,
                        });
                    }
                    Err(error) if is_listener_broken(&error) => return Err(error),
                    // It comes from the runtime, which is shutting down.
                    Err(error) if error.raw_os_error().is_none() => std::future::pending().await,
                    Err(error) => {
                        if let Some(count) = self.failures.count(Instant::now()) {
                            tracing::warn!(%error, count, "failed to accept connections");
                        }
                        tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                    }
                }
            }
        })
    }
}

/// Creates a listener from a socket that another process has bound.
pub fn listener_of(socket: std::net::TcpListener) -> io::Result<Box<dyn Listener>> {
    acceptor_of(socket, false)
}

/// Like [`listener_of`], but a connection that is dropped without a shutdown is reset.
pub fn relay_listener_of(socket: std::net::TcpListener) -> io::Result<Box<dyn Listener>> {
    acceptor_of(socket, true)
}

fn acceptor_of(socket: std::net::TcpListener, is_relay: bool) -> io::Result<Box<dyn Listener>> {
    socket.set_nonblocking(true)?;
    let listener = TcpListener::from_std(socket)?;
    let failures = Refusals::default();
    Ok(Box::new(TcpAcceptor {
        listener,
        failures,
        is_relay,
    }))
}

/// Returns whether the listener itself failed, as opposed to a connection that was reset before it
/// was accepted, or a temporary shortage of file descriptors or memory.
fn is_listener_broken(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidInput | io::ErrorKind::NotConnected
    )
}

/// Tries every address the name resolves to, in order.
async fn connect_any(address: &str) -> io::Result<TcpStream> {
    match HostsFile::for_address(address) {
        Some(file) => Box::pin(file.connect(address)).await,
        None => connect_first(address, RESOLVER.resolve(address).await?).await,
    }
}

async fn connect_first(address: &str, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let connected = first_of(addresses.into_iter().map(connect_one)).await;
    connected.unwrap_or_else(|| {
        Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("connect {address}: name has no address"),
        ))
    })
}

/// Returns the first attempt that succeeds, or the error of the last one. The next attempt starts when one has
/// failed, or after [`HEAD_START`]: a machine that is gone does not answer, and would use up the timeout.
async fn first_of<T>(
    tries: impl Iterator<Item = impl Future<Output = io::Result<T>>>,
) -> Option<io::Result<T>> {
    let mut tries = tries.fuse();
    let mut under_way = FuturesUnordered::new();
    let mut failed = None;
    loop {
        let next = tries.next();
        let is_last = next.is_none();
        under_way.extend(next);
        let ended = if is_last {
            under_way.next().await
        } else {
            match timeout(HEAD_START, under_way.next()).await {
                Ok(ended) => ended,
                Err(_) => continue,
            }
        };
        match ended {
            Some(Err(error)) => failed = Some(Err(error)),
            Some(connected) => return Some(connected),
            None => return failed,
        }
    }
}

async fn connect_one(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket_for(address)?;
    enable_keepalive(&socket)?;
    // The kernel picks the local port from the ephemeral range, which includes RocketMQ's usual Raft ports. A
    // restarted broker can bind its port beside this connection only if both sides allow it.
    socket.set_reuseaddr(true)?;
    let stream = socket.connect(address).await?;
    // A socket can connect to itself when its target is a free port of the ephemeral range. That
    // connection would keep the owner of the port from binding it.
    if stream.local_addr()? == address {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Makes the system end connections to machines that are gone.
fn enable_keepalive(socket: &TcpSocket) -> io::Result<()> {
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(LOST_TIMEOUT))?;
    Ok(())
}

/// Returns whether this machine can listen on IPv6.
#[must_use]
pub fn has_ipv6() -> bool {
    TcpSocket::new_v6().is_ok()
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }
}

/// Returns every address that `address`, a `host:port`, resolves to.
pub async fn resolve_all(address: &str) -> io::Result<Vec<SocketAddr>> {
    match HostsFile::for_address(address) {
        Some(file) => Box::pin(file.resolve(address)).await,
        None => RESOLVER.resolve(address).await,
    }
}

/// Returns the first address that `address`, a `host:port`, resolves to.
pub async fn resolve(address: &str) -> io::Result<SocketAddr> {
    let first = resolve_all(address).await?.first().copied();
    first.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            format!("resolve {address}: name has no address"),
        )
    })
}

/// Returns the IPv4 address by which other machines see this one: the source address of the route
/// to a distant machine. `None` without such a route.
#[must_use]
pub fn local_ipv4() -> Option<std::net::Ipv4Addr> {
    // Reserved for documentation (RFC 5737), so never a machine of this network.
    local_ipv4_towards(std::net::Ipv4Addr::new(192, 0, 2, 1))
}

/// Whether an address is one from which this machine connects to itself. No packet is sent.
#[must_use]
pub fn is_own_address(address: std::net::IpAddr) -> bool {
    let source = || {
        let any = if address.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        };
        let socket = std::net::UdpSocket::bind(any)?;
        socket.connect((address, 9))?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == address)
}

/// Returns the source address of the route to another machine, or `None` without one. No packet is sent.
#[must_use]
pub fn local_ipv4_towards(other: std::net::Ipv4Addr) -> Option<std::net::Ipv4Addr> {
    let socket = std::net::UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect((other, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        std::net::IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_unspecified() => Some(ip),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_that_does_not_answer_keeps_nobody_from_the_next_one() {
        let begin = Instant::now();
        let connect = |address: u32| async move {
            match address {
                0 => Err(io::Error::from(io::ErrorKind::ConnectionRefused)),
                1 => std::future::pending().await,
                _ => Ok(address),
            }
        };
        let first = first_of([0, 1, 1, 2, 3].into_iter().map(connect)).await;
        assert_eq!(first.unwrap().unwrap(), 2);
        // An attempt that is refused costs no time.
        assert!(begin.elapsed() < 3 * HEAD_START);
        let refused = first_of([0, 0].into_iter().map(connect)).await;
        assert!(refused.unwrap().is_err());
        let nobody = first_of([0; 0].into_iter().map(connect)).await;
        assert!(nobody.is_none());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn connections_of_both_sides_end_when_the_other_machine_is_gone() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let socket = socket_for(any).unwrap();
        enable_keepalive(&socket).unwrap();
        socket.bind(any).unwrap();
        let listener = socket.listen(ACCEPT_BACKLOG).unwrap();
        let address = listener.local_addr().unwrap();
        let (near, far) = tokio::join!(connect_one(address), listener.accept());
        for stream in [near.unwrap(), far.unwrap().0] {
            let socket = SockRef::from(&stream);
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(LOST_TIMEOUT));
        }
    }
}

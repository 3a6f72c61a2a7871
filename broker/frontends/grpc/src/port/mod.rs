//! The gRPC port: accepts connections, plain or with TLS, and speaks HTTP/2 on them. They count against the same
//! lobby, quotas and memory budget as those of the remoting ports.

mod authority;
pub(crate) mod codec;
mod connection;
mod driver;
mod exchange;
pub(crate) mod frames;
mod reply;
mod signal;

use std::{
    future::ready,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::BoxFuture;
use prometheus::IntCounter;
use raftmq_config::Port;
use raftmq_host::{
    framing::frame_io,
    limits::{CONNECTION_IDLE_TIMEOUT, CONNECTIONS_MAX},
    lobby::Pass,
    net::{Accepted, Listener},
};
use raftmq_peers::proxy_protocol;
use raftmq_tls::{Admitted, Peeked, Protocol};
use tokio::time::{sleep, timeout};

pub(crate) use self::exchange::Exchange;
use self::{connection::Connection, driver::Driver};
use crate::{gateway::Gateway, service::METHODS};

/// Name of the listener in metrics.
const LISTENER: &str = "grpc";
/// Timeout for the calls of a connection that is to close. Source: the SDKs' request timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// For each method, the counter of its successful calls.
type Successes = Arc<[OnceLock<IntCounter>]>;

/// Serves clients until the broker stops or the listener breaks. At a stop, clients are told to connect elsewhere, and
/// the calls that they have begun are answered.
pub fn serve(
    gateway: Arc<Gateway>,
    listener: Box<dyn Listener>,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(accept_clients(gateway, listener))
}

async fn accept_clients(gateway: Arc<Gateway>, listener: Box<dyn Listener>) -> io::Result<()> {
    let successes: Successes = METHODS.iter().map(|_| OnceLock::new()).collect();
    let broker = &gateway.broker;
    let serve_one = |accepted: Accepted| {
        let open = broker.metrics.connections.accepted(LISTENER);
        let (gateway, successes) = (Arc::clone(&gateway), Arc::clone(&successes));
        let is_direct = !proxy_protocol::is_balancer(broker, accepted.peer);
        let direct = is_direct.then(|| {
            Connection::admit(
                &gateway,
                Arc::clone(&successes),
                (accepted.peer, Port::Grpc),
            )
        });
        // Boxed, because the task would have room for it twice.
        Box::pin(async move {
            let accepted = match is_direct {
                true => Some(accepted),
                false => tokio::select! {
                    biased;
                    () = gateway.stopped() => None,
                    accepted = Box::pin(proxy_protocol::of_client(accepted)) => accepted,
                },
            };
            let Some(accepted) = accepted else {
                return;
            };
            let Some(connection) = direct.unwrap_or_else(|| {
                Connection::admit(&gateway, successes, (accepted.peer, Port::Grpc))
            }) else {
                return;
            };
            let (stream, peer) = (Peeked::new(accepted.stream), accepted.peer);
            let admitting =
                gateway
                    .broker
                    .tls
                    .accept(stream, peer, Protocol::Grpc, CONNECTION_IDLE_TIMEOUT);
            serve_and_close(&connection, Box::pin(admitting)).await;
            drop(open);
        })
    };
    let refused = || {
        broker.metrics.limit_reached("connections_max");
        broker.metrics.connections.refused(LISTENER);
        broker.lobby.make_room();
    };
    frame_io::accept_loop(
        listener,
        CONNECTIONS_MAX,
        gateway.stopped(),
        serve_one,
        refused,
    )
    .await
}

/// Serves a client whose connection another port has accepted.
pub(crate) async fn serve_admitted(gateway: Arc<Gateway>, admitted: Admitted, peer: SocketAddr) {
    let _open = gateway.broker.metrics.connections.accepted(LISTENER);
    let successes = METHODS.iter().map(|_| OnceLock::new()).collect();
    if let Some(connection) = Connection::admit(&gateway, successes, (peer, Port::Other)) {
        serve_and_close(&connection, Box::pin(ready(Some(admitted)))).await;
    }
}

async fn serve_and_close(connection: &Arc<Connection>, admitting: BoxFuture<'_, Option<Admitted>>) {
    let serving = pin!(serve_client(connection, admitting));
    let is_orderly = Pass::unless_evicted(connection.pass.as_deref(), serving).await;
    if is_orderly.is_none() {
        connection.gateway.broker.metrics.quotas.evicted_total.inc();
    }
    connection.close(is_orderly == Some(true));
}

/// Returns whether the other end has closed the connection without an error.
async fn serve_client(
    connection: &Arc<Connection>,
    admitting: BoxFuture<'_, Option<Admitted>>,
) -> bool {
    let gateway = &connection.gateway;
    let opening = Box::pin(async {
        let admitted = admitting.await?;
        let opened = timeout(
            CONNECTION_IDLE_TIMEOUT,
            Driver::open(Arc::clone(connection), admitted.stream),
        );
        let mut driver = opened.await.ok()?.ok()?;
        Some((driver.http.ping_pong()?, driver, admitted.revoked))
    });
    let opened = tokio::select! {
        biased;
        () = gateway.stopped() => None,
        opened = opening => opened,
    };
    let Some((pings, mut driver, revoked)) = opened else {
        return false;
    };
    let may_drain = pin!(async {
        tokio::select! {
            biased;
            () = revoked => false,
            () = gateway.stopped() => true,
            () = connection.until_frozen(pings) => false,
            () = connection.until_useless() => true,
        }
    });
    if driver.serve_until(may_drain).await == Some(true) {
        driver.http.graceful_shutdown();
        driver.serve_until(pin!(sleep(DRAIN_TIMEOUT))).await;
    }
    driver.has_closed_orderly
}

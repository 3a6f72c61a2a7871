//! Accepts client connections.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_host::{
    framing::frame_io,
    limits::CONNECTIONS_MAX,
    lobby::Pass,
    net::{Accepted, Listener},
};
use raftmq_node::access::{self, Identity};
use raftmq_peers::{broker::Broker, proxy_protocol};
use tokio::{sync::watch, time::sleep};

use super::{
    Connection,
    admission::Admission,
    connection, external, farewell,
    misplaced::{self, Elsewhere},
    opening::{self, Opened},
    origin::{Origin, OutsidePort},
};

/// Timeout for connections to answer the requests they have read. Longer than a request can wait for a
/// leader.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Name of the listener in metrics.
const LISTENER: &str = "remoting";

/// Properties of a client port other than `listenPort`.
#[derive(Clone, Debug)]
pub struct Entrance {
    pub(super) outside: Option<OutsidePort>,
    /// Set on ports for clients that look for the leader: reports since when another node leads.
    pub(super) elsewhere: Option<watch::Receiver<Elsewhere>>,
}

/// Serves clients until `shutdown` turns true or the listener breaks. On shutdown, every request that was
/// read is answered and no further one is read, so clients can safely repeat those elsewhere. `entrance` is
/// `None` for `listenPort`.
pub fn serve(
    broker: Arc<Broker>,
    listener: Box<dyn Listener>,
    entrance: Option<Entrance>,
    shutdown: watch::Receiver<bool>,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(accept_clients(broker, listener, entrance, shutdown))
}

async fn accept_clients(
    broker: Arc<Broker>,
    listener: Box<dyn Listener>,
    entrance: Option<Entrance>,
    shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let serve_one = |accepted: Accepted| {
        let id = broker.connection_id();
        let open = broker.metrics.connections.accepted(LISTENER);
        let (broker, stopping) = (Arc::clone(&broker), shutdown.clone());
        let entrance = entrance.clone();
        let is_direct = !proxy_protocol::is_balancer(&broker, accepted.peer);
        let direct = is_direct.then(|| Admission::of(&broker, accepted.peer.ip()));
        async move {
            let accepted = match is_direct {
                true => Some(accepted),
                false => tokio::select! {
                    biased;
                    accepted = Box::pin(proxy_protocol::of_client(accepted)) => accepted,
                    () = stopped(stopping.clone()) => None,
                },
            };
            let Some(accepted) = accepted else {
                return;
            };
            let Some(admission) =
                direct.unwrap_or_else(|| Admission::of(&broker, accepted.peer.ip()))
            else {
                return;
            };
            let pass = admission.pass.clone();
            let serving = pin!(serve_client(
                &broker, id, accepted, admission, entrance, stopping
            ));
            let served = Pass::unless_evicted(pass.as_deref(), serving).await;
            drop((pass, open));
            match served {
                Some(Some(grpc)) => grpc.await,
                Some(None) => {}
                None => {
                    broker.metrics.quotas.evicted_total.inc();
                    broker.services.clients.channel_closed(id);
                }
            }
        }
    };
    let refused = || {
        broker.metrics.limit_reached("connections_max");
        broker.metrics.connections.refused(LISTENER);
        broker.lobby.make_room();
    };
    let stop = async {
        stopped(shutdown.clone()).await;
        // Other ports may close long before the broker stops.
        if entrance.is_none() {
            broker.services.pull.close();
        }
    };
    let drained_too_slowly = async {
        stopped(shutdown.clone()).await;
        sleep(DRAIN_TIMEOUT).await;
    };
    // Returning drops the remaining connections.
    tokio::select! {
        biased;
        served = frame_io::accept_loop(listener, CONNECTIONS_MAX, stop, serve_one, refused) => served,
        () = drained_too_slowly => {
            tracing::warn!("closing connections with unanswered requests");
            Ok(())
        }
    }
}

/// For a gRPC client, returns what serves it. That has its own place in the lobby and the quotas.
async fn serve_client(
    broker: &Arc<Broker>,
    id: u64,
    accepted: Accepted,
    mut admission: Admission,
    entrance: Option<Entrance>,
    stopping: watch::Receiver<bool>,
) -> Option<BoxFuture<'static, ()>> {
    let (outside, mut elsewhere) =
        entrance.map_or((None, None), |one| (one.outside, one.elsewhere));
    let takes_grpc = matches!(outside, Some(OutsidePort::Access(_)));
    let opened = tokio::select! {
        biased;
        opened = Box::pin(opening::open(broker, accepted, takes_grpc)) => opened,
        () = stopped(stopping.clone()) => None,
    };
    let Opened {
        admitted,
        peer,
        is_relayed,
        absent,
        is_grpc,
    } = opened.filter(|opened| admission.take_seat(broker, opened.peer.ip()))?;
    if is_grpc {
        return Some(broker.grpc.get()?.upgrade()?.serve_client(admitted, peer));
    }
    let mut entered = access::Listener::Remoting;
    match &outside {
        Some(OutsidePort::Listener(name)) => entered = access::Listener::External(Arc::clone(name)),
        Some(OutsidePort::Access(port)) if port.is_only_way(broker, peer) => elsewhere = None,
        Some(OutsidePort::Access(_)) | None => {}
    }
    let dispatch = external::dispatcher(Arc::clone(broker), absent);
    let accepted = connection::Accepted {
        id,
        caller: broker.caller(Identity::Anonymous, peer, entered),
        stream: admitted.stream,
        account: broker.budget.account(),
        pass: admission.pass.clone(),
        origin: match outside {
            Some(port) => Some(Origin::of(broker, port, peer).await),
            None => None,
        },
    };
    let refused = || broker.metrics.limit_reached("memory_budget");
    let parting = |connection: Arc<Connection>| async move {
        if is_relayed {
            connection.farewell.note_relay();
        }
        if elsewhere.is_some() {
            connection.farewell.note_leader_address();
        }
        let misplaced = async {
            misplaced::until_misplaced(broker, &connection, elsewhere).await;
            farewell::quiet_moment(&connection, || broker.node.is_cut_off()).await;
        };
        tokio::select! {
            biased;
            () = admitted.revoked => connection.close(),
            () = misplaced => {}
            () = connection.refresh.over(|| broker.config().addresses.leader_moves()) => {}
        }
    };
    if connection::serve(accepted, stopping, dispatch, refused, parting).await {
        tracing::debug!(%peer, "the client has to connect again");
        misplaced::forget_later(broker, id);
    } else {
        broker.services.clients.channel_closed(id);
    }
    None
}

/// Waits until the process should stop, or the sender is dropped.
async fn stopped(mut shutdown: watch::Receiver<bool>) {
    let _ = shutdown.wait_for(|stop| *stop).await;
}

//! External listeners: ports for clients in another network, which reach the broker through a load balancer
//! or another kind of address translation. They offer the same service as the broker's own port, but
//! responses contain addresses that these clients can reach. The embedded name server, if there is one, also
//! answers there, so such clients need no other port.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use raftmq_host::{
    budget::{Holder, NoRoom},
    net::resolve_all,
};
use raftmq_namesrv::{Attempt, NameServer};
use raftmq_peers::{broker::Broker, refusal::Refusal};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::timeout;

use super::{
    Connection, InFlight,
    access_port::AccessPort,
    dispatch,
    origin::{Origin, OutsidePort},
};

/// How long a new connection waits for the leader's host name to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

impl Origin {
    /// Returns the origin of a client at this port, as currently configured.
    pub(super) async fn of(broker: &Broker, port: OutsidePort, client: SocketAddr) -> Self {
        let leader = match &port {
            OutsidePort::Listener(name) => {
                let config = broker.config();
                let mut listeners = config.addresses.external_listeners.iter();
                let listener = listeners.find(|listener| *listener.name == **name);
                listener.and_then(|listener| listener.leader().map(str::to_owned))
            }
            OutsidePort::Access(access) => access.address_for(broker, client),
        };
        let found = match leader {
            Some(address) => timeout(RESOLVE_TIMEOUT, resolve_all(&address)).await,
            None => return Self::new(port, None),
        };
        // An id with another IP version has another length, and Go's clients read the offset at a fixed place.
        let is_v4 = |address: &SocketAddr| address.ip().to_canonical().is_ipv4();
        let mut found = found.ok().and_then(Result::ok).into_iter().flatten();
        Self::new(
            port,
            found.find(|one| is_v4(one) == is_v4(&broker.node.store_host)),
        )
    }
}

/// Requests about one broker, which no other may answer in its place.
const ABOUT_ONE_BROKER: [RequestCode; 7] = [
    RequestCode::UPDATE_BROKER_CONFIG,
    RequestCode::GET_BROKER_CONFIG,
    RequestCode::GET_BROKER_RUNTIME_INFO,
    RequestCode::GET_BROKER_HA_STATUS,
    RequestCode::CLEAN_EXPIRED_CONSUMEQUEUE,
    RequestCode::CLEAN_UNUSED_TOPIC,
    RequestCode::DELETE_EXPIRED_COMMITLOG,
];

/// Returns the dispatcher of a connection, on any listener. Its client may mean a broker that `is_absent`.
pub(super) fn dispatcher(
    broker: Arc<Broker>,
    is_absent: bool,
) -> impl FnMut(&Arc<Connection>, RemotingCommand, InFlight) {
    let mut dispatch = dispatch::dispatcher(Arc::clone(&broker));
    let broker_name = broker.config().broker_name.clone();
    move |connection, command, in_flight| {
        let outside = connection.origin.as_ref().map(|origin| &origin.port);
        let code = RequestCode(command.code);
        if let Some(port) = outside
            .filter(|port| broker.namesrv.is_some() || matches!(port, OutsidePort::Access(_)))
        {
            connection.refresh.hear(&command);
            if NameServer::is_asked(code) {
                return ask(&broker, port.clone(), connection, command, in_flight);
            }
        }
        let refusal = if is_absent && ABOUT_ONE_BROKER.contains(&code) {
            let text = "the broker at this address is down; another member serves its producers and consumers";
            Refusal::new(ResponseCode::SERVICE_NOT_AVAILABLE, text)
        } else if let Some(meant) = foreign_name(&command, &broker_name) {
            let text = format!(
                "the request is for the broker name {meant:.128}, but its address leads to {broker_name}; each broker name \
                 needs an address of its own"
            );
            Refusal::new(ResponseCode::SYSTEM_ERROR, text)
        } else {
            return dispatch(connection, command, in_flight);
        };
        dispatch::respond(&broker, connection, &command, &refusal.response(&command));
    }
}

/// Returns the broker name that a request is meant for, if that is another one. Serving it would mix up their offsets.
///
/// The name in the send of a new message does not count: Java repeats a failed asynchronous send at another broker name
/// without changing it.
fn foreign_name<'a>(command: &'a RemotingCommand, own: &str) -> Option<&'a str> {
    let code = RequestCode(command.code);
    if code.is_send() || code == RequestCode::SEND_REPLY_MESSAGE {
        return None;
    }
    let meant = command.ext_fields.get("bname")?;
    // Followers take sends under `name@member`.
    let is_own =
        (meant.strip_prefix(own)).is_some_and(|rest| rest.is_empty() || rest.starts_with('@'));
    (!is_own && !meant.is_empty()).then_some(meant)
}

/// Answers a request to a name server, with the addresses for the clients of this port.
fn ask(
    broker: &Arc<Broker>,
    port: OutsidePort,
    connection: &Arc<Connection>,
    mut command: RemotingCommand,
    in_flight: InFlight,
) {
    connection.zone_limit.apply(&mut command);
    let (broker, connection) = (Arc::clone(broker), Arc::clone(connection));
    tokio::spawn(async move {
        let attempt = Attempt {
            command: &command,
            client: connection.peer,
            pass: connection.pass.as_deref(),
        };
        let listener = match &port {
            OutsidePort::Listener(name) => Some(&**name),
            OutsidePort::Access(_) => None,
        };
        let mut response = match (&port, &broker.namesrv) {
            (OutsidePort::Access(access), _) if AccessPort::is_lookup(&command) => {
                access.look_up(&broker, connection.peer, &command).await
            }
            (OutsidePort::Access(_), _)
                if AccessPort::would_miss_name_servers(&broker, &command) =>
            {
                let text = "through the access port, this would change only one of the name servers; send it to their own addresses";
                Refusal::new(ResponseCode::SYSTEM_ERROR, text).response(&command)
            }
            (_, Some(namesrv)) => {
                namesrv
                    .answer_client(attempt, &connection.account, listener)
                    .await
            }
            (_, None) => {
                let text = "without embeddedNamesrvPort, this port only looks up routes and brokers; ask a name server";
                Refusal::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED, text).response(&command)
            }
        };
        connection.zone_limit.learn(&response);
        // Key-values can make it as large as a frame. Every request to a name server can be repeated.
        let memory = connection
            .account
            .try_take(Holder::Answers, response.body.len());
        if memory.is_none() {
            broker.metrics.limit_reached("memory_budget");
            response = Refusal::from(NoRoom::Busy).response(&command);
        }
        dispatch::respond(&broker, &connection, &command, &response);
        drop(in_flight);
    });
}

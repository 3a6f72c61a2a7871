//! External listeners: ports for clients in another network, which reach the broker through a load balancer
//! or another kind of address translation. They offer the same service as the broker's own port, but
//! responses contain addresses that these clients can reach. The embedded name server, if there is one, also
//! answers there, so such clients need no other port.

use std::{sync::Arc, time::Duration};

use raftmq_host::{
    budget::{Holder, NoRoom},
    net::resolve,
};
use raftmq_namesrv::{Attempt, NameServer};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_shared::{broker::Broker, refusal::Refusal};
use tokio::time::timeout;

use super::{Connection, InFlight, dispatch, origin::Origin};

/// How long a new connection waits for the leader's host name to resolve.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

impl Origin {
    /// Returns the listener with this name, as currently configured.
    pub(super) async fn of(broker: &Broker, name: Arc<str>) -> Self {
        let leader = {
            let config = broker.config();
            let mut listeners = config.addresses.external_listeners.iter();
            let listener = listeners.find(|listener| *listener.name == *name);
            listener.and_then(|listener| listener.leader().map(str::to_owned))
        };
        let message_host = match leader {
            Some(address) => timeout(RESOLVE_TIMEOUT, resolve(&address)).await,
            None => return Self::new(name, None),
        };
        Self::new(name, message_host.ok().and_then(Result::ok))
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
    move |connection, command, in_flight| {
        let namesrv = connection.origin.as_ref().and(broker.namesrv.as_ref());
        if namesrv.is_some() {
            connection.refresh.hear(&command);
        }
        let code = RequestCode(command.code);
        if is_absent && ABOUT_ONE_BROKER.contains(&code) {
            let text = "the broker at this address is down; another member serves its producers and consumers";
            let response =
                Refusal::new(ResponseCode::SERVICE_NOT_AVAILABLE, text).response(&command);
            return dispatch::respond(&broker, connection, &command, &response);
        }
        match namesrv.filter(|_| NameServer::is_asked(code)) {
            Some(namesrv) => ask(&broker, namesrv, connection, command, in_flight),
            None => dispatch(connection, command, in_flight),
        }
    }
}

/// Forwards a request to the embedded name server, which answers with the addresses of the listener.
fn ask(
    broker: &Arc<Broker>,
    namesrv: &NameServer,
    connection: &Arc<Connection>,
    command: RemotingCommand,
    in_flight: InFlight,
) {
    let (broker, namesrv) = (Arc::clone(broker), namesrv.clone());
    let connection = Arc::clone(connection);
    tokio::spawn(async move {
        let listener = connection.origin.as_ref().map(|origin| &*origin.name);
        let attempt = Attempt {
            command: &command,
            client: connection.peer,
            pass: connection.pass.as_deref(),
        };
        let mut response = namesrv
            .answer_client(attempt, &connection.account, listener)
            .await;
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

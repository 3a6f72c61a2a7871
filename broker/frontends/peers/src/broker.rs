//! What the front ends of one broker share.

use std::{
    fmt,
    net::SocketAddr,
    ops::Deref,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::Guard;
use raftmq_assembly::{ServiceParts, Services};
use raftmq_auth::{Secret, signature};
use raftmq_config::BrokerConfig;
use raftmq_host::{
    budget::{self, Account, Budget},
    lobby::Lobby,
};
use raftmq_maintenance::membership::ha::RoleKeeper;
use raftmq_namesrv::{NameServer, Routes, Told};
use raftmq_node::{
    Node,
    access::{Authorizer, Caller, Identity, Listener},
    error::Error,
};
use raftmq_produce::sending::ProduceService;
use raftmq_remoting::{RemotingCommand, RequestCode};
use raftmq_replica::{long_poll::LongPoll, proposer::Proposer, raft::Consensus};
use raftmq_telemetry::metrics::Metrics;
use raftmq_tls::Tls;

use crate::{
    answer_counters::AnswerCounters,
    forwarding,
    grpc_relay::RelayHandler,
    peer::{PeerClient, registry::NameServers},
    report::Turnstile,
    sign_in_throttle::SignInThrottle,
};

/// The services, and what it takes to bring requests to them.
#[derive(Debug)]
pub struct Broker {
    pub services: Services,
    /// This node of the Raft group. Front ends ask it who leads.
    pub node: Arc<Node>,
    pub metrics: Arc<Metrics>,
    pub answers: AnswerCounters,
    /// TLS of the client ports, the embedded name server and the HTTP port.
    pub tls: Arc<Tls>,
    /// Topic changes that the name servers have confirmed.
    pub told: Arc<Told>,
    pub sign_in_throttle: SignInThrottle,
    /// The embedded name server, if there is one. Clients of external listeners reach it through the broker.
    pub namesrv: Option<NameServer>,
    /// Routes of topics across all brokers of the cluster.
    pub routes: Arc<Routes>,
    /// Limits the memory held on behalf of clients.
    pub budget: Arc<Budget>,
    /// The connections of all client ports on which no user has signed a request.
    pub lobby: Arc<Lobby>,
    /// Memory account of the requests that other replicas forward.
    pub forwarded: Arc<Account>,
    pub reports: Turnstile,
    /// Takes the gRPC calls that other brokers relay. It is built on this broker, and so is set later.
    pub grpc: OnceLock<Weak<dyn RelayHandler>>,
    authorizer: Arc<dyn Authorizer>,
    /// Id of the next connection.
    next_connection: AtomicU64,
}

/// The components a broker is built from.
#[derive(Debug)]
pub struct BrokerParts {
    pub node: Arc<Node>,
    /// Replaces the rules of the configuration.
    pub authorizer: Option<Arc<dyn Authorizer>>,
    pub long_poll: Arc<LongPoll>,
    pub routes: Routes,
    pub namesrv: Option<NameServer>,
    pub part: RoleKeeper,
}

/// For [`ProduceService::submit`].
impl AsRef<ProduceService> for Broker {
    fn as_ref(&self) -> &ProduceService {
        &self.services.produce
    }
}

/// A shared broker whose type is hidden from the compiler's proofs. It would show for each future that holds a broker that all
/// parts of that are `Sync`, which triples the time to build a crate with many small handlers.
#[derive(Clone)]
pub struct BrokerHandle(Arc<dyn Deref<Target = Arc<Broker>> + Send + Sync>);

impl From<Arc<Broker>> for BrokerHandle {
    fn from(broker: Arc<Broker>) -> Self {
        Self(Arc::new(Box::new(broker)))
    }
}

impl Deref for BrokerHandle {
    type Target = Arc<Broker>;

    fn deref(&self) -> &Arc<Broker> {
        &self.0
    }
}

impl fmt::Debug for BrokerHandle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("BrokerHandle")
            .finish_non_exhaustive()
    }
}

impl Broker {
    /// Creates a broker whose Raft has started and whose ports are not open yet.
    pub fn new(parts: BrokerParts, tls: Arc<Tls>) -> Arc<Self> {
        let bytes = budget::bytes_of(parts.node.config().memory_budget_bytes);
        let metrics = Arc::clone(&parts.node.metrics);
        let memory = &metrics.memory;
        let budget = Budget::new(bytes, &memory.budget_bytes, &memory.held_bytes);
        let BrokerParts {
            node,
            authorizer,
            long_poll,
            routes,
            namesrv,
            part,
        } = parts;
        let peers = Arc::new(PeerClient::new(
            Arc::clone(&node.consensus),
            node.store_host,
        ));
        let (routes, told) = (Arc::new(routes), Arc::<Told>::default());
        let registry = Arc::new(NameServers {
            node: Arc::clone(&node),
            routes: Arc::clone(&routes),
            told: Arc::clone(&told),
            seen: parking_lot::Mutex::default(),
            absent: parking_lot::Mutex::default(),
        });
        let services = Services::new(ServiceParts {
            node: Arc::clone(&node),
            budget: Arc::clone(&budget),
            long_poll,
            peers,
            registry,
            role: part,
        });
        let authorizer = authorizer.unwrap_or_else(|| Arc::clone(&services.auth) as _);
        let broker = Arc::new(Self {
            services,
            node: Arc::clone(&node),
            lobby: Lobby::new(bytes, move || !node.config().auth.audit_only),
            metrics,
            answers: AnswerCounters::default(),
            tls,
            told,
            sign_in_throttle: SignInThrottle::default(),
            namesrv,
            routes,
            forwarded: budget.account(),
            budget,
            reports: Turnstile::default(),
            grpc: OnceLock::new(),
            authorizer,
            next_connection: AtomicU64::new(1),
        });
        if let Some(namesrv) = &broker.namesrv {
            namesrv.guard_with(Arc::downgrade(&broker) as _);
            namesrv.consult(Arc::downgrade(&broker) as _);
        }
        broker
    }

    /// Returns the current configuration.
    #[must_use]
    pub fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.node.config()
    }

    /// Returns a caller that is subject to this broker's access rules.
    pub fn caller(&self, identity: Identity, address: SocketAddr, listener: Listener) -> Caller {
        Caller::new(Arc::clone(&self.authorizer), identity, address, listener)
    }

    /// Returns an anonymous caller as the user that has signed its request.
    pub fn authenticate(
        &self,
        caller: &Caller,
        command: &RemotingCommand,
    ) -> Result<Caller, Error> {
        let (auth, mut caller) = (&self.services.auth, caller.clone());
        if !auth.is_on() || caller.identity != Identity::Anonymous {
            return Ok(caller);
        }
        if caller.listener.is_remoting() {
            let config = self.config();
            caller.exemptions.from_authentication =
                config.auth.authentication_whitelist.has_code(command.code);
            caller.exemptions.from_authorization =
                config.auth.authorization_whitelist.has_code(command.code);
        }
        let operation = RequestCode(command.code).name().unwrap_or("UNKNOWN");
        let proves = |secret: &Secret| signature::verify(command, secret);
        auth.authenticate(caller, operation, signature::access_key(command), proves)
    }

    /// Returns the caller of a request that another member has forwarded.
    pub fn forwarded_caller(
        &self,
        address: SocketAddr,
        command: &mut RemotingCommand,
    ) -> Result<Caller, Error> {
        let (identity, listener) = forwarding::origin_of(command);
        forwarding::unstamp(command);
        self.authenticate(&self.caller(identity, address, listener), command)
    }

    /// Returns a connection id that is unique within this process.
    pub fn connection_id(&self) -> u64 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    /// Raft.
    #[must_use]
    pub fn consensus(&self) -> &Arc<Consensus> {
        &self.node.consensus
    }

    #[must_use]
    pub fn proposer(&self) -> &Arc<Proposer> {
        &self.node.proposer
    }

    /// Whether this node leads and has applied everything that was acknowledged before.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.node.is_serving()
    }
}

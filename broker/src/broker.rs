//! What the handlers of a broker share: the node, and everything that it keeps for its clients. Background tasks
//! get only the parts that they use (`run/tasks.rs`).
//!
//! Each lock is owned by one type. The most important one guards the replicated state (`machine`): it is held only
//! briefly, because it holds up apply, and apply wakes parked pulls only after it has released it. Offset commits, timers
//! and draining read the state under a lock of their own, so code that holds the state lock must not call them.
//!
//! Blocking locks are never held across an await; clippy checks that. Two of them are held during disk I/O, on threads
//! that may block: the one for writing the configuration file, and the one for the index of due timers. Work that waits
//! and must run one at a time, such as draining or the joining of a slave, holds an asynchronous lock.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use arc_swap::Guard;
use raftmq_service::{
    access::{Authorizer, Caller, Identity, Listener},
    catalog::Registry,
    clients::{ClientService, session::Sessions},
    filter::FilterParser,
    locks::LockService,
    membership::{MembershipService, ha::RoleKeeper},
    messages::MessageService,
    metadata::MetadataService,
    monitoring::MonitoringService,
    node::Node,
    offsets::{OffsetService, commits::OffsetCommits, resets::Resets},
    pop::{PopParts, PopService},
    produce::ProduceService,
    pull::{PullParts, PullService, QueueReader},
    replication::InSync,
    settings::SettingsService,
    stats::Stats,
    storage::StorageService,
    timers::TimerService,
    transactions::TransactionService,
};
use tokio::sync::Notify;

use crate::{
    budget::{self, Account, Budget},
    config::BrokerConfig,
    long_poll::LongPoll,
    machine::Machine,
    metrics::Metrics,
    namesrv::{NameServer, Routes, Told},
    peer::{PeerClient, registry::NameServers},
    proposer::Proposer,
    raft::Consensus,
};

/// Shared by all handlers of one broker process.
#[derive(Debug)]
pub struct Broker {
    /// This node of the Raft group.
    pub(crate) node: Arc<Node>,
    authorizer: Arc<dyn Authorizer>,
    /// State machine, consume queue, commit log.
    pub machine: Arc<Machine>,
    /// Connected clients.
    pub sessions: Arc<Sessions>,
    /// Consumer offsets waiting to be committed in one batch.
    pub offset_commits: Arc<OffsetCommits>,
    pub(crate) filters: Arc<FilterParser>,
    pub(crate) pull: PullService,
    pub(crate) pop: Arc<PopService>,
    /// Routes of topics across all brokers of the cluster.
    pub(crate) routes: Arc<Routes>,
    /// Topic changes that the name servers have confirmed.
    pub(crate) told: Arc<Told>,
    /// The embedded name server, if there is one. Clients of external listeners reach it through the broker.
    pub(crate) namesrv: Option<NameServer>,
    /// Id of the next connection.
    next_connection: AtomicU64,
    /// Prometheus metrics.
    pub metrics: Arc<Metrics>,
    /// Counters in RocketMQ's shape, for `mqadmin` and dashboards.
    pub stats: Arc<Stats>,
    pub(crate) produce: Arc<ProduceService>,
    pub(crate) transactions: Arc<TransactionService>,
    pub(crate) locks: Arc<LockService>,
    pub(crate) clients: Arc<ClientService>,
    pub(crate) offsets: Arc<OffsetService>,
    /// Limits the memory held on behalf of clients.
    pub(crate) budget: Arc<Budget>,
    /// Memory account of the requests that other replicas forward.
    pub(crate) forwarded: Arc<Account>,
    pub(crate) metadata: Arc<MetadataService>,
    pub(crate) settings: Arc<SettingsService>,
    /// Bytes of requests waiting for a leader; bounded in `server/dispatch.rs`.
    pub(crate) held_bytes: AtomicUsize,
    pub(crate) messages: Arc<MessageService>,
    pub(crate) monitoring: Arc<MonitoringService>,
    /// Sends waiting for slaves to replicate them.
    pub(crate) in_sync: Arc<InSync>,
    pub(crate) membership: Arc<MembershipService>,
    pub(crate) storage: StorageService,
    pub(crate) timers: Arc<TimerService>,
}

/// The components a broker is built from.
#[derive(Debug)]
pub(crate) struct BrokerParts {
    pub node: Arc<Node>,
    pub authorizer: Arc<dyn Authorizer>,
    pub long_poll: Arc<LongPoll>,
    pub routes: Routes,
    pub namesrv: Option<NameServer>,
    pub part: RoleKeeper,
}

/// For [`ProduceService::submit`].
impl AsRef<ProduceService> for Broker {
    fn as_ref(&self) -> &ProduceService {
        &self.produce
    }
}

impl Broker {
    /// Creates a broker whose Raft has started and whose ports are not open yet.
    pub(crate) fn new(parts: BrokerParts) -> Arc<Self> {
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
        let stats = Arc::new(Stats::new(0));
        let sessions: Arc<Sessions> = Arc::default();
        let offset_commits: Arc<OffsetCommits> = Arc::default();
        let resets: Arc<Resets> = Arc::clone(offset_commits.resets());
        let filters = Arc::new(FilterParser::new(Arc::clone(&node)));
        let reader = Arc::new(QueueReader::new(Arc::clone(&node), Arc::clone(&budget)));
        let in_sync: Arc<InSync> = Arc::default();
        let told: Arc<Told> = Arc::default();
        let timers = Arc::new(TimerService::new(Arc::clone(&node)));
        let routes = Arc::new(routes);

        let registry: Arc<dyn Registry> = Arc::new(NameServers {
            node: Arc::clone(&node),
            routes: Arc::clone(&routes),
            told: Arc::clone(&told),
        });
        let metadata = Arc::new(MetadataService::new(
            Arc::clone(&node),
            Arc::clone(&offset_commits),
            Arc::clone(&registry),
        ));
        let clean_asked: Arc<Notify> = Arc::default();
        let settings = Arc::new(SettingsService::new(
            Arc::clone(&node),
            Arc::clone(&peers) as _,
            Arc::clone(&clean_asked),
        ));

        let locks = Arc::new(LockService::new(Arc::clone(&node)));
        let clients = Arc::new(ClientService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&filters),
            Arc::clone(&registry),
            Arc::clone(&peers) as _,
        ));
        let offsets = Arc::new(OffsetService::new(
            Arc::clone(&node),
            Arc::clone(&offset_commits),
            Arc::clone(&clients),
            Arc::clone(&sessions),
            Arc::clone(&long_poll),
            Arc::clone(&peers) as _,
        ));

        let produce = Arc::new(ProduceService::new(
            Arc::clone(&node),
            Arc::clone(&stats),
            Arc::clone(&in_sync),
            Arc::clone(&locks),
            Arc::clone(&sessions),
            Arc::clone(&peers) as _,
        ));
        let transactions = Arc::new(TransactionService::new(
            Arc::clone(&node),
            Arc::clone(&stats),
            Arc::clone(&in_sync),
            Arc::clone(&sessions),
        ));

        let pull = PullService::new(PullParts {
            node: Arc::clone(&node),
            reader: Arc::clone(&reader),
            filters: Arc::clone(&filters),
            long_poll: Arc::clone(&long_poll),
            sessions: Arc::clone(&sessions),
            resets: Arc::clone(&resets),
            stats: Arc::clone(&stats),
            commits: Arc::clone(&offset_commits),
        });

        let pop = Arc::new(PopService::new(PopParts {
            node: Arc::clone(&node),
            reader: Arc::clone(&reader),
            filters: Arc::clone(&filters),
            long_poll: Arc::clone(&long_poll),
            clients: Arc::clone(&clients),
            registry: Arc::clone(&registry),
            resets: Arc::clone(&resets),
            stats: Arc::clone(&stats),
        }));

        let membership = Arc::new(MembershipService::new(
            Arc::clone(&node),
            Arc::clone(&peers) as _,
            part,
            Arc::clone(&in_sync),
            Arc::clone(&sessions),
            timers.upcoming(),
        ));
        let storage = StorageService::new(
            Arc::clone(&node),
            Arc::clone(&membership),
            timers.upcoming(),
            Arc::clone(&clean_asked),
        );

        let messages = Arc::new(MessageService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&filters),
        ));
        let monitoring = Arc::new(MonitoringService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&stats),
            Arc::clone(&peers) as _,
        ));

        Arc::new(Self {
            forwarded: budget.account(),
            budget,
            messages,
            monitoring,
            authorizer,
            metadata,
            settings,
            told,
            namesrv,
            pull,
            stats,
            locks,
            clients,
            offsets,
            sessions,
            in_sync,
            membership,
            storage,
            timers,
            produce,
            transactions,
            machine: Arc::clone(&node.machine),
            node,
            offset_commits,
            filters,
            pop,
            routes,
            next_connection: AtomicU64::new(1),
            metrics,
            held_bytes: AtomicUsize::new(0),
        })
    }

    /// Returns the current configuration.
    #[must_use]
    pub fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.node.config()
    }

    /// Returns a caller that is subject to this broker's access rules.
    pub(crate) fn caller(
        &self,
        identity: Identity,
        address: SocketAddr,
        listener: Listener,
    ) -> Caller {
        Caller::new(Arc::clone(&self.authorizer), identity, address, listener)
    }

    /// Returns a connection id that is unique within this process.
    pub(crate) fn connection_id(&self) -> u64 {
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

    /// Returns the term in which this node serves, or `None` if it does not.
    #[must_use]
    pub(crate) fn serving_term(&self) -> Option<u64> {
        self.node.serving_term()
    }

    pub(crate) async fn is_confirmed_leader(&self) -> bool {
        self.node.is_confirmed_leader().await
    }

    pub(crate) fn has_lost_master(&self) -> bool {
        self.node.has_lost_master()
    }

    /// Waits until this node serves, see [`Node::until_serving`].
    pub(crate) async fn until_serving(&self) {
        self.node.until_serving().await;
    }

    /// Whether the disk has room for a message of `bytes` bytes.
    #[must_use]
    pub fn accepts_message(&self, bytes: usize) -> bool {
        self.node.accepts_message(bytes)
    }

    /// Whether the disk has room for offsets and metadata, which are accepted for longer than messages.
    #[must_use]
    pub fn accepts_metadata(&self) -> bool {
        self.node.accepts_metadata()
    }
}

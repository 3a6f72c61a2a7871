//! Puts the services together, and starts their background tasks.
//!
//! Each lock is owned by one type. The most important one guards the replicated state (`machine`): it is held only
//! briefly, because it holds up apply, and apply wakes parked pulls only after it has released it. Offset commits, timers,
//! leases and draining read the state under a lock of their own, so code that holds the state lock must not call them.
//!
//! Blocking locks are never held across an await; clippy checks that. Two of them are held during disk I/O, on threads
//! that may block: the one for writing the configuration file, and the one for the index of due timers. Work that waits
//! and must run one at a time, such as draining or the joining of a slave, holds an asynchronous lock.

use std::sync::Arc;

use raftmq_catalog::{
    cluster::CatalogService,
    metadata::{MetadataService, Remover},
    settings::{SettingsPeers, SettingsService},
    users::UserService,
};
use raftmq_consume::{
    lanes::LaneService,
    messages::{MessageService, TracePeers},
    pop::{PopParts, PopService},
    pull::{PullParts, PullService, QueueReader},
};
use raftmq_groups::{
    clients::{ClientPeers, ClientService, session::Sessions},
    filter::FilterParser,
    locks::LockService,
    offsets::{OffsetPeers, OffsetService, commits::OffsetCommits, mover::Mover, starts::Starts},
};
use raftmq_host::budget::Budget;
use raftmq_maintenance::{
    archive::ArchiveService,
    membership::{MemberPeers, MembershipService, formation, ha::RoleKeeper},
    retention::StorageService,
};
use raftmq_monitoring::{MonitoringService, ReportPeers, Watched};
use raftmq_node::{
    Node,
    auth::AuthService,
    in_sync::{self, InSync},
    leadership::router::LeaderRouter,
    names::registry::Registry,
    quotas::QuotaService,
    stats::Stats,
};
use raftmq_produce::{
    sending::{ProduceService, ReplyPeers},
    timers::TimerService,
    transactions::{TransactionPeers, TransactionService},
};
use raftmq_replica::long_poll::LongPoll;
use raftmq_store::Disk;
use tokio::{sync::Notify, task::JoinSet};

/// Everything that services ask the other members.
pub trait Peers:
    ClientPeers
    + MemberPeers
    + OffsetPeers
    + ReplyPeers
    + ReportPeers
    + SettingsPeers
    + TracePeers
    + TransactionPeers
{
}

/// What the services are built from.
#[derive(Debug)]
pub struct ServiceParts {
    pub node: Arc<Node>,
    pub budget: Arc<Budget>,
    pub long_poll: Arc<LongPoll>,
    pub peers: Arc<dyn Peers>,
    pub registry: Arc<dyn Registry>,
    pub role: RoleKeeper,
}

/// The services of one broker. What they share, such as sessions and pending commits, is out of reach of front ends.
#[derive(Debug)]
pub struct Services {
    pub archive: Arc<ArchiveService>,
    pub auth: Arc<AuthService>,
    pub catalog: Arc<CatalogService>,
    pub clients: Arc<ClientService>,
    pub lanes: Arc<LaneService>,
    pub leader: LeaderRouter,
    pub locks: Arc<LockService>,
    pub membership: Arc<MembershipService>,
    pub messages: Arc<MessageService>,
    pub metadata: Arc<MetadataService>,
    pub monitoring: Arc<MonitoringService>,
    pub offsets: Arc<OffsetService>,
    pub pop: Arc<PopService>,
    pub produce: Arc<ProduceService>,
    pub pull: Arc<PullService>,
    pub quotas: Arc<QuotaService>,
    pub settings: Arc<SettingsService>,
    pub timers: Arc<TimerService>,
    pub transactions: Arc<TransactionService>,
    pub users: Arc<UserService>,
    pub storage: StorageService,
    node: Arc<Node>,
    commits: Arc<OffsetCommits>,
    in_sync: Arc<InSync>,
}

impl Services {
    #[expect(clippy::too_many_lines, reason = "one list of what each service uses")]
    pub fn new(parts: ServiceParts) -> Self {
        let ServiceParts {
            node,
            budget,
            long_poll,
            peers,
            registry,
            role,
        } = parts;
        let sessions: Arc<Sessions> = Arc::default();
        let stats = Arc::new(Stats::new(0));
        let commits: Arc<OffsetCommits> = Arc::default();
        let mover = Arc::new(Mover {
            node: Arc::clone(&node),
            commits: Arc::clone(&commits),
        });
        let filters = Arc::new(FilterParser::new(Arc::clone(&node)));
        let leader = LeaderRouter::new(Arc::clone(&node), Arc::clone(&budget));
        let reader = Arc::new(QueueReader::new(Arc::clone(&node), budget));
        let in_sync: Arc<InSync> = Arc::default();
        let quotas = Arc::new(QuotaService::new(Arc::clone(&node)));
        let timers = Arc::new(TimerService::new(Arc::clone(&node)));

        let clients = Arc::new(ClientService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&filters),
            Arc::clone(&long_poll),
            Arc::clone(&registry),
            Arc::clone(&peers) as _,
        ));
        let remover = Remover {
            node: Arc::clone(&node),
            commits: Arc::clone(&commits),
            sessions: Arc::clone(&sessions),
        };
        let catalog = Arc::new(CatalogService::new(
            Arc::clone(&node),
            Arc::clone(&registry),
            Box::new(remover.clone()),
            Arc::clone(&clients),
            Arc::clone(&commits),
        ));
        let metadata = Arc::new(MetadataService::new(
            remover,
            Arc::clone(&sessions),
            Arc::clone(&registry),
            Arc::clone(&catalog),
        ));
        let clean_asked: Arc<Notify> = Arc::default();
        let settings = Arc::new(SettingsService::new(
            Arc::clone(&node),
            Arc::clone(&peers) as _,
            Arc::clone(&clean_asked),
        ));

        let locks = Arc::new(LockService::new(Arc::clone(&node)));
        let starts = Arc::new(Starts::new(Arc::clone(&node), Arc::clone(&registry)));
        let offsets = Arc::new(OffsetService::new(
            mover,
            Arc::clone(&clients),
            Arc::clone(&sessions),
            Arc::clone(&starts),
            Arc::clone(&peers) as _,
        ));

        let produce = Arc::new(ProduceService::new(
            Arc::clone(&node),
            Arc::clone(&stats),
            Arc::clone(&in_sync),
            Arc::clone(&locks),
            Arc::clone(&quotas),
            Arc::clone(&sessions),
            Arc::clone(&peers) as _,
        ));
        let transactions = Arc::new(TransactionService::new(
            Arc::clone(&node),
            Arc::clone(&stats),
            Arc::clone(&in_sync),
            Arc::clone(&sessions),
            Arc::clone(produce.dedup()),
            Arc::clone(&peers) as _,
        ));

        let pull = PullService::new(PullParts {
            node: Arc::clone(&node),
            reader: Arc::clone(&reader),
            filters: Arc::clone(&filters),
            long_poll: Arc::clone(&long_poll),
            sessions: Arc::clone(&sessions),
            stats: Arc::clone(&stats),
            quotas: Arc::clone(&quotas),
            commits: Arc::clone(&commits),
        });

        let pop = Arc::new(PopService::new(
            PopParts {
                node: Arc::clone(&node),
                reader: Arc::clone(&reader),
                filters: Arc::clone(&filters),
                long_poll: Arc::clone(&long_poll),
                clients: Arc::clone(&clients),
                registry: Arc::clone(&registry),
                stats: Arc::clone(&stats),
                quotas: Arc::clone(&quotas),
            },
            Arc::clone(&starts),
            Arc::clone(&catalog) as _,
            Arc::clone(produce.arrivals()),
        ));

        let lanes = Arc::new(LaneService {
            node: Arc::clone(&node),
            reader,
            filters: Arc::clone(&filters),
            clients: Arc::clone(&clients),
            commits: Arc::clone(&commits),
            produce: Arc::clone(&produce),
            asked: Default::default(),
        });

        let membership = Arc::new(MembershipService::new(
            Arc::clone(&node),
            Arc::clone(&peers) as _,
            role,
            Arc::clone(&in_sync),
            Arc::clone(&sessions),
            timers.upcoming(),
            starts,
        ));
        let archive = Arc::new(ArchiveService::new(Arc::clone(&node)));
        let storage = StorageService::new(
            Arc::clone(&node),
            Arc::clone(&archive),
            timers.upcoming(),
            Arc::clone(&sessions),
            Arc::clone(&clean_asked),
        );

        let messages = Arc::new(MessageService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&filters),
            Arc::clone(&peers) as _,
        ));
        let monitoring = Arc::new(MonitoringService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&stats),
            Arc::clone(&peers) as _,
            timers.upcoming(),
            Watched {
                archive: Arc::clone(&archive),
                catalog: Arc::clone(&catalog),
                offsets: Arc::clone(&offsets),
                in_sync: Arc::clone(&in_sync),
                quotas: Arc::clone(&quotas),
                registry,
            },
        ));

        let auth = Arc::new(AuthService::new(Arc::clone(&node)));
        let users = Arc::new(UserService::new(
            Arc::clone(&node),
            Arc::clone(&auth),
            Arc::clone(&catalog),
        ));

        Self {
            archive,
            auth,
            catalog,
            clients,
            lanes,
            leader,
            locks,
            membership,
            messages,
            metadata,
            monitoring,
            offsets,
            pop,
            produce,
            pull: Arc::new(pull),
            quotas,
            settings,
            timers,
            transactions,
            users,
            storage,
            node,
            commits,
            in_sync,
        }
    }

    /// Starts the background tasks, which run until the result is dropped. A task returns earlier only if it has nothing
    /// to do with this configuration, or if Raft has stopped, which ends the process. A panic ends the process too.
    pub fn start(&self, disk: &Arc<dyn Disk>) -> JoinSet<()> {
        let (node, in_sync) = (Arc::clone(&self.node), Arc::clone(&self.in_sync));
        let set_up = |node: Arc<Node>| async move { formation::write(&node).await };
        // A future is compiled in the crate that boxes it, and this one is not optimised. So the services that messages
        // pass through box their own.
        let tasks = [
            self.timers.tasks(disk),
            self.offsets.tasks(disk),
            self.transactions.tasks(),
            self.produce.tasks(),
            self.messages.tasks(disk),
            self.pop.tasks(),
            self.lanes.tasks(),
            self.clients.tasks(),
            vec![
                Box::pin(Arc::clone(&self.settings).run()),
                Box::pin(Arc::clone(&self.metadata).run(set_up)),
                Box::pin(Arc::clone(&self.catalog).run()),
            ],
            self.monitoring.tasks(),
            vec![
                Box::pin(Arc::clone(&self.auth).run()),
                Box::pin(Arc::clone(&self.users).run()),
                in_sync::run(node, in_sync),
            ],
            self.archive.tasks(),
            self.membership.tasks(Arc::clone(disk)),
            self.storage.tasks(),
        ];
        tasks.into_iter().flatten().collect()
    }

    /// Writes the consumer offsets that wait for their batch, because the broker stops.
    pub async fn flush(&self) {
        self.commits.flush(&self.node).await;
    }
}

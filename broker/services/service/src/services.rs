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

use futures::future::BoxFuture;
use raftmq_host::budget::Budget;
use raftmq_replica::{long_poll::LongPoll, raft::ForwardError};
use raftmq_store::Disk;
use tokio::{sync::Notify, task::JoinSet, time::Instant};

use crate::{
    archive::ArchiveService,
    auth::AuthService,
    catalog::Registry,
    clients::{ClientPeers, ClientService, session::Sessions},
    cluster::CatalogService,
    filter::FilterParser,
    leader::LeaderRouter,
    locks::LockService,
    membership::{MemberPeers, MembershipService, formation, ha::RoleKeeper, levels},
    messages::{AskSightings, MessageService, Sightings, TracePeers},
    metadata::{MetadataService, Remover},
    monitoring::{MonitoringService, ReportPeers, Watched},
    node::Node,
    offsets::{OffsetPeers, OffsetService, commits::OffsetCommits, mover::Mover, starts::Starts},
    pop::{PopParts, PopService},
    produce::{ProduceService, ReplyPeers},
    pull::{PullParts, PullService, QueueReader},
    quotas::QuotaService,
    replication::{self, InSync},
    settings::{SettingsPeers, SettingsService},
    stats::Stats,
    storage::StorageService,
    timers::TimerService,
    transactions::{CheckForLeader, CheckResult, TransactionPeers, TransactionService},
    users::UserService,
};

/// Everything that services ask the other members.
pub trait Peers:
    ClientPeers + MemberPeers + OffsetPeers + ReplyPeers + ReportPeers + SettingsPeers
{
    /// Without these, other members count as having no producers.
    fn transactions(&self) -> Option<&dyn TransactionPeers> {
        None
    }

    /// Without these, other members count as silent in traces.
    fn traces(&self) -> Option<&dyn TracePeers> {
        None
    }
}

impl TracePeers for Arc<dyn Peers> {
    fn sightings<'a>(
        &'a self,
        member: u64,
        asked: &'a AskSightings,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Sightings>> {
        Box::pin(async move { self.traces()?.sightings(member, asked, deadline).await })
    }
}

impl TransactionPeers for Arc<dyn Peers> {
    fn check<'a>(
        &'a self,
        member: u64,
        request: &'a CheckForLeader,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<CheckResult>, ForwardError>> {
        match self.transactions() {
            Some(peers) => peers.check(member, request, deadline),
            None => Box::pin(async { Ok(request.without_producers()) }),
        }
    }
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
            long_poll: Arc::clone(&long_poll),
            peers: Arc::clone(&peers) as _,
        });
        let filters = Arc::new(FilterParser::new(Arc::clone(&node)));
        let leader = LeaderRouter::new(Arc::clone(&node), Arc::clone(&budget));
        let reader = Arc::new(QueueReader::new(Arc::clone(&node), budget));
        let in_sync: Arc<InSync> = Arc::default();
        let quotas = Arc::new(QuotaService::new(Arc::clone(&node)));
        let timers = Arc::new(TimerService::new(Arc::clone(&node)));

        let remover = Remover {
            node: Arc::clone(&node),
            commits: Arc::clone(&commits),
            mover: Arc::clone(&mover),
        };
        let catalog = Arc::new(CatalogService::new(
            Arc::clone(&node),
            Arc::clone(&registry),
            Box::new(remover.clone()),
            Arc::clone(&sessions),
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
        let clients = Arc::new(ClientService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&filters),
            Arc::clone(&registry),
            Arc::clone(&peers) as _,
        ));
        let starts = Arc::new(Starts::new(Arc::clone(&node), Arc::clone(&registry)));
        let offsets = Arc::new(OffsetService::new(
            mover,
            Arc::clone(&clients),
            Arc::clone(&sessions),
            Arc::clone(&starts),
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
            Box::new(Arc::clone(&peers)),
        ));

        let pull = PullService::new(PullParts {
            node: Arc::clone(&node),
            reader: Arc::clone(&reader),
            filters: Arc::clone(&filters),
            long_poll: Arc::clone(&long_poll),
            sessions: Arc::clone(&sessions),
            resets: Arc::clone(&commits.moves),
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
                resets: Arc::clone(&commits.moves),
                stats: Arc::clone(&stats),
                quotas: Arc::clone(&quotas),
            },
            Arc::clone(&starts),
            Arc::clone(&catalog),
        ));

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
            Arc::clone(&membership),
            timers.upcoming(),
            Arc::clone(&clean_asked),
        );

        let messages = Arc::new(MessageService::new(
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&filters),
            Arc::new(Arc::clone(&peers)),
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
        let disk = || Arc::clone(disk);
        let (node, in_sync) = (Arc::clone(&self.node), Arc::clone(&self.in_sync));
        let set_up = |node: Arc<Node>| async move {
            formation::write(&node).await;
            levels::set_initial(&node).await;
        };
        // Boxed, so that the compiler generates one task type instead of one per future.
        let mut tasks: Vec<BoxFuture<'static, ()>> = vec![
            Box::pin(Arc::clone(&self.timers).run_schedule()),
            Box::pin(Arc::clone(&self.timers).run(disk())),
            Box::pin(Arc::clone(&self.offsets).run()),
            Box::pin(Arc::clone(&self.offsets).run_held(disk())),
            Box::pin(Arc::clone(&self.transactions).run()),
            Box::pin(Arc::clone(&self.transactions).run_for_leader()),
            Box::pin(Arc::clone(self.produce.dedup()).run()),
            Box::pin(Arc::clone(&self.messages).run(disk())),
            Box::pin(Arc::clone(&self.pop).run()),
            Box::pin(Arc::clone(&self.pop).run_lite()),
            Box::pin(Arc::clone(&self.clients).run()),
            Box::pin(Arc::clone(&self.settings).run()),
            Box::pin(Arc::clone(&self.metadata).run(set_up)),
            Box::pin(Arc::clone(&self.catalog).run()),
            Box::pin(Arc::clone(&self.monitoring).run()),
            Box::pin(Arc::clone(&self.auth).run()),
            Box::pin(Arc::clone(&self.users).run()),
            Box::pin(replication::run(node, in_sync)),
            Box::pin(Arc::clone(&self.archive).run()),
        ];
        tasks.extend(self.membership.tasks(disk()));
        tasks.extend(self.storage.tasks_on(disk()));
        tasks.into_iter().collect()
    }

    /// Writes the consumer offsets that wait for their batch, because the broker stops.
    pub async fn flush(&self) {
        self.commits.flush(&self.node).await;
    }
}

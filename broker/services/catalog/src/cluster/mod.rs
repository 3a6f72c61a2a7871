//! The shared catalog, not Raft membership: the topics, groups, users and quotas that all broker names have in common.
//!
//! In this module a "name" is a broker name, which is one Raft group, and a "member" is a broker name that has joined
//! the catalog. The membership of a Raft group is in [`raftmq_maintenance::membership`].
//!
//! ```text
//!  any name:   edit its copy ──► the owner numbers the change, if nothing came between ──► push to all names
//!  each name:  pull from the owner, and now and then from all ──► merge ──► make its topics, groups and users follow
//! ```
//!
//! Every name has the whole catalog in its log, and serves clients from its own tables. The owner only puts changes in
//! order: any name can take its place, and nothing is lost with it.

mod absent;
mod apply;
mod change;
mod enable;
mod exchange;
pub(crate) mod expiry;
mod groups;
pub(crate) mod lanes;
mod members;
mod quotas;
mod records;
mod requests;
mod resize;
mod rounds;
mod status;
mod topics;
mod users;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use raftmq_groups::{clients::ClientService, offsets::commits::OffsetCommits};
use raftmq_host::process::random_number;
use raftmq_node::{
    Node,
    error::Error,
    local::startup::Stage,
    names::registry::{Registry, exchange::Cursor},
};
use raftmq_state::catalog::{Deletion, Intent, Kind, Version};
use tokio::{
    sync::{Notify, RwLock, RwLockReadGuard, Semaphore},
    time::{Instant, timeout},
};

pub use self::{absent::CatalogSummary, requests::AskCatalog, topics::wanted_config};
pub(crate) use self::{
    records::Reach,
    resize::{PAUSE, PAUSE_SECONDS_MAX, WAIT, WAIT_SECONDS_MAX},
    topics::is_shared_topic,
};

/// How long a change waits for a broker that has just started to find its catalog.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes that are pushed at a time. Each takes a connection to every broker name.
const PUSHES_MAX: usize = 8;

/// What the catalog needs of this name's topics and groups.
pub trait Tables: Debug + Send + Sync {
    /// Deletes a topic or group, with what belongs only to it.
    fn remove(&self, deletion: Deletion) -> BoxFuture<'_, Result<(), Error>>;

    /// Deletes the retries and dead letters of a group, and with `is_whole` the group too. Returns the deleted topics.
    fn remove_expired<'a>(
        &'a self,
        group: &'a str,
        is_whole: bool,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>>;

    /// The topics that this broker creates for itself.
    fn own_topics(&self) -> BTreeSet<String>;
}

/// Keeps this name's copy of the catalog, and changes the catalog for its clients.
#[derive(Debug)]
pub struct CatalogService {
    node: Arc<Node>,
    registry: Arc<dyn Registry>,
    tables: Box<dyn Tables>,
    clients: Arc<ClientService>,
    commits: Arc<OffsetCommits>,
    /// The own broker name.
    name: String,
    /// Tells the sequence numbers of this process from those of an older copy of its data.
    incarnation: u64,
    /// Held by changes that do not go through the catalog, so that joining one can wait for them.
    bypass: RwLock<()>,
    /// Held from reading groups to storing them, if no catalog puts such changes in order.
    group_edits: tokio::sync::Mutex<()>,
    applied: tokio::sync::Mutex<apply::Applied>,
    /// The term, and the version of the owner record, in which this broker last pulled from all broker names as owner.
    caught_up: tokio::sync::Mutex<Option<(u64, Version)>>,
    pushes: Semaphore,
    known: Mutex<Known>,
    /// Notified when all names are to be asked now.
    wanted: Notify,
}

#[derive(Debug, Default)]
struct Known {
    listed: Option<(Instant, exchange::Names)>,
    /// By name, how far its records were merged.
    cursors: BTreeMap<String, Cursor>,
    /// The names that have not answered in time, and when.
    silent: BTreeMap<String, Instant>,
    /// The names that an administrator has given up.
    forgotten: BTreeSet<String>,
    /// The records that this process has taken from another log of its name. Two that live must not take turns.
    claimed: BTreeSet<Kind>,
    /// Whether it was checked that the catalog is not that of an original of which this is a copy.
    is_checked: bool,
    /// Whether this name has yet to find a catalog, and no name server has answered in the last round.
    lacks_name_server: bool,
    /// Why the last round has failed.
    trouble: Option<String>,
    /// By topic, what its resize waits for.
    waits: BTreeMap<String, Vec<String>>,
    /// Since when a name server has been silent.
    silent_servers: BTreeMap<String, Instant>,
    /// When ordered topics that this name lacks were last changed, if that was recently.
    created_elsewhere: BTreeMap<String, Instant>,
    idle: expiry::Idle,
}

impl CatalogService {
    pub fn new(
        node: Arc<Node>,
        registry: Arc<dyn Registry>,
        tables: Box<dyn Tables>,
        clients: Arc<ClientService>,
        commits: Arc<OffsetCommits>,
    ) -> Self {
        let name = node.config().broker_name.clone();
        Self {
            node,
            registry,
            tables,
            clients,
            commits,
            name,
            incarnation: random_number(),
            bypass: RwLock::default(),
            group_edits: tokio::sync::Mutex::default(),
            applied: tokio::sync::Mutex::default(),
            caught_up: tokio::sync::Mutex::default(),
            pushes: Semaphore::new(PUSHES_MAX),
            known: Mutex::default(),
            wanted: Notify::new(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Whether this broker name has a catalog, as this member has applied it.
    pub fn is_on(&self) -> bool {
        self.node.machine.state().catalog.is_on()
    }

    /// Returns the broker names that get the changes of the catalog, including this one.
    pub fn member_names(&self) -> Vec<String> {
        let state = self.node.machine.state();
        records::members(&state).into_keys().collect()
    }

    /// Returns why the last round of this leader has failed, and the topics that it is resizing.
    pub fn troubles(&self) -> (Option<String>, Vec<String>) {
        let known = self.known();
        (known.trouble.clone(), known.waits.keys().cloned().collect())
    }

    /// Returns the members of the catalog that are not being drained.
    pub fn names_in_service(&self) -> Vec<String> {
        let members = records::members(&self.node.machine.state()).into_iter();
        members
            .filter(|(_, member)| !member.is_draining)
            .map(|(name, _)| name)
            .collect()
    }

    /// Waits until this broker may be given traffic: it has fetched the catalog, or no broker name could provide it.
    pub async fn until_informed(&self) {
        self.node.startup.until(Stage::Informed).await;
    }

    /// Whether this is a new broker name that has found no name server to ask for a catalog.
    pub fn lacks_name_server(&self) -> bool {
        self.known().lacks_name_server
    }

    /// Returns a guard for changing the own tables directly; `None` if a change must go through the catalog.
    pub(crate) async fn bypass(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let is_expected = {
            let catalog = &self.node.machine.state().catalog;
            catalog.is_on() || catalog.intent() != Intent::None
        };
        if is_expected && self.node.is_serving() {
            // What is changed before it joins is published then.
            let _ = timeout(START_TIMEOUT, self.node.startup.until(Stage::Joined)).await;
        }
        let guard = self.bypass.read().await;
        (!self.is_on()).then_some(guard)
    }

    /// Runs for as long as the process does.
    pub async fn run(self: Arc<Self>) {
        futures::future::join(self.run_rounds(), quotas::follow(&self.node)).await;
    }
}

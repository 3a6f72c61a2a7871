//! A simulated cluster: nodes, network and clients under one clock, all on the caller's thread.
//!
//! Time advances in steps of two milliseconds. In each step, due messages arrive, then the processes run one after the
//! other. A message reaches another process in a later step at the earliest, so the order of the processes within a
//! step does not matter.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use raftmq_host::net::Net;
use raftmq_http::Admin;
use tokio::{runtime::Runtime, time::Instant};

use super::{
    archive::Archiving,
    image::Crash,
    log, master_slave,
    membership::Membership,
    net::{HostId, Network, Way},
    node::{End, Node, NodeSettings, OwnEnd, SharedLedger, lock},
    random::Random,
};

/// Duration of a step, and the minimum latency of the network. Unit: ms.
pub const STEP_MS: u64 = 2;
/// Host of all clients.
pub const CLIENTS: HostId = 100;
/// Delay before a process that ended is started again: the minimum, and a random part on top. Unit: ms.
const RESTART_MS: (u64, u64) = (200, 3_000);
/// Time limit for a process to notice that its disk is full, even if it is paused or slow. Unit: ms.
const FULL_MS: u64 = 10_000;
/// Start of the exit reasons of processes that could not write their logs.
const LOG_FAILED: &str = "the log cannot be written";
/// Highest id of a node.
const ID_MAX: HostId = 95;
/// One in this many new nodes reuses the id of a removed one.
const RETURNS_ONE_IN: u64 = 3;
/// Part of such a reason if the disk was full.
const NO_SPACE: &str = "no storage space";

/// Number of steps that the clusters of this process have begun. It shows another thread that time advances.
pub static STEPS: AtomicU64 = AtomicU64::new(0);

/// Addresses of brokers; the list may change.
pub type Addresses = Arc<Mutex<Vec<String>>>;

/// A simulated cluster; see the module documentation.
#[derive(Debug)]
pub struct Cluster {
    /// Simulated time. Unit: ms.
    pub now_ms: u64,
    pub network: Network,
    /// Nodes; the first has id 1.
    pub nodes: Vec<Node>,
    /// When each stopped node is started again.
    restarts_ms: Vec<Option<u64>>,
    /// Until when each node is paused.
    paused_until_ms: Vec<u64>,
    clients: Runtime,
    clients_now: Instant,
    /// Network of the clients.
    pub clients_net: Arc<dyn Net>,
    random: Random,
    /// Addresses that clients use.
    pub brokers: Addresses,
    /// Brokers that answer questions for the leader: all of them, or only the master in master-slave mode. A slave
    /// without its master answers from its own state.
    pub leaders: Addresses,
    settings: NodeSettings,
    last_id: HostId,
    /// Ids of nodes that were removed for good.
    retired: Vec<HostId>,
    /// Whether new nodes may reuse the ids of removed ones.
    pub returns: bool,
    /// Whether time passes for a paused process.
    pub misses: bool,
    /// Nodes that are to leave the group, and are switched off afterwards.
    pub leaving: BTreeSet<HostId>,
    /// Processes that exited by themselves: time, node and reason.
    pub ends: Vec<(u64, HostId, String)>,
    /// Administers the membership of the group.
    pub membership: Membership,
    /// Violations found in the behaviour of processes.
    pub problems: Vec<String>,
    /// Record of what all processes did to the log.
    pub ledger: SharedLedger,
    archiving: Option<Archiving>,
    /// Additional lines in the configuration of every node.
    lines: Vec<String>,
}

impl Cluster {
    /// Creates a cluster and starts its nodes.
    pub fn new(settings: NodeSettings, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let network = Network::new(random.number());
        let ledger = SharedLedger::default();
        let ids = 1..=settings.nodes;
        let nodes: Vec<Node> = ids
            .map(|id| Node::new(id, settings, (&network, &ledger), random.number()))
            .collect();
        let builder = &mut tokio::runtime::Builder::new_current_thread();
        let clients = builder.enable_time().start_paused(true).build();
        let clients = clients.expect("a runtime without drivers");
        let clients_now = {
            let _entered = clients.enter();
            Instant::now()
        };
        let brokers: Vec<String> = nodes.iter().map(Node::client_address).collect();
        let first = brokers.iter().take(1).cloned().collect();
        let brokers = Arc::new(Mutex::new(brokers));
        let leaders = match settings.master {
            Some(_) => Arc::new(Mutex::new(first)),
            None => Arc::clone(&brokers),
        };
        Self {
            now_ms: 0,
            restarts_ms: vec![Some(0); nodes.len()],
            paused_until_ms: vec![0; nodes.len()],
            nodes,
            clients,
            clients_now,
            clients_net: network.start(CLIENTS),
            brokers,
            leaders,
            settings,
            last_id: settings.nodes,
            retired: Vec::new(),
            returns: false,
            misses: false,
            leaving: BTreeSet::new(),
            network,
            random,
            ends: Vec::new(),
            membership: Membership::default(),
            problems: Vec::new(),
            ledger,
            archiving: None,
            lines: Vec::new(),
        }
    }

    /// Adds lines to the configuration of all nodes, and of those that replace them.
    pub fn configure(&mut self, lines: Vec<String>) {
        for node in &mut self.nodes {
            node.lines.clone_from(&lines);
        }
        self.lines = lines;
    }

    /// Gives an archive to all nodes, which must not have started yet.
    pub fn archive_to(&mut self, archiving: Archiving) {
        for node in &mut self.nodes {
            node.archiving = Some(archiving.clone());
        }
        self.archiving = Some(archiving);
        lock(&self.ledger).keeps_payloads = true;
    }

    /// Replaces a machine by a new one with an empty disk and another id; returns false when no id is left.
    pub fn replace(&mut self, at: usize) -> bool {
        let Some(node) = self.new_node() else {
            return false;
        };
        if self.nodes[at].is_up() {
            self.nodes[at].kill(End::PowerCut(Crash::Lost));
        }
        let old = std::mem::replace(&mut self.nodes[at], node);
        self.retired.push(old.id);
        self.paused_until_ms[at] = 0;
        self.restart_later(at);
        let mut brokers = self.brokers.lock().expect("a panic ends the simulation");
        brokers[at] = self.nodes[at].client_address();
        true
    }

    /// Whether an id is left for another machine.
    pub fn has_spare_id(&self) -> bool {
        self.last_id < ID_MAX
    }

    /// Adds new machines to the group; returns false when no ids are left.
    pub fn grow(&mut self, count: usize) -> bool {
        for _ in 0..count {
            let Some(node) = self.new_node() else {
                return false;
            };
            let mut brokers = self.brokers.lock().expect("a panic ends the simulation");
            brokers.push(node.client_address());
            drop(brokers);
            self.nodes.push(node);
            self.restarts_ms.push(None);
            self.paused_until_ms.push(0);
            self.restart_later(self.nodes.len() - 1);
        }
        true
    }

    fn new_node(&mut self) -> Option<Node> {
        let known = |id: &HostId| {
            let raft_id = u64::from(*id) + 1;
            let statuses = self.nodes.iter().filter_map(Node::status);
            let mut members = statuses.flat_map(|status| {
                let members = status.voters.iter().chain(&status.learners);
                members.map(|member| member.id).collect::<Vec<u64>>()
            });
            members.any(|member| member == raft_id)
        };
        let free = self.retired.iter().position(|id| !known(id));
        let again = self.returns && self.random.once_in(RETURNS_ONE_IN);
        let id = match free.filter(|_| again) {
            Some(at) => self.retired.remove(at),
            None if self.has_spare_id() => {
                self.last_id += 1;
                self.last_id
            }
            None => return None,
        };
        let shared = (&self.network, &self.ledger);
        let mut node = Node::new(id, self.settings, shared, self.random.number());
        node.waits = true;
        node.lines.clone_from(&self.lines);
        node.archiving.clone_from(&self.archiving);
        Some(node)
    }

    /// Switches off nodes that have left the group.
    fn let_leave(&mut self) {
        if self.leaving.is_empty() || !Membership::is_complete(self) {
            return;
        }
        for id in std::mem::take(&mut self.leaving) {
            let Some(at) = self.nodes.iter().position(|node| node.id == id) else {
                continue;
            };
            self.nodes[at].kill(End::Killed);
            self.nodes.remove(at);
            self.restarts_ms.remove(at);
            self.paused_until_ms.remove(at);
            let mut brokers = self.brokers.lock().expect("a panic ends the simulation");
            brokers.remove(at);
            drop(brokers);
            self.retired.push(id);
        }
    }

    /// Whether the cluster is in master-slave mode.
    pub fn has_master(&self) -> bool {
        self.settings.master.is_some()
    }

    /// Directs questions for the leader to the current master.
    fn name_master(&self) {
        if self.has_master()
            && let Some(master) = master_slave::master(self)
        {
            let mut leaders = self.leaders.lock().expect("a panic ends the simulation");
            *leaders = vec![self.nodes[master].client_address()];
        }
    }

    /// Runs an administrative request on a node; returns `None` when there is no answer in time.
    pub fn ask<T, F>(
        &mut self,
        at: usize,
        most_ms: u64,
        work: impl FnOnce(Arc<Admin>) -> F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let answer = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&answer);
        self.nodes[at].administrate(|admin| {
            let work = work(admin);
            async move {
                let done = work.await;
                *slot.lock().expect("a panic ends the simulation") = Some(done);
            }
        });
        let take = || answer.lock().expect("a panic ends the simulation").take();
        let mut found = take();
        self.step_until(most_ms, |_| {
            found = found.take().or_else(take);
            found.is_some()
        });
        found
    }

    /// Runs a function that spawns client tasks.
    pub fn with_clients<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.clients.enter();
        work()
    }

    /// Advances time by one step.
    pub fn step(&mut self) {
        STEPS.fetch_add(1, Ordering::Relaxed);
        self.now_ms += STEP_MS;
        let now_ms = self.now_ms;
        lock(&self.ledger).now_ms = now_ms;
        self.network.advance_to(now_ms);
        if let Some(archiving) = &self.archiving {
            archiving.bucket.advance_to(now_ms);
        }
        for at in 0..self.nodes.len() {
            log::at(now_ms, self.nodes[at].id.into());
            if self.restarts_ms[at].is_some_and(|due| due <= now_ms) {
                self.restarts_ms[at] = None;
                self.nodes[at].start();
            }
            let node = &mut self.nodes[at];
            let ended = if self.paused_until_ms[at] > now_ms {
                node.missed_ms += if self.misses { STEP_MS } else { 0 };
                None
            } else {
                node.run(STEP_MS)
            };
            if let Some(OwnEnd { reason, explained }) = ended {
                let id = node.id;
                let knew = node.full_since_ms.is_some_and(|at| at + FULL_MS < now_ms);
                if knew && reason.starts_with(LOG_FAILED) && reason.contains(NO_SPACE) {
                    let problem = format!("V5: node {id} ended at {now_ms} ms: {reason}");
                    self.problems.push(problem);
                }
                if !explained {
                    let problem = format!("V6: node {id} ended at {now_ms} ms: {reason}");
                    self.problems.push(problem);
                }
                tracing::info!(reason, "the process has ended by itself");
                self.ends.push((now_ms, id, reason));
                self.restart_later(at);
            }
        }
        log::at(now_ms, 0);
        self.name_master();
        self.clients_now += std::time::Duration::from_millis(STEP_MS);
        let until = self.clients_now;
        self.clients
            .block_on(async { tokio::time::sleep_until(until).await });
        let mut membership = std::mem::take(&mut self.membership);
        membership.tend(self);
        self.membership = membership;
        self.let_leave();
    }

    /// Advances time until `done` returns true, or by `most_ms`; returns whether it was done.
    pub fn step_until(&mut self, most_ms: u64, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        for _ in 0..most_ms / STEP_MS {
            if done(self) {
                return true;
            }
            self.step();
        }
        done(self)
    }

    /// Runs a client task to its end, or until the time limit.
    pub fn await_client<T: Send + 'static>(
        &mut self,
        most_ms: u64,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let mut task = self.with_clients(|| tokio::spawn(task));
        let finished = self.step_until(most_ms, |_| task.is_finished());
        finished.then(|| {
            let ended = self.clients.block_on(&mut task);
            ended.expect("a panic ends the simulation")
        })
    }

    /// Schedules the restart of a stopped node after a random delay.
    pub fn restart_later(&mut self, at: usize) {
        let after = RESTART_MS.0 + self.random.below(RESTART_MS.1);
        self.restarts_ms[at] = Some(self.now_ms + after);
    }

    /// Schedules the restart of a stopped node.
    pub fn restart_at(&mut self, at: usize, when_ms: u64) {
        self.restarts_ms[at] = Some(when_ms);
    }

    /// Pauses a node.
    pub fn pause(&mut self, at: usize, ms: u64) {
        self.paused_until_ms[at] = self.now_ms + ms;
    }

    /// Makes every link good again.
    pub fn free_ways(&self) {
        self.spoil_ways(Way::default());
    }

    /// Sets every link to `way`.
    pub fn spoil_ways(&self, way: Way) {
        let hosts = || self.nodes.iter().map(|node| node.id).chain([CLIENTS]);
        for from in hosts() {
            for to in hosts() {
                self.network.set_way(from, to, way);
            }
        }
    }

    /// Ends all active faults, and starts stopped nodes.
    pub fn heal(&mut self) {
        self.free_ways();
        for at in 0..self.nodes.len() {
            self.paused_until_ms[at] = 0;
            self.nodes[at].slow = std::time::Duration::ZERO;
            self.nodes[at].pace = 1_000;
            self.nodes[at].clear_faults();
            if !self.nodes[at].is_up() && self.restarts_ms[at].is_none() {
                self.restart_later(at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_is_new_or_was_paused_has_the_time_of_all() {
        let mut cluster = Cluster::new(NodeSettings::SMALL, 7);
        cluster.step_until(1_000, |_| false);
        cluster.pause(0, 2_000);
        assert!(cluster.replace(1));
        cluster.step_until(3_000, |_| false);
        let clocks = cluster.nodes.iter().map(Node::wall_clock_ms);
        let clocks: BTreeSet<u64> = clocks.collect();
        assert_eq!(clocks.len(), 1, "{clocks:?}");
    }
}

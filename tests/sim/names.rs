//! A cluster of several broker names: the first has three brokers, and each other has one.

pub(super) mod world;

use std::sync::Arc;

use raftmq_telemetry::status::RaftRole;

use self::world::{NAMES, World};
use super::{
    cluster::{Cluster, STEP_MS},
    image::Crash,
    net::{HostId, Way},
    node::{End, Node, NodeSettings, SharedLedger, lock},
    random::Random,
    trial::Report,
};

/// Longest time that a name of one broker stays down after a crash. Unit: ms.
const DOWN_MS: u64 = 40_000;

/// A broker name of one broker.
struct Single {
    node: Node,
    ledger: SharedLedger,
    starts_ms: u64,
}

pub(super) struct Names {
    /// The first broker name.
    pub cluster: Cluster,
    singles: Vec<Single>,
    pub world: Arc<World>,
    pub random: Random,
}

impl Names {
    /// Starts the first `count` of [`NAMES`]. All brokers get `lines` in their configuration.
    pub(super) fn new(seed: u64, count: usize, segment_bytes: u64, lines: &[&str]) -> Self {
        let mut random = Random::new(seed);
        let settings = NodeSettings {
            segment_bytes,
            disk_bytes: 192 << 20,
            ..NodeSettings::SMALL
        };
        let mut cluster = Cluster::new(settings, random.number());
        let single = |host: HostId| {
            let ledger = SharedLedger::default();
            let node = Node::new(host, settings, (&cluster.network, &ledger), random.number());
            Single {
                node,
                ledger,
                starts_ms: 0,
            }
        };
        let mut singles = Vec::from_iter((98..).take(count - 1).map(single));
        let name_servers = Vec::from_iter(cluster.nodes.iter().map(Node::name_server));
        let mut shared = vec![format!("namesrvAddr={}", name_servers.join(";"))];
        shared.extend(lines.iter().map(|line| (*line).to_owned()));
        for (Single { node, .. }, name) in singles.iter_mut().zip(&NAMES[1..]) {
            node.waits = false;
            node.lines = vec![
                format!("brokerName={name}"),
                format!("dLegerGroup={name}"),
                format!("dLegerPeers=n{}-{}", node.id, node.raft_address()),
            ];
            node.lines.extend(shared.iter().cloned());
        }
        cluster.configure(shared);
        let leaders = [&cluster.nodes[0]]
            .into_iter()
            .chain(singles.iter().map(|one| &one.node));
        let world = World::new(
            Arc::clone(&cluster.clients_net),
            leaders.map(Node::client_address).collect(),
            cluster.nodes.iter().map(Node::client_address).collect(),
            seed.is_multiple_of(2),
        );
        Self {
            cluster,
            singles,
            world: Arc::new(world),
            random,
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| node.status().is_some_and(|it| it.role == RaftRole::Leader);
        self.cluster.nodes.iter().position(leads)
    }

    /// Returns every broker, after the place of its name in [`NAMES`].
    pub(super) fn brokers(&self) -> impl Iterator<Item = (usize, &Node)> {
        let first = self.cluster.nodes.iter().map(|node| (0, node));
        first.chain((1..).zip(self.singles.iter().map(|single| &single.node)))
    }

    pub(super) fn step(&mut self) {
        self.cluster.step();
        let now_ms = self.cluster.now_ms;
        if now_ms.is_multiple_of(100) {
            let mut facts = self.world.facts();
            facts.wall_clock_ms = self.cluster.nodes[0].wall_clock_ms();
            if let Some(at) = self.leader() {
                facts.leaders[0] = self.cluster.nodes[at].client_address();
            }
        }
        for single in &mut self.singles {
            lock(&single.ledger).now_ms = now_ms;
            super::log::at(now_ms, single.node.id.into());
            if !single.node.is_up() && now_ms >= single.starts_ms {
                single.node.start();
            }
            if let Some(end) = single.node.run(STEP_MS) {
                let id = single.node.id;
                let problem = format!("V6: node {id} ended at {now_ms} ms: {}", end.reason);
                self.cluster.problems.push(problem);
            }
        }
    }

    /// Advances time until `done`, which is asked every second, or by `most_ms`; returns whether it was done.
    pub(super) fn step_until(&mut self, most_ms: u64, mut done: impl FnMut(&Self) -> bool) -> bool {
        let end_ms = self.cluster.now_ms + most_ms;
        while !done(self) {
            if self.cluster.now_ms >= end_ms {
                return false;
            }
            (0..1_000 / STEP_MS).for_each(|_| self.step());
        }
        true
    }

    /// Runs a client task to its end, or until the time limit.
    pub(super) fn await_client<T: Send + 'static>(
        &mut self,
        most_ms: u64,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let task = self.cluster.with_clients(|| tokio::spawn(task));
        self.step_until(most_ms, |_| task.is_finished());
        let ended = futures::FutureExt::now_or_never(task)?;
        Some(ended.expect("a panic ends the simulation"))
    }

    /// Returns the broker of any name but the first.
    pub(super) fn single(&self, name: usize) -> &Node {
        &self.singles[name - 1].node
    }

    /// Keeps a name of one broker, which must be down, from starting before this time.
    pub(super) fn start_at(&mut self, name: usize, when_ms: u64) {
        self.singles[name - 1].starts_ms = when_ms;
    }

    /// Switches a name of one broker off for good.
    pub(super) fn remove(&mut self, name: usize) {
        self.singles[name - 1].node.kill(End::Killed);
        self.start_at(name, u64::MAX);
    }

    /// Cuts or mends the links between a name of one broker and all other brokers. Clients still reach it.
    pub(super) fn cut_off(&self, name: usize, cut: bool) {
        let (own, network) = (self.single(name).id, &self.cluster.network);
        let way = Way {
            cut,
            ..Way::default()
        };
        for (_, other) in self.brokers().filter(|(other, _)| *other != name) {
            network.set_way(own, other.id, way);
            network.set_way(other.id, own, way);
        }
    }

    pub(super) fn crash(&mut self) {
        let (what, members) = match self.random.below(5) {
            0 | 1 => ("LeaderKilled", Vec::from_iter(self.leader())),
            2 => ("AllKilled", (0..self.cluster.nodes.len()).collect()),
            other => {
                let at = (other as usize - 3) % self.singles.len();
                let single = &mut self.singles[at];
                if single.node.is_up() {
                    single.node.kill(End::PowerCut(Crash::Lost));
                    single.starts_ms = self.cluster.now_ms + self.random.below(DOWN_MS);
                }
                ("NameDown", Vec::new())
            }
        };
        for at in members {
            if self.cluster.nodes[at].is_up() {
                self.cluster.nodes[at].kill(End::Killed);
                self.cluster.restart_later(at);
            }
        }
        self.world.count(what);
    }

    /// Returns what the clients have found, and what the brokers have done wrong.
    pub(super) fn report(mut self) -> Report {
        let mut report = std::mem::take(&mut self.world.facts().report);
        report.problems.append(&mut self.cluster.problems);
        let broken = lock(&self.cluster.ledger).take_problems();
        report.problems.extend(broken);
        report.simulated_ms = self.cluster.now_ms;
        report.trace = self.cluster.network.trace();
        report
    }
}

//! A life that follows where consumer groups stand. Models of RocketMQ's clients consume from three broker names, while
//! an administrator resets their groups and changes their topics.
//!
//! Each group has a topic and a seeded story of its own. In lives with an odd seed, brokers also crash.

mod dues;
mod group;
mod reader;
mod story;
mod world;

use std::sync::Arc;

use raftmq::status::RaftRole;

use self::world::{NAMES, World};
use super::cluster::{Cluster, STEP_MS};
use super::image::Crash;
use super::net::HostId;
use super::node::{End, Node, NodeSettings, SharedLedger, lock};
use super::random::Random;
use super::trial::{Plan, Report};

/// Stories that run at the same time.
const LANES: usize = 8;
/// Mean time between two crashes, and the longest time that a name of one broker stays down. Unit: ms.
const CRASH_MS: (u64, u64) = (20_000, 40_000);
/// Time limit for the stories that are still running at the end. Unit: ms.
const END_MS: u64 = 1_200_000;

/// A broker name of one broker.
struct Single {
    node: Node,
    ledger: SharedLedger,
    starts_ms: u64,
}

struct Life {
    /// The first broker name.
    cluster: Cluster,
    singles: Vec<Single>,
    world: Arc<World>,
    random: Random,
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut life = Life::new(plan.seed);
    let world = Arc::clone(&life.world);
    let mut lanes = Vec::new();
    life.cluster.with_clients(|| {
        for name in 0..NAMES.len() {
            tokio::spawn(world::age_queues(Arc::clone(&world), name));
        }
        for _ in 0..LANES {
            let random = Random::new(life.random.number());
            lanes.push(tokio::spawn(story::tell_many(Arc::clone(&world), random)));
        }
    });
    while life.cluster.now_ms < plan.faults_ms {
        if !world.is_calm && life.random.once_in(CRASH_MS.0 / STEP_MS) {
            life.crash();
        }
        life.step();
    }
    world.facts().is_ending = true;
    while !lanes.iter().all(tokio::task::JoinHandle::is_finished) {
        if life.cluster.now_ms > plan.faults_ms + END_MS {
            world.complain("V1: a story does not end".to_owned());
            break;
        }
        life.step();
    }
    let mut report = std::mem::take(&mut world.facts().report);
    report.problems.append(&mut life.cluster.problems);
    let broken = lock(&life.cluster.ledger).take_problems();
    report.problems.extend(broken);
    report.simulated_ms = life.cluster.now_ms;
    report.trace = life.cluster.network.trace();
    report
}

impl Life {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let settings = NodeSettings {
            segment_bytes: world::SEGMENT_BYTES,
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
        let mut singles = Vec::from([98, 99].map(single));
        let name_servers = Vec::from_iter(cluster.nodes.iter().map(Node::name_server));
        let shared = format!("namesrvAddr={}", name_servers.join(";"));
        for (Single { node, .. }, name) in singles.iter_mut().zip(&NAMES[1..]) {
            node.waits = false;
            node.lines = vec![
                format!("brokerName={name}"),
                format!("dLegerGroup={name}"),
                format!("dLegerPeers=n{}-{}", node.id, node.raft_address()),
                shared.clone(),
            ];
        }
        cluster.configure(vec![shared]);
        let leaders = [&cluster.nodes[0], &singles[0].node, &singles[1].node];
        let world = World::new(
            Arc::clone(&cluster.clients_net),
            leaders.map(Node::client_address),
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

    fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| node.status().is_some_and(|it| it.role == RaftRole::Leader);
        self.cluster.nodes.iter().position(leads)
    }

    fn step(&mut self) {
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

    fn crash(&mut self) {
        let (what, members) = match self.random.below(5) {
            0 | 1 => ("LeaderKilled", Vec::from_iter(self.leader())),
            2 => ("AllKilled", (0..self.cluster.nodes.len()).collect()),
            other => {
                let single = &mut self.singles[other as usize - 3];
                if single.node.is_up() {
                    single.node.kill(End::PowerCut(Crash::Lost));
                    single.starts_ms = self.cluster.now_ms + self.random.below(CRASH_MS.1);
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
}

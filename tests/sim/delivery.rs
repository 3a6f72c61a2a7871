//! A life under the user's rule: each acknowledged message reaches every group or its dead letters, with its bytes.
//!
//! The first broker name has three members, which suffer the usual faults and changed bytes on their links. The second
//! has one, gets the topic later, and is drained and removed at the end. An ordered topic moves between them meanwhile.

mod consumer;
mod ordered;
mod scene;
mod staff;

use std::{sync::Arc, time::Duration};

use raftmq_telemetry::status::RaftRole;

use self::scene::{GROUPS, Mode, NAMES, Scene};
pub(super) use self::{
    consumer::{about, commit, number},
    staff::{lag_in, send},
};
use super::{
    classes::Classes,
    client::Client,
    cluster::{Cluster, STEP_MS},
    image::Crash,
    nemesis::Nemesis,
    net::HostId,
    node::{End, Node, NodeSettings, RAFT_PORT, SharedLedger, lock},
    random::Random,
    trial::{Plan, Report},
};

/// Host of the second broker name.
const SECOND: HostId = 99;
/// Time limit for the first topic and the groups. Unit: ms.
const START_MS: u64 = 60_000;
/// Time after which all broker names know each other's groups, and clients have ended their calls. Unit: ms.
const SETTLED_MS: u64 = 120_000;
/// Time limit for what is owed to arrive: a retry is late by twice a jump of a clock at most. Unit: ms.
const DELIVERED_MS: u64 = 1_500_000;
/// Longest time until a stopped group comes back during the drain. Unit: ms.
const ABSENT_MS: u64 = 150_000;
/// Mean time between two crashes of the second broker name. Unit: ms.
const CRASH_MS: u64 = 60_000;

struct Life {
    cluster: Cluster,
    /// `None` once it is removed.
    second: Option<Node>,
    second_ledger: SharedLedger,
    second_starts_ms: u64,
    scene: Arc<Scene>,
    random: Random,
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut life = Life::new(plan.seed);
    let mean_ms = [4_000, 15_000][life.random.below(2) as usize];
    let damages = life.random.once_in(2);
    let mut nemesis = Nemesis::new(life.random.number(), mean_ms, damages, Classes::default());
    let ended = life.begin(plan.faults_ms).and_then(|()| {
        life.suffer(&mut nemesis, plan.faults_ms);
        life.check_lag()?;
        life.drain()?;
        life.finish()
    });
    let mut report = life.scene.report();
    report.problems.extend(ended.err());
    report.problems.append(&mut life.cluster.problems);
    let broken = lock(&life.cluster.ledger).take_problems();
    report.problems.extend(broken);
    let faults = nemesis.done.iter();
    let faults = faults.map(|(fault, times)| (format!("{fault:?}"), *times));
    let flipped = ("ChangedByte".to_owned(), life.cluster.network.garbled());
    report.faults.extend(faults.chain([flipped]));
    report.simulated_ms = life.cluster.now_ms;
    report.trace = life.cluster.network.trace();
    report
}

impl Life {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let settings = NodeSettings {
            segment_bytes: 16 << 10,
            disk_bytes: 192 << 20,
            ..NodeSettings::SMALL
        };
        let mut cluster = Cluster::new(settings, random.number());
        let second_ledger = SharedLedger::default();
        let shared = (&cluster.network, &second_ledger);
        let mut second = Node::new(SECOND, settings, shared, random.number());
        second.waits = false;
        let name_servers = cluster.nodes.iter().chain([&second]).map(Node::name_server);
        let name_servers = Vec::from_iter(name_servers);
        let lines = vec![
            format!("namesrvAddr={}", name_servers.join(";")),
            "messageDelayLevel=1s 1s 1s 2s 5s".to_owned(),
        ];
        second.lines = vec![
            format!("brokerName={}", NAMES[1]),
            format!("dLegerGroup={}", NAMES[1]),
            format!("dLegerPeers=n{SECOND}-{}", second.raft_address()),
        ];
        second.lines.extend(lines.iter().cloned());
        cluster.configure(lines);
        Self {
            scene: Arc::new(Scene::new(
                Arc::clone(&cluster.clients_net),
                [cluster.nodes[0].client_address(), second.client_address()],
                name_servers,
            )),
            cluster,
            second: Some(second),
            second_ledger,
            second_starts_ms: 0,
            random,
        }
    }

    fn step(&mut self) {
        self.cluster.step();
        let now_ms = self.cluster.now_ms;
        let leads = |node: &&Node| node.status().is_some_and(|it| it.role == RaftRole::Leader);
        if now_ms.is_multiple_of(100)
            && let Some(leader) = self.cluster.nodes.iter().find(leads)
        {
            self.scene.facts().names[0].address = leader.client_address();
        }
        let Some(second) = &mut self.second else {
            return;
        };
        lock(&self.second_ledger).now_ms = now_ms;
        super::log::at(now_ms, SECOND.into());
        if !second.is_up() && now_ms >= self.second_starts_ms {
            second.start();
        }
        if let Some(end) = second.run(STEP_MS) {
            let problem = format!("V6: the second name ended at {now_ms} ms: {}", end.reason);
            self.cluster.problems.push(problem);
        }
    }

    /// Advances time until `done`, which is asked every second, or by `most_ms`; returns whether it was done.
    fn step_until(&mut self, most_ms: u64, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end_ms = self.cluster.now_ms + most_ms;
        while !done(self) {
            if self.cluster.now_ms >= end_ms {
                return false;
            }
            (0..1_000 / STEP_MS).for_each(|_| self.step());
        }
        true
    }

    fn spawn<F>(&mut self, work: impl FnOnce(Arc<Scene>, Client, Random) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (scene, random) = (Arc::clone(&self.scene), Random::new(self.random.number()));
        let task = work(scene, self.scene.client(), random);
        self.cluster.with_clients(|| tokio::spawn(task));
    }

    /// Every group commits an offset in the only queue of the first name. From then on it is owed all messages.
    fn begin(&mut self, faults_ms: u64) -> Result<(), String> {
        self.spawn(|scene, client, _| staff::open(scene, client));
        if !self.step_until(START_MS, |life| life.scene.facts().is_producing) {
            return Err("V1: the topic and its groups cannot be created".into());
        }
        let second_after = Duration::from_millis(self.random.below(faults_ms / 2 + 1));
        self.spawn(|scene, client, random| {
            staff::administrate(scene, client, random, second_after)
        });
        self.spawn(ordered::administrate);
        self.spawn(ordered::produce);
        self.spawn(ordered::consume);
        for name in 0..NAMES.len() {
            self.spawn(|scene, client, random| staff::produce(scene, client, random, name));
            self.spawn(|scene, client, _| consumer::read_dead_letters(scene, client, name));
            for group in 0..GROUPS {
                self.spawn(|scene, client, random| {
                    consumer::consume(scene, client, random, (group, name))
                });
            }
        }
        Ok(())
    }

    fn suffer(&mut self, nemesis: &mut Nemesis, ms: u64) {
        let one_in = [100, 1_000][self.random.below(2) as usize];
        self.cluster.network.garble(Some((RAFT_PORT, one_in)));
        for _ in 0..ms / STEP_MS {
            nemesis.act(&mut self.cluster);
            if self.random.once_in(CRASH_MS / STEP_MS)
                && let Some(second) = self.second.as_mut().filter(|node| node.is_up())
            {
                second.kill(End::PowerCut(Crash::Lost));
                self.second_starts_ms = self.cluster.now_ms + self.random.below(10_000);
            }
            self.step();
        }
        self.cluster.network.garble(None);
        self.cluster.heal();
        self.cluster.nodes.iter().for_each(|node| node.set_clock(0));
    }

    /// Returns what RocketMQ's tools show as the lag of a group under a broker name.
    fn lag(&mut self, group: usize, name: usize) -> Result<u64, String> {
        let (scene, client) = (Arc::clone(&self.scene), self.scene.client());
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        self.spawn(|_, _, _| async move {
            // The life may have given up.
            let _ = sender.send(staff::lag(&scene, client, (group, name)).await);
        });
        let mut lag = None;
        self.step_until(START_MS, |_| {
            lag = receiver.try_recv().ok();
            lag.is_some()
        });
        lag.ok_or_else(|| format!("D2: {} tells no lag of group {group}", NAMES[name]))
    }

    /// Stops all clients, and checks that no group that is owed a message has a lag of 0.
    fn check_lag(&mut self) -> Result<(), String> {
        self.scene.facts().is_producing = false;
        self.scene.facts().modes = [Mode::Stopped; GROUPS];
        self.step_until(SETTLED_MS, |_| false);
        for (group, name) in (0..GROUPS).flat_map(|group| [(group, 0), (group, 1)]) {
            let lag = self.lag(group, name)?;
            let owed = self
                .scene
                .owed(|owed| (owed.group, owed.name) == (group, name));
            if let (0, Some(owed)) = (lag, owed) {
                return Err(format!("D2: the lag is 0, but {owed}"));
            }
        }
        Ok(())
    }

    /// Drains the second name while the groups come back one by one, and removes it once it says that it may go.
    fn drain(&mut self) -> Result<(), String> {
        for group in 0..GROUPS {
            self.spawn(|scene, mut client, mut random| async move {
                tokio::time::sleep(Duration::from_millis(random.below(ABSENT_MS))).await;
                scene.facts().modes[group] = Mode::working(&mut random);
                staff::delete_neighbour(&scene, &mut client, group).await;
            });
        }
        let second = self.second.as_ref().expect("it is removed below");
        second.administrate(|admin| async move {
            let notice = Some(Duration::from_secs(1));
            admin.set_drain(notice).await.expect("it has no faults");
        });
        let admin = second.admin().ok_or("V1: the second name is down")?;
        let is_drained = |_: &mut Self| admin.drain().is_some_and(|drain| drain.drained);
        if !self.step_until(DELIVERED_MS, is_drained) {
            let (drain, modes) = (admin.drain(), self.scene.facts().modes);
            return Err(format!("D3: the drain does not end: {drain:?}, {modes:?}"));
        }
        drop(admin);
        let removed = self.second.take();
        removed
            .into_iter()
            .for_each(|mut node| node.kill(End::Killed));
        let owed = self.scene.owed(|owed| owed.name == 1);
        owed.map_or(Ok(()), |owed| Err(format!("D3: it is drained, but {owed}")))
    }

    /// Checks that everything arrives, and that no lag is left then.
    fn finish(&mut self) -> Result<(), String> {
        self.step_until(DELIVERED_MS, |life| life.scene.owed(|_| true).is_none());
        if let Some(owed) = self.scene.owed(|_| true) {
            return Err(format!("D1: {owed}"));
        }
        if !self.step_until(DELIVERED_MS, |life| life.scene.facts().ordered.has_all()) {
            return Err(format!(
                "D5: not all have arrived: {:?}",
                self.scene.facts().ordered
            ));
        }
        for group in 0..GROUPS {
            if !self.step_until(DELIVERED_MS, |life| life.lag(group, 0) == Ok(0)) {
                return Err(format!("D4: group {group} has everything, but a lag"));
            }
        }
        Ok(())
    }
}

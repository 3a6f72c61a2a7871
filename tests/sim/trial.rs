//! One simulated run: a cluster goes through faults, recovers, and every promise is checked. One seed decides
//! everything.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use raftmq_config::{BrokerRole, FlushDiskType};

use super::{
    archive::{Archiving, Archivist},
    bucket::SimBucket,
    classes::{Class, Classes},
    cluster::Cluster,
    cost,
    drain::{catch_up, drain},
    history::{Outcome, Send},
    master_slave,
    membership::Membership,
    nemesis::Nemesis,
    node::{End, Node, NodeSettings, lock},
    oracle,
    random::Random,
    replicas,
    scenario::{self, Stage},
    workload::{Load, PROBES_FROM, Workload},
};

/// Time limit until a cluster is fully available after all faults have ended. Machines start within 3.2 s; a broken
/// connection is detected within 3 s; an election takes less than a second. Unit: ms.
const RECOVERY_MS: u64 = 15_000;
/// The same in master-slave mode: a master that starts first asks whether it has been replaced, and a slave looks for
/// its master once a second. Unit: ms.
const MASTER_RECOVERY_MS: u64 = 30_000;
/// Time limit for replicas to catch up with the leader when no client sends. Unit: ms.
const CATCH_UP_MS: u64 = 20_000;
/// Time limit until a new node has caught up and votes. Unit: ms.
const COMPLETE_MS: u64 = 60_000;
/// Time limit for reading all queues. Unit: ms.
const DRAIN_MS: u64 = 600_000;
/// Time after which restarted nodes have scrubbed their logs, and repaired them where damaged. Unit: ms.
const SCRUB_MS: u64 = 20_000;
/// Time limit for clients to finish their current operation. Unit: ms.
const CLIENTS_END_MS: u64 = 10_000;
/// Interval between two rests, in which all faults end: the minimum, and a random part on top. Unit: ms.
const ROUND_MS: (u64, u64) = (60_000, 240_000);
/// How long a joint membership may last without faults. Unit: ms.
const JOINT_MS: u64 = 10_000;
/// How far the clocks are advanced to deliver all delayed messages: more than the clocks jump, plus the longest delay
/// or invisible time. Unit: ms.
const TIMERS_OVER_MS: i64 = 2_000_000;
/// Size of the parts of a snapshot that should have many. Unit: bytes.
const PART_BYTES: usize = 256;
/// Separates the random numbers of rests from all others.
const SALT: u64 = 0x4e57;
/// The same for clients whose messages are delivered later.
const DEFERRED_SALT: u64 = 0xdefe_44ed;
/// The same for clients that pop.
const POP_SALT: u64 = 0x9090;
/// The same for the archive.
const ARCHIVE_SALT: u64 = 0xa2c4_17e0;
/// Size of a disk. Unit: bytes.
const DISK_BYTES: u64 = 192 << 20;
/// Duration of faults for which one such disk is given if nothing is deleted. Seed 126 filled one in 1,627 s. Unit: ms.
const DISK_LASTS_MS: u64 = 900_000;
/// Size of a disk that also keeps the data of former masters. Unit: bytes.
const MASTER_DISK_BYTES: u64 = 768 << 20;

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Decides everything.
    pub seed: u64,
    /// Duration of the faults. Unit: ms.
    pub faults_ms: u64,
    /// Optional classes of faults.
    pub classes: Classes,
    /// `brokerRole` of the master in master-slave mode; `None` if all brokers vote.
    pub master: Option<BrokerRole>,
}

/// The result of a run.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Simulated time. Unit: ms.
    pub simulated_ms: u64,
    /// Operations of clients.
    pub operations: usize,
    /// Messages of producers that were acknowledged.
    pub acknowledged: usize,
    /// Messages that were popped.
    pub popped: usize,
    /// Timer messages and transactions with a known outcome.
    pub deferred: usize,
    /// Faults by kind.
    pub faults: BTreeMap<String, u64>,
    /// Faults and checks of the archive, by kind.
    pub archive: BTreeMap<String, u64>,
    /// Processes that exited by themselves, by reason.
    pub ends: BTreeMap<String, u64>,
    /// Requested membership changes.
    pub membership_changes: u64,
    /// Guards whose end was checked.
    pub guards_ended: u64,
    /// Time from the last fault until the cluster was fully available. Unit: ms.
    pub recovered_ms: u64,
    /// Checksum of everything that went over the network, with its time: the same for equal runs.
    pub trace: (u64, u64),
    /// Most memory allocated by one turn of a task. Unit: bytes.
    pub turn_bytes: usize,
    /// Broken promises.
    pub problems: Vec<String>,
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut trial = Trial::new(plan);
    let alive = trial.suffer(plan.faults_ms) && trial.recover();
    if alive {
        trial.with_archive(Archivist::check_all);
        trial.settle();
        trial.with_archive(Archivist::check_end);
        trial.compare();
    } else {
        trial.end_clients();
        trial.judge();
    }
    trial.report()
}

/// Plays one scenario in a small cluster in master-slave mode, without other faults.
pub fn play(scenario: master_slave::Scenario, master: BrokerRole, seed: u64) -> Report {
    let mut trial = Trial::new(Plan {
        seed,
        faults_ms: 0,
        classes: Classes::default(),
        master: Some(master),
    });
    let workload = Arc::clone(&trial.workload);
    let has_topic = |_: &mut Cluster| workload.queues() > 0;
    trial.cluster.step_until(MASTER_RECOVERY_MS, has_topic);
    let played = trial.is_well("the start");
    let played = played.and_then(|()| trial.play_with_master(scenario, master));
    if let Err(problem) = played
        && !problem.is_empty()
    {
        trial.fail(problem);
    }
    trial.end_clients();
    trial.drain();
    trial.judge();
    trial.compare();
    trial.report()
}

struct Trial {
    cluster: Cluster,
    workload: Arc<Workload>,
    nemesis: Nemesis,
    archivist: Option<Archivist>,
    /// Whether a check of the archive has failed: later ones would only repeat that.
    archive_failed: bool,
    classes: Classes,
    random: Random,
    settings: NodeSettings,
    damages: bool,
    report: Report,
}

impl Trial {
    fn new(plan: Plan) -> Self {
        let mut random = Random::new(plan.seed);
        let mut classes = plan.classes.of_life(plan.seed);
        if plan.master.is_some() {
            classes = classes.of_slaves();
        }
        let is_async = classes.has(Class::Async);
        let settings = settings(&plan, classes, &mut random);
        let load = load(&plan, classes, &settings, &mut random);
        let mean_ms = [1_500, 4_000, 15_000][random.below(3) as usize];
        let mut cluster = Cluster::new(settings, random.number());
        cluster.returns = classes.has(Class::Returns);
        cluster.misses = classes.has(Class::Resumed);
        let mut own = Random::new(plan.seed ^ SALT);
        cluster.membership.drops = classes
            .has(Class::DroppedChanges)
            .then(|| Random::new(own.number()));
        let (brokers, leaders) = (Arc::clone(&cluster.brokers), Arc::clone(&cluster.leaders));
        let workload = Workload::new(brokers, leaders, load);
        workload.history().deletes = settings.deletes;
        workload.history().forks = plan.master.is_some();
        let net = Arc::clone(&cluster.clients_net);
        cluster.with_clients(|| workload.start(&net, random.number()));
        let damages = random.once_in(2) && !is_async && plan.master.is_none();
        let mut nemesis = Nemesis::new(random.number(), mean_ms, damages, classes);
        nemesis.elects = plan.master.is_none();
        let archivist = classes.has(Class::Archive).then(|| {
            let mut random = Random::new(plan.seed ^ ARCHIVE_SALT);
            let archiving = Archiving {
                bucket: SimBucket::new(random.number()),
                interval_ms: [500, 1_000, 2_000][random.below(3) as usize],
            };
            Archivist::new(&mut cluster, archiving, random.number())
        });
        Self {
            archivist,
            archive_failed: false,
            cluster,
            workload,
            nemesis,
            classes,
            random: own,
            settings,
            damages,
            report: Report::default(),
        }
    }

    /// Injects faults for this time, with rests; returns false when the cluster did not recover.
    fn suffer(&mut self, ms: u64) -> bool {
        let end = self.cluster.now_ms + ms;
        let mut rest_ms = self.next_rest_ms();
        while self.cluster.now_ms < end {
            if self.cluster.now_ms >= rest_ms {
                if self.workload.queues() > 0 && !self.rest() {
                    return false;
                }
                rest_ms = self.next_rest_ms();
            }
            self.nemesis.act(&mut self.cluster);
            self.with_archive(|archivist, cluster| archivist.act(cluster));
            self.cluster.step();
        }
        true
    }

    /// Lets the archivist work, if this life has one.
    fn with_archive(
        &mut self,
        work: impl FnOnce(&mut Archivist, &mut Cluster) -> Result<(), String>,
    ) {
        if let Some(archivist) = self.archivist.as_mut().filter(|_| !self.archive_failed)
            && let Err(problem) = work(archivist, &mut self.cluster)
        {
            archivist.bucket.heal();
            self.archive_failed = true;
            self.fail(format!("{problem} (at {} ms)", self.cluster.now_ms));
        }
    }

    fn next_rest_ms(&mut self) -> u64 {
        self.cluster.now_ms + ROUND_MS.0 + self.random.below(ROUND_MS.1 - ROUND_MS.0)
    }

    /// Ends all faults and checks that the cluster recovers; then plays a fault that is tolerated only alone, and
    /// checks again.
    fn rest(&mut self) -> bool {
        let played = match self.is_well("faults") {
            Ok(()) => self.play(),
            Err(problem) => Err(problem),
        };
        if played.is_ok() {
            // Until now the bucket has kept its trouble, so masters are also replaced while their archive lags.
            self.with_archive(Archivist::check);
        }
        self.nemesis.rest(&self.cluster);
        let Err(problem) = played else {
            return true;
        };
        if !problem.is_empty() {
            self.fail(problem);
        }
        false
    }

    /// Checks V1 and V4, that all nodes have caught up (V7), and that no membership change is half done (V8).
    fn is_well(&mut self, after: &str) -> Result<(), String> {
        if !self.recover() {
            self.fail(format!("V1: that was after {after}"));
            // The problem has been reported already.
            return Err(String::new());
        }
        scenario::catch_up(&mut self.cluster)
            .map_err(|problem| format!("V7: after {after}: {problem}"))?;
        let flat = |cluster: &mut Cluster| !lock(&cluster.ledger).is_joint();
        if self.cluster.step_until(JOINT_MS, flat) {
            return Ok(());
        }
        Err(format!(
            "V8: after {after} a change of the membership stays half done for {JOINT_MS} ms"
        ))
    }

    fn play(&mut self) -> Result<(), String> {
        if let Some(master) = self.settings.master {
            let all = master_slave::Scenario::ALL;
            let chosen = all[self.random.below(all.len() as u64) as usize];
            return self.play_with_master(chosen, master);
        }
        let possible = scenario::possible(self.classes, self.settings.deletes, self.damages);
        if possible.is_empty() || self.cluster.nodes.len() != 3 {
            return Ok(());
        }
        let chosen = possible[self.random.below(possible.len() as u64) as usize];
        let mut stage = Stage {
            cluster: &mut self.cluster,
            workload: &self.workload,
            random: &mut self.random,
            damages: self.damages,
        };
        let played = stage.play(chosen);
        if played.map_err(|problem| format!("V9: {chosen:?}: {problem}"))? {
            *self.report.faults.entry(format!("{chosen:?}")).or_default() += 1;
        }
        self.is_well(&format!("{chosen:?}"))
    }

    /// Plays an operator action on a master and its slaves.
    fn play_with_master(
        &mut self,
        scenario: master_slave::Scenario,
        role: BrokerRole,
    ) -> Result<(), String> {
        let mut stage = master_slave::Stage {
            cluster: &mut self.cluster,
            workload: &self.workload,
            random: &mut self.random,
            role,
        };
        let played = stage.play(scenario);
        if played.map_err(|problem| format!("V9: {scenario:?}: {problem}"))? {
            *self
                .report
                .faults
                .entry(format!("{scenario:?}"))
                .or_default() += 1;
        }
        self.is_well(&format!("{scenario:?}"))
    }

    fn fail(&mut self, problem: String) {
        self.report.problems.push(problem);
    }

    /// Ends all faults and waits until a message can be sent through every replica.
    fn recover(&mut self) -> bool {
        let begin = self.cluster.now_ms;
        let most_ms = match self.cluster.has_master() {
            true => MASTER_RECOVERY_MS,
            false => RECOVERY_MS,
        };
        self.cluster.heal();
        let nodes = self.cluster.nodes.iter();
        let nodes: Vec<_> = nodes.map(|node| (node.id, node.client_address())).collect();
        for (id, broker) in nodes {
            // A node that leaves the group meanwhile need not accept messages.
            while self.cluster.nodes.iter().any(|node| node.id == id) {
                let left = (begin + most_ms).saturating_sub(self.cluster.now_ms);
                let (net, target) = (Arc::clone(&self.cluster.clients_net), broker.clone());
                let work = Arc::clone(&self.workload);
                let sent = async move { work.probe(net, &target).await };
                match self.cluster.await_client(left, sent) {
                    Some(true) => break,
                    Some(false) if left > 0 => {}
                    _ if self.cluster.leaving.contains(&id) => break,
                    _ => {
                        let ends = &self.cluster.ends;
                        let last = ends.iter().rev().take(3).collect::<Vec<_>>();
                        self.fail(format!(
                            "V1: nothing can be sent through {broker} {most_ms} ms after the \
                             last fault; last ends: {last:?}"
                        ));
                        return false;
                    }
                }
            }
        }
        let took_ms = self.cluster.now_ms - begin;
        self.report.recovered_ms = self.report.recovered_ms.max(took_ms);
        let end = self.cluster.now_ms + COMPLETE_MS;
        while !Membership::is_complete(&self.cluster) || !self.cluster.leaving.is_empty() {
            if self.cluster.now_ms > end {
                self.fail(format!(
                    "V4: the group is not complete after {COMPLETE_MS} ms"
                ));
                return false;
            }
            self.cluster.step();
        }
        true
    }

    /// Stops the clients and reads all queues from every replica, after a restart that detects damage.
    fn settle(&mut self) {
        for node in &mut self.cluster.nodes {
            node.kill(End::Killed);
        }
        self.cluster.heal();
        // An acknowledgement in flight while the clocks are changed would be too late.
        self.end_clients();
        // A leader whose clock was ahead has scheduled messages for times that have not come yet.
        for node in &self.cluster.nodes {
            node.set_clock(TIMERS_OVER_MS);
        }
        self.cluster.step_until(SCRUB_MS, |_| false);
        self.pop_rest();
        self.drain();
        self.rebuild();
        self.judge();
    }

    /// Lets every replica rebuild its consume queue from the log, and reads all queues again.
    fn rebuild(&mut self) {
        if self.workload.history().deletes {
            // The beginning of the log has been deleted.
            return;
        }
        for node in &mut self.cluster.nodes {
            node.kill(End::Killed);
            let queue = Node::consume_queue();
            node.edit_files(|files| files.retain(|(path, _)| path.parent() != Some(&queue)));
        }
        self.cluster.heal();
        self.drain();
    }

    /// Lets the clients finish and record their pending requests: these may be stored, and seen.
    fn end_clients(&mut self) {
        self.workload.stop();
        self.cluster.step_until(CLIENTS_END_MS, |_| false);
    }

    /// Lets the group that pops receive everything that it has not acknowledged.
    fn pop_rest(&mut self) {
        let net = Arc::clone(&self.cluster.clients_net);
        let work = Arc::clone(&self.workload);
        let broker = self.cluster.nodes[0].client_address();
        let popped = async move { work.pop_rest(net, &broker).await };
        if self.cluster.await_client(DRAIN_MS, popped).is_none() {
            self.fail(format!("V3: popping does not end within {DRAIN_MS} ms"));
        }
    }

    fn judge(&mut self) {
        let problems = oracle::judge(&self.workload.history());
        self.report.problems.extend(problems);
    }

    fn drain(&mut self) {
        let queues = self.workload.queues() as u32;
        let brokers: Vec<String> = self
            .cluster
            .nodes
            .iter()
            .map(|node| node.client_address())
            .collect();
        let net = Arc::clone(&self.cluster.clients_net);
        let ends = self.cluster.await_client(CATCH_UP_MS + 10_000, {
            let brokers = brokers.clone();
            async move { catch_up(net, brokers, queues, (CATCH_UP_MS / 100) as u32).await }
        });
        let Some(Some(ends)) = ends else {
            self.fail(format!("V2: replicas differ after {CATCH_UP_MS} ms"));
            return;
        };
        for broker in brokers {
            let net = Arc::clone(&self.cluster.clients_net);
            let ends = ends.clone();
            let target = broker.clone();
            let drained = self
                .cluster
                .await_client(DRAIN_MS, async move { drain(net, &target, &ends).await });
            match drained {
                Some(Ok(drain)) => self.workload.history().drains.push(drain),
                Some(Err(problem)) => self.fail(format!("V3: {broker}: {problem}")),
                None => self.fail(format!("V3: {broker} is not read to the end")),
            }
        }
    }

    /// Stops all nodes and compares their disks.
    fn compare(&mut self) {
        for node in &mut self.cluster.nodes {
            node.kill(End::Killed);
        }
        let problems = replicas::check(&self.cluster.nodes);
        self.report.problems.extend(problems);
    }

    fn report(mut self) -> Report {
        let mut report = self.report;
        let history = self.workload.history();
        report.simulated_ms = self.cluster.now_ms;
        report.operations = history.operations();
        let of_producers = history.sends.iter().filter(|send| send.id < PROBES_FROM);
        let done = |send: &&Send| matches!(send.outcome, Outcome::Done(_));
        report.acknowledged = of_producers.filter(done).count();
        let known = |outcome| outcome != Outcome::Unknown;
        let deferred = history.deferred.iter();
        report.popped = history.deliveries.len();
        report.deferred = deferred.filter(|deferred| known(deferred.outcome)).count();
        drop(history);
        for (fault, times) in std::mem::take(&mut self.nemesis.done) {
            report.faults.insert(format!("{fault:?}"), times);
        }
        let dropped = self.workload.dropped.load(Ordering::Relaxed);
        for (what, times) in [
            ("DroppedRequest", dropped),
            ("DroppedMembershipChange", self.cluster.membership.dropped),
        ] {
            if times > 0 {
                report.faults.insert(what.to_owned(), times);
            }
        }
        for (_, _, reason) in &self.cluster.ends {
            *report.ends.entry(reason.clone()).or_default() += 1;
        }
        report.membership_changes = self.cluster.membership.changes;
        report
            .problems
            .append(&mut self.cluster.membership.problems);
        report.problems.append(&mut self.cluster.problems);
        let mut ledger = lock(&self.cluster.ledger);
        report.problems.append(&mut ledger.take_problems());
        report.guards_ended = ledger.guards_ended;
        drop(ledger);
        let (found, most) = cost::take_found();
        report.problems.extend(found);
        report.turn_bytes = most;
        report.trace = self.cluster.network.trace();
        if let Some(archivist) = self.archivist {
            report.trace.0 ^= u64::from(archivist.bucket.trace());
            report.archive = archivist.done;
        }
        report
    }
}

/// Chooses the settings of the nodes.
fn settings(plan: &Plan, classes: Classes, random: &mut Random) -> NodeSettings {
    let flush = match classes.has(Class::Async) {
        true => FlushDiskType::AsyncFlush,
        false => FlushDiskType::SyncFlush,
    };
    let segment_bytes = [16, 64, 512][random.below(3) as usize] << 10;
    let deletes = random.once_in(2);
    let disk_bytes = match plan.master {
        Some(_) => MASTER_DISK_BYTES,
        None if deletes => DISK_BYTES,
        None => DISK_BYTES * plan.faults_ms.div_ceil(DISK_LASTS_MS).max(1),
    };
    NodeSettings {
        nodes: 3,
        segment_bytes,
        flush,
        deletes,
        disk_bytes,
        formed: classes.has(Class::Formed),
        part_bytes: classes.has(Class::Parts).then_some(PART_BYTES),
        master: plan.master,
    }
}

/// Chooses the load of the clients.
fn load(plan: &Plan, classes: Classes, settings: &NodeSettings, random: &mut Random) -> Load {
    let load = Load {
        producers: 1 + random.below(6),
        pullers: 1 + random.below(2),
        pause_ms: [50, 200, 800][random.below(3) as usize],
        deletes: settings.deletes,
        drops: classes.has(Class::Drops),
        // Not drawn from the shared generator, so that everything else stays the same for a seed.
        deferrers: Random::new(plan.seed ^ DEFERRED_SALT).below(3),
        poppers: Random::new(plan.seed ^ POP_SALT).below(4),
    };
    match plan.master {
        None => load,
        // Each slave that starts over copies the whole log, and keeps its old data.
        Some(_) => Load {
            producers: load.producers.min(3),
            pause_ms: load.pause_ms.max(200),
            poppers: 0,
            ..load
        },
    }
}

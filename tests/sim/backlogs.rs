//! A life in which bursts fill the disks with unconsumed messages, of which none may be lost.
//!
//! The seed chooses equal or unequal disks. Other programs write files to them, and the group suffers the usual faults.
//! With an odd seed, every message has expired as soon as it is stored, as if days had passed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::message::views;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, request};
use raftmq_store::Disk as _;
use tokio::time::sleep;

use super::classes::Classes;
use super::client::Client;
use super::cluster::{Cluster, STEP_MS};
use super::nemesis::Nemesis;
use super::node::{Node, NodeSettings, lock};
use super::purges::Purges;
use super::random::Random;
use super::retention::add_group;
use super::trial::{Plan, Report};

/// Filled once and never consumed; consumed slowly, and now and then wholly; consumed at once; reached through timers and
/// transactions; the retries of the group.
const TOPICS: [&str; 5] = ["Stopped", "Burst", "Busy", "Later", "%RETRY%readers"];
const STOPPED: usize = 0;
const BURST: usize = 1;
const BUSY: usize = 2;
const LATER: usize = 3;
const RETRIES: usize = 4;
const GROUP: &str = "readers";
/// The sizes of the disks, by the id of their machine. Unit: bytes.
const DISKS: [[u64; 3]; 3] = [
    [8 << 20; 3],
    [6 << 20, 10 << 20, 10 << 20],
    [6 << 20, 8 << 20, 12 << 20],
];
/// What an administrator gives all members when unequal disks have stopped the group. Unit: bytes.
const ENLARGED_BYTES: u64 = 16 << 20;
/// Each segment has files of a fixed size beside it. With smaller segments, those would take the room for the copies.
const SEGMENT_BYTES: u64 = 256 << 10;
/// The reserve for checkpoints takes a sixteenth of such a small volume, so the thresholds are lower by that much.
const SETTINGS: [&str; 5] = [
    "cleanFileForciblyEnable=true",
    "maxMessageSize=65536",
    "diskMaxUsedSpaceRatio=69",
    "diskSpaceCleanForciblyRatio=79",
    "diskSpaceWarningLevelRatio=84",
];
const BODY_BYTES: usize = 32 << 10;
/// More messages than a disk holds.
const DISKFUL: usize = 300;
/// The words with which a send is refused for a backlog.
const FOR_A_BACKLOG: &str = "no room for this message";
/// The file of another program.
const FILLER: &str = "/filler";
/// A life is this many times as long as others, so that its logs turn over.
const LONGER: u64 = 5;
/// Time limit for the first messages, and for each step at the end. Unit: ms.
const SOON_MS: u64 = 600_000;
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct Facts {
    is_producing: bool,
    /// By topic: the offset after the last acknowledged message, and the highest offset that the group has tried to commit.
    ends: [u64; TOPICS.len()],
    consumed: [u64; TOPICS.len()],
    /// By topic, how many sends were refused for a backlog.
    refusals: [u64; TOPICS.len()],
    /// The topic and the id of each acknowledged timer, half message and retry that has not been seen in that topic.
    awaited: BTreeSet<(usize, u64)>,
    /// By id, the request that commits a half message.
    commits: BTreeMap<u64, RemotingCommand>,
    acknowledged: usize,
    pulls: usize,
    problems: Vec<String>,
}

/// A client that turns to any broker.
struct User {
    client: Client,
    brokers: Arc<Mutex<Vec<String>>>,
    facts: Arc<Mutex<Facts>>,
    random: Random,
}

fn number(answer: &RemotingCommand, field: &str) -> Option<u64> {
    answer.ext_fields.get(field)?.parse().ok()
}

fn in_queue(code: RequestCode, topic: usize) -> RemotingCommand {
    let request = RemotingCommand::request(code).with_ext("consumerGroup", GROUP);
    request
        .with_ext("topic", TOPICS[topic])
        .with_ext("queueId", 0)
}

fn commit(topic: usize, offset: u64) -> RemotingCommand {
    in_queue(RequestCode::UPDATE_CONSUMER_OFFSET, topic).with_ext("commitOffset", offset)
}

impl User {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().expect("a panic ends the simulation")
    }

    async fn call(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        let brokers = self
            .brokers
            .lock()
            .expect("a panic ends the simulation")
            .clone();
        let broker = &brokers[self.random.below(brokers.len() as u64) as usize];
        self.client.call(broker, request).await.ok()
    }

    async fn ask(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        let answer = self.call(request).await;
        answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0)
    }

    async fn send(&mut self, topic: usize) -> bool {
        let request = super::delivery::send((TOPICS[topic], 0), 0, vec![7; BODY_BYTES]);
        let answer = self.call(request).await;
        let remark = answer.as_ref().and_then(|answer| answer.remark.as_deref());
        self.facts().refusals[topic] +=
            u64::from(remark.is_some_and(|text| text.contains(FOR_A_BACKLOG)));
        let answer = answer.filter(|answer| answer.code == ResponseCode::SUCCESS.0);
        let Some(offset) = answer.and_then(|answer| number(&answer, "queueOffset")) else {
            sleep(PAUSE).await;
            return false;
        };
        let mut facts = self.facts();
        facts.ends[topic] = facts.ends[topic].max(offset + 1);
        facts.acknowledged += 1;
        true
    }

    /// About four segments a second, which is 128 MiB/s on the smallest volume that the manual allows.
    async fn pause(&mut self) {
        sleep(Duration::from_millis(self.random.below(60))).await;
    }

    async fn consume(&mut self, topic: usize, offset: u64) {
        self.facts().consumed[topic] = offset;
        while self.ask(commit(topic, offset)).await.is_none() {
            sleep(PAUSE).await;
        }
    }

    async fn open(mut self) {
        let topics = TOPICS.map(|topic| request::put_topic(&TopicConfig::new(topic, 1, 6), ""));
        let group = request::put_group(&SubscriptionGroupConfig::new(GROUP));
        let commits = (0..TOPICS.len()).map(|topic| commit(topic, 0));
        for request in Vec::from_iter(topics.into_iter().chain([group]).chain(commits)) {
            while self.ask(request.clone()).await.is_none() {
                sleep(PAUSE).await;
            }
        }
        for _ in 0..10 + self.random.below(90) {
            self.send(STOPPED).await;
        }
        self.facts().is_producing = true;
    }

    async fn burst(mut self) {
        while self.facts().is_producing {
            let topic = if self.random.once_in(3) { BUSY } else { BURST };
            for _ in 0..self.random.below(150) {
                let is_stored = self.send(topic).await;
                let (end, consumed) = {
                    let facts = self.facts();
                    (facts.ends[topic], facts.consumed[topic])
                };
                if is_stored && topic == BUSY {
                    self.consume(topic, end).await;
                } else if is_stored && self.random.once_in(5) {
                    self.consume(topic, end.min(consumed + 1)).await;
                }
                self.pause().await;
            }
            if self.random.once_in(12) {
                let end = self.facts().ends[BURST];
                self.consume(BURST, end).await;
            }
            sleep(Duration::from_millis(self.random.below(10_000))).await;
        }
    }

    async fn schedule(mut self) {
        for id in 0_u64.. {
            sleep(Duration::from_millis(self.random.below(6_000))).await;
            if !self.facts().is_producing {
                return;
            }
            self.begin_waiting(id).await;
            // Most transactions stay open until the end.
            let commit = self.facts().commits.get(&(id / 2)).cloned();
            if let Some(commit) = commit.filter(|_| self.random.once_in(4)) {
                self.ask(commit).await;
            }
        }
    }

    /// Stores a timer, a half message or a delayed retry.
    async fn begin_waiting(&mut self, id: u64) -> Option<()> {
        let (properties, topic) = match id % 3 {
            0 => ("TIMER_DELAY_SEC\u{1}90\u{2}", LATER),
            1 => ("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}p\u{2}", LATER),
            _ => ("", RETRIES),
        };
        let request = super::delivery::send((TOPICS[LATER], 0), 0, id.to_be_bytes().to_vec());
        let answer = self.ask(request.with_ext("i", properties)).await?;
        let message_id = answer.ext_fields.get("msgId")?;
        let address = u64::from_str_radix(&message_id[message_id.len() - 16..], 16).ok()?;
        if topic == RETRIES {
            let request = RemotingCommand::request(RequestCode::CONSUMER_SEND_MSG_BACK)
                .with_ext("group", GROUP)
                .with_ext("offset", address)
                .with_ext("delayLevel", 6);
            self.ask(request).await?;
        } else if id % 3 == 1 {
            let commit = RemotingCommand::request(RequestCode::END_TRANSACTION)
                .with_ext("producerGroup", "p")
                .with_ext("tranStateTableOffset", number(&answer, "queueOffset")?)
                .with_ext("commitLogOffset", address)
                .with_ext("commitOrRollback", 8)
                .with_ext("fromTransactionCheck", false)
                .with_ext("msgId", message_id);
            self.facts().commits.insert(id, commit);
        }
        self.facts().awaited.insert((topic, id));
        Some(())
    }

    /// Pulls from an offset, and returns where to go on.
    async fn pull(&mut self, topic: usize, offset: u64) -> Option<u64> {
        let request = in_queue(RequestCode::PULL_MESSAGE, topic).with_ext("queueOffset", offset);
        let request = request.with_ext("maxMsgNums", if topic >= LATER { 32 } else { 1 });
        let request = request.with_ext("sysFlag", 4).with_ext("subscription", "*");
        let answer = self.call(request).await?;
        let next = number(&answer, "nextBeginOffset").filter(|next| *next > offset)?;
        let mut facts = self.facts();
        facts.pulls += 1;
        if answer.code == ResponseCode::PULL_OFFSET_MOVED.0 && next > facts.consumed[topic] {
            let problem = format!(
                "F1: a consumer of {} is moved from {offset} to {next}",
                TOPICS[topic]
            );
            facts.problems.push(problem);
        }
        for view in views(&answer.body).flatten().filter(|_| topic >= LATER) {
            let id = view.body().first_chunk().map(|id| u64::from_be_bytes(*id));
            facts
                .awaited
                .retain(|one| (one.0, Some(one.1)) != (topic, id));
        }
        Some(next)
    }

    async fn keep_probing(mut self) {
        while self.facts().is_producing {
            sleep(Duration::from_millis(self.random.below(4_000))).await;
            let topic = self.random.below(2) as usize;
            let oldest = self.facts().consumed[topic];
            if oldest < self.facts().ends[topic] {
                self.pull(topic, oldest).await;
            }
        }
    }

    /// F2: a backlog grows until it is refused, and a neighbour then sends and consumes a disk's worth of messages.
    async fn overflow(mut self) {
        let before = self.facts().refusals[BURST];
        while self.facts().refusals[BURST] == before {
            self.send(BURST).await;
            self.pause().await;
        }
        let end = self.facts().ends[BUSY];
        let mut before = None;
        self.consume(BUSY, end).await;
        for _ in 0..DISKFUL {
            while !self.send(BUSY).await {}
            let end = self.facts().ends[BUSY];
            self.consume(BUSY, end).await;
            before.get_or_insert(self.facts().refusals[BUSY]);
            self.pause().await;
        }
        if before != Some(self.facts().refusals[BUSY]) {
            let problem = "F2: a topic whose consumers keep up is refused for a backlog";
            self.facts().problems.push(problem.to_owned());
        }
    }

    /// F3: consumes every message, and then sends to its topic again.
    async fn catch_up(mut self) {
        for topic in [STOPPED, BURST] {
            let mut offset = self.facts().consumed[topic];
            while offset < self.facts().ends[topic] {
                match self.pull(topic, offset).await {
                    Some(next) => offset = next,
                    None => sleep(10 * PAUSE).await,
                }
            }
            self.consume(topic, offset).await;
        }
        for topic in [STOPPED, BURST] {
            while !self.send(topic).await {}
        }
    }

    /// F4: commits the open transactions, and waits for them, the timers and the retries.
    async fn await_the_rest(mut self) {
        let commits = std::mem::take(&mut self.facts().commits);
        for topic in [LATER, RETRIES] {
            let mut offset = 0;
            while self.facts().awaited.iter().any(|one| one.0 == topic) {
                if let Some(next) = self.pull(topic, offset).await {
                    offset = next;
                    continue;
                }
                for (id, commit) in &commits {
                    if self.facts().awaited.contains(&(LATER, *id)) {
                        self.ask(commit.clone()).await;
                    }
                }
                sleep(10 * PAUSE).await;
            }
        }
    }
}

/// The cluster with what watches it.
struct Life {
    cluster: Cluster,
    disks: [u64; 3],
    facts: Arc<Mutex<Facts>>,
    purges: Purges,
    /// Whether unequal disks have stopped the group, and were enlarged.
    has_stalled: bool,
}

impl Life {
    fn new(seed: u64, cluster_seed: u64) -> Self {
        let settings = NodeSettings {
            segment_bytes: SEGMENT_BYTES,
            ..NodeSettings::SMALL
        };
        let mut life = Self {
            cluster: Cluster::new(settings, cluster_seed),
            disks: DISKS[(seed % 3) as usize],
            facts: Arc::default(),
            purges: Purges::default(),
            has_stalled: false,
        };
        lock(&life.cluster.ledger).keeps_payloads = true;
        for node in &life.cluster.nodes {
            node.disk()
                .set_quota(Some(life.disks[usize::from(node.id) % 3]));
        }
        let expires = (seed % 2 == 1).then_some("fileReservedTime=0");
        life.cluster.configure(
            SETTINGS
                .into_iter()
                .chain(expires)
                .map(str::to_owned)
                .collect(),
        );
        life
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().expect("a panic ends the simulation")
    }

    fn user(&self, random: &mut Random) -> User {
        User {
            client: Client::new(Arc::clone(&self.cluster.clients_net)),
            brokers: Arc::clone(&self.cluster.brokers),
            facts: Arc::clone(&self.facts),
            random: Random::new(random.number()),
        }
    }

    fn step(&mut self) {
        // The end of a fault gives a disk its usual size again.
        for node in self
            .cluster
            .nodes
            .iter()
            .filter(|node| node.full_since_ms.is_none())
        {
            node.disk()
                .set_quota(Some(self.disks[usize::from(node.id) % 3]));
        }
        self.cluster.step();
        self.purges.look(&self.cluster);
    }

    /// Whether the disks are unequal, and so many lack the room for a copy that the rest are no quorum. Such a group waits
    /// for space by design. A copy takes a segment, leaves one for older copies, and needs less than a third to work in.
    fn waits_for_space(&self) -> bool {
        let is_full = |node: &&Node| {
            let size = self.disks[usize::from(node.id) % 3];
            let checkpoint_reserve = size / 16;
            node.disk().used_bytes() + checkpoint_reserve + 3 * SEGMENT_BYTES > size
        };
        let nodes = &self.cluster.nodes;
        self.disks != [self.disks[0]; 3] && 2 * nodes.iter().filter(is_full).count() >= nodes.len()
    }

    /// Runs a client to its end, and reports a problem if that takes too long. A group that waits for space gets it.
    fn finish(&mut self, client: impl Future<Output = ()> + Send + 'static, problem: &str) {
        let task = self.cluster.with_clients(|| tokio::spawn(client));
        let mut deadline_ms = self.cluster.now_ms + SOON_MS;
        while !task.is_finished() && self.cluster.now_ms < deadline_ms {
            self.step();
            if self.cluster.now_ms >= deadline_ms && self.waits_for_space() {
                (self.disks, self.has_stalled) = ([ENLARGED_BYTES; 3], true);
                deadline_ms += SOON_MS;
            }
        }
        if !task.is_finished() {
            self.facts().problems.push(problem.to_owned());
            task.abort();
        }
    }

    /// Lets another program take half of what is free on a disk, or deletes its file.
    fn crowd(&self, at: usize, takes: bool) {
        let (node, path) = (&self.cluster.nodes[at], Path::new(FILLER));
        let _ = node.disk().remove(path);
        let free = self.disks[usize::from(node.id) % 3].saturating_sub(node.disk().used_bytes());
        if takes
            && node.full_since_ms.is_none()
            && let Ok(file) = node.disk().create(path)
        {
            let _ = file.write_all_at(&[1], free / 2);
        }
    }
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut random = Random::new(plan.seed);
    let mut life = Life::new(plan.seed, random.number());
    let mut nemesis = Nemesis::new(random.number(), 10_000, false, Classes::default());
    // A member that is crowded out and a disk that is lost for good can leave no quorum.
    nemesis.elects = false;
    let [opener, producer, scheduler, prober, flooder, reader, waiter] =
        std::array::from_fn(|_| life.user(&mut random));
    life.finish(opener.open(), "V1: the topics cannot be created");
    let producing = life.cluster.with_clients(|| {
        tokio::spawn(scheduler.schedule());
        tokio::spawn(prober.keep_probing());
        tokio::spawn(producer.burst())
    });
    for _ in 0..LONGER * plan.faults_ms / STEP_MS {
        nemesis.act(&mut life.cluster);
        if random.once_in(20_000 / STEP_MS) {
            let at = random.below(life.cluster.nodes.len() as u64) as usize;
            life.crowd(at, random.once_in(2));
        }
        life.step();
    }
    life.facts().is_producing = false;
    life.cluster.heal();
    for at in 0..life.cluster.nodes.len() {
        life.cluster.nodes[at].set_clock(0);
        life.crowd(at, false);
    }
    life.finish(
        async { drop(producing.await) },
        "F2: offsets cannot be committed",
    );
    life.finish(
        flooder.overflow(),
        "F2: a backlog is never refused, or stops the other topics",
    );
    life.finish(
        reader.catch_up(),
        "F3: a backlog cannot be read, or sends stay refused after that",
    );
    // A batch of timers is delivered only if it would fit at its largest.
    life.disks = [256 << 20; 3];
    life.finish(
        waiter.await_the_rest(),
        "F4: timers, transactions or retries are not delivered",
    );
    let mut facts = std::mem::take(&mut *life.facts());
    facts.problems.dedup();
    let mut report = Report {
        acknowledged: facts.acknowledged,
        operations: facts.pulls,
        problems: facts.problems,
        ..Report::default()
    };
    add_group(&mut report, &mut life.cluster, &nemesis, life.purges);
    let stalls = u64::from(life.has_stalled);
    report.faults.insert("WaitedForSpace".to_owned(), stalls);
    report
        .faults
        .insert("RefusedForBacklog".to_owned(), facts.refusals.iter().sum());
    report
}

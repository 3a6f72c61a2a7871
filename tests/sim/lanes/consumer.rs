//! The consumers of a base and of its lanes, which pull, pop or use gRPC. As RocketMQ's do, they keep their positions in memory, commit
//! them now and then, and begin at the end of a queue in which their group has no offset.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raftmq_proto::v2::Code;
use raftmq_remoting::message::{MessageView, views};
use raftmq_remoting::pop::ReceiptHandle;
use raftmq_remoting::properties::PROPERTY_POP_CK;
use raftmq_remoting::sys_flag::{PULL_SUBSCRIPTION, PULL_SUSPEND};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, name};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::app::{App, QUEUES};
use super::dues::Place;
use crate::sim::client::Client;
use crate::sim::delivery::{about, commit, number};
use crate::sim::history::MessageId;
use crate::sim::names::world::NAMES;
use crate::sim::random::Random;
use crate::sim::receipts::sdk::Sdk;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
const COMMIT_INTERVAL: Duration = Duration::from_secs(3);
const ERROR_PAUSE: Duration = Duration::from_secs(1);
const SUSPEND_MS: u64 = 2_000;
const INVISIBLE_MS: u64 = 4_000;
const BATCH: usize = 8;
/// Retries of a pulled message before it is a dead letter.
const RETRIES_MAX: u32 = 2;
/// One in this many readers sends half of its pulls to a broker that it has chosen, as after a suggestion.
const STRAYS_ONE_IN: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It fails at a message only once, so all its dead letters come from lanes.
    Base,
    Canary(usize),
    /// A group of its own, which tells the oracle what is stored as retries and dead letters of the base.
    Witness,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Pull,
    Pop,
    /// The simple consumer of the gRPC SDK. Its subscription is announced as that of the others.
    Grpc,
}

impl Way {
    pub(super) fn any(random: &mut Random) -> Self {
        [Self::Pull, Self::Pull, Self::Pop, Self::Grpc][random.below(4) as usize]
    }
}

struct Member {
    app: Arc<App>,
    role: Role,
    group: String,
    /// It fails at one in this many messages; 0 for none.
    fails_one_in: AtomicU64,
}

/// The only member of a group. It crashes when it is dropped.
pub(super) struct Consumer {
    member: Arc<Member>,
    _tasks: JoinSet<()>,
}

impl Consumer {
    pub(super) fn start(app: &Arc<App>, role: Role, way: Way, random: &mut Random) -> Self {
        let group = match role {
            Role::Base => app.base.clone(),
            Role::Canary(lane) => app.lane(lane),
            Role::Witness => format!("witness-{}", app.base),
        };
        let own = (0..QUEUES).map(|id| (app.topic.clone(), id));
        let queues = match (role, way) {
            (Role::Witness, _) => Vec::from_iter(
                [name::retry_topic, name::dlq_topic].map(|topic| (topic(&app.base), 0)),
            ),
            (_, Way::Pull) => Vec::from_iter(own.chain([(name::retry_topic(&group), 0)])),
            (_, Way::Pop | Way::Grpc) => Vec::from_iter(own.take(1)),
        };
        let member = Arc::new(Member {
            app: Arc::clone(app),
            role,
            group,
            fails_one_in: AtomicU64::new(0),
        });
        let mut tasks = JoinSet::new();
        for name in 0..NAMES.len() {
            if role != Role::Witness {
                tasks.spawn(Arc::clone(&member).beat(name));
            }
            for queue in &queues {
                let random = Random::new(random.number());
                tasks.spawn(Reader::new(&member, name, queue.clone(), random).run(way));
            }
        }
        Self {
            member,
            _tasks: tasks,
        }
    }

    /// With 0 it fails at no message.
    pub(super) fn fail_one_in(&self, messages: u64) {
        self.member.fails_one_in.store(messages, Ordering::Relaxed);
    }
}

/// Returns the heartbeat of a push consumer that subscribes to all of a topic.
pub(in crate::sim) fn heartbeat(group: &str, topic: &str) -> RemotingCommand {
    let retry = name::retry_topic(group);
    RemotingCommand::request(RequestCode::HEART_BEAT).with_body(format!(
        r#"{{"clientID":"{group}","consumerDataSet":[{{"groupName":"{group}","consumeType":"CONSUME_PASSIVELY",
        "messageModel":"CLUSTERING","consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","subscriptionDataSet":[
        {{"topic":"{topic}","subString":"*"}},{{"topic":"{retry}","subString":"*"}}]}}]}}"#
    ))
}

impl Member {
    async fn beat(self: Arc<Self>, name: usize) {
        let (app, world) = (&self.app, &self.app.scene.world);
        let mut client = world.client();
        loop {
            if app.is_routed_to(name) {
                let request = heartbeat(&self.group, &app.topic);
                world.ask(&mut client, name, request).await;
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

fn id_of(body: &[u8]) -> MessageId {
    let id = body.first_chunk().copied();
    MessageId::from_be_bytes(id.expect("each message begins with its id"))
}

/// Reads one queue, or pops a topic, under one broker name. A method that returns `None` is called again after a pause.
struct Reader {
    member: Arc<Member>,
    name: usize,
    topic: String,
    queue_id: u64,
    client: Client,
    random: Random,
    /// The broker that it pulls from besides the leader.
    chosen: Option<String>,
    /// Where the next pull begins; `None` until the broker was asked.
    position: Option<u64>,
    commits_at: Instant,
    /// What it has processed since its last commit.
    uncommitted: Vec<MessageId>,
}

impl Reader {
    fn new(member: &Arc<Member>, name: usize, queue: (String, u64), mut random: Random) -> Self {
        let world = &member.app.scene.world;
        let replica = &world.replicas[random.below(world.replicas.len() as u64) as usize];
        Self {
            member: Arc::clone(member),
            name,
            topic: queue.0,
            queue_id: queue.1,
            client: world.client(),
            chosen: (name == 0 && random.once_in(STRAYS_ONE_IN)).then(|| replica.clone()),
            random,
            position: (member.role == Role::Witness).then_some(0),
            commits_at: Instant::now(),
            uncommitted: Vec::new(),
        }
    }

    async fn run(mut self, way: Way) {
        let world = Arc::clone(&self.member.app.scene.world);
        let random = Random::new(self.random.number());
        let sdk = Sdk::new(world, (&self.member.group, &self.topic), false, random);
        loop {
            let done = match way {
                _ if !self.member.app.is_routed_to(self.name) => None,
                Way::Pop => self.pop().await,
                Way::Grpc => self.receive(&sdk).await,
                Way::Pull => {
                    self.commit_if_due().await;
                    self.pull().await
                }
            };
            if done.is_none() {
                sleep(ERROR_PAUSE).await;
            }
        }
    }

    fn request(&self, code: RequestCode) -> RemotingCommand {
        about(code, &self.member.group, (&self.topic, self.queue_id))
    }

    async fn call(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        let leader = self.member.app.scene.world.leader(self.name);
        self.client.call(&leader, request).await.ok()
    }

    async fn ask(&mut self, request: RemotingCommand) -> Option<RemotingCommand> {
        let world = &self.member.app.scene.world;
        world.ask(&mut self.client, self.name, request).await
    }

    fn place_of(&self, message: &MessageView<'_>) -> Place {
        let queue = (self.name, u64::from(message.queue_id()));
        (queue, message.queue_offset())
    }

    /// Returns whether the application has processed a message.
    fn process(&mut self, message: &MessageView<'_>, is_from_topic: bool) -> bool {
        let (id, place) = (id_of(message.body()), self.place_of(message));
        let is_first = message.reconsume_times() == 0;
        if self.member.role != Role::Witness {
            return self.deliver(id, is_from_topic.then_some(place), is_first);
        }
        // The base's own retries have used an attempt.
        let (app, is_dead) = (&self.member.app, name::is_dlq_topic(&self.topic));
        if (is_dead || is_first) && app.facts().dues.note_handed(id, is_dead, place) {
            let what = if is_dead { "HandedDead" } else { "Handed" };
            tracing::debug!(app.base, id, ?place, what);
            app.scene.world.count(what);
        }
        true
    }

    /// Gives a message to the application. Returns whether that has succeeded.
    fn deliver(&mut self, id: MessageId, place: Option<Place>, is_first: bool) -> bool {
        let (app, group) = (&self.member.app, &self.member.group);
        let lane = match self.member.role {
            Role::Canary(lane) => Some(lane),
            _ => None,
        };
        let one_in = self.member.fails_one_in.load(Ordering::Relaxed);
        let fails = one_in > 0 && (lane.is_some() || is_first) && self.random.once_in(one_in);
        tracing::debug!(group, id, ?place, fails, "got");
        app.scene.world.facts().report.operations += 1;
        let dues = &mut app.facts().dues;
        dues.note_seen(id, lane, place, app.scene.now_ms());
        if !fails {
            dues.note_processed(id);
        }
        !fails
    }

    fn note_finished(&self, ids: &[MessageId]) {
        let Member { app, role, .. } = &*self.member;
        for id in ids.iter().filter(|_| matches!(role, Role::Canary(_))) {
            app.facts().dues.note_finished(*id, app.scene.now_ms());
        }
    }

    async fn begin(&mut self) -> Option<u64> {
        let query = self.request(RequestCode::QUERY_CONSUMER_OFFSET);
        let mut answer = self.call(query).await?;
        if ResponseCode(answer.code) == ResponseCode::QUERY_NOT_FOUND {
            if self.topic != self.member.app.topic {
                return Some(0);
            }
            answer = self.ask(self.request(RequestCode::GET_MAX_OFFSET)).await?;
        }
        number(&answer, "offset")
    }

    async fn commit_if_due(&mut self) -> Option<()> {
        let offset = self
            .position
            .filter(|_| Instant::now() >= self.commits_at)?;
        self.commits_at = Instant::now() + COMMIT_INTERVAL;
        let request = commit(&self.member.group, (&self.topic, self.queue_id), offset);
        let is_taken = self.ask(request).await.is_some();
        let (group, queue) = (&self.member.group, (self.name, self.queue_id));
        tracing::trace!(group, self.topic, ?queue, offset, is_taken, "commit");
        let finished = is_taken.then(|| std::mem::take(&mut self.uncommitted))?;
        self.note_finished(&finished);
        Some(())
    }

    async fn pull(&mut self) -> Option<()> {
        if self.position.is_none() {
            self.position = self.begin().await;
        }
        let request = self
            .request(RequestCode::PULL_MESSAGE)
            .with_ext("queueOffset", self.position?)
            .with_ext("maxMsgNums", BATCH)
            .with_ext("sysFlag", PULL_SUSPEND | PULL_SUBSCRIPTION)
            .with_ext("suspendTimeoutMillis", SUSPEND_MS)
            .with_ext("subscription", "*");
        let answer = match &self.chosen {
            Some(broker) if self.random.once_in(2) => {
                self.client.call(broker, request).await.ok()?
            }
            _ => self.call(request).await?,
        };
        let next = number(&answer, "nextBeginOffset")?;
        for message in views(&answer.body) {
            let message = message.ok()?;
            match self.process(&message, self.topic == self.member.app.topic) {
                true => self.uncommitted.push(id_of(message.body())),
                false => self.send_back(&message).await?,
            }
            self.position = Some(message.queue_offset() + 1);
        }
        self.position = Some(next);
        (ResponseCode(answer.code) != ResponseCode::PULL_OFFSET_MOVED).then_some(())
    }

    async fn send_back(&mut self, message: &MessageView<'_>) -> Option<()> {
        if self.member.role != Role::Base {
            let dues = &mut self.member.app.facts().dues;
            dues.note_sent_back(id_of(message.body()));
        }
        let request = RemotingCommand::request(RequestCode::CONSUMER_SEND_MSG_BACK)
            .with_ext("group", &self.member.group)
            .with_ext("offset", message.physical_offset())
            .with_ext("delayLevel", 0)
            .with_ext("maxReconsumeTimes", RETRIES_MAX);
        self.ask(request).await.map(drop)
    }

    async fn pop(&mut self) -> Option<()> {
        let request = self
            .request(RequestCode::POP_MESSAGE)
            .with_ext("queueId", -1)
            .with_ext("maxMsgNums", BATCH)
            .with_ext("invisibleTime", INVISIBLE_MS)
            .with_ext("pollTime", SUSPEND_MS)
            .with_ext(
                "bornTime",
                self.member.app.scene.world.facts().wall_clock_ms,
            )
            .with_ext("initMode", 1);
        let answer = self.ask(request).await?;
        let (time, revive) = (number(&answer, "popTime")?, number(&answer, "reviveQid")?);
        for message in views(&answer.body) {
            let (message, name) = (message.ok()?, NAMES[self.name]);
            let (queue_id, offset) = (message.queue_id(), message.queue_offset());
            let built =
                format!("{offset} {time} {INVISIBLE_MS} {revive} 0 {name} {queue_id} {offset}");
            let handle = message.property(PROPERTY_POP_CK).unwrap_or(&built);
            let receipt = ReceiptHandle::parse(handle)?;
            let topic = (receipt.source.topic(&self.topic, &self.member.group)).to_string();
            if !self.process(&message, topic == self.topic) {
                continue;
            }
            let queue = (&*topic, u64::try_from(receipt.queue_id).ok()?);
            let ack = about(RequestCode::ACK_MESSAGE, &self.member.group, queue)
                .with_ext("offset", receipt.queue_offset)
                .with_ext("extraInfo", handle);
            self.ask(ack).await?;
            self.note_finished(&[id_of(message.body())]);
        }
        Some(())
    }

    /// The model does not tell a retry from a message in its topic, so the oracle gets no place.
    async fn receive(&mut self, sdk: &Sdk) -> Option<()> {
        let received = sdk.receive(self.name, 0).await?;
        for message in &received.messages {
            let system = message.system_properties.as_ref();
            let attempt = system.and_then(|system| system.delivery_attempt);
            let id = id_of(&message.body);
            self.member.app.scene.world.count("GrpcMessage");
            if !self.deliver(id, None, attempt <= Some(1)) {
                sdk.nack(message).await;
            } else if sdk.ack(message).await == Some(Code::Ok) {
                self.note_finished(&[id]);
            }
        }
        matches!(received.code?, Code::Ok | Code::MessageNotFound).then_some(())
    }
}

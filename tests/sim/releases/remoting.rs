//! A model of the remoting clients of Java and Go: connections, heartbeats, routes, rebalances and commits. It follows
//! `MQClientInstance` and `RebalancePushImpl`, and Go's `pushConsumer`. `reader.rs` has their pulls and pops.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::join_all;
use raftmq_remoting::body::{self, ConsumerData, HeartbeatData, SubscriptionData};
use raftmq_remoting::tags::java_string_hash;
use raftmq_remoting::{LanguageCode, RemotingCommand, RequestCode, ResponseCode, name};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::dues::{Queue, Session};
use super::filter::{Filter, TOPICS};
use super::group::queues_of;
use super::member::{End, Kind, Member, Wish};
use super::{NAME_COUNT, lock, reader};
use crate::sim::client::ANSWER_TIMEOUT;
use crate::sim::delivery::commit;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time until a member learns of another leader. Unit: ms.
const ROUTE_MS: u64 = 30_000;
/// Longest time until a member learns that the members have changed. Unit: ms.
const REBALANCE_MS: u64 = 1_000;
/// Most by which the clock of a member is ahead. Unit: ms.
const SKEW_MS: u64 = 3_000;
/// Java leaves out the heartbeat for a change if it is sending one just then.
const OMITS_ONE_IN: u64 = 5;
/// How long the connections outlast a consumer that ends with [`End::StopConsumer`].
pub(super) const LINGERS: Duration = Duration::from_secs(40);
/// The version ordinal of Java 4.9, which is also enough for Go.
const OLD_VERSION: i32 = 401;

/// What a member reads with one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Pulled(Queue),
    /// All queues of a topic under a broker name.
    Popped {
        topic: usize,
        name: usize,
    },
    /// The retry topic under a broker name, which every push consumer of a clustering group pulls.
    Retries {
        name: usize,
    },
}

impl Source {
    pub(super) fn name(self) -> usize {
        match self {
            Self::Pulled(Queue { name, .. })
            | Self::Popped { name, .. }
            | Self::Retries { name } => name,
        }
    }
}

pub(super) struct State {
    /// The subscriptions as the client has them.
    pub wish: Wish,
    /// `subVersion`: the time of the last subscription or rebalance.
    pub version: i64,
    /// What the member commits.
    pub offsets: BTreeMap<Source, u64>,
    /// The broker that it takes for the leader of each name.
    route: [usize; NAME_COUNT],
    /// The last revision of the wish that each broker has answered, or was down for.
    told: BTreeMap<usize, u32>,
}

#[derive(Default)]
struct Broker {
    connection: tokio::sync::Mutex<Option<Arc<Connection>>>,
    heartbeat_is_due: Notify,
}

pub(super) struct Client {
    pub member: Arc<Member>,
    brokers: Vec<Broker>,
    skew_ms: u64,
    state: Mutex<State>,
}

/// Runs the client of a member to its end.
pub(super) async fn run(member: Arc<Member>) {
    let skew_ms = member.random().below(SKEW_MS);
    let brokers = member.group.scene.brokers.iter();
    let client = Arc::new(Client {
        brokers: brokers.map(|_| Broker::default()).collect(),
        skew_ms,
        state: Mutex::new(State {
            wish: member.wish(),
            version: 0,
            offsets: BTreeMap::new(),
            route: [0; NAME_COUNT],
            told: BTreeMap::new(),
        }),
        member: Arc::clone(&member),
    });
    client.raise_version();
    client.update_route();
    let end = tokio::select! {
        biased;
        end = member.until_ended() => end,
        () = client.work() => End::Crash,
    };
    let has_left = end != End::Crash && client.leave().await;
    if has_left && end == End::StopConsumer {
        member.note_gone();
        sleep(LINGERS).await;
    }
    member.note_gone();
}

impl Client {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    async fn work(self: &Arc<Self>) {
        let beats = join_all((0..self.brokers.len()).map(|broker| self.beat(broker)));
        let routes = async {
            loop {
                let ms = self.member.random().below(ROUTE_MS);
                sleep(Duration::from_millis(ms)).await;
                self.update_route();
            }
        };
        let commits = async {
            loop {
                sleep(COMMIT_INTERVAL).await;
                self.commit_all().await;
            }
        };
        let (wishes, rebalances) = (self.follow_wishes(), self.rebalance());
        futures::future::join5(beats, routes, commits, wishes, rebalances).await;
    }

    fn update_route(&self) {
        let scene = &self.member.group.scene;
        for name in 0..NAME_COUNT {
            let leader = scene.world.leader(name);
            let at = scene.brokers.iter().position(|broker| *broker == leader);
            self.state().route[name] = at.expect("a leader is a broker");
        }
    }

    pub(super) fn leader(&self, name: usize) -> usize {
        self.state().route[name]
    }

    /// Go counts in nanoseconds.
    fn raise_version(&self) {
        let now_ms = self.member.group.scene.world.facts().wall_clock_ms + self.skew_ms;
        let factor = match self.member.kind {
            Kind::Go => 1_000_000,
            _ => 1,
        };
        let mut state = self.state();
        state.version = (now_ms.cast_signed() * factor).max(state.version + 1);
    }

    fn announce_change(&self) {
        if !self.member.random().once_in(OMITS_ONE_IN) {
            let brokers = self.brokers.iter();
            brokers.for_each(|broker| broker.heartbeat_is_due.notify_one());
        }
    }

    async fn follow_wishes(&self) {
        let mut wishes = self.member.wish.subscribe();
        wishes.mark_changed();
        while wishes.changed().await.is_ok() {
            let wish = self.member.wish();
            if std::mem::replace(&mut self.state().wish, wish) == wish {
                continue;
            }
            self.raise_version();
            if self.member.kind != Kind::Go {
                self.announce_change();
            }
        }
    }

    pub(super) async fn connect(&self, broker: usize) -> Option<Arc<Connection>> {
        let mut known = self.brokers[broker].connection.lock().await;
        if let Some(open) = known.as_ref().filter(|known| known.is_open()) {
            return Some(Arc::clone(open));
        }
        let group = Arc::clone(&self.member.group);
        let connecting = group.scene.world.net.connect(&group.scene.brokers[broker]);
        let stream = timeout(ANSWER_TIMEOUT, connecting).await.ok()?.ok()?;
        let number = group.scene.world.number();
        let on_end = move || group.facts().dues.note_closed(number, group.scene.now_ms());
        if known.is_some() && !self.is_old() {
            self.brokers[broker].heartbeat_is_due.notify_one();
        }
        let connection = Arc::new(Connection::new(number, stream, on_end));
        Some(Arc::clone(known.insert(connection)))
    }

    fn is_old(&self) -> bool {
        matches!(self.member.kind, Kind::OldPush | Kind::Go)
    }

    /// Gives a request the language and version of this client.
    pub(super) fn stamped(&self, mut request: RemotingCommand) -> RemotingCommand {
        request.language = match self.member.kind {
            Kind::Go => LanguageCode::GO,
            _ => LanguageCode::JAVA,
        };
        if self.is_old() {
            request.version = OLD_VERSION;
        }
        request
    }

    pub(super) async fn call(
        &self,
        broker: usize,
        request: RemotingCommand,
        limit: Duration,
    ) -> Option<RemotingCommand> {
        let connection = self.connect(broker).await?;
        connection.call(self.stamped(request), limit).await
    }

    /// Java hashes the UTF-16 units of a tag, and Go its bytes.
    fn subscription(&self, topic: String, filter: Filter) -> SubscriptionData {
        let add = |hash: i32, byte: u8| hash.wrapping_mul(31).wrapping_add(byte.into());
        let hash = |tag: &str| match self.member.kind {
            Kind::Go => tag.bytes().fold(0, add),
            _ => java_string_hash(tag),
        };
        SubscriptionData {
            topic,
            expression_type: filter.expression_type().to_owned(),
            sub_string: filter.expression(),
            sub_version: self.state().version,
            code_set: filter.tags_set().into_iter().map(hash).collect(),
            tags_set: filter.tags_set().into_iter().map(str::to_owned).collect(),
            ..SubscriptionData::default()
        }
    }

    fn heartbeat(&self, wish: Wish) -> RemotingCommand {
        let Member { group, kind, .. } = &*self.member;
        let named = |topic| Some(self.subscription(group.topic(topic), wish.subscriptions[topic]?));
        let mut subscriptions = Vec::from_iter((0..TOPICS).filter_map(named));
        if *kind != Kind::Lite && !group.broadcasts {
            let retries = name::retry_topic(&group.name);
            subscriptions.push(self.subscription(retries, Filter::EVERYTHING));
        }
        let consume_type = match kind {
            Kind::Lite => "CONSUME_ACTIVELY",
            _ => "CONSUME_PASSIVELY",
        };
        let model = match group.broadcasts {
            true => "BROADCASTING",
            false => "CLUSTERING",
        };
        let data = HeartbeatData {
            client_id: self.member.client_id(),
            consumer_data_set: vec![ConsumerData {
                group_name: group.name.clone(),
                consume_type: consume_type.to_owned(),
                message_model: model.to_owned(),
                consume_from_where: "CONSUME_FROM_FIRST_OFFSET".to_owned(),
                subscription_data_set: subscriptions,
                unit_mode: false,
            }],
            ..HeartbeatData::default()
        };
        RemotingCommand::request(RequestCode::HEART_BEAT).with_body(body::encode(&data))
    }

    /// A consumer sends its heartbeats to followers too.
    async fn beat(&self, broker: usize) {
        loop {
            if let Some(wish) = self.tell_wish(broker).await {
                let mut state = self.state();
                state.told.insert(broker, wish.revision);
                let told = state.told.values().filter(|told| **told == wish.revision);
                if told.count() == self.brokers.len() {
                    self.member.note_announced(wish);
                }
            }
            let is_due = self.brokers[broker].heartbeat_is_due.notified();
            timeout(HEARTBEAT_INTERVAL, is_due).await.ok();
        }
    }

    /// Sends one heartbeat. Returns its wish if the broker has accepted it, or is down.
    async fn tell_wish(&self, broker: usize) -> Option<Wish> {
        let Member { group, number, .. } = &*self.member;
        let connection = self.connect(broker).await;
        let wish = self.state().wish;
        let Some(connection) = connection else {
            return Some(wish);
        };
        let keeper = group.scene.leaders().process(broker);
        let request = self.stamped(self.heartbeat(wish));
        let answer = connection.call(request, ANSWER_TIMEOUT).await?;
        tracing::debug!(group.name, number, broker, ?wish, answer.code, "heartbeat");
        if ResponseCode(answer.code) != ResponseCode::SUCCESS {
            return None;
        }
        if connection.is_open() && wish == self.member.wish() && !self.member.has_ended() {
            let session = Session {
                member: *number,
                connection: connection.number,
                keeper: keeper?,
            };
            let dues = &mut group.facts().dues;
            dues.note_heard(session, wish.subscriptions, group.scene.now_ms());
        }
        Some(wish)
    }

    /// The queues of a topic are divided among all members, also those that do not subscribe to it.
    fn share(&self) -> Vec<Source> {
        let Member { group, kind, .. } = &*self.member;
        let members = group.facts().members.clone();
        let is_own = |at: usize| {
            let owner = members.get(at % members.len().max(1));
            group.broadcasts || owner == Some(&self.member.number)
        };
        let subscriptions = self.state().wish.subscriptions;
        let mut share = Vec::new();
        for topic in (0..TOPICS).filter(|topic| subscriptions[*topic].is_some()) {
            if *kind == Kind::Pop {
                share.extend((0..NAME_COUNT).map(|name| Source::Popped { topic, name }));
            } else {
                let own = queues_of(topic).enumerate().filter(|(at, _)| is_own(*at));
                share.extend(own.map(|(_, queue)| Source::Pulled(queue)));
            }
        }
        let reads_retries = *kind != Kind::Lite && !group.broadcasts;
        let retries = (0..NAME_COUNT).filter(|name| reads_retries && is_own(*name));
        share.extend(retries.map(|name| Source::Retries { name }));
        share
    }

    /// A push consumer whose queues have changed raises its version, so an old member often has the newest one.
    async fn rebalance(self: &Arc<Self>) {
        let (mut tasks, mut readers) = (JoinSet::new(), BTreeMap::<Source, AbortHandle>::new());
        loop {
            let ms = 50 + self.member.random().below(REBALANCE_MS);
            sleep(Duration::from_millis(ms)).await;
            let share = self.share();
            let dropped = readers.extract_if(.., |source, _| !share.contains(source));
            let dropped = Vec::from_iter(dropped);
            let mut has_changed = !dropped.is_empty();
            for (source, reader) in dropped {
                reader.abort();
                self.commit(source).await;
                self.state().offsets.remove(&source);
            }
            for source in share {
                readers.entry(source).or_insert_with(|| {
                    has_changed = true;
                    tasks.spawn(reader::read(Arc::clone(self), source))
                });
            }
            if has_changed && self.member.kind != Kind::Lite {
                self.raise_version();
                self.announce_change();
            }
        }
    }

    /// Returns the topic and the queue id of a source.
    pub(super) fn queue_of(&self, source: Source) -> (String, u64) {
        let group = &self.member.group;
        match source {
            Source::Pulled(queue) => (group.topic(queue.topic), queue.id),
            Source::Popped { topic, .. } => (group.topic(topic), 0),
            Source::Retries { .. } => (name::retry_topic(&group.name), 0),
        }
    }

    pub(super) async fn commit(&self, source: Source) -> Option<()> {
        let group = Some(&self.member.group).filter(|group| !group.broadcasts)?;
        let connection = self.connect(self.leader(source.name())).await?;
        let offset = self.state().offsets.get(&source).copied()?;
        let (topic, id) = self.queue_of(source);
        let mut request = self.stamped(commit(&group.name, (&topic, id), offset));
        if self.member.kind != Kind::Go {
            request.mark_oneway();
        }
        connection.tell(request);
        Some(())
    }

    async fn commit_all(&self) {
        let sources = Vec::from_iter(self.state().offsets.keys().copied());
        join_all(sources.into_iter().map(|source| self.commit(source))).await;
    }

    /// Returns whether every broker has answered the goodbye. Pulls and pops that wait are left to the brokers.
    async fn leave(&self) -> bool {
        self.commit_all().await;
        let request = RemotingCommand::request(RequestCode::UNREGISTER_CLIENT)
            .with_ext("clientID", self.member.client_id())
            .with_ext("consumerGroup", &self.member.group.name);
        let call = |broker| self.call(broker, request.clone(), ANSWER_TIMEOUT);
        let answers = join_all((0..self.brokers.len()).map(call)).await;
        answers.iter().all(Option::is_some)
    }
}

//! An ordered topic that is resized again and again. Its producer and its consumer go by routes as old as those of
//! RocketMQ's clients, and the consumer is slow and takes breaks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::body::{self, CatalogRequest, PERM_WRITE, TopicPatch, TopicRouteData};
use raftmq_remoting::message::views;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, request};
use tokio::time::{Instant, sleep};

use super::consumer::{about, commit, number};
use super::scene::{NAMES, Scene};
use super::staff::{create_group, insist, send};
use crate::sim::client::Client;
use crate::sim::random::Random;

const TOPIC: &str = "ordered";
const GROUP: &str = "in-order";
const KEYS: u64 = 7;
const QUEUES_MAX: u64 = 3;
const ROUTE_AGE: Duration = Duration::from_secs(30);
/// Longest pause of the producer, of the consumer, and of the administrator; and the longest break. Unit: ms.
const PAUSE_MS: (u64, u64, u64) = (400, 300, 120_000);
const BREAK_MS: u64 = 20_000;

/// Message `n` has the key `n % KEYS`.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub acknowledged: u64,
    /// By key, how many of its messages have arrived.
    arrived: BTreeMap<u64, u64>,
}

impl Progress {
    pub(super) fn has_all(&self) -> bool {
        self.arrived.values().sum::<u64>() >= self.acknowledged
    }
}

fn resize(queues: u64, names: &[&str]) -> RemotingCommand {
    let mut patch = TopicPatch::default();
    (patch.topic, patch.order, patch.in_order) = (TOPIC.to_owned(), Some(true), true);
    patch.write_queues = Some(queues as u32);
    patch.names = Some(names.iter().map(|name| (*name).to_owned()).collect());
    RemotingCommand::request(RequestCode::RAFTMQ_CATALOG)
        .with_body(body::encode(&CatalogRequest::PutTopic(patch)))
}

/// Creates the topic, in whose only queue the group begins.
pub(super) async fn open(scene: &Scene, client: &mut Client) {
    for request in [
        resize(1, &NAMES[..1]),
        create_group(GROUP),
        commit(GROUP, (TOPIC, 0), 0),
    ] {
        insist(scene, client, 0, request).await;
    }
}

/// Ends with both names, so that the drain has keys to move.
pub(super) async fn administrate(scene: Arc<Scene>, mut client: Client, mut random: Random) {
    while scene.facts().is_producing {
        sleep(Duration::from_millis(random.below(PAUSE_MS.2))).await;
        let names = [&NAMES[..], &NAMES[..], &NAMES[..1], &NAMES[1..]][random.below(4) as usize];
        let names = if scene.facts().is_producing {
            names
        } else {
            &NAMES
        };
        let request = resize(1 + random.below(QUEUES_MAX), names);
        scene
            .call(&mut client, random.below(2) as usize, request)
            .await;
    }
}

/// Returns the route of any name server.
async fn route(scene: &Scene, client: &mut Client, random: &mut Random) -> Option<TopicRouteData> {
    let servers = &scene.name_servers;
    let address = &servers[random.below(servers.len() as u64) as usize];
    let answer = client
        .call(
            address,
            request::route(TOPIC).with_ext("acceptStandardJsonOnly", "true"),
        )
        .await
        .ok()?;
    (answer.code == ResponseCode::SUCCESS.0).then(|| body::decode(&answer.body).ok())?
}

fn index_of(name: &str) -> usize {
    NAMES
        .iter()
        .position(|known| *known == name)
        .expect("there are two names")
}

/// Lists the queues of producers as the Java client does.
fn writable(route: &TopicRouteData) -> Vec<(usize, u64)> {
    let counts: Vec<(&str, u64)> = match &route.order_topic_conf {
        Some(text) => {
            let parts = text.split(';').filter_map(|part| part.split_once(':'));
            parts
                .map(|(name, count)| (name, count.parse().expect("a number")))
                .collect()
        }
        None => {
            let has_master = |name: &String| {
                route
                    .broker_datas
                    .iter()
                    .any(|one| one.broker_name == *name && one.broker_addrs.contains_key(&0))
            };
            let open = route
                .queue_datas
                .iter()
                .filter(|one| one.perm & PERM_WRITE != 0 && has_master(&one.broker_name));
            open.map(|one| (&*one.broker_name, one.write_queue_nums.into()))
                .collect()
        }
    };
    let queues = counts
        .into_iter()
        .flat_map(|(name, count)| (0..count).map(move |id| (index_of(name), id)));
    queues.collect()
}

/// Repeats each message until it is acknowledged. It sends nothing while no name server gives it a route.
pub(super) async fn produce(scene: Arc<Scene>, mut client: Client, mut random: Random) {
    let (mut queues, mut asked, mut used) = (Vec::new(), Instant::now(), Vec::new());
    while scene.facts().is_producing {
        sleep(Duration::from_millis(random.below(PAUSE_MS.0))).await;
        if queues.is_empty() || asked.elapsed() > ROUTE_AGE {
            asked = Instant::now();
            queues = route(&scene, &mut client, &mut random)
                .await
                .iter()
                .flat_map(writable)
                .collect();
            continue;
        }
        let id = scene.facts().ordered.acknowledged;
        let (name, queue) = queues[(id % KEYS) as usize % queues.len()];
        if scene
            .ask(
                &mut client,
                name,
                send((TOPIC, queue), id, id.to_be_bytes().into()),
            )
            .await
            .is_some()
        {
            scene.facts().ordered.acknowledged += 1;
            if std::mem::replace(&mut used, queues.clone()) != queues {
                scene.count("KeysMoved");
            }
        }
    }
}

pub(super) async fn consume(scene: Arc<Scene>, mut client: Client, mut random: Random) {
    let mut readable = BTreeMap::new();
    loop {
        if let Some(route) = route(&scene, &mut client, &mut random).await {
            readable.extend(
                route
                    .queue_datas
                    .iter()
                    .map(|one| (index_of(&one.broker_name), one.read_queue_nums)),
            );
        }
        let asked = Instant::now();
        while asked.elapsed() < ROUTE_AGE {
            let most_ms = if random.once_in(200) {
                BREAK_MS
            } else {
                PAUSE_MS.1
            };
            sleep(Duration::from_millis(random.below(most_ms))).await;
            let all = readable
                .iter()
                .flat_map(|(name, count)| (0..u64::from(*count)).map(|id| (*name, id)));
            let mut all: Vec<(usize, u64)> = all.collect();
            while !all.is_empty() {
                let queue = all.swap_remove(random.below(all.len() as u64) as usize);
                pull(&scene, &mut client, queue).await;
            }
        }
    }
}

async fn pull(scene: &Scene, client: &mut Client, (name, queue): (usize, u64)) -> Option<()> {
    let query = about(RequestCode::QUERY_CONSUMER_OFFSET, GROUP, (TOPIC, queue));
    let begin = number(&scene.ask(client, name, query).await?, "offset")?;
    let request = about(RequestCode::PULL_MESSAGE, GROUP, (TOPIC, queue))
        .with_ext("queueOffset", begin)
        .with_ext("maxMsgNums", 32)
        .with_ext("sysFlag", 4)
        .with_ext("subscription", "*");
    let answer = scene.ask(client, name, request).await?;
    for message in views(&answer.body) {
        let id = u64::from_be_bytes(*message.ok()?.body().first_chunk()?);
        let mut facts = scene.facts();
        let arrived = facts.ordered.arrived.entry(id % KEYS).or_default();
        let next = std::mem::replace(arrived, (id / KEYS + 1).max(*arrived));
        if id / KEYS > next {
            facts.problems.push(format!(
                "D5: ordered message {id} came before an earlier one with its key"
            ));
        }
    }
    scene
        .ask(
            client,
            name,
            commit(GROUP, (TOPIC, queue), number(&answer, "nextBeginOffset")?),
        )
        .await
        .map(drop)
}

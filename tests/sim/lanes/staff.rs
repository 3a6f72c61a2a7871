//! The producers of an application, and its administrator, who follows the commands `raftmq lane`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::body::{self, HandedOver, LaneChange, LaneList, SubscriptionGroupConfig};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, request};
use tokio::time::sleep;

use super::app::{App, MARKS, PROPERTY, QUEUES, Scene};
use crate::sim::client::{Client, NoAnswer};
use crate::sim::delivery::{commit, lag_in, number, send};
use crate::sim::names::world::{NAMES, OUTCOME_KNOWN, put_topic};
use crate::sim::random::Random;

/// Time between two looks, and between two attempts.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Longest pause of a producer, and longest delay of a message. Unit: ms.
const PAUSE_MS: u64 = 600;
const DELAY_MS: u64 = 15_000;
const DELAYED_ONE_IN: u64 = 6;

/// Notes the broker names that the name servers list, since tools and clients know only those.
pub(super) async fn watch_names(scene: Arc<Scene>) {
    let mut client = scene.world.client();
    for server in scene.name_servers.iter().cycle() {
        sleep(INTERVAL / 4).await;
        let question = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
        let Ok(answer) = client.call(server, question).await else {
            continue;
        };
        let text = String::from_utf8_lossy(&answer.body);
        let listed = (0..NAMES.len()).filter(|name| text.contains(NAMES[*name]));
        listed.for_each(|name| scene.note_listed(name));
    }
}

/// Gives a broker name the topic once it is listed, and sends to it until the task is aborted.
pub(super) async fn produce(app: Arc<App>, name: usize, mut random: Random) {
    while !app.scene.names().contains(&name) {
        sleep(INTERVAL / 4).await;
    }
    let (scene, mut client) = (&app.scene, app.scene.world.client());
    let create = put_topic(&app.topic, QUEUES);
    scene.world.insist(&mut client, name, create).await;
    app.facts().names.push(name);
    while app.is_routed_to(name) {
        if !random.once_in(4) {
            sleep(Duration::from_millis(random.below(PAUSE_MS))).await;
        }
        let (id, queue_id) = (scene.world.number(), random.below(QUEUES));
        // Beyond the marks of the lanes come one that no lane has, and none.
        let choice = random.below(MARKS.len() as u64 + 2) as usize;
        let mut properties = format!("UNIQ_KEY\u{1}{id:032X}\u{2}");
        if let Some(value) = MARKS.iter().chain(&["grayish"]).nth(choice) {
            properties += &format!("{PROPERTY}\u{1}{value}\u{2}");
        }
        let is_delayed = random.once_in(DELAYED_ONE_IN);
        if is_delayed {
            properties += &format!("TIMER_DELAY_MS\u{1}{}\u{2}", 1 + random.below(DELAY_MS));
        }
        let mark = (choice < MARKS.len()).then_some(choice);
        app.facts().dues.note_sent(id, mark, scene.now_ms());
        let request = send((&app.topic, queue_id), id, id.to_be_bytes().into());
        let request = request.with_ext("i", properties);
        let Some(answer) = scene.world.ask(&mut client, name, request).await else {
            sleep(INTERVAL).await;
            continue;
        };
        let offset = number(&answer, "queueOffset").filter(|_| !is_delayed);
        let place = offset.map(|offset| ((name, queue_id), offset));
        tracing::debug!(app.topic, id, ?mark, ?place, "sent");
        let dues = &mut app.facts().dues;
        dues.note_acknowledged(id, place, scene.now_ms());
        scene.world.facts().report.acknowledged += 1;
    }
}

/// Takes care of one group.
pub(super) struct Admin {
    app: Arc<App>,
    group: String,
    client: Client,
}

impl Admin {
    pub(super) fn new(app: &Arc<App>, group: String) -> Self {
        Self {
            app: Arc::clone(app),
            group,
            client: app.scene.world.client(),
        }
    }

    /// Repeats a request until it succeeds. Returns `None` if the broker name is out of service.
    async fn insist(&mut self, name: usize, request: &RemotingCommand) -> Option<RemotingCommand> {
        let scene = &self.app.scene;
        while scene.names().contains(&name) {
            let leader = scene.world.leader(name);
            let (why, pause) = match self.client.call(&leader, request.clone()).await {
                Ok(answer) if answer.code == ResponseCode::SUCCESS.0 => return Some(answer),
                Ok(answer) => (format!("{:?}", answer.remark), 2 * INTERVAL),
                Err(NoAnswer::NotSent(error)) => (error.to_string(), INTERVAL),
                Err(NoAnswer::Unknown) => ("no answer".to_owned(), OUTCOME_KNOWN),
            };
            let what = format!("request {} at {}: {why}", request.code, NAMES[name]);
            self.app.note_waiting(&self.group, what);
            sleep(pause).await;
        }
        None
    }

    /// Returns the answers of all broker names, also of those that are listed meanwhile.
    async fn ask_all(&mut self, request: &RemotingCommand) -> BTreeMap<usize, RemotingCommand> {
        let mut answers = BTreeMap::new();
        loop {
            let mut names = self.app.scene.names().into_iter();
            let Some(name) = names.find(|name| !answers.contains_key(name)) else {
                return answers;
            };
            answers.extend(self.insist(name, request).await.map(|one| (name, one)));
        }
    }

    /// Creates the group under the first broker name.
    pub(super) async fn create(&mut self, retry_max_times: i32) {
        let config = SubscriptionGroupConfig {
            retry_max_times,
            ..SubscriptionGroupConfig::new(&self.group)
        };
        self.insist(0, &request::put_group(&config)).await;
    }

    /// Creates the topic, and lets the group begin there. From then on it is owed all messages.
    pub(super) async fn subscribe(&mut self) {
        self.insist(0, &put_topic(&self.app.topic, QUEUES)).await;
        for id in 0..QUEUES {
            let begin = commit(&self.group, (&self.app.topic, id), 0);
            self.insist(0, &begin).await;
        }
    }

    pub(super) async fn change(&mut self, change: &LaneChange) {
        self.ask_all(&request::change_lane(change)).await;
    }

    /// Hands over until no broker name has anything left.
    pub(super) async fn hand_over(&mut self) {
        let request = request::hand_over_lane(&self.group);
        for name in self.app.scene.names() {
            while let Some(answer) = self.insist(name, &request).await {
                let handed: HandedOver = body::decode(&answer.body).expect("what was handed over");
                let what = format!("{handed:?} at {}", NAMES[name]);
                self.app.note_waiting(&self.group, what);
                if !handed.has_more && handed.pending == 0 {
                    break;
                } else if !handed.has_moved {
                    sleep(INTERVAL / 2).await;
                }
            }
        }
    }

    /// Returns `None` once the lane has ended under all broker names, and until then the number of its dead letters.
    pub(super) async fn dead_letters(&mut self) -> Option<u64> {
        let mut left = Vec::new();
        for (name, answer) in self.ask_all(&request::list_lanes(Some(&self.group))).await {
            let list: LaneList = body::decode(&answer.body).expect("the lanes");
            left.extend(list.lanes.into_iter().map(|lane| (NAMES[name], lane)));
        }
        self.app.note_waiting(&self.group, format!("{left:?}"));
        let counts = left.iter().map(|(_, lane)| lane.dead_letters);
        counts.reduce(|sum, count| sum + count)
    }

    /// Checks a lane that has ended.
    pub(super) async fn check_ended(&mut self) {
        let settings = RemotingCommand::request(RequestCode::GET_SUBSCRIPTIONGROUP_CONFIG);
        let settings = settings.with_ext("group", &self.group);
        for (name, answer) in self.ask_all(&settings).await {
            let config: SubscriptionGroupConfig = body::decode(&answer.body).expect("a group");
            if config.consume_enable {
                let problem = format!("L8: {} has ended, and runs at {}", self.group, NAMES[name]);
                self.app.complain(&problem);
            }
        }
        let stats = RemotingCommand::request(RequestCode::GET_CONSUME_STATS);
        let stats = stats.with_ext("consumerGroup", &self.group);
        for (name, answer) in self.ask_all(&stats).await {
            if lag_in(&answer) > 0 {
                let (group, name) = (&self.group, NAMES[name]);
                let problem = format!("L8: {group} has ended, and has a lag at {name}");
                self.app.complain(&problem);
            }
        }
    }
}

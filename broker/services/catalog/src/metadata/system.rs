//! System topics: created by a new leader and protected against changes by clients.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raftmq_config::BrokerConfig;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    autocreate::PERM_READ_WRITE,
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{PERM_INHERIT, TopicConfig},
    name,
};
use raftmq_state::{Command, State, limits::QUEUES_PER_TOPIC_MAX};
use tokio::time::sleep;

use super::MetadataService;

/// All permission bits.
pub(super) const PERM_ALL: i32 = PERM_READ_WRITE | PERM_INHERIT;
/// Number of RocketMQ's delay levels; the schedule topic has a queue for each.
const SCHEDULE_QUEUES: usize = 18;
/// Delay before retrying to create the system topics.
const CREATE_RETRY: Duration = Duration::from_secs(1);

/// Reads the names of the system topics.
#[derive(Debug)]
pub struct ListSystemTopics;

impl Operation for ListSystemTopics {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::List)]
    }
}

impl MetadataService {
    pub fn list_system_topics(&self, _: Authorized<'_, ListSystemTopics>) -> BTreeSet<String> {
        let own = system_topic_configs(&self.node).into_iter();
        let fixed = name::system_topics()
            .iter()
            .map(|topic| (*topic).to_owned());
        own.map(|config| config.topic_name).chain(fixed).collect()
    }

    /// Creates the system topics on each new leader, and updates them to its configuration. Waits for `prepare`
    /// first, which gives a formation id to a log that has none.
    pub async fn run<F: Future<Output = ()>>(self: Arc<Self>, prepare: impl Fn(Arc<Node>) -> F) {
        let node = &self.node;
        let mut role = node.consensus.role();
        let mut changes = node.live_config.changes();
        loop {
            if role.wait_for(|role| role.serving).await.is_err() {
                return;
            }
            changes.borrow_and_update();
            prepare(Arc::clone(node)).await;
            create_system_topics(node).await;
            tokio::select! {
                biased;
                ended = role.wait_for(|role| !role.serving) => {
                    if ended.is_err() {
                        return;
                    }
                }
                // Never fails: `node`, which is held here, owns the sender.
                _ = changes.changed() => continue,
            }
            self.commits.keep_only(node.serving_term());
        }
    }
}

/// Creates the missing system topics. Called by a new leader and after configuration changes;
/// retries until they exist or this node is no longer the leader.
async fn create_system_topics(node: &Node) {
    while node.is_serving() {
        let wanted = system_topic_configs(node);
        let mut missing = missing(&node.machine.state(), wanted);
        missing.extend(switched(&node.machine.state(), &node.config()));
        // Proposed together to share a log entry.
        let proposals = missing.into_iter();
        let proposals = proposals.map(|command| node.propose(command));
        match futures::future::try_join_all(proposals).await {
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(%error, "failed to create system topics");
            }
        }
        sleep(CREATE_RETRY).await;
    }
}

/// Returns the commands that create or adapt these topics.
pub(super) fn missing(state: &State, wanted: Vec<TopicConfig>) -> Vec<Command> {
    let is_enough = |wanted: &TopicConfig| {
        state.topic(&wanted.topic_name).is_some_and(|topic| {
            let queues = |config: &TopicConfig| (config.read_queue_nums, config.write_queue_nums);
            match wanted.topic_name.as_str() {
                // Additional delay levels need more queues.
                name::SCHEDULE_TOPIC => topic.queues.len() >= wanted.write_queue_nums as usize,
                // Its queue count limits that of topics created by their first message.
                name::AUTO_CREATE_TOPIC => queues(&topic.config) == queues(wanted),
                _ => true,
            }
        })
    };
    let missing = wanted.into_iter().filter(|wanted| !is_enough(wanted));
    missing
        .map(|config| {
            let changes = [name::SCHEDULE_TOPIC, name::AUTO_CREATE_TOPIC];
            let only_if_absent = !changes.contains(&config.topic_name.as_str());
            Command::PutTopic {
                config,
                only_if_absent,
            }
        })
        .collect()
}

/// Returns the commands that open or close the existing topics named after the cluster and the broker.
fn switched(state: &State, config: &BrokerConfig) -> Vec<Command> {
    let switch = |name: &String| {
        let (present, perm) = (&state.topic(name)?.config, own_perm(config, name));
        // With any other permission, a user has created the topic before the broker got this name.
        let is_own = matches!(present.perm, PERM_ALL | PERM_INHERIT);
        (is_own && present.perm != perm).then(|| Command::PutTopic {
            config: TopicConfig {
                perm,
                ..present.clone()
            },
            only_if_absent: false,
        })
    };
    let names = [&config.cluster_name, &config.broker_name];
    names.into_iter().filter_map(switch).collect()
}

/// Returns the permission of the topic that is named after the cluster or the broker.
fn own_perm(config: &BrokerConfig, topic: &str) -> i32 {
    let is_enabled = match topic == config.broker_name {
        true => config.broker_topic_enable,
        false => config.cluster_topic_enable,
    };
    if is_enabled { PERM_ALL } else { PERM_INHERIT }
}

/// Returns the system topics of this broker, with RocketMQ's queue counts and permissions.
fn system_topic_configs(node: &Node) -> Vec<TopicConfig> {
    let config = node.config();
    let cluster = &config.cluster_name;
    let levels = config.message_delay_levels.len().max(SCHEDULE_QUEUES);
    let row = |topic: &str, queues| TopicConfig::new(topic, queues, PERM_READ_WRITE);
    let mut rows = vec![
        row(name::SELF_TEST_TOPIC, 1),
        row(name::BENCHMARK_TOPIC, 1024),
        TopicConfig::new(cluster, 16, own_perm(&config, cluster)),
        TopicConfig::new(
            &config.broker_name,
            1,
            own_perm(&config, &config.broker_name),
        ),
        row(name::OFFSET_MOVED_EVENT, 1),
        row(
            name::SCHEDULE_TOPIC,
            u32::try_from(levels).unwrap_or(QUEUES_PER_TOPIC_MAX),
        ),
        row(&name::reply_topic(cluster), 1),
        row(name::TRANSACTION_HALF_TOPIC, 1),
        row(name::TRANSACTION_OP_TOPIC, 1),
        row(name::TRANSACTION_CHECK_MAX_TOPIC, 1),
        row(name::CHECKPOINT_TOPIC, 1),
        row(name::TIMER_TOPIC, 1),
        row(
            &format!("{}REVIVE_LOG_{cluster}", name::SYSTEM_TOPIC_PREFIX),
            8,
        ),
    ];
    if config.auto_create_topic {
        let model = row(name::AUTO_CREATE_TOPIC, config.default_topic_queue_nums);
        rows.push(TopicConfig {
            perm: PERM_ALL,
            ..model
        });
    }
    if config.trace_topic_enable {
        rows.push(row(&config.trace_topic_name, 1));
    }
    rows
}

/// Returns the topics that this broker creates, and those that it protects although it has none.
pub(super) fn own_topics(node: &Node) -> BTreeSet<String> {
    let own = system_topic_configs(node).into_iter();
    let trace = node.config().trace_topic_name.clone();
    own.map(|config| config.topic_name).chain([trace]).collect()
}

/// Refuses to change or delete a system topic.
pub(super) fn refuse_system_topic(node: &Node, topic: &str) -> Result<(), Error> {
    let config = node.config();
    let own = [
        &config.cluster_name,
        &config.broker_name,
        &config.trace_topic_name,
    ];
    let is_own = own.iter().any(|system| *system == topic)
        || *topic == name::reply_topic(&config.cluster_name);
    if is_own || name::is_system_topic(topic) {
        let text = format!("The topic[{topic}] is conflict with system topic.");
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    Ok(())
}

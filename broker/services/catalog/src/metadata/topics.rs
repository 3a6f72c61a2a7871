//! Creates, changes and reads topics.

use std::sync::Arc;

use futures::future::try_join_all;
use raftmq_maintenance::retention::queues_needed;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{body::TopicConfig, name};
use raftmq_state::{Command, State, limits::QUEUES_PER_TOPIC_MAX};

use super::{
    MetadataService,
    attributes::{AttributeChange, checked_changes, marked_change},
    system::{PERM_ALL, refuse_system_topic},
    table::{Listing, Page, ROWS_AT_A_TIME, data_version, read_all},
};
use crate::cluster::{is_shared_topic, wanted_config};

/// The wanted settings of a topic, not validated yet. See [`TopicConfig`] for their meaning.
#[derive(Debug)]
pub struct TopicChange {
    pub topic: String,
    /// Attributes that are not named stay as they are.
    pub attributes: Vec<AttributeChange>,
    pub order: bool,
    pub perm: i32,
    pub read_queues: i32,
    pub write_queues: i32,
    pub filter_type: String,
    pub sys_flag: i32,
}

impl From<TopicConfig> for TopicChange {
    /// An attribute is removed if its key begins with `-`, and set otherwise.
    fn from(config: TopicConfig) -> Self {
        Self {
            topic: config.topic_name,
            attributes: config.attributes.into_iter().map(marked_change).collect(),
            order: config.order,
            perm: config.perm,
            read_queues: i32::try_from(config.read_queue_nums).unwrap_or(-1),
            write_queues: i32::try_from(config.write_queue_nums).unwrap_or(-1),
            filter_type: config.topic_filter_type,
            sys_flag: config.topic_sys_flag,
        }
    }
}

/// Creates topics or changes their settings.
#[derive(Debug)]
pub struct PutTopics {
    pub topics: Vec<TopicChange>,
    /// Whether fewer readable queues may hide unconsumed messages. Otherwise those queues stay readable.
    pub may_hide: bool,
}

impl Operation for PutTopics {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let topics = self.topics.iter();
        topics.map(|change| Permission::topic(Action::Create, &change.topic))
    }
}

/// Reads the settings of a topic.
#[derive(Debug)]
pub struct GetTopic<'a> {
    pub topic: &'a str,
}

impl Operation for GetTopic<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.topic)]
    }
}

/// Reads the settings of all topics, or of one page.
#[derive(Debug)]
pub struct ListTopics {
    pub page: Option<Page>,
}

impl Operation for ListTopics {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::List, "*")]
    }
}

impl MetadataService {
    /// Validates all topics before it changes the first, and then waits for the name servers.
    pub async fn put_topics(&self, request: Authorized<'_, PutTopics>) -> Result<(), Error> {
        let (caller, PutTopics { topics, may_hide }) = (request.caller(), request.into_inner());
        let configs = topics.into_iter().map(|wanted| checked(&self.node, wanted));
        let mut configs = configs.collect::<Result<Vec<_>, _>>()?;
        for config in &mut configs {
            self.check_retries(caller, config)?;
            self.check_retention(caller, &config.topic_name, &mut config.attributes)
                .await?;
        }
        let mut shrunk = Vec::new();
        for config in configs.iter_mut().filter(|_| !may_hide) {
            let readable = (self.node).topic(&config.topic_name, |one| one.read_queue_nums);
            if let Some(before) = readable.filter(|before| config.read_queue_nums < *before) {
                self.keep_readable(config, before).await?;
                shrunk.push((config.clone(), before));
            }
        }
        self.store_topics(configs).await?;
        // Producers use their old route for a while, so a message may have come in between.
        for (mut config, before) in shrunk {
            if self.keep_readable(&mut config, before).await? {
                config.attributes.clear();
                self.store_topics(vec![config]).await?;
            }
        }
        Ok(())
    }

    /// Raises the readable queues, to `most` at most, until they hide no unconsumed message. Returns whether it has.
    async fn keep_readable(&self, config: &mut TopicConfig, most: u32) -> Result<bool, Error> {
        let topic = &config.topic_name;
        let needed = queues_needed(&self.node, topic).await?.min(most);
        let is_raised = needed > config.read_queue_nums;
        if is_raised {
            tracing::info!(
                topic,
                asked = config.read_queue_nums,
                readable = needed,
                "surplus queues stay readable, because they have unconsumed messages"
            );
            config.read_queue_nums = needed;
        }
        Ok(is_raised)
    }

    async fn store_topics(&self, configs: Vec<TopicConfig>) -> Result<(), Error> {
        let bypass = self.catalog.bypass().await;
        let is_shared =
            |config: &TopicConfig| bypass.is_none() && is_shared_topic(&config.topic_name);
        let (shared, configs): (Vec<_>, Vec<_>) = configs.into_iter().partition(is_shared);
        if self.catalog.put_topics(&shared).await? && configs.is_empty() {
            return Ok(());
        }
        try_join_all(configs.into_iter().map(|config| change(&self.node, config))).await?;
        self.registry.await_routes().await;
        Ok(())
    }

    pub fn get_topic(&self, request: Authorized<'_, GetTopic<'_>>) -> Option<TopicConfig> {
        let GetTopic { topic } = request.into_inner();
        let state = self.node.machine.state();
        state.topic(topic).map(|topic| topic.config.clone())
    }

    /// Returns what the catalog says that a topic is to be here. During a resize, that differs from what it is.
    pub fn wanted_topic(&self, request: Authorized<'_, GetTopic<'_>>) -> Option<TopicConfig> {
        let own = self.node.config().broker_name.clone();
        wanted_config(&self.node.machine.state(), &own, request.topic)
    }

    pub fn topic_rows(&self, request: Authorized<'_, ListTopics>) -> Listing<TopicConfig> {
        let state = self.node.machine.state();
        let version = data_version(state.topics.version());
        let rows = request.into_inner().page.map(|page| {
            let page = page.range(&version);
            let topics = state.topics.iter().skip(page.start).take(page.len());
            let rows = topics.map(|topic| (topic.config.topic_name.clone(), topic.config.clone()));
            Vec::from_iter(rows)
        });
        let total = state.topics.iter().count();
        drop(state);
        Listing {
            version,
            total,
            rows: match rows {
                Some(rows) => Box::new(rows.into_iter()),
                None => Box::new(all_topics(&self.node, |_, config| config.clone())),
            },
        }
    }
}

/// Returns all topics, converted by `row`.
pub(super) fn all_topics<F: Fn(&State, &TopicConfig) -> TopicConfig>(
    node: &Arc<Node>,
    row: F,
) -> impl Iterator<Item = (String, TopicConfig)> + use<F> {
    read_all(node, move |state, last| {
        let topics = state.topics.after(last).take(ROWS_AT_A_TIME);
        let rows = topics.map(|topic| (topic.config.topic_name.clone(), row(state, &topic.config)));
        rows.collect()
    })
}

/// Validates a change, and converts it to the form that the command needs.
pub(super) fn checked(node: &Node, wanted: TopicChange) -> Result<TopicConfig, Error> {
    check_name(node, &wanted.topic)?;
    let config = TopicConfig {
        attributes: checked_changes(wanted.attributes)?,
        order: wanted.order,
        perm: wanted.perm,
        read_queue_nums: queue_count(wanted.read_queues)?,
        topic_filter_type: wanted.filter_type,
        topic_name: wanted.topic,
        topic_sys_flag: wanted.sys_flag,
        write_queue_nums: queue_count(wanted.write_queues)?,
    };
    check_config(&config)?;
    Ok(config)
}

fn check_name(node: &Node, topic: &str) -> Result<(), Error> {
    name::check_topic(topic)
        .map_err(|error| Error::new(Cause::InvalidArgument, error.to_string()))?;
    refuse_system_topic(node, topic)
}

fn check_config(config: &TopicConfig) -> Result<(), Error> {
    let invalid = |text: String| Err(Error::new(Cause::InvalidArgument, text));
    if !(0..=PERM_ALL).contains(&config.perm) {
        return invalid(format!(
            "perm {} is not a sum of 4 (read), 2 (write) and 1 (inherit)",
            config.perm
        ));
    }
    let filter = config.topic_filter_type.as_str();
    if !matches!(filter, "SINGLE_TAG" | "MULTI_TAG") {
        return invalid(format!(
            "topicFilterType must be SINGLE_TAG or MULTI_TAG, not '{filter}'"
        ));
    }
    Ok(())
}

fn queue_count(count: i32) -> Result<u32, Error> {
    u32::try_from(count)
        .ok()
        .filter(|count| *count <= QUEUES_PER_TOPIC_MAX)
        .ok_or_else(|| {
            let text = format!("a topic can have 0 to {QUEUES_PER_TOPIC_MAX} queues, not {count}");
            Error::new(Cause::InvalidArgument, text)
        })
}

/// Proposes a checked configuration, its attributes as changes to those present when it is applied.
/// One that changes nothing costs no log entry.
async fn change(node: &Node, config: TopicConfig) -> Result<(), Error> {
    // Checked again once leadership is confirmed: until then another leader may have changed the topic.
    let changes_nothing = || node.machine.state().topics.is_unchanged_by(&config);
    if changes_nothing() && node.is_confirmed_leader().await && changes_nothing() {
        return Ok(());
    }
    let changed = node.propose(Command::ChangeTopic { config }).await;
    changed.map(|_| ())
}

//! Lists topics, and shows the settings of one.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_client::MASTER_ID;
use raftmq_remoting::body::{GroupList, PERM_READ, PERM_WRITE, TopicConfig};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, name};
use serde::Serialize;

use super::{ListArgs, ShowArgs};
use crate::context::Context;
use crate::error::CliError;
use crate::output::{Report, Table, or_nothing, words};

/// The attribute with the message type of a topic.
pub(super) const MESSAGE_TYPE: &str = "message.type";

/// A topic, merged over all brokers that have it.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicRow {
    topic: String,
    /// `NORMAL`, `FIFO` and so on; null if the topic does not declare one.
    message_type: Option<String>,
    /// `rw`, `r`, `w` or empty; `mixed` if brokers differ.
    perm: String,
    /// Total over all brokers.
    read_queues: u32,
    write_queues: u32,
    brokers: Vec<String>,
}

impl Report for Vec<TopicRow> {
    fn table(&self) -> Table {
        let row = |row: &TopicRow| {
            [
                row.topic.clone(),
                or_nothing(row.message_type.as_ref()),
                row.perm.clone(),
                row.read_queues.to_string(),
                row.write_queues.to_string(),
                words(&row.brokers),
            ]
        };
        let heading = ["TOPIC", "TYPE", "PERM", "READ", "WRITE", "BROKERS"];
        Table::of(heading, self.iter().map(row))
    }
}

/// Formats permission bits, such as `rw` for 6.
pub(crate) fn perm_text(perm: i32) -> String {
    let bits = [(PERM_READ, 'r'), (PERM_WRITE, 'w')];
    let set = bits.iter().filter(|(bit, _)| perm & bit != 0);
    set.map(|(_, letter)| letter).collect()
}

/// Whether the topic belongs to users rather than to the system.
pub(crate) fn is_of_users(topic: &str) -> bool {
    !name::is_system_topic(topic) && !name::is_retry_topic(topic) && !name::is_dlq_topic(topic)
}

pub(super) async fn list(args: &ListArgs) -> Result<(), CliError> {
    let listed = async |context: &mut Context| rows(context, args).await;
    args.listing.print(listed).await
}

async fn rows(context: &mut Context, args: &ListArgs) -> Result<Vec<TopicRow>, CliError> {
    let mut rows: BTreeMap<String, TopicRow> = BTreeMap::new();
    let made_by_brokers = made_by_brokers(context).await?;
    for broker_name in context.answering_names(&args.brokers).await? {
        let table: BTreeMap<String, TopicConfig> = context.table(&broker_name).await?;
        for (topic, config) in table {
            if args.all || is_of_users(&topic) && !made_by_brokers.contains(&topic) {
                add(rows.entry(topic).or_default(), &broker_name, &config);
            }
        }
    }
    Ok(rows.into_values().collect())
}

/// Returns the topics that brokers create for their own name and that of their cluster.
pub(crate) async fn made_by_brokers(context: &mut Context) -> Result<BTreeSet<String>, CliError> {
    let mut topics = BTreeSet::new();
    for (broker_name, broker) in &context.cluster.info().await?.broker_addr_table {
        topics.insert(broker_name.clone());
        topics.insert(broker.cluster.clone());
        topics.insert(name::reply_topic(&broker.cluster));
    }
    Ok(topics)
}

fn add(row: &mut TopicRow, broker_name: &str, config: &TopicConfig) {
    let perm = perm_text(config.perm);
    if row.brokers.is_empty() {
        row.topic.clone_from(&config.topic_name);
        row.perm = perm;
        row.message_type = config.attributes.get(MESSAGE_TYPE).cloned();
    } else if row.perm != perm {
        "mixed".clone_into(&mut row.perm);
    }
    row.read_queues += config.read_queue_nums;
    row.write_queues += config.write_queue_nums;
    row.brokers.push(broker_name.to_owned());
}

/// A topic in detail.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicDetail {
    topic: String,
    brokers: Vec<TopicOnBroker>,
    /// Groups that consume it, or have done so.
    groups: Vec<String>,
}

/// A topic on one broker name.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicOnBroker {
    broker: String,
    /// Address of the leader; null without one.
    leader: Option<String>,
    perm: String,
    read_queues: u32,
    write_queues: u32,
    order: bool,
    attributes: BTreeMap<String, String>,
}

impl Report for TopicDetail {
    fn table(&self) -> Table {
        let row = |on: &TopicOnBroker| {
            let attributes = on.attributes.iter();
            let attributes: Vec<String> = attributes
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            [
                on.broker.clone(),
                or_nothing(on.leader.as_ref()),
                on.perm.clone(),
                on.read_queues.to_string(),
                on.write_queues.to_string(),
                on.order.to_string(),
                words(&attributes),
            ]
        };
        let heading = [
            "BROKER",
            "LEADER",
            "PERM",
            "READ",
            "WRITE",
            "ORDER",
            "ATTRIBUTES",
        ];
        let mut table = Table::of(heading, self.brokers.iter().map(row));
        table.line(&format!("consumed by  {}", words(&self.groups)));
        table
    }
}

pub(super) async fn show(args: &ShowArgs) -> Result<(), CliError> {
    let shown = async |context: &mut Context| detail(context, args).await;
    args.listing.print(shown).await
}

async fn detail(context: &mut Context, args: &ShowArgs) -> Result<TopicDetail, CliError> {
    let mut detail = TopicDetail {
        topic: args.topic.clone(),
        ..TopicDetail::default()
    };
    let mut groups = BTreeSet::new();
    for broker_name in context.brokers_of_topic(&args.topic, &args.brokers).await? {
        let config = config_of(context, &broker_name, &args.topic).await?;
        let info = context.cluster.info().await?;
        let broker = info.broker_addr_table.get(&broker_name);
        let leader = broker.and_then(|broker| broker.broker_addrs.get(&MASTER_ID).cloned());
        groups.extend(groups_of(context, &broker_name, &args.topic).await?);
        detail.brokers.push(TopicOnBroker {
            broker: broker_name,
            leader,
            perm: perm_text(config.perm),
            read_queues: config.read_queue_nums,
            write_queues: config.write_queue_nums,
            order: config.order,
            attributes: config.attributes,
        });
    }
    detail.groups = groups.into_iter().collect();
    Ok(detail)
}

/// Returns the settings of a topic on a broker.
pub(crate) async fn config_of(
    context: &mut Context,
    broker_name: &str,
    topic: &str,
) -> Result<TopicConfig, CliError> {
    let request = RemotingCommand::request(RequestCode::GET_TOPIC_CONFIG)
        .with_ext("topic", topic)
        .with_ext("lo", "true");
    let answered = context.cluster.ask_leader(broker_name, &request).await?;
    match answered.code() {
        ResponseCode::TOPIC_NOT_EXIST => Err(CliError::no_topic(topic)),
        // The request exists since RocketMQ 4.9.4.
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED => {
            let mut table: BTreeMap<String, TopicConfig> = context.table(broker_name).await?;
            table.remove(topic).ok_or_else(|| CliError::no_topic(topic))
        }
        _ => Ok(answered.success()?.body()?),
    }
}

/// Returns the groups that consume a topic.
pub(super) async fn groups_of(
    context: &mut Context,
    broker_name: &str,
    topic: &str,
) -> Result<Vec<String>, CliError> {
    let request =
        RemotingCommand::request(RequestCode::QUERY_TOPIC_CONSUME_BY_WHO).with_ext("topic", topic);
    let answered = context.cluster.ask_leader(broker_name, &request).await?;
    let list: GroupList = answered.success()?.body()?;
    Ok(list.group_list)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn a_topic_is_one_row_for_all_brokers() {
        let mut row = TopicRow::default();
        let mut config = TopicConfig::new("T", 4, 6);
        config
            .attributes
            .insert(MESSAGE_TYPE.to_owned(), "FIFO".to_owned());
        add(&mut row, "a", &config);
        assert_eq!(row.perm, "rw");
        config.perm = 4;
        add(&mut row, "b", &config);
        let expected = r#"{"topic":"T","messageType":"FIFO","perm":"mixed","readQueues":8,"writeQueues":8,"brokers":["a","b"]}"#;
        assert_eq!(serde_json::to_string(&row).unwrap(), expected);
    }

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`topic list`", &TopicRow::default());
        assert_documented("`topic show`", &TopicDetail::default());
        let on = TopicOnBroker::default();
        assert_documented("`topic show`, each of `brokers`", &on);
    }

    #[test]
    fn topics_of_the_system_are_not_those_of_users() {
        assert!(is_of_users("Orders"));
        for topic in ["TBW102", "%RETRY%g", "%DLQ%g", "rmq_sys_wheel_timer"] {
            assert!(!is_of_users(topic), "{topic}");
        }
    }
}

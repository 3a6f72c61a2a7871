//! Message counts and rates of topics.

use std::collections::BTreeMap;

use clap::Args;
use raftmq_remoting::body::{BrokerStatsData, TopicConfig, TopicStatsTable};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use serde::Serialize;

use super::list::is_of_users;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::listing::ListingArgs;
use crate::moment::Moment;
use crate::output::{Report, Table, or_nothing};

/// `raftmq topic stats`.
#[derive(Debug, Args)]
pub struct StatsArgs {
    /// Show the queues of this topic instead of all topics.
    #[arg(add = completion::topics())]
    topic: Option<String>,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

/// Message statistics of a topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicStats {
    topic: String,
    /// Messages in all queues that are not deleted yet.
    messages: i64,
    /// Average over the last minute.
    messages_per_second: f64,
    /// Over the last 24 hours.
    messages_last_day: u64,
    /// Store time of the newest message.
    last_stored: Option<Moment>,
    /// Present only when a single topic was requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    queues: Vec<QueueStats>,
}

/// Message statistics of a queue.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueueStats {
    broker: String,
    queue: i32,
    /// Queue offset of the oldest message.
    min_offset: i64,
    /// Queue offset of the next message.
    max_offset: i64,
    last_stored: Option<Moment>,
}

impl TopicStats {
    pub(crate) const HEADING: [&'static str; 5] =
        ["TOPIC", "MESSAGES", "PER SECOND", "LAST DAY", "LAST STORED"];

    /// Returns the current rate of new messages per second.
    pub(crate) fn rate(&self) -> f64 {
        self.messages_per_second
    }

    /// Returns the row without its queues, for a list of topics.
    pub(crate) fn without_queues(self) -> Self {
        Self {
            queues: Vec::new(),
            ..self
        }
    }

    pub(crate) fn cells(&self) -> [String; 5] {
        [
            self.topic.clone(),
            self.messages.to_string(),
            format!("{:.1}", self.messages_per_second),
            self.messages_last_day.to_string(),
            or_nothing(self.last_stored),
        ]
    }

    /// Adds the statistics of one broker.
    fn add(&mut self, table: TopicStatsTable, rates: &BrokerStatsData) {
        self.messages_per_second += rates.stats_minute.tps;
        self.messages_last_day += rates.stats_day.sum;
        for (queue, range) in table.offset_table {
            let last_stored = Moment::given(range.last_update_timestamp);
            self.messages += range.max_offset.saturating_sub(range.min_offset);
            self.last_stored = self.last_stored.max(last_stored);
            self.queues.push(QueueStats {
                broker: queue.broker_name,
                queue: queue.queue_id,
                min_offset: range.min_offset,
                max_offset: range.max_offset,
                last_stored,
            });
        }
    }
}

impl Report for TopicStats {
    fn table(&self) -> Table {
        let row = |queue: &QueueStats| {
            [
                queue.broker.clone(),
                queue.queue.to_string(),
                queue.min_offset.to_string(),
                queue.max_offset.to_string(),
                or_nothing(queue.last_stored),
            ]
        };
        let heading = ["BROKER", "QUEUE", "MIN OFFSET", "MAX OFFSET", "LAST STORED"];
        let mut table = Table::of(heading, self.queues.iter().map(row));
        table.rows(Self::HEADING, [self.cells()]);
        table
    }
}

impl Report for Vec<TopicStats> {
    fn table(&self) -> Table {
        Table::of(TopicStats::HEADING, self.iter().map(TopicStats::cells))
    }
}

pub(super) async fn run(args: &StatsArgs) -> Result<(), CliError> {
    if let Some(topic) = &args.topic {
        let queues = async |context: &mut Context| queues_of(context, topic, &args.brokers).await;
        return args.listing.print(queues).await;
    }
    let all = async |context: &mut Context| all(context, &args.brokers).await;
    args.listing.print(all).await
}

async fn queues_of(
    context: &mut Context,
    topic: &str,
    brokers: &BrokerArgs,
) -> Result<TopicStats, CliError> {
    let brokers = context.brokers_of_topic(topic, brokers).await?;
    let mut stats = stats_of(context, &brokers, topic).await?;
    let order = |queue: &QueueStats| (queue.broker.clone(), queue.queue);
    stats.queues.sort_by_key(order);
    Ok(stats)
}

async fn all(context: &mut Context, brokers: &BrokerArgs) -> Result<Vec<TopicStats>, CliError> {
    let mut brokers_of: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for broker in context.answering_names(brokers).await? {
        let topics: BTreeMap<String, TopicConfig> = context.table(&broker).await?;
        for topic in topics.into_keys().filter(|topic| is_of_users(topic)) {
            brokers_of.entry(topic).or_default().push(broker.clone());
        }
    }
    let mut all = Vec::new();
    for (topic, brokers) in brokers_of {
        let stats = stats_of(context, &brokers, &topic).await?;
        all.push(stats.without_queues());
    }
    Ok(all)
}

/// Returns the statistics of a topic on these brokers.
pub(crate) async fn stats_of(
    context: &mut Context,
    brokers: &[String],
    topic: &str,
) -> Result<TopicStats, CliError> {
    let mut stats = TopicStats {
        topic: topic.to_owned(),
        ..TopicStats::default()
    };
    for broker in brokers {
        let (table, rates) = ask(context, broker, topic).await?;
        stats.add(table, &rates);
    }
    Ok(stats)
}

async fn ask(
    context: &mut Context,
    broker_name: &str,
    topic: &str,
) -> Result<(TopicStatsTable, BrokerStatsData), CliError> {
    let request =
        RemotingCommand::request(RequestCode::GET_TOPIC_STATS_INFO).with_ext("topic", topic);
    let answered = context.cluster.ask_leader(broker_name, &request).await?;
    let table = match answered.code() {
        // Deleted since it was listed.
        ResponseCode::TOPIC_NOT_EXIST => TopicStatsTable::default(),
        _ => answered.success()?.body()?,
    };
    let rates = stats_data(context, broker_name, "TOPIC_PUT_NUMS", topic).await?;
    Ok((table, rates))
}

/// Returns one counter of a broker; zero if it has counted nothing yet.
pub(crate) async fn stats_data(
    context: &mut Context,
    broker_name: &str,
    name: &str,
    key: &str,
) -> Result<BrokerStatsData, CliError> {
    let request = RemotingCommand::request(RequestCode::VIEW_BROKER_STATS_DATA)
        .with_ext("statsName", name)
        .with_ext("statsKey", key);
    let answered = context.cluster.ask_leader(broker_name, &request).await?;
    match answered.code() {
        ResponseCode::SYSTEM_ERROR => Ok(BrokerStatsData::default()),
        _ => Ok(answered.success()?.body()?),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::{MessageQueue, TopicOffset};

    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn queues_of_all_brokers_add_up() {
        let table = |broker: &str, last_update_timestamp| TopicStatsTable {
            offset_table: vec![(
                MessageQueue {
                    broker_name: broker.to_owned(),
                    queue_id: 0,
                    topic: "T".to_owned(),
                },
                TopicOffset {
                    last_update_timestamp,
                    max_offset: 10,
                    min_offset: 4,
                },
            )],
            topic_put_tps: 0.0,
        };
        let mut stats = TopicStats::default();
        stats.add(table("a", 7), &BrokerStatsData::default());
        stats.add(table("b", 0), &BrokerStatsData::default());
        assert_eq!((stats.messages, stats.queues.len()), (12, 2));
        assert_eq!(stats.last_stored, Some(Moment(7)));
        assert_eq!(stats.queues[1].last_stored, None);
        assert_documented("`topic stats`", &stats);
        assert_documented("`topic stats`, each of `queues`", &stats.queues[0]);
    }
}

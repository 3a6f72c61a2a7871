//! How many messages groups have not consumed yet.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};

use clap::Args;
use raftmq_remoting::body::{
    self, ConsumeStats, SubscriptionGroupConfig, TopicSelection, TopicTotals,
};
use raftmq_remoting::{RemotingCommand, RequestCode, name};
use serde::Serialize;

use super::members;
use super::show::find_among;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::listing::ListingArgs;
use crate::moment::Moment;
use crate::output::{Output, Report, Table, note, or_nothing};

/// `raftmq group lag`.
#[derive(Debug, Args)]
pub struct LagArgs {
    /// Show the queues of this group instead of all groups.
    #[arg(add = completion::groups())]
    group: Option<String>,
    /// Only in this topic.
    #[arg(short, long, requires = "group", add = completion::topics())]
    topic: Option<String>,
    #[command(flatten)]
    listing: ListingArgs,
}

/// Progress of a group.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupLag {
    group: String,
    /// Consumers connected now.
    members: usize,
    /// Whether somebody has paused it, so that its members get nothing.
    paused: bool,
    /// Messages not consumed yet, including retries.
    pub(crate) lag: i64,
    /// Whether `lag` is only an upper bound, because the group shares its topics with a lane or a base.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    estimated: bool,
    /// The part of the lag that is in no queue yet: retries that wait for their delay.
    delayed_retries: i64,
    /// Current consumption rate.
    messages_per_second: f64,
    /// Broker names that are down, and whose part is missing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) missing_brokers: BTreeSet<String>,
    /// Present only when a single group was requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    queues: Vec<QueueLag>,
}

/// Progress of a group in one queue.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueueLag {
    topic: String,
    broker: String,
    queue: i32,
    /// Queue offset that the next stored message will get.
    broker_offset: i64,
    /// Queue offset of the next message for the group.
    consumer_offset: i64,
    lag: i64,
    /// Store time of the last consumed message.
    last_consumed: Option<Moment>,
    /// Client id of the member that pulls from it. Members that pop share the queues.
    consumer: Option<String>,
}

impl GroupLag {
    pub(crate) const HEADING: [&'static str; 4] = ["GROUP", "MEMBERS", "LAG", "PER SECOND"];

    /// Messages that are not consumed yet.
    pub(crate) fn lag(&self) -> i64 {
        self.lag
    }

    /// Returns the row without its queues, for a list of groups.
    pub(crate) fn without_queues(self) -> Self {
        Self {
            queues: Vec::new(),
            ..self
        }
    }

    pub(crate) fn cells(&self) -> [String; 4] {
        let mark = if self.paused && io::stdout().is_terminal() {
            " (paused)"
        } else {
            ""
        };
        [
            format!("{}{mark}", self.group),
            self.members.to_string(),
            self.lag.to_string(),
            format!("{:.1}", self.messages_per_second),
        ]
    }

    /// Says that the group is paused, unless [`Self::cells`] does. In a pipe, scripts rely on the columns.
    pub(crate) fn note_pause(&self, output: Output) {
        if self.paused && output == Output::Table && !io::stdout().is_terminal() {
            note(&format!("Group {} is paused.", self.group));
        }
    }

    fn note_estimate(&self, output: Output) {
        if self.estimated && self.lag > 0 && output == Output::Table {
            note(&format!(
                "The lag of group {} is at most {}: a lane and its base also count each other's messages. `raftmq lane list` \
                 counts those of the lanes.",
                self.group, self.lag
            ));
        }
    }

    /// Adds the statistics of one broker.
    fn add(&mut self, stats: ConsumeStats) {
        self.messages_per_second += stats.consume_tps;
        for (queue, offsets) in stats.offset_table {
            let behind = offsets
                .broker_offset
                .saturating_sub(offsets.consumer_offset);
            // The committed offset may be ahead of a queue whose messages were deleted.
            let lag = behind.max(0);
            self.lag += lag;
            self.queues.push(QueueLag {
                topic: queue.topic,
                broker: queue.broker_name,
                queue: queue.queue_id,
                broker_offset: offsets.broker_offset,
                consumer_offset: offsets.consumer_offset,
                lag,
                last_consumed: Moment::given(offsets.last_timestamp),
                consumer: None,
            });
        }
    }
}

fn appended<T>([a, b, c, d, e, f, g]: [T; 7], last: T) -> [T; 8] {
    [a, b, c, d, e, f, g, last]
}

impl Report for GroupLag {
    fn table(&self) -> Table {
        let row = |queue: &QueueLag| {
            [
                queue.topic.clone(),
                queue.broker.clone(),
                queue.queue.to_string(),
                queue.broker_offset.to_string(),
                queue.consumer_offset.to_string(),
                queue.lag.to_string(),
                or_nothing(queue.last_consumed),
            ]
        };
        let heading = [
            "TOPIC",
            "BROKER",
            "QUEUE",
            "BROKER OFFSET",
            "CONSUMER OFFSET",
            "LAG",
            "LAST CONSUMED",
        ];
        // Scripts take the last column for the time, which has spaces.
        let mut table = if io::stdout().is_terminal() {
            let with_consumer =
                |queue: &QueueLag| appended(row(queue), or_nothing(queue.consumer.clone()));
            Table::of(
                appended(heading, "CONSUMER"),
                self.queues.iter().map(with_consumer),
            )
        } else {
            Table::of(heading, self.queues.iter().map(row))
        };
        table.rows(Self::HEADING, [self.cells()]);
        if self.delayed_retries > 0 {
            table.rows(
                ["RETRIES NOT DUE YET"],
                [[self.delayed_retries.to_string()]],
            );
        }
        table
    }
}

impl Report for Vec<GroupLag> {
    fn table(&self) -> Table {
        Table::of(GroupLag::HEADING, self.iter().map(GroupLag::cells))
    }
}

pub(super) async fn run(args: &LagArgs) -> Result<(), CliError> {
    if let Some(group) = &args.group {
        let topic = args.topic.as_deref();
        let queues = async |context: &mut Context| queues_of(context, group, topic).await;
        return args.listing.print(queues).await;
    }
    let all = async |context: &mut Context| all(context).await;
    args.listing.print(all).await
}

async fn queues_of(
    context: &mut Context,
    group: &str,
    topic: Option<&str>,
) -> Result<GroupLag, CliError> {
    // A group may be owed messages under broker names that it has never reached.
    let brokers = context.answering_names(&BrokerArgs::all()).await?;
    let mut lag = lag_of(context, &brokers, group, topic).await?;
    if lag.queues.is_empty() {
        find_among(context, &brokers, group).await?;
    }
    let order = |queue: &QueueLag| (queue.topic.clone(), queue.broker.clone(), queue.queue);
    lag.queues.sort_by_key(order);
    lag.note_pause(context.output);
    lag.note_estimate(context.output);
    if lag.members > 0 {
        let is_same = |one: &QueueLag, next: &QueueLag| {
            (&one.topic, &one.broker) == (&next.topic, &next.broker)
        };
        for queues in lag.queues.chunk_by_mut(is_same) {
            add_consumers(context, group, queues).await;
        }
    }
    Ok(lag)
}

/// Asks who pulls from these queues, which are of one topic and broker name. RocketMQ does not tell.
async fn add_consumers(context: &mut Context, group: &str, queues: &mut [QueueLag]) -> Option<()> {
    let (first, mut selection) = (queues.first()?, TopicSelection::default());
    (selection.topics, selection.in_detail) = (vec![first.topic.clone()], true);
    group.clone_into(&mut selection.group);
    let request = RemotingCommand::request(RequestCode::RAFTMQ_LIST_TOPIC_TOTALS)
        .with_body(body::encode(&selection));
    let answered = context.cluster.ask_leader(&first.broker, &request).await;
    let mut rows: Vec<TopicTotals> = answered.ok()?.success().ok()?.body().ok()?;
    let mut consumers = BTreeMap::from_iter(rows.pop()?.consumers);
    for queue in queues {
        queue.consumer = u32::try_from(queue.queue)
            .ok()
            .and_then(|id| consumers.remove(&id));
    }
    Some(())
}

async fn all(context: &mut Context) -> Result<Vec<GroupLag>, CliError> {
    let (brokers, mut names) = (
        context.answering_names(&BrokerArgs::all()).await?,
        BTreeSet::new(),
    );
    for broker in &brokers {
        let groups: BTreeMap<String, SubscriptionGroupConfig> = context.table(broker).await?;
        names.extend(
            groups
                .into_keys()
                .filter(|group| !name::is_system_group(group)),
        );
    }
    let mut all = Vec::new();
    for group in names {
        let lag = lag_of(context, &brokers, &group, None).await?;
        lag.note_pause(context.output);
        lag.note_estimate(context.output);
        all.push(lag.without_queues());
    }
    Ok(all)
}

/// Returns the lag of a group on these brokers, in one topic or in all.
pub(crate) async fn lag_of(
    context: &mut Context,
    brokers: &[String],
    group: &str,
    topic: Option<&str>,
) -> Result<GroupLag, CliError> {
    let mut lag = GroupLag {
        group: group.to_owned(),
        missing_brokers: context.down.names().clone(),
        ..GroupLag::default()
    };
    for broker in brokers {
        let progress = ask_progress(context, broker, group, topic).await?;
        lag.add(progress.stats);
        lag.delayed_retries += progress.delayed_retries;
        lag.lag += progress.delayed_retries;
        lag.paused |= progress.is_paused;
        lag.estimated |= progress.shares_topics;
    }
    lag.members = members(context, brokers, group).await?.len();
    Ok(lag)
}

/// What one broker tells of a group.
pub(crate) struct Progress {
    pub(crate) stats: ConsumeStats,
    /// Retries that wait for their delay.
    pub(crate) delayed_retries: i64,
    /// The popped messages and their retries that a reset to the end of the topic discards, if one topic was asked for.
    pub(crate) unfinished: u64,
    /// How many messages behind its offsets in the topic the group is still owed, because a member has skipped them.
    pub(crate) skipped: u64,
    is_paused: bool,
    shares_topics: bool,
}

/// Returns the progress of a group on one broker, in one topic or in all.
pub(crate) async fn ask_progress(
    context: &mut Context,
    broker: &str,
    group: &str,
    topic: Option<&str>,
) -> Result<Progress, CliError> {
    let mut request = RemotingCommand::request(RequestCode::GET_CONSUME_STATS)
        .with_ext("consumerGroup", group)
        .with_ext("allTopics", true);
    if let Some(topic) = topic {
        request = request.with_ext("topic", topic);
    }
    let answered = context.cluster.ask_leader(broker, &request).await?;
    let answered = answered.success()?;
    let fields = &answered.command.ext_fields;
    for name in fields.text("refusingBrokerNames").split_whitespace() {
        note(&format!(
            "warning: broker name {name} refuses the inner user of {broker}, so what {group} is owed at {broker} may be missing"
        ));
    }
    let count = |field| fields.lenient_i64(field).unwrap_or(0);
    Ok(Progress {
        stats: answered.body()?,
        is_paused: fields.text("paused") == "true",
        shares_topics: fields.text("sharesTopics") == "true",
        delayed_retries: count("delayedRetries"),
        skipped: count("skipped").unsigned_abs(),
        unfinished: (count("popped") + count("popRetries")).unsigned_abs(),
    })
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::{MessageQueue, OffsetWrapper};

    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn an_offset_ahead_of_its_queue_hides_no_lag_of_others() {
        let row = |queue_id, broker_offset, consumer_offset| {
            let queue = MessageQueue {
                queue_id,
                ..MessageQueue::default()
            };
            let offsets = OffsetWrapper {
                broker_offset,
                consumer_offset,
                ..OffsetWrapper::default()
            };
            (queue, offsets)
        };
        let mut lag = GroupLag::default();
        lag.add(ConsumeStats {
            consume_tps: 1.5,
            offset_table: vec![row(0, 10, 4), row(1, 0, 5)],
        });
        assert_eq!((lag.lag, lag.queues[1].lag), (6, 0));
        lag.missing_brokers.insert("b".to_owned());
        lag.estimated = true;
        assert_documented("`group lag`", &lag);
        assert_documented("`group lag`, each of `queues`", &lag.queues[0]);
        assert_eq!(lag.cells()[2..], ["6".to_owned(), "1.5".to_owned()]);
    }
}

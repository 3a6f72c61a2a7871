//! Finds stored messages by id, key, tag or position.

use clap::Args;
use raftmq_client::{Pull, Queue};
use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY};
use raftmq_remoting::{ResponseCode, SerializeType, message_id, request};

use super::view::MessageView;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::moment::{self, MOMENT, Moment};

/// System group that needs no configuration and no subscription. Source: RocketMQ's
/// `TOOLS_CONSUMER_GROUP`, under which `mqadmin` reads.
pub(crate) const TOOLS_GROUP: &str = "TOOLS_CONSUMER";

/// `raftmq message find`.
#[derive(Debug, Args)]
pub struct FindArgs {
    /// Topic of the messages.
    #[arg(add = completion::topics())]
    topic: String,
    #[command(flatten)]
    by: WantedArgs,
    /// Queue of --offset.
    #[arg(short, long, requires = "offset")]
    queue: Option<u32>,
    /// Only messages that were stored at this time or later: '2026-12-18 18:20:05' in UTC, or '2h' for
    /// two hours ago.
    #[arg(long, value_name = MOMENT, value_parser = moment::parse_past)]
    since: Option<Moment>,
    /// Only messages that were stored at this time or before.
    #[arg(long, value_name = MOMENT, value_parser = moment::parse)]
    until: Option<Moment>,
    /// Maximum number of messages from each broker; the newest are returned.
    #[arg(short, long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// What the messages have.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct WantedArgs {
    /// This key, or this unique key.
    #[arg(short, long)]
    key: Option<String>,
    /// This tag. Brokers of RocketMQ can search for tags since 5.5.0.
    #[arg(short, long)]
    tag: Option<String>,
    /// This queue offset; needs --queue.
    #[arg(long, requires = "queue")]
    offset: Option<u64>,
}

pub(super) async fn run(args: &FindArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    Moment::tell("--since", args.since);
    Moment::tell("--until", args.until);
    let mut found = Vec::new();
    for broker in context.brokers_of_topic(&args.topic, &args.brokers).await? {
        let messages = match (args.by.offset, args.queue) {
            (Some(offset), Some(queue_id)) => {
                at(&mut context, &broker, &args.topic, (queue_id, offset)).await?
            }
            _ => query(&mut context, &broker, &args.topic, &args.search()).await?,
        };
        let views = messages
            .iter()
            .map(|found| MessageView::new(&broker, found));
        found.extend(views);
    }
    if found.is_empty() {
        let text = format!("topic {} has no such message", args.topic);
        return Err(CliError::Failed(text));
    }
    context.print(&found)
}

/// A search in the index of a broker.
struct Search<'a> {
    key: &'a str,
    is_tag: bool,
    is_unique: bool,
    since_ms: u64,
    until_ms: u64,
    max: u32,
}

impl FindArgs {
    fn search(&self) -> Search<'_> {
        let (key, tag) = (self.by.key.as_deref(), self.by.tag.as_deref());
        Search {
            key: tag.or(key).unwrap_or_default(),
            is_tag: tag.is_some(),
            is_unique: false,
            since_ms: self.since.map_or(0, |since| since.0),
            until_ms: self.until.map_or(TIME_MAX, |until| until.0),
            max: self.max,
        }
    }
}

/// A time after every message. Source: Java's `Long.MAX_VALUE`, as RocketMQ's tools send it.
const TIME_MAX: u64 = i64::MAX as u64;

impl Search<'_> {
    /// Whether a message is really a match. Brokers search by the hash of a key, which other keys may share.
    fn wants(&self, topic: &str, message: &MessageRecord) -> bool {
        let property = |name| message.properties.get(name);
        let has_key = || {
            let keys = property(PROPERTY_KEYS).unwrap_or_default();
            keys.split(' ').any(|key| key == self.key)
        };
        let found = match self.is_tag {
            true => property(PROPERTY_TAGS) == Some(self.key),
            false => property(PROPERTY_UNIQ_KEY) == Some(self.key) || !self.is_unique && has_key(),
        };
        found && message.topic == topic
    }
}

/// Returns the messages that the index of a broker finds.
async fn query(
    context: &mut Context,
    broker: &str,
    topic: &str,
    search: &Search<'_>,
) -> Result<Vec<MessageRecord>, CliError> {
    let mut request = request::messages_by_key(
        topic,
        search.key,
        search.max as usize,
        (search.since_ms, search.until_ms),
    )
    .with_ext("indexType", if search.is_tag { "T" } else { "K" });
    if search.is_unique {
        request = request.with_ext("_UNIQUE_KEY_QUERY", "true");
    }
    let answered = context.cluster.ask_leader(broker, &request).await?;
    if answered.code() == ResponseCode::QUERY_NOT_FOUND {
        return Ok(Vec::new());
    }
    let answered = answered.success()?;
    let mut messages = answered.messages()?;
    messages.retain(|message| search.wants(topic, message));
    Ok(messages)
}

/// Returns the message at a queue offset.
async fn at(
    context: &mut Context,
    broker: &str,
    topic: &str,
    (queue_id, offset): (u32, u64),
) -> Result<Vec<MessageRecord>, CliError> {
    let queue = Queue {
        group: TOOLS_GROUP,
        topic,
        queue_id,
        serialize: SerializeType::Json,
    };
    let request = queue.pull_request(&Pull {
        offset,
        messages_max: 1,
        suspends: false,
        commits: false,
        expression_type: "TAG",
        expression: "*",
    });
    let answered = context.cluster.ask_leader(broker, &request).await?;
    let mut messages = match answered.code() {
        ResponseCode::PULL_NOT_FOUND
        | ResponseCode::PULL_OFFSET_MOVED
        | ResponseCode::PULL_RETRY_IMMEDIATELY => Vec::new(),
        _ => answered.success()?.messages()?,
    };
    messages.retain(|message| message.queue_offset == offset);
    Ok(messages)
}

/// Returns a message by its id or unique key, with the broker name that has it. Both have the same form; an id contains
/// the address that its broker had, and a position in the log.
pub(super) async fn by_id(
    context: &mut Context,
    topic: &str,
    id: &str,
) -> Result<(String, MessageRecord), CliError> {
    if let Some((broker, message)) = by_message_id(context, topic, id).await? {
        return Ok((broker, message));
    }
    let search = Search {
        key: id,
        is_tag: false,
        is_unique: true,
        since_ms: 0,
        until_ms: TIME_MAX,
        max: 1,
    };
    for broker in context.brokers_of_topic(topic, &BrokerArgs::all()).await? {
        let found = query(context, &broker, topic, &search).await?;
        // A retry has the unique key of the original message.
        if let Some(newest) = found.into_iter().next_back() {
            return Ok((broker, newest));
        }
    }
    Err(CliError::Failed(format!(
        "topic {topic} has no message with the id or unique key {id}"
    )))
}

async fn by_message_id(
    context: &mut Context,
    topic: &str,
    id: &str,
) -> Result<Option<(String, MessageRecord)>, CliError> {
    let Ok((host, offset)) = message_id::decode(id) else {
        return Ok(None);
    };
    let address = host.to_string();
    let info = context.cluster.info().await?;
    let mut brokers = info.broker_addr_table.iter();
    let owner = brokers.find(|(_, broker)| broker.broker_addrs.values().any(|at| *at == address));
    let request = request::message_at(offset).with_ext("topic", topic);
    let Some(broker) = owner.map(|(name, _)| name.clone()) else {
        // The broker may have moved, or been restored elsewhere. Its messages keep the address that it had.
        for broker in context.brokers_of_topic(topic, &BrokerArgs::all()).await? {
            // If a broker does not answer and no other has the message, the search for a unique key reports that.
            if let Ok(answered) = context.cluster.ask_leader(&broker, &request).await
                && answered.code() == ResponseCode::SUCCESS
            {
                let mut found = answered.messages()?.into_iter();
                if let Some(message) = found.find(|message| message.store_host == host) {
                    return Ok(Some((broker, message)));
                }
            }
        }
        return Ok(None);
    };
    let answered = context.cluster.ask(&address, &request).await;
    // The broker that stored the message may be gone; in a Raft group its leader has the same log.
    let answered = match answered {
        Ok(answered) => answered,
        Err(_) => context.cluster.ask_leader(&broker, &request).await?,
    };
    if answered.code() != ResponseCode::SUCCESS {
        return Ok(None);
    }
    let found = answered.messages()?.into_iter().next();
    Ok(found.map(|message| (broker, message)))
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::properties::Properties;

    use super::*;

    #[test]
    fn messages_with_an_equal_hash_are_left_out() {
        let message = MessageRecord {
            topic: "T".to_owned(),
            properties: Properties::from_iter([("KEYS", "a b"), ("TAGS", "x"), ("UNIQ_KEY", "U")]),
            ..MessageRecord::default()
        };
        let wants = |key, is_tag, is_unique| {
            let search = Search {
                key,
                is_tag,
                is_unique,
                since_ms: 0,
                until_ms: TIME_MAX,
                max: 1,
            };
            (search.wants("T", &message), search.wants("S", &message))
        };
        assert_eq!(wants("b", false, false), (true, false));
        assert_eq!(wants("b", false, true), (false, false));
        assert_eq!(wants("U", false, true), (true, false));
        assert_eq!(wants("x", true, false), (true, false));
        assert_eq!(wants("a", true, false), (false, false));
    }
}

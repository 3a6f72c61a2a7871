//! `raftmq produce`: sends messages given on the command line or read from standard input.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read as _};
use std::time::Duration;

use clap::Args;
use raftmq_client::{Outgoing, Producer, Sent};
use raftmq_remoting::properties::{
    PROPERTY_DELAY_TIME_LEVEL, PROPERTY_KEYS, PROPERTY_SHARDING_KEY, PROPERTY_TAGS,
    PROPERTY_TIMER_DELAY_MS, PROPERTY_TIMER_DELIVER_MS, Properties,
};
use raftmq_remoting::{body::PERM_WRITE, name};
use raftmq_text::MARK;
use serde::Serialize;
use tokio::sync::mpsc;

use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::moment::{self, MOMENT, Moment};
use crate::output::{Report, Table, note};

/// Longest line: the highest `maxMessageSize` that a broker can have. Unit: bytes.
const LINE_BYTES_MAX: usize = 15 << 20;
const UTF_16_MARKS: [[u8; 2]; 2] = [[0xff, 0xfe], [0xfe, 0xff]];

/// The property by which a topic with `dedup.window` knows a repeat.
const DEDUP_KEY: &str = "DEDUP_KEY";

/// `raftmq produce`.
#[derive(Debug, Args)]
pub struct ProduceArgs {
    /// Topic to send to.
    #[arg(add = completion::topics())]
    topic: String,
    /// Body of the message. Without it, each line of standard input is sent as a message; empty lines are
    /// skipped.
    #[arg(long, value_name = "TEXT")]
    body: Option<String>,
    /// Key to find the messages by; may be given several times.
    #[arg(short, long)]
    key: Vec<String>,
    /// Tag that consumers can select messages by.
    #[arg(short, long)]
    tag: Option<String>,
    /// Messages of one group go to the same queue, and are consumed in order. A FIFO topic needs it.
    #[arg(short, long, value_name = "NAME")]
    message_group: Option<String>,
    /// Property that consumers can read; may be given several times. Messages with the same DEDUP_KEY go to the same queue.
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    property: Vec<(String, String)>,
    #[command(flatten)]
    delay: DelayArgs,
    /// How many times to send the message of --body.
    #[arg(long, default_value_t = 1, requires = "body", value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Send only to this broker name.
    #[arg(short, long, value_name = "NAME", add = completion::brokers())]
    broker: Option<String>,
    /// Send only to this queue, so that consumers get the messages in order. Needs --broker if several brokers
    /// have the topic.
    #[arg(short, long)]
    queue: Option<u32>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Delivery time of the messages.
#[derive(Debug, Args)]
#[group(required = false, multiple = false)]
struct DelayArgs {
    /// Deliver the messages after this time, such as 90s.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    delay: Option<Duration>,
    /// Deliver the messages after the delay of this level, from 1; for brokers before 5.0.
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..))]
    delay_level: Option<u32>,
    /// Deliver the messages at this time: '2026-12-18 18:20:05' in UTC.
    #[arg(long, value_name = MOMENT, value_parser = moment::parse_absolute)]
    deliver_at: Option<Moment>,
}

/// Parses a property: `a=b=c` is `a` and `b=c`. Properties with a meaning for brokers have options of their own.
fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("expected NAME=VALUE, and neither may be empty".to_owned()),
    }
}

/// Where a message was stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SentMessage {
    topic: String,
    broker: String,
    queue: u32,
    /// Queue offset; for a delayed message, the offset where it waits.
    offset: u64,
    message_id: String,
    unique_key: String,
}

impl SentMessage {
    pub(crate) fn new(topic: &str, sent: Sent) -> Self {
        Self {
            topic: topic.to_owned(),
            broker: sent.broker_name,
            queue: sent.queue_id,
            offset: sent.queue_offset,
            message_id: sent.message_id,
            unique_key: sent.unique_key,
        }
    }

    fn line(&self) -> String {
        format!(
            "{} queue {} offset {}  {}\n",
            self.broker, self.queue, self.offset, self.message_id
        )
    }
}

impl Report for Vec<SentMessage> {
    fn table(&self) -> Table {
        let row = |sent: &SentMessage| {
            [
                sent.topic.clone(),
                sent.broker.clone(),
                sent.queue.to_string(),
                sent.offset.to_string(),
                sent.message_id.clone(),
            ]
        };
        let heading = ["TOPIC", "BROKER", "QUEUE", "OFFSET", "MESSAGE ID"];
        Table::of(heading, self.iter().map(row))
    }
}

impl ProduceArgs {
    fn properties(&self) -> Properties {
        let mut properties = Properties::new();
        for (name, value) in &self.property {
            properties.set(name, value);
        }
        let delay = &self.delay;
        let known = [
            (PROPERTY_KEYS, Some(self.key.join(" "))),
            (PROPERTY_TAGS, self.tag.clone()),
            (PROPERTY_SHARDING_KEY, self.message_group.clone()),
            (
                PROPERTY_TIMER_DELAY_MS,
                delay.delay.map(|delay| delay.as_millis().to_string()),
            ),
            (
                PROPERTY_DELAY_TIME_LEVEL,
                delay.delay_level.map(|level| level.to_string()),
            ),
            (
                PROPERTY_TIMER_DELIVER_MS,
                delay.deliver_at.map(|at| at.0.to_string()),
            ),
        ];
        for (name, value) in known {
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                properties.set(name, &value);
            }
        }
        properties
    }

    /// Returns the messages without their body. Those with a message group or a key for deduplication get one queue of
    /// `brokers`. The route of an ordered topic also has the names that are down, so a send fails before its key moves.
    async fn outgoing(&self, context: &Context, brokers: &[String]) -> Result<Outgoing, CliError> {
        let mut outgoing = Outgoing {
            properties: self.properties(),
            broker_name: self.broker.clone(),
            queue_id: self.queue,
            ..Outgoing::default()
        };
        let key = [PROPERTY_SHARDING_KEY, DEDUP_KEY]
            .iter()
            .find_map(|name| outgoing.properties.get(name));
        let Some(hash) = key.filter(|_| self.queue.is_none()).map(java_hash) else {
            return Ok(outgoing);
        };
        let route = context.cluster.name_servers().route(&self.topic).await?;
        let holders = match route
            .order_topic_conf
            .as_deref()
            .filter(|_| self.broker.is_none())
        {
            Some(layout) => Vec::from_iter(layout.split(';').filter_map(parse_holder)),
            None => {
                let writable = route
                    .queue_datas
                    .iter()
                    .filter(|one| one.perm & PERM_WRITE != 0);
                let counts = writable.map(|one| (one.broker_name.clone(), one.write_queue_nums));
                Vec::from_iter(BTreeMap::from_iter(
                    counts.filter(|(name, _)| brokers.contains(name)),
                ))
            }
        };
        let queues = holders
            .iter()
            .flat_map(|(name, count)| (0..*count).map(move |id| (name, id)));
        let queues = Vec::from_iter(queues);
        if let Some(at) = (hash.unsigned_abs() as usize).checked_rem(queues.len()) {
            (outgoing.broker_name, outgoing.queue_id) =
                (Some(queues[at].0.clone()), Some(queues[at].1));
        }
        Ok(outgoing)
    }

    async fn send(
        &self,
        producer: &mut Producer,
        like: &Outgoing,
        body: Vec<u8>,
    ) -> Result<(), CliError> {
        let outgoing = Outgoing {
            body: body.into(),
            ..like.clone()
        };
        let sent = producer.send(&outgoing).await?;
        if let Some(warning) = &sent.warning {
            note(&format!("warning: {warning}"));
        }
        let sent = SentMessage::new(&self.topic, sent);
        let text = || sent.line().into_bytes();
        self.connect.output.print_next(|| &sent, text)
    }
}

/// Parses one `NAME:QUEUES` of a route's `orderTopicConf`.
fn parse_holder(text: &str) -> Option<(String, u32)> {
    let (name, count) = text.split_once(':')?;
    Some((name.to_owned(), count.parse().ok()?))
}

/// Returns Java's `String.hashCode`, by which its `SelectMessageQueueByHash` picks a queue.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| {
        hash.wrapping_mul(31).wrapping_add(unit.into())
    })
}

pub(crate) async fn run(args: &ProduceArgs) -> Result<(), CliError> {
    name::check_topic(&args.topic).map_err(|error| CliError::Usage(error.to_string()))?;
    if args.body.as_ref().is_some_and(String::is_empty) {
        let text = "--body must not be empty: RocketMQ's clients refuse messages without a body";
        return Err(CliError::Usage(text.to_owned()));
    }
    let mut context = args.connect.context()?;
    context.down.is_ignored = true;
    Moment::tell("--deliver-at", args.delay.deliver_at);
    let only = BrokerArgs::of(args.broker.as_deref());
    let brokers = context.brokers_of_topic(&args.topic, &only).await?;
    if args.queue.is_some() && brokers.len() > 1 {
        return Err(CliError::Usage(format!(
            "several brokers have the topic: choose one of {} with --broker",
            brokers.join(", ")
        )));
    }
    let mut producer = context.producer(&args.topic);
    let mut sent = 0_u64;
    let like = args.outgoing(&context, &brokers).await?;
    let done = send_all(args, &mut producer, &like, &mut sent).await;
    if done.is_err() && sent > 0 {
        note(&format!("{sent} messages were sent before this error:"));
    }
    done
}

async fn send_all(
    args: &ProduceArgs,
    producer: &mut Producer,
    like: &Outgoing,
    sent: &mut u64,
) -> Result<(), CliError> {
    if let Some(body) = &args.body {
        while *sent < args.count {
            args.send(producer, like, body.clone().into_bytes()).await?;
            *sent += 1;
        }
        return Ok(());
    }
    let mut lines = read_lines();
    while let Some(line) = lines.recv().await {
        let line = line.map_err(CliError::Input)?;
        if !line.is_empty() {
            args.send(producer, like, line).await?;
            *sent += 1;
        }
    }
    Ok(())
}

/// Reads standard input on its own thread, where blocking does no harm. Bytes that are not UTF-8 are passed on
/// unchanged.
fn read_lines() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    // Messages are sent one at a time, so reading further ahead would only take memory.
    let (sender, lines) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        let mut input = io::stdin().lock();
        for line in (1..=u64::MAX).map_while(|number| read_line(&mut input, number).transpose()) {
            let is_last = line.is_err();
            // The receiver is gone.
            if sender.blocking_send(line).is_err() || is_last {
                return;
            }
        }
    });
    lines
}

/// Returns the next line without its line break, or `None` at the end. Stops reading a line that is too long.
/// A UTF-8 byte order mark before the first line belongs to the file, not to the message.
fn read_line(input: &mut impl BufRead, number: u64) -> io::Result<Option<Vec<u8>>> {
    let mark = if number == 1 { MARK } else { &[] };
    let (mut line, most) = (Vec::new(), mark.len() + LINE_BYTES_MAX + "\r\n".len());
    if input.take(most as u64).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.starts_with(mark) {
        line.drain(..mark.len());
    } else if number == 1 && UTF_16_MARKS.iter().any(|mark| line.starts_with(mark)) {
        note(
            "warning: the input looks like UTF-16, and its bytes are sent as they are. To send text, save it as UTF-8",
        );
    }
    line.pop_if(|last| *last == b'\n');
    line.pop_if(|last| *last == b'\r');
    if line.len() > LINE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "line {number} is longer than {} MiB, the most that a broker can accept; each line is one message, \
             and the default limit is 4 MiB (maxMessageSize)",
            LINE_BYTES_MAX >> 20
        )));
    }
    Ok(Some(line))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;
    use crate::output::assert_documented;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: ProduceArgs,
    }

    fn parse(line: &str) -> Result<ProduceArgs, clap::Error> {
        Line::try_parse_from(line.split(' ')).map(|line| line.args)
    }

    #[test]
    fn the_page_has_the_fields() {
        let result = "`produce`, `message resend`";
        assert_documented(result, &SentMessage::default());
    }

    #[test]
    fn options_become_the_properties_of_rocketmq() {
        let line = "x T --body b -k one -k two -t A -p color=red=1 --delay 1m";
        let properties = parse(line).unwrap().properties();
        let pairs: Vec<_> = properties.iter().collect();
        let expected = [
            ("color", "red=1"),
            ("KEYS", "one two"),
            ("TAGS", "A"),
            ("TIMER_DELAY_MS", "60000"),
        ];
        assert_eq!(pairs, expected);
        assert!(parse("x T --body b").unwrap().properties().is_empty());
    }

    #[test]
    fn a_key_has_the_hash_that_java_gives_it() {
        assert_eq!(
            ["", "hello", "polygenelubricants"].map(java_hash),
            [0, 99_162_322, i32::MIN]
        );
    }

    #[test]
    fn lines_end_with_either_line_break_or_the_input() {
        let mut input = &b"a\r\n\n\xff\nc"[..];
        let lines = (1..9).map_while(|number| read_line(&mut input, number).unwrap());
        assert_eq!(Vec::from_iter(lines), [&b"a"[..], b"", b"\xff", b"c"]);
    }

    #[test]
    fn a_line_that_is_too_long_is_not_read_to_its_end() {
        let mut text = vec![b'x'; LINE_BYTES_MAX];
        text.extend(b"\r\n");
        text.extend(vec![b'x'; LINE_BYTES_MAX + 100]);
        let mut input = &text[..];
        assert_eq!(
            read_line(&mut input, 1).unwrap().unwrap().len(),
            LINE_BYTES_MAX
        );
        let error = read_line(&mut input, 2).unwrap_err().to_string();
        assert!(error.starts_with("line 2 is longer than 15 MiB"), "{error}");
        assert_eq!(input.len(), 98);
    }

    #[test]
    fn contradictions_are_refused() {
        // A misspelt argument is an error too, but proves nothing about the conflict.
        let contradicts = |error: clap::Error| {
            let unknown = [ErrorKind::UnknownArgument, ErrorKind::InvalidSubcommand];
            !unknown.contains(&error.kind())
        };
        for line in [
            "x T --count 3",
            "x T --delay 1s --delay-level 2",
            "x T --deliver-at 2h",
            "x T -p color",
            "x T -p =red",
            "x",
        ] {
            assert!(parse(line).is_err_and(contradicts), "{line}");
        }
    }
}

//! `raftmq consume`: prints messages of a topic, either straight from the log or on behalf of a group.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use raftmq_client::{Access, Batch, Queue, Reading, Start, TopicReader};
use raftmq_host::terminal::is_pipe_closed;
use raftmq_remoting::body::TopicFilter;
use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::tags::TagExpression;
use raftmq_remoting::{RemotingCommand, RequestCode, SerializeType, message_id, name};
use raftmq_telemetry::advice::shell_word;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};

use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::group::{ask_filters, members};
use crate::message::{MessageView, TOOLS_GROUP, plain_body, still_compressed};
use crate::moment::{self, Moment};
use crate::output::note;
use crate::replay::warn_of_limits;

/// How often the offsets of a group are committed. Source: the stock client's
/// `persistConsumerOffsetInterval`, 5 s.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Time for a program such as `head` to close its pipe after it has read enough.
const PIPE_GRACE: Duration = Duration::from_millis(200);

/// Delay level that means "no further retry". Source: RocketMQ's `ConsumeConcurrentlyContext`.
const GIVEN_UP: i32 = -1;

/// `raftmq consume`.
#[derive(Debug, Args)]
pub struct ConsumeArgs {
    /// Topic to read.
    #[arg(add = completion::topics())]
    topic: String,
    /// Keep waiting for new messages until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// Where to begin: earliest, latest, a time such as '2026-12-18 18:20:05' in UTC, or '2h' for two hours
    /// ago. With latest, only new messages are printed, as with --follow. With --group, it applies only to
    /// queues without a committed offset of the group, and skips nothing that the group is owed.
    #[arg(long, value_name = "earliest|latest|TIME", default_value = "earliest", value_parser = parse_start)]
    from: Start,
    /// Begin at this queue offset. To move a group, use `raftmq group reset`.
    #[arg(long, requires = "queue", conflicts_with_all = ["from", "group"])]
    offset: Option<u64>,
    /// Read only this queue.
    #[arg(short, long)]
    queue: Option<u32>,
    /// Stop after this many messages.
    #[arg(short, long, value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Only messages with one of these tags: 'A || B'.
    #[arg(short, long, value_name = "TAGS", conflicts_with = "sql", value_parser = parse_tags)]
    tag: Option<String>,
    /// Only messages whose properties match this SQL92 expression: 'color = ''red'' AND size > 3'.
    #[arg(long, value_name = "EXPRESSION")]
    sql: Option<String>,
    /// Continue from the committed offsets of this group, and commit new ones. Its consumers must be stopped.
    #[arg(short, long, add = completion::groups())]
    group: Option<String>,
    /// Move the printed messages to the dead letters of the group, so that a message that its consumers cannot
    /// process no longer blocks the others.
    #[arg(long, requires = "group")]
    dead_letter: bool,
    /// With --group, use --tag or --sql although that is not the group's own filter. The group loses what it leaves out.
    #[arg(long, requires = "group")]
    yes: bool,
    /// Before each message, print when and where it was stored, its tag, its keys and its id.
    #[arg(short, long)]
    verbose: bool,
    /// Read only from this broker name.
    #[arg(short, long, value_name = "NAME", add = completion::brokers())]
    broker: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) fn parse_start(text: &str) -> Result<Start, String> {
    match text {
        "earliest" => Ok(Start::First),
        "latest" => Ok(Start::Last),
        time => moment::parse_past(time).map(|Moment(time_ms)| Start::Time(time_ms)),
    }
}

/// Says how the time of an option was understood, if it names one.
pub(crate) fn tell_start(option: &str, start: Option<Start>) {
    if let Some(Start::Time(time_ms)) = start {
        Moment::tell(option, Some(Moment(time_ms)));
    }
}

fn parse_tags(text: &str) -> Result<String, String> {
    let parsed = TagExpression::parse(text);
    parsed
        .map(|_| text.to_owned())
        .map_err(|error| error.to_string())
}

impl ConsumeArgs {
    /// Whether it selects all that a group with this filter does.
    fn covers(&self, filter: &TopicFilter) -> bool {
        let parse = |text| TagExpression::parse(text).ok();
        match (&self.sql, filter.expression_type.as_str()) {
            (Some(sql), kind) => kind == "SQL92" && sql.trim() == filter.expression,
            (None, "TAG") => {
                let both = self
                    .tag
                    .as_deref()
                    .and_then(parse)
                    .zip(parse(&filter.expression));
                both.is_some_and(|(own, other)| {
                    !other.is_all() && other.tags().iter().all(|tag| own.tags().contains(tag))
                })
            }
            (None, _) => false,
        }
    }

    fn is_filtered(&self) -> bool {
        let is_all = |text: &str| TagExpression::parse(text).is_ok_and(|tags| tags.is_all());
        self.sql.is_some() || self.tag.as_deref().is_some_and(|text| !is_all(text))
    }

    fn reading(&self, patience: Duration) -> Reading {
        let (expression_type, expression) = match (&self.sql, &self.tag) {
            (Some(sql), _) => ("SQL92", sql.as_str()),
            (None, tag) => ("TAG", tag.as_deref().unwrap_or("*")),
        };
        let group = self.group.as_deref().unwrap_or(TOOLS_GROUP);
        Reading {
            topic: self.topic.clone(),
            group: group.to_owned(),
            start: self.offset.map_or(self.from, Start::Offset),
            goes_on: self.group.is_some(),
            follows: self.follow || self.from == Start::Last,
            queue_id: self.queue,
            broker_name: self.broker.clone(),
            expression_type: expression_type.to_owned(),
            expression: expression.to_owned(),
            patience,
        }
    }
}

pub(crate) async fn run(args: &ConsumeArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    tell_start("--from", Some(args.from));
    let only = BrokerArgs::of(args.broker.as_deref());
    let brokers = context.brokers_of_topic(&args.topic, &only).await?;
    let mut progress = match &args.group {
        Some(group) => {
            name::check_group(group).map_err(|error| CliError::Usage(error.to_string()))?;
            let holders = holders(&mut context, args, &brokers).await?;
            Some(Progress::of(group, &args.topic, brokers, holders))
        }
        None if matches!(args.from, Start::First | Start::Time(_)) => {
            warn_of_limits(&mut context, &brokers, (&args.topic, args.queue), args.from).await;
            None
        }
        None => None,
    };
    if let Some(progress) = &progress {
        progress.refuse_members(&mut context).await?;
        if args.is_filtered() && !args.yes {
            progress.refuse_other_filter(&mut context, args).await?;
        }
        if args.dead_letter && args.queue.is_some() && args.max == Some(1) {
            progress.refuse_popped(&mut context, &args.topic).await?;
        }
    }
    let router = context.router(&args.topic, Access::Read);
    let reading = args.reading(context.patience);
    let mut reader = TopicReader::open(&context.connector, router, reading).await?;
    let printed = print_all(args, &mut context, &mut reader, progress.as_mut()).await;
    // Messages that were printed are committed, however printing ended.
    if let Some(progress) = &mut progress {
        progress.commit(&mut context, args).await?;
        if !progress.offsets.is_empty() {
            note(
                "The pipe was closed early, so the last messages are not committed. Use --max instead.",
            );
        }
    }
    printed
}

/// Returns the broker names that are read, and the others with the topic that answer. A consumer that has just started may
/// have reached only one of those.
async fn holders(
    context: &mut Context,
    args: &ConsumeArgs,
    read: &[String],
) -> Result<Vec<String>, CliError> {
    if args.broker.is_none() {
        return Ok(read.to_vec());
    }
    let all = BrokerArgs::all();
    let answering = context.answering_names(&all).await?;
    let mut holders = context.brokers_with_topic(&args.topic, &all).await?;
    holders.retain(|name| read.contains(name) || answering.contains(name));
    Ok(holders)
}

/// Prints messages until there are no more, the maximum is reached, or it is asked to stop.
async fn print_all(
    args: &ConsumeArgs,
    context: &mut Context,
    reader: &mut TopicReader,
    mut progress: Option<&mut Progress>,
) -> Result<(), CliError> {
    let mut left = args.max.unwrap_or(u64::MAX);
    let mut ticks = interval(COMMIT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let interrupted = tokio::signal::ctrl_c();
    tokio::pin!(interrupted);
    let mut terminated = signal(SignalKind::terminate()).map_err(CliError::signal)?;
    while left > 0 {
        let batch = tokio::select! { biased;
            signal = &mut interrupted => return signal.map_err(CliError::signal),
            _ = terminated.recv() => return Ok(()),
            _ = ticks.tick(), if progress.is_some() => {
                if let Some(progress) = progress.as_deref_mut() {
                    progress.commit(context, args).await?;
                }
                continue;
            }
            batch = reader.next() => batch?,
        };
        let Some(batch) = batch else {
            return Ok(());
        };
        let mut next_offset = batch.next_offset;
        for message in &batch.messages {
            if left == 0 {
                next_offset = message.queue_offset;
                break;
            }
            print(args, &batch, message)?;
            left -= 1;
            if let Some(progress) = progress.as_deref_mut() {
                if args.dead_letter {
                    progress.give_up(context, &batch, message).await?;
                }
                progress.note(&batch, message.queue_offset + 1);
            }
        }
        if let Some(progress) = progress.as_deref_mut() {
            progress.note(&batch, next_offset);
        }
    }
    Ok(())
}

fn print(args: &ConsumeArgs, batch: &Batch, message: &MessageRecord) -> Result<(), CliError> {
    let view = || MessageView::new(&batch.broker_name, message);
    args.connect.output.print_next(view, || {
        let mut text = Vec::new();
        if args.verbose {
            text.extend(view().headline().into_bytes());
            text.push(b'\n');
        }
        text.extend(match plain_body(message) {
            (body, None) => body,
            (_, Some(how)) => still_compressed(how).into_bytes(),
        });
        text.push(b'\n');
        text
    })
}

/// Offsets of a group in the queues that were read for it.
struct Progress {
    group: String,
    topic: String,
    brokers: Vec<String>,
    /// The broker names that are asked for the members of the group.
    holders: Vec<String>,
    /// Queue offset of the next message by broker name and queue, where not yet committed.
    offsets: BTreeMap<(String, u32), u64>,
}

impl Progress {
    fn of(group: &str, topic: &str, brokers: Vec<String>, holders: Vec<String>) -> Self {
        Self {
            group: group.to_owned(),
            topic: topic.to_owned(),
            brokers,
            holders,
            offsets: BTreeMap::new(),
        }
    }

    fn note(&mut self, batch: &Batch, next_offset: u64) {
        let queue = (batch.broker_name.clone(), batch.queue_id);
        self.offsets.insert(queue, next_offset);
    }

    /// Moves a message to the group's dead letters. If the answer is lost it may be there twice, as with consumers.
    async fn give_up(
        &self,
        context: &mut Context,
        batch: &Batch,
        message: &MessageRecord,
    ) -> Result<(), CliError> {
        let request = give_up_request(&self.group, message);
        let asked = context.cluster.ask_leader(&batch.broker_name, &request);
        asked.await?.success()?;
        Ok(())
    }

    /// Fails if consumers of the group are connected. They would not know of this reader,
    /// and would miss what it commits.
    async fn refuse_members(&self, context: &mut Context) -> Result<(), CliError> {
        if members(context, &self.holders, &self.group)
            .await?
            .is_empty()
        {
            return Ok(());
        }
        Err(CliError::Failed(format!(
            "consumers of group {} are running and get these messages: stop them first (`raftmq group \
             show {}`), or read without --group",
            self.group,
            shell_word(&self.group)
        )))
    }

    /// Fails unless the filter of the command selects all that the group is known to subscribe to.
    async fn refuse_other_filter(
        &self,
        context: &mut Context,
        args: &ConsumeArgs,
    ) -> Result<(), CliError> {
        for broker in &self.brokers {
            let stored = ask_filters(context, broker, &self.group)
                .await?
                .unwrap_or_default()
                .stored;
            let what = match stored.iter().find(|one| one.topic == self.topic) {
                Some(filter) if args.covers(filter) => continue,
                Some(filter) => format!("subscribes to \"{}\"", filter.expression),
                None => "may subscribe to more".to_owned(),
            };
            return Err(CliError::Failed(format!(
                "group {} {what}, and would lose the messages that this filter leaves out. Read without --group, or repeat \
                 the command with --yes",
                self.group
            )));
        }
        Ok(())
    }

    /// Fails if the group has popped messages that are not finished. Its offset has passed those, so the message there is
    /// not the one that fails.
    async fn refuse_popped(&self, context: &mut Context, topic: &str) -> Result<(), CliError> {
        for broker in &self.brokers {
            // Consuming needs no right to see the statistics.
            let asked = crate::group::ask_progress(context, broker, &self.group, Some(topic)).await;
            if asked.is_ok_and(|progress| progress.unfinished > 0) {
                return Err(CliError::Failed(format!(
                    "group {} pops, and its unfinished messages block no others, so this would give up a message that has \
                     not failed. They become dead letters after their retries; `raftmq group update {} --retries 0` hastens that",
                    self.group,
                    shell_word(&self.group)
                )));
            }
        }
        Ok(())
    }

    /// Commits the changed offsets, unless consumers of the group have connected meanwhile, or the reader of the output has
    /// gone without reading all. Messages that are dead letters now are committed in any case.
    async fn commit(&mut self, context: &mut Context, args: &ConsumeArgs) -> Result<(), CliError> {
        if self.offsets.is_empty() || !args.dead_letter && is_pipe_closed(PIPE_GRACE) {
            return Ok(());
        }
        self.refuse_members(context).await?;
        // Remove an offset only after the leader has accepted it, so that a failed commit is retried at the end.
        while let Some(((broker, queue_id), offset)) = self.offsets.first_key_value() {
            let queue = Queue {
                group: &self.group,
                topic: &self.topic,
                queue_id: *queue_id,
                serialize: SerializeType::Json,
            };
            // So that it does not undo a reset that this consumer has yet to follow.
            let request = queue.commit_request(*offset).with_ext("isProgress", true);
            context
                .cluster
                .ask_leader(broker, &request)
                .await?
                .success()?;
            self.offsets.pop_first();
        }
        Ok(())
    }
}

/// Builds the request of a consumer that gives up on a message.
fn give_up_request(group: &str, message: &MessageRecord) -> RemotingCommand {
    let id = message_id::encode(message.store_host, message.physical_offset);
    RemotingCommand::request(RequestCode::CONSUMER_SEND_MSG_BACK)
        .with_ext("offset", message.physical_offset)
        .with_ext("group", group)
        .with_ext("delayLevel", GIVEN_UP)
        .with_ext("originMsgId", id)
        .with_ext("originTopic", &message.topic)
        .with_ext("unitMode", false)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: ConsumeArgs,
    }

    fn reading(line: &[&str]) -> Result<Reading, clap::Error> {
        let words = ["x", "T"].iter().chain(line);
        let line = Line::try_parse_from(words)?;
        Ok(line.args.reading(Duration::ZERO))
    }

    #[test]
    fn without_a_group_it_reads_as_a_tool_and_stops_at_the_end() {
        let plain = reading(&[]).unwrap();
        assert_eq!((plain.group.as_str(), plain.goes_on), (TOOLS_GROUP, false));
        assert_eq!((plain.start, plain.follows), (Start::First, false));
        assert_eq!(plain.expression, "*");
        let latest = reading(&["--from", "latest", "--tag", "A || B", "-g", "g"]).unwrap();
        assert!(latest.follows && latest.goes_on);
        assert_eq!(latest.expression, "A || B");
        let offset = reading(&["--offset", "7", "--queue", "1"]).unwrap();
        assert_eq!(offset.start, Start::Offset(7));
        let sql = reading(&["--sql", "a > 3", "--from", "1970-01-01 00:00:01"]).unwrap();
        assert_eq!(sql.expression_type, "SQL92");
        assert_eq!(sql.start, Start::Time(1000));
    }

    #[test]
    fn a_message_that_is_given_up_names_its_place_and_its_group() {
        let message = MessageRecord {
            topic: "T".to_owned(),
            physical_offset: 700,
            ..MessageRecord::default()
        };
        let request = give_up_request("g", &message);
        let field = |name| request.ext_fields.get(name);
        assert_eq!((field("offset"), field("group")), (Some("700"), Some("g")));
        assert_eq!(field("delayLevel"), Some("-1"));
    }

    #[test]
    fn contradictions_are_refused() {
        // A misspelt argument is an error too, but proves nothing about the conflict.
        let contradicts = |error: clap::Error| {
            let unknown = [ErrorKind::UnknownArgument, ErrorKind::InvalidSubcommand];
            !unknown.contains(&error.kind())
        };
        for line in [
            &["--offset", "7"][..],
            &["--offset", "7", "--queue", "1", "--group", "g"],
            &["--tag", "||"],
            &["--tag", "A", "--sql", "a > 3"],
            &["--from", "yesterday"],
            &["--max", "0"],
            &["--dead-letter"],
        ] {
            assert!(reading(line).is_err_and(contradicts), "{line:?}");
        }
    }
}

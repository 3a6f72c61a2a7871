//! Moves groups to a time, to an offset, or to the offsets of another group.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use clap_complete::{ArgValueCandidates, CompletionCandidate};
use raftmq_client::{Queue, Start};
use raftmq_remoting::body::{MessageQueue, ResetOffsetBody};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, SerializeType, name, request};
use raftmq_telemetry::advice::shell_word;
use serde::Serialize;

use super::lag::ask_progress;
use super::members::members;
use super::show::find;
use super::skipped;
use crate::brokers::BrokerArgs;
use crate::cluster::properties_of;
use crate::completion;
use crate::consume::tell_start;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::moment::{self, MOMENT, Moment};
use crate::output::{Report, Table, note, or_nothing};
use crate::replay::warn_of_limits;
use crate::topic::topic_config;

/// `raftmq group reset`.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    /// Topic that it consumes.
    #[arg(add = completion::topics())]
    topic: String,
    #[command(flatten)]
    to: TargetArgs,
    /// Only this queue.
    #[arg(short, long)]
    queue: Option<u32>,
    /// Do it; without this option, the command only shows the offsets it would set.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The position to move a group to.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct TargetArgs {
    #[arg(
        long,
        value_name = "PLACE",
        help = "The oldest message, past the newest one, back to the messages that members with different filters have skipped, or a time as for --to-time [possible values: earliest, latest, skipped, TIME]",
        value_parser = parse_place,
        add = ArgValueCandidates::new(|| Vec::from(["earliest", "latest", "skipped"].map(CompletionCandidate::new))),
    )]
    to: Option<Place>,
    /// To the first messages that were stored at this time or later: '2026-12-18 18:20:05' in UTC, or
    /// '2h' for two hours ago.
    #[arg(long, value_name = MOMENT, value_parser = moment::parse_past)]
    to_time: Option<Moment>,
    /// To this queue offset.
    #[arg(long, value_name = "OFFSET", requires = "queue")]
    to_offset: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
enum Place {
    At(Start),
    Skipped,
}

fn parse_place(text: &str) -> Result<Place, String> {
    match text {
        "skipped" => Ok(Place::Skipped),
        _ => crate::consume::parse_start(text).map(Place::At),
    }
}

impl TargetArgs {
    fn start(&self) -> Start {
        match self {
            Self {
                to_time: Some(time),
                ..
            } => Start::Time(time.0),
            Self {
                to_offset: Some(offset),
                ..
            } => Start::Offset(*offset),
            Self {
                to: Some(Place::At(start)),
                ..
            } => *start,
            Self { .. } => Start::First,
        }
    }
}

/// `raftmq group clone-offsets`.
#[derive(Debug, Args)]
pub struct CloneArgs {
    /// Group to copy the offsets from.
    #[arg(add = completion::groups())]
    from: String,
    /// Group to copy the offsets to.
    #[arg(add = completion::groups())]
    to: String,
    /// Only in this topic.
    #[arg(short, long, add = completion::topics())]
    topic: Option<String>,
    /// Do it; without this option, the command only shows the offsets it would set.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A group that was moved, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Moves {
    pub(super) group: String,
    /// False for a dry run, without `--yes`.
    pub(super) applied: bool,
    pub(super) queues: Vec<Move>,
}

/// Movement of a group in one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Move {
    pub(super) topic: String,
    pub(super) broker: String,
    pub(super) queue: u32,
    /// Queue offset of the next message before the move; null if the group has never consumed this queue.
    pub(super) from_offset: Option<u64>,
    pub(super) to_offset: u64,
}

impl Report for Moves {
    fn table(&self) -> Table {
        let row = |queue: &Move| {
            let signed = |offset: u64| i64::try_from(offset).unwrap_or(i64::MAX);
            let from = queue.from_offset.map(signed);
            let change = from.map(|from| signed(queue.to_offset).saturating_sub(from));
            [
                queue.topic.clone(),
                queue.broker.clone(),
                queue.queue.to_string(),
                or_nothing(queue.from_offset),
                queue.to_offset.to_string(),
                change.map_or_else(|| or_nothing(None::<i64>), |change| format!("{change:+}")),
            ]
        };
        let heading = ["TOPIC", "BROKER", "QUEUE", "FROM", "TO", "CHANGE"];
        Table::of(heading, self.queues.iter().map(row))
    }
}

pub(super) const ONLY_SHOWN: &str =
    "Nothing was changed. Repeat the command with --yes to change the offsets.";

pub(super) async fn reset(args: &ResetArgs) -> Result<(), CliError> {
    let is_replay = matches!(args.to.to, Some(Place::Skipped));
    if is_replay && args.queue.is_some() {
        let text = "--to skipped moves only the queues with skipped messages: leave --queue out";
        return Err(CliError::Usage(text.to_owned()));
    }
    let mut context = args.connect.context()?;
    find(&mut context, &args.group).await?;
    if is_replay {
        let reader = (args.group.as_str(), args.topic.as_str());
        return skipped::replay(&mut context, reader, &args.brokers, args.yes).await;
    }
    let start = args.to.start();
    tell_start("The time", Some(start));
    let mut moves = Moves {
        group: args.group.clone(),
        ..Moves::default()
    };
    let brokers = context.brokers_of_topic(&args.topic, &args.brokers).await?;
    if args.to.to_offset.is_some() && brokers.len() > 1 {
        return Err(CliError::Usage(format!(
            "several brokers have the topic: choose one of {} with --broker",
            brokers.join(", ")
        )));
    }
    if args.queue.is_some() {
        // Check all brokers before changing the first.
        for broker in &brokers {
            check_single_queue(&mut context, broker).await?;
        }
    }
    for broker in &brokers {
        let config = topic_config(&mut context, broker, &args.topic).await?;
        let queues = 0..config.read_queue_nums;
        for queue_id in queues.filter(|id| args.queue.is_none_or(|only| only == *id)) {
            let target = target(&mut context, broker, args, (queue_id, start)).await?;
            moves.queues.push(target);
        }
    }
    if moves.queues.is_empty() {
        let queue = args.queue.map_or_else(String::new, |id| format!(" {id}"));
        let text = format!("topic {} has no queue{queue} to read", args.topic);
        return Err(CliError::Failed(text));
    }
    moves
        .queues
        .sort_by_key(|row| (row.broker.clone(), row.queue));
    let discards = args.queue.is_none() && matches!(start, Start::Last);
    warn_of_skipped(&mut context, &moves, discards).await?;
    for lane in skipped::lanes_of(&mut context, &brokers, &args.group).await? {
        note(&format!(
            "warning: the marked messages of lane {lane} are left out; reset that group too if they should not be"
        ));
    }
    warn_of_limits(&mut context, &brokers, (&args.topic, args.queue), start).await;
    if !args.yes {
        note(ONLY_SHOWN);
        return context.print(&moves);
    }
    for broker in &brokers {
        apply(&mut context, broker, args, &mut moves.queues).await?;
    }
    moves.applied = true;
    context
        .print(&moves)
        .and(context.check_whole(&args.brokers))
}

/// Says how many of the messages that the group is owed lie before its new offsets. A reset that `discards` also
/// skips popped messages and their retries.
async fn warn_of_skipped(
    context: &mut Context,
    moves: &Moves,
    discards: bool,
) -> Result<(), CliError> {
    let mut targets = BTreeMap::<(&str, &str), BTreeMap<i64, &Move>>::new();
    for row in &moves.queues {
        let queues = targets.entry((&row.topic, &row.broker)).or_default();
        queues.insert(row.queue.into(), row);
    }
    // A group that has not begun with a topic is owed nothing there.
    let begun = moves.queues.iter().filter(|row| row.from_offset.is_some());
    let begun = BTreeSet::from_iter(begun.map(|row| row.topic.as_str()));
    targets.retain(|(topic, _), _| begun.contains(topic));
    let (mut skipped, mut discarded) = (BTreeMap::<&str, u64>::new(), 0);
    for ((topic, broker), queues) in targets {
        let asked = ask_progress(context, broker, &moves.group, Some(topic)).await;
        let Some(progress) = CliError::unless_forbidden(asked)? else {
            note(&format!(
                "warning: you may not see how many unconsumed messages of {topic} are skipped at {broker}"
            ));
            continue;
        };
        if discards {
            discarded += progress.unfinished;
            *skipped.entry(topic).or_default() += progress.unfinished + progress.skipped;
        }
        let rows = progress.stats.offset_table.into_iter();
        for (queue, offsets) in rows.filter(|(queue, _)| queue.topic == topic) {
            // Popped messages lie before the stored offset.
            let first = offsets.consumer_offset.max(0).unsigned_abs();
            let passed = queues.get(&queue.queue_id.into()).map_or(0, |row| {
                row.to_offset
                    .saturating_sub(first.max(row.from_offset.unwrap_or(0)))
            });
            *skipped.entry(topic).or_default() += passed;
        }
    }
    for (topic, messages) in skipped.into_iter().filter(|(_, messages)| *messages > 0) {
        note(&format!(
            "warning: unconsumed messages of {topic} are skipped: {messages} for group {}",
            moves.group
        ));
    }
    if discarded > 0 {
        note(&format!(
            "Of those, {discarded} were delivered and not acknowledged. Going back to the offsets under FROM does not bring \
             them back."
        ));
    }
    Ok(())
}

/// Returns the group's current and new offset in a queue.
async fn target(
    context: &mut Context,
    broker: &str,
    args: &ResetArgs,
    (queue_id, start): (u32, Start),
) -> Result<Move, CliError> {
    let queue = queue(&args.group, &args.topic, queue_id);
    let from_offset = committed(context, broker, &queue).await?;
    let to_offset = match start {
        Start::Offset(offset) => {
            let min = bound(context, broker, &queue, Start::First).await?;
            let max = bound(context, broker, &queue, Start::Last).await?;
            if !(min..=max).contains(&offset) {
                return Err(CliError::Failed(format!(
                    "queue {queue_id} of {} has offsets {min} to {max}, not {offset}",
                    args.topic
                )));
            }
            offset
        }
        start => bound(context, broker, &queue, start).await?,
    };
    Ok(Move {
        topic: args.topic.clone(),
        broker: broker.to_owned(),
        queue: queue_id,
        from_offset,
        to_offset,
    })
}

pub(crate) fn queue<'a>(group: &'a str, topic: &'a str, queue_id: u32) -> Queue<'a> {
    Queue {
        group,
        topic,
        queue_id,
        serialize: SerializeType::Json,
    }
}

/// Asks the broker for the queue offset that `start` stands for.
pub(crate) async fn bound(
    context: &mut Context,
    broker: &str,
    queue: &Queue<'_>,
    start: Start,
) -> Result<u64, CliError> {
    let request = queue.bound_request(start);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    Ok(answered.success()?.number("offset")?)
}

/// Returns the committed offset of a group in a queue.
pub(crate) async fn committed(
    context: &mut Context,
    broker: &str,
    queue: &Queue<'_>,
) -> Result<Option<u64>, CliError> {
    offset_by(context, broker, &queue.committed_request()).await
}

async fn offset_by(
    context: &mut Context,
    broker: &str,
    query: &RemotingCommand,
) -> Result<Option<u64>, CliError> {
    let answered = context.cluster.ask_leader(broker, query).await?;
    match answered.code() {
        ResponseCode::QUERY_NOT_FOUND => Ok(None),
        _ => Ok(Some(answered.success()?.number("offset")?)),
    }
}

/// Moves the group on one broker, and records the resulting offsets.
async fn apply(
    context: &mut Context,
    broker: &str,
    args: &ResetArgs,
    moves: &mut [Move],
) -> Result<(), CliError> {
    let rows = moves.iter().filter(|row| row.broker == broker);
    let own: Vec<(u32, u64)> = rows.map(|row| (row.queue, row.to_offset)).collect();
    let (group, topic) = (&args.group, &args.topic);
    let requests: Vec<RemotingCommand> = if args.queue.is_none() {
        // Each broker looks up the time for all of its queues, as it did for the preview.
        let timestamp_ms = match args.to.start() {
            Start::Time(time_ms) => i64::try_from(time_ms).unwrap_or(i64::MAX),
            Start::Last => -1,
            Start::First | Start::Offset(_) => 0,
        };
        vec![request::reset_to_time(group, topic, timestamp_ms)]
    } else {
        let one = |&(queue_id, offset)| request::reset_to_offset(group, topic, queue_id, offset);
        own.iter().map(one).collect()
    };
    for request in requests {
        let answered = context.cluster.ask_leader(broker, &request).await?;
        if answered.code() == ResponseCode::CONSUMER_NOT_ONLINE {
            // Brokers before 5.0 reset only groups with members; for others, set the offsets directly.
            return commit(context, broker, args, &own).await;
        }
        // The reset is done even if the answer cannot be parsed.
        let reset: ResetOffsetBody = answered.success()?.body().unwrap_or_default();
        for (queue, offset) in reset.offset_table {
            let is_meant = |row: &&mut Move| {
                row.broker == broker && i64::from(row.queue) == i64::from(queue.queue_id)
            };
            if let Some(row) = moves.iter_mut().find(is_meant) {
                row.to_offset = u64::try_from(offset).unwrap_or(row.to_offset);
            }
        }
    }
    Ok(())
}

/// Sets the offsets of a group directly.
async fn commit(
    context: &mut Context,
    broker: &str,
    args: &ResetArgs,
    offsets: &[(u32, u64)],
) -> Result<(), CliError> {
    for (queue_id, offset) in offsets {
        let request = queue(&args.group, &args.topic, *queue_id).commit_request(*offset);
        let answered = context.cluster.ask_leader(broker, &request).await?;
        answered.success()?;
    }
    Ok(())
}

/// Fails if a broker leaves resets to the members of the group: it ignores the requested queue and would reset all of
/// them.
async fn check_single_queue(context: &mut Context, broker: &str) -> Result<(), CliError> {
    const KEY: &str = "useServerSideResetOffset";
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    let config = properties_of(&answered.success()?);
    if config.get(KEY).is_some_and(|value| value == "true") {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "broker {broker} resets all queues of a topic at once: leave --queue out, or set {KEY}=true"
    )))
}

pub(super) async fn clone(args: &CloneArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    find(&mut context, &args.from).await?;
    // A group may be owed messages under broker names that it has never reached.
    let brokers = context.broker_names(&BrokerArgs::all()).await?;
    find(&mut context, &args.to).await?;
    let mut moves = Moves {
        group: args.to.clone(),
        ..Moves::default()
    };
    let topics = survey(&mut context, &brokers, args).await?;
    for broker in &brokers {
        for topic in &topics {
            moves
                .queues
                .extend(cloned(&mut context, broker, args, topic).await?);
        }
    }
    if moves.queues.is_empty() {
        let text = format!("group {} has no offsets to copy", args.from);
        return Err(CliError::Failed(text));
    }
    let order = |row: &Move| (row.topic.clone(), row.broker.clone(), row.queue);
    moves.queues.sort_by_key(order);
    warn_of_skipped(&mut context, &moves, false).await?;
    if !args.yes {
        note(ONLY_SHOWN);
        return context.print(&moves);
    }
    refuse_members(&mut context, &brokers, &args.to).await?;
    // One request per topic and broker.
    let mut wanted: BTreeMap<(&str, &str), RemotingCommand> = BTreeMap::new();
    for row in &moves.queues {
        let request = RemotingCommand::request(RequestCode::CLONE_GROUP_OFFSET)
            .with_ext("srcGroup", &args.from)
            .with_ext("destGroup", &args.to)
            .with_ext("topic", &row.topic)
            .with_ext("offline", true);
        wanted.insert((&row.broker, &row.topic), request);
    }
    for ((broker, _), request) in wanted {
        context
            .cluster
            .ask_leader(broker, &request)
            .await?
            .success()?;
    }
    moves.applied = true;
    context
        .print(&moves)
        .and(context.check_whole(&BrokerArgs::all()))
}

/// Returns the topics to clone. Says what a clone does not get.
async fn survey(
    context: &mut Context,
    brokers: &[String],
    args: &CloneArgs,
) -> Result<BTreeSet<String>, CliError> {
    let (mut topics, mut retries) = (BTreeSet::new(), 0);
    for broker in brokers {
        let progress = ask_progress(context, broker, &args.from, None).await?;
        retries += progress.delayed_retries;
        for (row, offsets) in progress.stats.offset_table {
            match name::is_retry_topic(&row.topic) {
                true => retries += (offsets.broker_offset - offsets.consumer_offset).max(0),
                false => drop(topics.insert(row.topic)),
            }
        }
    }
    if retries > 0 {
        let (from, to) = (&args.from, &args.to);
        note(&format!(
            "warning: {retries} retries stay with group {from}; {to} does not get them"
        ));
    }
    Ok(args.topic.clone().map_or(topics, |only| [only].into()))
}

/// Returns where the clone goes in the queues of a topic on one broker.
async fn cloned(
    context: &mut Context,
    broker: &str,
    args: &CloneArgs,
    topic: &str,
) -> Result<Vec<Move>, CliError> {
    let progress = ask_progress(context, broker, &args.from, Some(topic)).await?;
    let (mut moves, mut popped, mut earlier) = (Vec::new(), 0, 0);
    let rows = progress.stats.offset_table.into_iter();
    // Retry topics belong to one group.
    for (row, offsets) in rows.filter(|(row, _)| !name::is_retry_topic(&row.topic)) {
        let queue_id = u32::try_from(row.queue_id).unwrap_or(0);
        let taken = queue(&args.from, topic, queue_id);
        let own = committed(context, broker, &taken).await?;
        let unacknowledged = |own: u64| (own.cast_signed() - offsets.consumer_offset).max(0);
        popped += own.map_or(0, unacknowledged);
        // Without a committed offset, the clone begins where the group would.
        let to_offset = match own {
            None if offsets.broker_offset > 0 => {
                offset_by(context, broker, &taken.resume_request()).await?
            }
            own => own,
        };
        if let Some(to_offset) = to_offset {
            if own.is_none() {
                earlier += (to_offset.cast_signed() - offsets.consumer_offset).max(0);
            }
            moves.push(Move {
                from_offset: committed(context, broker, &queue(&args.to, topic, queue_id)).await?,
                to_offset,
                ..of_queue(row, broker, queue_id)
            });
        }
    }
    if earlier > 0 {
        let (from, to) = (&args.from, &args.to);
        note(&format!(
            "warning: {earlier} messages of {topic} at {broker} are older than the start of group {from}, and count in its \
             lag; {to} begins after them"
        ));
    }
    if popped > 0 {
        let (from, to) = (&args.from, &args.to);
        note(&format!(
            "warning: group {from} has not acknowledged {popped} messages of {topic} at {broker}; {to} begins after them"
        ));
    }
    Ok(moves)
}

/// Fails if the group has members: they would commit their old offsets again.
async fn refuse_members(
    context: &mut Context,
    brokers: &[String],
    group: &str,
) -> Result<(), CliError> {
    if members(context, brokers, group).await?.is_empty() {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "consumers of group {group} are running and would overwrite the new offsets: stop them first \
         (`raftmq group show {group_word}`)",
        group_word = shell_word(group)
    )))
}

fn of_queue(row: MessageQueue, broker: &str, queue: u32) -> Move {
    Move {
        topic: row.topic,
        broker: broker.to_owned(),
        queue,
        ..Move::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        let result = "`group reset`, `group clone-offsets`";
        assert_documented(result, &Moves::default());
        assert_documented("`group reset`, each of `queues`", &Move::default());
    }
}

//! Creates, changes and deletes groups.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, ValueEnum};
use raftmq_remoting::body::{self, CatalogRequest, MessageRequestMode, SubscriptionGroupConfig};
use raftmq_remoting::{RemotingCommand, RequestCode, name, request};
use serde::Serialize;

use super::lag::lag_of;
use super::show::{GroupRow, find, find_at};
use super::skipped::lanes_of;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::output::{Report, Table, note, note_changes, words};
use crate::shared;
use crate::topic::{messages_of, remove_topic};

/// The attribute that keeps the unconsumed messages of a group up to an age.
const UNREAD: &str = "retention.unread";
/// The attribute of a group that is or was a lane.
const BASE: &str = "lane.of.base";

/// `raftmq group create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the group.
    group: String,
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq group update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    #[command(flatten)]
    settings: SettingArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq group delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    /// Keep its offsets: a new group with this name continues from them.
    #[arg(long)]
    keep_offsets: bool,
    /// Do it; without this option, the command only shows what it would delete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq group mode`.
#[derive(Debug, Args)]
pub struct ModeArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    /// Topic that it consumes.
    #[arg(add = completion::topics())]
    topic: String,
    /// How its members receive messages.
    #[arg(value_enum)]
    mode: Mode,
    /// With pop: the number of other members whose queues each member also pops from; 0 = all.
    #[arg(long, default_value_t = 0)]
    share: i32,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Each queue belongs to one member.
    Pull,
    /// Members take messages from all queues.
    Pop,
}

/// How a group is set up.
#[derive(Debug, Args)]
struct SettingArgs {
    /// Retries before a message becomes a dead letter [default of a new group: 16].
    #[arg(long, value_name = "TIMES", value_parser = clap::value_parser!(i32).range(0..))]
    retries: Option<i32>,
    /// Queues for retries [default of a new group: 1].
    #[arg(long, value_name = "QUEUES", value_parser = clap::value_parser!(i32).range(0..=1024))]
    retry_queues: Option<i32>,
    /// Whether the group may consume.
    #[arg(long, value_name = "true|false")]
    enabled: Option<bool>,
    /// Whether its members may use broadcasting, where each one gets all messages.
    #[arg(long, value_name = "true|false")]
    broadcast: Option<bool>,
    /// Whether it consumes in order; for clients that use gRPC or pop.
    #[arg(long, value_name = "true|false")]
    orderly: Option<bool>,
    /// Set an attribute, such as `lite.bind.topic=chat`; without a value, it is removed.
    #[arg(long, value_name = "NAME[=VALUE]")]
    attribute: Vec<String>,
}

impl SettingArgs {
    /// Changes the settings that were given.
    fn apply(&self, config: &mut SubscriptionGroupConfig) {
        // Attributes in a request are changes.
        let changes = self
            .attribute
            .iter()
            .map(|text| match text.split_once('=') {
                Some((name, value)) => (format!("+{name}"), value.to_owned()),
                None => (format!("-{text}"), String::new()),
            });
        config.attributes = changes.collect();
        config.retry_max_times = self.retries.unwrap_or(config.retry_max_times);
        config.retry_queue_nums = self.retry_queues.unwrap_or(config.retry_queue_nums);
        config.consume_enable = self.enabled.unwrap_or(config.consume_enable);
        config.consume_broadcast_enable = self.broadcast.unwrap_or(config.consume_broadcast_enable);
        config.consume_message_orderly = self.orderly.unwrap_or(config.consume_message_orderly);
    }

    fn is_empty(&self) -> bool {
        let Self {
            retries,
            retry_queues,
            enabled,
            broadcast,
            orderly,
            attribute,
        } = self;
        let flags = [enabled, broadcast, orderly];
        retries.is_none()
            && retry_queues.is_none()
            && flags.iter().all(|flag| flag.is_none())
            && attribute.is_empty()
    }
}

pub(super) async fn create(args: &CreateArgs) -> Result<(), CliError> {
    let group = &args.group;
    name::check_group(group).map_err(|error| CliError::Usage(error.to_string()))?;
    let mut context = args.connect.context()?;
    let brokers = context.broker_names(&args.brokers).await?;
    let mut config = SubscriptionGroupConfig::new(group);
    args.settings.apply(&mut config);
    let others = context.left_out(&args.brokers).await?;
    let mut present = find_at(&mut context, &brokers, group).await?;
    // A script creates the group under one broker name after the other, and their catalog may be faster.
    present.retain(|(_, found)| others.is_empty() || !is_as_created(found, &config));
    if !present.is_empty() {
        let present: Vec<&str> = present.iter().map(|(broker, _)| broker.as_str()).collect();
        return Err(CliError::Failed(format!(
            "group {group} exists on {}; `raftmq group update` changes it",
            present.join(", ")
        )));
    }
    check_others(&mut context, &others, &config).await?;
    for broker in &brokers {
        put(&mut context, broker, &config).await?;
    }
    context.down.note_changed(&brokers);
    context
        .print(&vec![GroupRow::new(&config, brokers)])
        .and(context.check_whole(&args.brokers))
}

/// Whether a group has the settings that creating it with `request`, whose attributes are changes, would give it.
fn is_as_created(present: &SubscriptionGroupConfig, request: &SubscriptionGroupConfig) -> bool {
    let unsigned = |(key, value): (String, String)| (key.trim_start_matches('+').to_owned(), value);
    values(present) == values(request).into_iter().map(unsigned).collect()
}

/// Warns if a new group reaches the `others`, which `--broker` leaves out, and fails if it would harm the group that they have.
async fn check_others(
    context: &mut Context,
    others: &BTreeSet<String>,
    config: &SubscriptionGroupConfig,
) -> Result<(), CliError> {
    let running = context.answering_among(others).await?;
    for (broker, present) in find_at(context, &running, &config.group_name).await? {
        if let Some(harm) = harm(&present, config) {
            return Err(shared::refusal(harm, &BTreeSet::from([broker])));
        }
    }
    shared::warn("the settings of groups", others);
    Ok(())
}

/// Says what is lost if `config`, whose attributes are changes, replaces the settings of a group.
fn harm(
    present: &SubscriptionGroupConfig,
    config: &SubscriptionGroupConfig,
) -> Option<&'static str> {
    if present.consume_message_orderly && !config.consume_message_orderly {
        return Some("would end the orderly consumption of the group");
    }
    keeps_less(present, config).then_some("may delete unconsumed messages of the group")
}

pub(super) async fn update(args: &UpdateArgs) -> Result<(), CliError> {
    if args.settings.is_empty() {
        let text = "nothing to change: give a setting, such as --retries 5; --help lists them";
        return Err(CliError::Usage(text.to_owned()));
    }
    let mut context = args.connect.context()?;
    let (mut rows, found) = (Vec::new(), find(&mut context, &args.group).await?);
    let brokers = Vec::from_iter(found.iter().map(|(broker, _)| broker.clone()));
    if args.settings.enabled == Some(false) {
        for lane in lanes_of(&mut context, &brokers, &args.group).await? {
            note(&format!("Its lane {lane} pauses with it."));
        }
    }
    for (broker, before) in found {
        let mut config = before.clone();
        args.settings.apply(&mut config);
        if keeps_less(&before, &config) {
            let at = std::slice::from_ref(&broker);
            let has = match visible_lag(&mut context, at, &args.group).await? {
                Some(0) => None,
                Some(lag) => Some(format!("has {lag}")),
                None => Some("may have".to_owned()),
            };
            if let Some(has) = has {
                note(&format!(
                    "warning: group {} {has} unconsumed messages at {broker}. Those that are older than its new {UNREAD} \
                     allows expire from now on",
                    args.group
                ));
            }
        }
        put(&mut context, &broker, &config).await?;
        for (_, after) in find_at(&mut context, std::slice::from_ref(&broker), &args.group).await? {
            note_changes(&broker, &values(&before), &values(&after));
        }
        rows.push(GroupRow::new(&config, vec![broker]));
    }
    context.down.note_changed(&brokers);
    context
        .print(&rows)
        .and(context.check_whole(&BrokerArgs::all()))
}

/// Returns the lag of a group for a warning; `None` if the user may not see it.
async fn visible_lag(
    context: &mut Context,
    brokers: &[String],
    group: &str,
) -> Result<Option<i64>, CliError> {
    let asked = lag_of(context, brokers, group, None).await;
    Ok(CliError::unless_forbidden(asked)?.map(|found| found.lag))
}

/// Whether a request, whose attributes are changes, shortens the time for which unconsumed messages stay.
fn keeps_less(present: &SubscriptionGroupConfig, request: &SubscriptionGroupConfig) -> bool {
    let ages = shared::before_and_after(&present.attributes, &request.attributes, UNREAD);
    // Without the attribute, the broker's `unreadRetention` applies, which may be anything.
    let age = |age: &str| match age {
        "forever" => Some(Duration::MAX),
        age => humantime::parse_duration(age).ok(),
    };
    let [before, after] = ages;
    before != after && after.and_then(age) < before.map_or(Some(Duration::MAX), age)
}

/// Returns the settings of a group by the names of their options.
fn values(config: &SubscriptionGroupConfig) -> std::collections::BTreeMap<String, String> {
    let fields = [
        ("retries", config.retry_max_times.to_string()),
        ("retry queues", config.retry_queue_nums.to_string()),
        ("enabled", config.consume_enable.to_string()),
        ("broadcast", config.consume_broadcast_enable.to_string()),
        ("orderly", config.consume_message_orderly.to_string()),
    ];
    let fields = fields.map(|(name, value)| (name.to_owned(), value));
    fields
        .into_iter()
        .chain(config.attributes.clone())
        .collect()
}

async fn put(
    context: &mut Context,
    broker: &str,
    config: &SubscriptionGroupConfig,
) -> Result<(), CliError> {
    let request = request::put_group(config);
    context
        .cluster
        .ask_leader(broker, &request)
        .await?
        .success()?;
    Ok(())
}

/// A group that was deleted, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupDeletion {
    group: String,
    brokers: Vec<String>,
    /// Consumers connected now; they may create the group again.
    members: usize,
    /// Dead letters of the group, which are deleted with it.
    dead_letters: i64,
    /// False for a dry run, without `--yes`.
    deleted: bool,
}

impl Report for GroupDeletion {
    fn table(&self) -> Table {
        let row = [
            self.group.clone(),
            self.members.to_string(),
            self.dead_letters.to_string(),
            words(&self.brokers),
            self.deleted.to_string(),
        ];
        Table::of(
            ["GROUP", "MEMBERS", "DEAD LETTERS", "BROKERS", "DELETED"],
            [row],
        )
    }
}

pub(super) async fn delete(args: &DeleteArgs) -> Result<(), CliError> {
    let group = &args.group;
    let mut context = args.connect.context()?;
    let all = context.broker_names(&BrokerArgs::all()).await?;
    let found = find_at(&mut context, &all, group).await?;
    // A group that only a drained name had is still owed messages under the others.
    if found.is_empty() && lag_of(&mut context, &all, group, None).await?.lag == 0 {
        return Err(super::show::not_found(group, context.down.names()));
    }
    let is_lane = found
        .iter()
        .any(|(_, config)| config.attributes.contains_key(BASE));
    let mut deletion = GroupDeletion {
        group: group.clone(),
        brokers: found.into_iter().map(|(broker, _)| broker).collect(),
        ..GroupDeletion::default()
    };
    // Both topics are created only when they are needed.
    let mut topics = Vec::new();
    for topic in [name::dlq_topic(group), name::retry_topic(group)] {
        let brokers = context
            .brokers_with_topic(&topic, &BrokerArgs::all())
            .await?;
        if !brokers.is_empty() {
            topics.push((topic, brokers));
        }
    }
    deletion.members = super::members(&mut context, &all, group).await?.len();
    if is_lane && deletion.members > 0 {
        return Err(CliError::Failed(format!(
            "group {group} is or was a lane. Stop its consumers first, or they would create it again as an ordinary group, \
             and get every message"
        )));
    }
    for (topic, brokers) in topics.iter().filter(|(topic, _)| name::is_dlq_topic(topic)) {
        for broker in brokers {
            deletion.dead_letters += messages_of(&mut context, broker, topic).await?;
        }
    }
    if !args.keep_offsets {
        warn_of_backlog(&mut context, &all, group).await?;
    }
    if !args.yes {
        note("Nothing was deleted. Repeat the command with --yes to delete.");
        return context.print(&deletion);
    }
    let (request, clean_offset) = (
        request::delete_group(group, !args.keep_offsets),
        !args.keep_offsets,
    );
    let change = CatalogRequest::DeleteGroup {
        group: group.clone(),
        clean_offset,
    };
    let carried = context
        .change_catalogs((&all, &BrokerArgs::all()), &change)
        .await?;
    // Also where it has never been: those names know when it began, and would hand that on to the next group of its name.
    for broker in all.iter().filter(|name| !carried.missed.contains(*name)) {
        context
            .cluster
            .ask_leader(broker, &request)
            .await?
            .success()?;
    }
    for (topic, brokers) in &topics {
        remove_own_topic(&mut context, topic, brokers).await?;
    }
    deletion.deleted = true;
    context
        .print(&deletion)
        .and(context.check_whole(&BrokerArgs::all()))
}

/// Says what a group gives up with its offsets.
async fn warn_of_backlog(
    context: &mut Context,
    brokers: &[String],
    group: &str,
) -> Result<(), CliError> {
    match visible_lag(context, brokers, group).await? {
        Some(0) => {}
        Some(owed) => note(&format!(
            "warning: unconsumed messages are given up: {owed} for group {group}"
        )),
        None => note(&format!(
            "warning: any unconsumed messages of group {group} are given up; you may not see how many it has"
        )),
    }
    Ok(())
}

/// Deletes the retries or the dead letters of a deleted group.
async fn remove_own_topic(
    context: &mut Context,
    topic: &str,
    brokers: &[String],
) -> Result<(), CliError> {
    match remove_topic(context, topic, brokers).await {
        // `%RETRY%a_b` may also have the retries of group `a`. The group is gone all the same.
        Err(error)
            if name::is_retry_topic(topic) && error.to_string().contains(" has retries of ") =>
        {
            note(&format!("A topic was kept: {error}"));
            Ok(())
        }
        removed => removed,
    }
}

/// How a group gets the messages of a topic.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupMode {
    group: String,
    topic: String,
    /// `PULL` or `POP`.
    mode: String,
    brokers: Vec<String>,
}

impl Report for GroupMode {
    fn table(&self) -> Table {
        let row = [
            self.group.clone(),
            self.topic.clone(),
            self.mode.clone(),
            words(&self.brokers),
        ];
        Table::of(["GROUP", "TOPIC", "MODE", "BROKERS"], [row])
    }
}

pub(super) async fn mode(args: &ModeArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    find(&mut context, &args.group).await?;
    let brokers = context
        .brokers_of_topic(&args.topic, &BrokerArgs::all())
        .await?;
    let mode = match args.mode {
        Mode::Pull => "PULL",
        Mode::Pop => "POP",
    };
    let body = MessageRequestMode {
        consumer_group: args.group.clone(),
        mode: mode.to_owned(),
        pop_share_queue_num: args.share,
        topic: args.topic.clone(),
    };
    let request = RemotingCommand::request(RequestCode::SET_MESSAGE_REQUEST_MODE)
        .with_body(body::encode(&body));
    for broker in &brokers {
        context
            .cluster
            .ask_leader(broker, &request)
            .await?
            .success()?;
    }
    context.down.note_changed(&brokers);
    context.print(&GroupMode {
        group: args.group.clone(),
        topic: args.topic.clone(),
        mode: mode.to_owned(),
        brokers,
    })?;
    context.check_whole(&BrokerArgs::all())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        let result = "`group list`, `group create`, `group update`";
        assert_documented(result, &GroupRow::default());
        assert_documented("`group delete`", &GroupDeletion::default());
        assert_documented("`group mode`", &GroupMode::default());
    }

    #[test]
    fn an_update_keeps_attributes_and_what_is_not_named() {
        let settings = SettingArgs {
            retries: Some(3),
            retry_queues: None,
            enabled: Some(false),
            broadcast: None,
            orderly: None,
            attribute: Vec::new(),
        };
        let mut config = SubscriptionGroupConfig::new("g");
        config.retry_queue_nums = 4;
        config
            .attributes
            .insert("priority.factor".to_owned(), "7".to_owned());
        settings.apply(&mut config);
        assert_eq!((config.retry_max_times, config.retry_queue_nums), (3, 4));
        assert!(!config.consume_enable && config.consume_broadcast_enable);
        assert!(config.attributes.is_empty(), "a request holds changes");
    }
}

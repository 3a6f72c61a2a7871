//! Creates, changes and deletes topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use raftmq_client::put_topic;
use raftmq_remoting::body::{
    ACCEPT_LOSS, CatalogRequest, GroupLoss, PERM_INHERIT, PERM_READ, PERM_WRITE, Presence,
    TopicConfig, TopicPatch, TopicStatsTable, is_ordered,
};
use raftmq_remoting::{RemotingCommand, RequestCode, name, request};
use serde::Serialize;

use super::fewer_queues::Shrink;
use super::list::{MESSAGE_TYPE, config_of, groups_of, is_of_users, perm_text};
use super::losses::Forecast;
use super::retention::would_delete;
use crate::brokers::BrokerArgs;
use crate::catalog::{Carried, NO_CATALOG};
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::group::ask_progress;
use crate::output::{Report, Table, note, note_changes, words};
use crate::shared::{self, before_and_after};

/// Queues of a new topic on each broker. Source: RocketMQ's brokers and `mqadmin updateTopic`, 8.
const QUEUES_DEFAULT: u32 = 8;

/// Maximum number of queues of a topic per broker name.
pub(super) const QUEUES_MAX: i64 = 65_535;

/// The attributes that say how long the messages of a topic stay.
const RETENTION: [&str; 3] = ["retention.time", "retention.bytes", "reserve.time"];
/// Minutes after its last message at which a lite topic is deleted; never, unless it is positive.
const LITE_EXPIRATION: &str = "lite.topic.expiration";

/// Timeout for a new topic to appear in the route, and the polling interval.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
const ROUTE_POLL: Duration = Duration::from_millis(50);

/// `raftmq topic create` and `raftmq topic update`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Name of the topic.
    #[arg(add = completion::topics())]
    topic: String,
    #[command(flatten)]
    settings: SettingArgs,
    /// Set a retention although it deletes messages, or move the keys of an ordered topic although it has a backlog.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// `raftmq topic delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// Names of the topics.
    #[arg(required = true, add = completion::topics())]
    topics: Vec<String>,
    /// Do it; without this option, the command only shows what it would delete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// How a topic is set up.
#[derive(Debug, Clone, Args)]
struct SettingArgs {
    /// Queues on each broker, for producers and consumers alike. Surplus queues stay readable while they have
    /// unconsumed messages [default of a new topic: 8].
    #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..=QUEUES_MAX))]
    queues: Option<u32>,
    /// Queues that consumers read; overrides --queues.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=QUEUES_MAX))]
    read_queues: Option<u32>,
    /// Queues that producers write; overrides --queues.
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=QUEUES_MAX))]
    write_queues: Option<u32>,
    /// Who may use it.
    #[arg(long, value_enum)]
    perm: Option<Perm>,
    /// Type of its messages.
    #[arg(long = "type", value_enum)]
    message_type: Option<MessageType>,
    /// Whether its messages are ordered across all brokers.
    #[arg(long, value_name = "true|false")]
    order: Option<bool>,
    /// Set an attribute, such as `retention.time=30d`; without a value, it is removed.
    #[arg(long, value_name = "NAME[=VALUE]")]
    attribute: Vec<String>,
    /// Whether every broker name gets it, also those that are added later [default of a new topic: unless it is ordered].
    #[arg(long, value_name = "true|false", conflicts_with = "broker")]
    spread: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Perm {
    /// Producers and consumers.
    Rw,
    /// Consumers.
    R,
    /// Producers.
    W,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MessageType {
    Normal,
    Fifo,
    Delay,
    Transaction,
    Priority,
    Lite,
    Mixed,
}

impl SettingArgs {
    /// Changes the settings that were given. The attributes in a request are changes themselves.
    fn apply(&self, config: &mut TopicConfig) {
        config.read_queue_nums = self
            .read_queues
            .or(self.queues)
            .unwrap_or(config.read_queue_nums);
        config.write_queue_nums = self
            .write_queues
            .or(self.queues)
            .unwrap_or(config.write_queue_nums);
        if let Some(perm) = self.perm {
            // Keep the bit that allows topics to inherit from this one.
            let inherit = config.perm & PERM_INHERIT;
            config.perm = inherit
                | match perm {
                    Perm::Rw => PERM_READ | PERM_WRITE,
                    Perm::R => PERM_READ,
                    Perm::W => PERM_WRITE,
                };
        }
        config.order = self.order.unwrap_or(config.order);
        config.attributes = self.attributes();
    }

    /// Returns the attributes by name; a removed one is prefixed with a minus.
    fn attributes(&self) -> BTreeMap<String, String> {
        let given = self
            .attribute
            .iter()
            .map(|text| match text.split_once('=') {
                Some((name, value)) => (name.to_owned(), value.to_owned()),
                None => (format!("-{text}"), String::new()),
            });
        let kind = self
            .message_type
            .and_then(|kind| kind.to_possible_value())
            .map(|kind| (MESSAGE_TYPE.to_owned(), kind.get_name().to_uppercase()));
        given.chain(kind).collect()
    }

    /// Whether these settings differ from those that all broker names share of a topic, or may if that is unknown.
    fn changes_shared(&self, present: Option<&TopicConfig>) -> bool {
        let differs = |(key, value): (&String, &String)| {
            present.is_none_or(|present| match key.strip_prefix('-') {
                Some(removed) => present.attributes.contains_key(removed),
                None => present.attributes.get(key.trim_start_matches('+')) != Some(value),
            })
        };
        let is_other = |order| present.is_none_or(|present| present.order != order);
        self.order.is_some_and(is_other) || self.attributes().iter().any(differs)
    }

    /// Whether these settings take away the flag or the type by which a topic is ordered.
    fn ends_order(&self, present: &TopicConfig) -> bool {
        let changes = self.attributes();
        let [before, after] = before_and_after(&present.attributes, &changes, MESSAGE_TYPE);
        let loses_type = is_ordered(false, &present.attributes) && before != after;
        loses_type || (present.order && self.order == Some(false))
    }

    /// Whether lite topics expire sooner with these settings.
    fn shortens_expiration(&self, present: &TopicConfig) -> bool {
        let changes = self.attributes();
        let values = before_and_after(&present.attributes, &changes, LITE_EXPIRATION);
        let [before, after] = values.map(|value| {
            let minutes = value.and_then(|value| value.parse::<u64>().ok());
            minutes.filter(|minutes| *minutes > 0).unwrap_or(u64::MAX)
        });
        let kind = present.attributes.get(MESSAGE_TYPE);
        after < before && kind.is_some_and(|kind| kind == "LITE")
    }

    fn changes_retention(&self, present: &TopicConfig) -> bool {
        let changes = self.attributes();
        RETENTION.iter().any(|key| {
            let [before, after] = before_and_after(&present.attributes, &changes, key);
            before != after
        })
    }

    fn is_empty(&self) -> bool {
        let Self {
            queues,
            read_queues,
            write_queues,
            perm,
            message_type,
            order,
            attribute,
            spread,
        } = self;
        let numbers = [queues, read_queues, write_queues];
        numbers.iter().all(|number| number.is_none())
            && perm.is_none()
            && message_type.is_none()
            && order.is_none()
            && attribute.is_empty()
            && spread.is_none()
    }
}

impl PutArgs {
    /// With `--broker`, warns if the command changes what the other names of the catalog share of the topic, and fails if that
    /// harms them. `own` is the topic under a selected name. Returns that, or else the topic as another name has it.
    async fn shared_with_others(
        &self,
        context: &mut Context,
        own: Option<&TopicConfig>,
    ) -> Result<Option<TopicConfig>, CliError> {
        let mut others = context.left_out(&self.brokers).await?;
        if others.is_empty() || !is_of_users(&self.topic) {
            return Ok(None);
        }
        let all = BrokerArgs::all();
        let holders = context.brokers_with_topic(&self.topic, &all).await?;
        // A name that is down may have the topic too.
        others.retain(|name| holders.contains(name) || context.down.names().contains(name));
        if own.is_some() && !self.settings.changes_shared(own) {
            return Ok(own.cloned());
        }
        let answering = context.answering_among(&others).await?;
        let present = match (own, answering.first()) {
            (None, Some(holder)) => Some(config_of(context, holder, &self.topic).await?),
            _ => own.cloned(),
        };
        if others.is_empty() || !self.settings.changes_shared(present.as_ref()) {
            return Ok(present);
        }
        let harm = match &present {
            Some(present) => self.harm(context, present, (&others, &answering)).await?,
            None => self.harm_unseen(context).await?,
        };
        if let Some(harm) = harm {
            return Err(shared::refusal(&harm, &others));
        }
        shared::warn("the type, the order and the attributes of topics", &others);
        Ok(present)
    }

    /// Says what the other broker names lose by the change. Only those that answer can count their messages.
    async fn harm(
        &self,
        context: &mut Context,
        present: &TopicConfig,
        (others, answering): (&BTreeSet<String>, &[String]),
    ) -> Result<Option<String>, CliError> {
        if self.settings.ends_order(present) {
            return Ok(Some("would end the order of the topic".to_owned()));
        }
        if self.settings.shortens_expiration(present) {
            return Ok(Some("may delete lite topics".to_owned()));
        }
        if !self.settings.changes_retention(present) {
            return Ok(None);
        }
        let changes = self.settings.attributes();
        let messages = would_delete(context, answering, &self.topic, &changes).await?;
        Ok(match messages.unwrap_or(0) {
            0 => (answering.len() < others.len()).then(|| "may delete messages".to_owned()),
            messages => Some(format!("would delete about {messages} messages")),
        })
    }

    /// Likewise for a new topic that only names which do not answer can have. The catalog knows whether it is ordered there.
    async fn harm_unseen(&self, context: &mut Context) -> Result<Option<String>, CliError> {
        // Without this consent, the brokers refuse a retention that is stricter than the one in the catalog.
        let changes = self.settings.attributes();
        if changes.keys().any(|key| key.ends_with(ACCEPT_LOSS)) {
            return Ok(Some("may delete messages".to_owned()));
        }
        let mut ordered = TopicConfig::new(&self.topic, QUEUES_DEFAULT, 6);
        ordered.order = true;
        ordered.attributes = BTreeMap::from([(MESSAGE_TYPE.to_owned(), "FIFO".to_owned())]);
        if !self.settings.ends_order(&ordered) {
            return Ok(None);
        }
        let topic = self.topic.clone();
        let entry = context.catalog_entry(&self.brokers).await?;
        let asked = CatalogRequest::Resize { topic };
        let layouts = context.ask_catalog(&entry, &asked).await?.resizes;
        Ok((!layouts.is_empty()).then(|| "may end the order of the topic".to_owned()))
    }

    /// Returns the settings, with the consent that brokers ask for if a retention deletes messages.
    async fn with_consent(&self, context: &mut Context) -> Result<SettingArgs, CliError> {
        let (mut settings, changes) = (self.settings.clone(), self.settings.attributes());
        let is_retention =
            |key: &String| key.contains("retention.") || key.contains("reserve.time");
        if !changes.keys().any(is_retention) {
            return Ok(settings);
        }
        // A catalog carries the change to all broker names, whichever are named, and also to those that are down. It does
        // not carry the topics of retries and dead letters.
        let is_for_all = is_of_users(&self.topic) || !self.brokers.names_brokers();
        let everywhere = BrokerArgs::all();
        let wanted = if is_for_all {
            &everywhere
        } else {
            &self.brokers
        };
        let all = context.brokers_of_topic(&self.topic, wanted).await?;
        let Some(messages) = would_delete(context, &all, &self.topic, &changes).await? else {
            return Ok(settings);
        };
        let unknown = context.down.names().first().filter(|_| is_for_all).cloned();
        let loss = match &unknown {
            Some(name) => {
                format!("about {messages} messages, and perhaps some at {name}, which is down")
            }
            None => format!("about {messages} messages"),
        };
        if messages > 0 {
            let request = request::topic_usage(&self.topic, &changes);
            Forecast::ask(context, &all, &request)
                .await?
                .tell(&self.topic);
        }
        match (messages > 0 || unknown.is_some(), self.yes) {
            (false, _) => {}
            (true, true) => note(&format!("This retention deletes {loss}.")),
            (true, false) => {
                let text = format!(
                    "nothing was changed: this retention would delete {loss}; repeat the command with --yes"
                );
                return Err(CliError::Failed(text));
            }
        }
        settings.attribute.push(format!("{ACCEPT_LOSS}=true"));
        Ok(settings)
    }

    /// Makes the change in the catalog, if there is one. `config` is the result under one broker name.
    async fn put_everywhere(
        &self,
        context: &mut Context,
        brokers: &[String],
        (settings, config, presence): (&SettingArgs, &TopicConfig, Presence),
    ) -> Result<Carried, CliError> {
        let mut patch = TopicPatch::default();
        let is_set = |given: bool| given || presence == Presence::New;
        patch.read_queues = is_set(settings.read_queues.or(settings.queues).is_some())
            .then_some(config.read_queue_nums);
        patch.write_queues = is_set(settings.write_queues.or(settings.queues).is_some())
            .then_some(config.write_queue_nums);
        patch.perm = is_set(settings.perm.is_some()).then_some(config.perm);
        (patch.topic, patch.presence, patch.order) = (self.topic.clone(), presence, settings.order);
        (patch.attributes, patch.spread) = (settings.attributes(), settings.spread);
        let brokers = if is_of_users(&self.topic) {
            brokers
        } else {
            &[]
        };
        let carried = context
            .change_catalogs((brokers, &self.brokers), &CatalogRequest::PutTopic(patch))
            .await?;
        if settings.spread.is_some() && carried.members.is_empty() {
            return Err(CliError::Failed(format!("--spread: {NO_CATALOG}")));
        }
        Ok(carried)
    }
}

/// A topic that was created or changed on a broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicChange {
    topic: String,
    broker: String,
    perm: String,
    read_queues: u32,
    write_queues: u32,
}

impl TopicChange {
    fn of(broker: String, config: &TopicConfig) -> Self {
        Self {
            topic: config.topic_name.clone(),
            broker,
            perm: perm_text(config.perm),
            read_queues: config.read_queue_nums,
            write_queues: config.write_queue_nums,
        }
    }
}

impl Report for Vec<TopicChange> {
    fn table(&self) -> Table {
        let row = |row: &TopicChange| {
            [
                row.topic.clone(),
                row.broker.clone(),
                row.perm.clone(),
                row.read_queues.to_string(),
                row.write_queues.to_string(),
            ]
        };
        let heading = ["TOPIC", "BROKER", "PERM", "READ", "WRITE"];
        Table::of(heading, self.iter().map(row))
    }
}

pub(super) async fn create(args: &PutArgs) -> Result<(), CliError> {
    let topic = &args.topic;
    name::check_topic(topic).map_err(|error| CliError::Usage(error.to_string()))?;
    let mut context = args.connect.context()?;
    let brokers = context.broker_names(&args.brokers).await?;
    let present = context.brokers_with_topic(topic, &args.brokers).await?;
    if !present.is_empty() {
        return Err(CliError::Failed(format!(
            "topic {topic} exists on {}; `raftmq topic update` changes it",
            present.join(", ")
        )));
    }
    let mut config = TopicConfig::new(topic, QUEUES_DEFAULT, 6);
    let shared = args.shared_with_others(&mut context, None).await?;
    config.order = shared.is_some_and(|shared| shared.order);
    args.settings.apply(&mut config);
    let carried = args
        .put_everywhere(
            &mut context,
            &brokers,
            (&args.settings, &config, Presence::New),
        )
        .await?;
    let mut changes = Vec::new();
    for broker in brokers
        .into_iter()
        .filter(|name| !carried.missed.contains(name))
    {
        if !carried.members.contains(&broker) {
            args.put(&mut context, &broker, &config).await?;
        }
        changes.push(TopicChange::of(broker, &config));
    }
    let routed = await_route(&mut context, topic, &args.brokers).await;
    // A catalog gives a topic that does not spread to no broker name that is being drained.
    let spreads = args.settings.spread.unwrap_or(!config.is_ordered());
    if let Some(routed) = routed.filter(|_| !spreads) {
        changes
            .retain(|one| routed.contains(&one.broker) || !carried.members.contains(&one.broker));
    }
    context
        .print(&changes)
        .and(context.check_whole(&args.brokers))
}

/// Waits until clients can find a new topic: brokers may register it with the name servers with a
/// delay. Returns the broker names in its route.
async fn await_route(
    context: &mut Context,
    topic: &str,
    brokers: &BrokerArgs,
) -> Option<Vec<String>> {
    let begun = Instant::now();
    loop {
        if let Ok(routed) = context.brokers_of_topic(topic, brokers).await {
            return Some(routed);
        }
        if begun.elapsed() >= ROUTE_TIMEOUT {
            note("The name servers do not know the topic yet.");
            return None;
        }
        tokio::time::sleep(ROUTE_POLL).await;
    }
}

pub(super) async fn update(args: &PutArgs) -> Result<(), CliError> {
    if args.settings.is_empty() {
        let text = "nothing to change: give a setting, such as --queues 16; --help lists them";
        return Err(CliError::Usage(text.to_owned()));
    }
    let mut context = args.connect.context()?;
    let topic = &args.topic;
    let brokers = context.brokers_of_topic(topic, &args.brokers).await?;
    let mut present = BTreeMap::new();
    for broker in &brokers {
        present.insert(
            broker.clone(),
            config_of(&mut context, broker, topic).await?,
        );
    }
    let before = present[&brokers[0]].clone();
    args.shared_with_others(&mut context, Some(&before)).await?;
    let settings = args.with_consent(&mut context).await?;
    let mut after = before.clone();
    settings.apply(&mut after);
    let moves_keys = before.is_ordered() && before.write_queue_nums != after.write_queue_nums;
    if moves_keys {
        args.check_order(&mut context, &brokers).await?;
    }
    let changes = args
        .change_keeping_messages(&mut context, &present, settings)
        .await?;
    if moves_keys
        && changes
            .iter()
            .any(|one| one.write_queues != after.write_queue_nums)
    {
        note(
            "Its queues change once its consumers have caught up; `raftmq topic resize` follows that.",
        );
    }
    context
        .print(&changes)
        .and(context.check_whole(&args.brokers))
}

impl PutArgs {
    /// Without a catalog, the keys of an ordered topic move at once. That needs consent while a group has a backlog.
    async fn check_order(&self, context: &mut Context, brokers: &[String]) -> Result<(), CliError> {
        let mut alone = brokers.to_vec();
        alone.retain(|name| !context.down.catalogs.contains_key(name));
        if alone.is_empty() {
            return Ok(());
        }
        let backlogs = Forecast::ask(context, &alone, &request::lost_with(&self.topic))
            .await?
            .losses;
        if !backlogs.is_empty() && !self.yes {
            return Err(CliError::Failed(format!(
                "nothing was changed: without a catalog the keys of this ordered topic move at once, and new messages would \
                 overtake the unconsumed ones: {}. Stop the producers and let the consumers catch up, or repeat the command \
                 with --yes",
                GroupLoss::list(&backlogs)
            )));
        }
        note(
            "warning: the keys of this ordered topic move at once; with a catalog, the change waits for its consumers",
        );
        Ok(())
    }

    /// Makes the change. Unless `--read-queues` says otherwise, queues with unconsumed messages stay readable.
    async fn change_keeping_messages(
        &self,
        context: &mut Context,
        present: &BTreeMap<String, TopicConfig>,
        mut settings: SettingArgs,
    ) -> Result<Vec<TopicChange>, CliError> {
        let wanted = settings.read_queues.or(settings.queues);
        let shrink = wanted.and_then(|wanted| Shrink::of(&self.topic, wanted, present));
        let mut configs;
        match shrink {
            Some(shrink) if settings.read_queues.is_none() => {
                let mut down = Vec::from_iter(context.down.names().iter().cloned());
                let is_carried =
                    |name: &String| context.down.catalogs.values().any(|all| all.contains(name));
                down.retain(|name| !self.brokers.names_brokers() && is_carried(name));
                let (count, _) = shrink.keep(context, &down).await?;
                settings.read_queues = Some(count);
                configs = self.change(context, present, &settings).await?;
                // Producers use their old route for a while, so a message may have come in between.
                let (needed, why) = shrink.keep(context, &down).await?;
                if needed != count {
                    // Removing an attribute a second time would fail.
                    settings.attribute.clear();
                    settings.read_queues = Some(needed);
                    configs = self.change(context, present, &settings).await?;
                }
                why.inspect(|why| note(why));
            }
            Some(shrink) => {
                shrink.warn(context).await?;
                configs = self.change(context, present, &settings).await?;
            }
            None => configs = self.change(context, present, &settings).await?,
        }
        let told = |(broker, config): (String, TopicConfig)| {
            tell_changes(&broker, &present[&broker], &config);
            TopicChange::of(broker, &config)
        };
        Ok(configs.into_iter().map(told).collect())
    }

    /// Changes the topic under the names that have it. Returns what each has then, unless it gets the change later.
    async fn change(
        &self,
        context: &mut Context,
        present: &BTreeMap<String, TopicConfig>,
        settings: &SettingArgs,
    ) -> Result<BTreeMap<String, TopicConfig>, CliError> {
        let (topic, brokers) = (&self.topic, Vec::from_iter(present.keys().cloned()));
        let mut after = present[&brokers[0]].clone();
        settings.apply(&mut after);
        let carried = self
            .put_everywhere(context, &brokers, (settings, &after, Presence::Existing))
            .await?;
        let mut configs = BTreeMap::new();
        for broker in brokers
            .into_iter()
            .filter(|name| !carried.missed.contains(name))
        {
            let mut config = config_of(context, &broker, topic).await?;
            if !carried.members.contains(&broker) {
                settings.apply(&mut config);
                self.put(context, &broker, &config).await?;
                config = config_of(context, &broker, topic).await?;
            }
            configs.insert(broker, config);
        }
        Ok(configs)
    }

    /// Puts a topic at one broker name. That is the way for names outside of a catalog, and for topics that none shares.
    async fn put(
        &self,
        context: &mut Context,
        broker: &str,
        config: &TopicConfig,
    ) -> Result<(), CliError> {
        let may_hide = self.settings.read_queues.is_some();
        let request = put_topic(config).with_ext(request::MAY_HIDE, may_hide);
        let answered = context.cluster.ask_leader(broker, &request).await?;
        answered.success()?;
        Ok(())
    }
}

fn tell_changes(broker: &str, before: &TopicConfig, after: &TopicConfig) {
    let values = |config: &TopicConfig| {
        let fields = [
            ("read queues", config.read_queue_nums.to_string()),
            ("write queues", config.write_queue_nums.to_string()),
            ("perm", perm_text(config.perm)),
            ("order", config.order.to_string()),
        ];
        let fields = fields.map(|(name, value)| (name.to_owned(), value));
        fields
            .into_iter()
            .chain(config.attributes.clone())
            .collect()
    };
    note_changes(broker, &values(before), &values(after));
    if after.read_queue_nums < before.read_queue_nums {
        note(&format!(
            "warning: consumers no longer see the messages in the other queues at {broker}, until the number is raised again"
        ));
    }
}

/// A topic that was deleted, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicDeletion {
    topic: String,
    brokers: Vec<String>,
    /// Messages that are lost, with those that wait for their time or their transaction.
    messages: i64,
    /// Groups that consume it.
    groups: Vec<String>,
    /// What they have not consumed, with the retries of popped messages; null if a broker does not tell.
    losses: Option<Vec<GroupLoss>>,
    /// False for a dry run, without `--yes`.
    deleted: bool,
}

impl Report for Vec<TopicDeletion> {
    fn table(&self) -> Table {
        let row = |row: &TopicDeletion| {
            [
                row.topic.clone(),
                row.messages.to_string(),
                words(&row.brokers),
                words(&row.groups),
                row.deleted.to_string(),
            ]
        };
        let heading = ["TOPIC", "MESSAGES", "BROKERS", "CONSUMED BY", "DELETED"];
        Table::of(heading, self.iter().map(row))
    }
}

pub(super) async fn delete(args: &DeleteArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let mut deletions = Vec::new();
    // Check all topics before deleting the first: one may be misspelt.
    for topic in &args.topics {
        deletions.push(look(&mut context, topic).await?);
    }
    if !args.yes {
        note("Nothing was deleted. Repeat the command with --yes to delete.");
        return context.print(&deletions);
    }
    for deletion in &mut deletions {
        let (topic, mut brokers) = (&deletion.topic, deletion.brokers.clone());
        if is_of_users(topic) {
            let change = CatalogRequest::DeleteTopic {
                topic: topic.clone(),
            };
            let carried = context
                .change_catalogs((&brokers, &BrokerArgs::all()), &change)
                .await?;
            brokers.retain(|name| !carried.missed.contains(name));
        }
        remove(&mut context, topic, &brokers).await?;
        deletion.deleted = true;
    }
    context
        .print(&deletions)
        .and(context.check_whole(&BrokerArgs::all()))
}

/// Returns what deleting a topic would remove.
async fn look(context: &mut Context, topic: &str) -> Result<TopicDeletion, CliError> {
    let brokers = context.brokers_of_topic(topic, &BrokerArgs::all()).await?;
    let (mut messages, mut on_their_way) = (0, 0);
    let mut groups = BTreeSet::new();
    for broker in &brokers {
        messages += messages_of(context, broker, topic).await?;
        groups.extend(groups_of(context, broker, topic).await?);
        if let Some(group) = name::group_of_retry_topic(topic) {
            // They are on their way to this topic, and are lost with it.
            on_their_way += ask_progress(context, broker, group, None)
                .await?
                .delayed_retries;
        }
    }
    let forecast = Forecast::ask(context, &brokers, &request::lost_with(topic)).await?;
    forecast.tell(topic);
    let is_carried = |name: &&String| {
        context
            .down
            .catalogs
            .values()
            .any(|all| all.contains(*name))
    };
    for name in context
        .down
        .names()
        .iter()
        .filter(is_carried)
        .filter(|_| is_of_users(topic))
    {
        note(&format!(
            "warning: {name} is down. Its messages of {topic} are not counted here, and are deleted too when it returns."
        ));
    }
    let is_counted = forecast.unknown.is_empty() && context.down.names().is_empty();
    Ok(TopicDeletion {
        topic: topic.to_owned(),
        losses: is_counted.then_some(forecast.losses),
        brokers,
        messages: messages.max(forecast.messages.cast_signed())
            + on_their_way
            + forecast.waiting.cast_signed(),
        groups: groups.into_iter().collect(),
        deleted: false,
    })
}

/// Returns the number of messages of a topic on a broker.
pub(crate) async fn messages_of(
    context: &mut Context,
    broker: &str,
    topic: &str,
) -> Result<i64, CliError> {
    let request =
        RemotingCommand::request(RequestCode::GET_TOPIC_STATS_INFO).with_ext("topic", topic);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    let table: TopicStatsTable = answered.success()?.body()?;
    let ranges = table.offset_table.iter();
    Ok(ranges
        .map(|(_, range)| range.max_offset.saturating_sub(range.min_offset))
        .sum())
}

/// Deletes a topic on these brokers, and from the name servers.
pub(crate) async fn remove(
    context: &mut Context,
    topic: &str,
    brokers: &[String],
) -> Result<(), CliError> {
    let request = request::delete_topic(topic);
    for broker in brokers {
        let answered = context.cluster.ask_leader(broker, &request).await?;
        answered.success()?;
    }
    let request =
        RemotingCommand::request(RequestCode::DELETE_TOPIC_IN_NAMESRV).with_ext("topic", topic);
    if let Err(error) = context.cluster.name_servers().tell_all(&request).await {
        // A name server that is down has lost its routes when it comes back.
        note(&format!(
            "Not every name server was told that {topic} is gone: {error}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::output::assert_documented;

    #[derive(Debug, Parser)]
    struct Settings {
        #[command(flatten)]
        settings: SettingArgs,
        #[command(flatten)]
        brokers: BrokerArgs,
    }

    fn applied(line: &str) -> TopicConfig {
        let words = std::iter::once("x").chain(line.split_whitespace());
        let mut config = TopicConfig::new("T", 8, 7);
        config
            .attributes
            .insert("queue.type".to_owned(), "SimpleCQ".to_owned());
        Settings::parse_from(words).settings.apply(&mut config);
        config
    }

    #[test]
    fn the_page_has_the_fields() {
        let result = "`topic create`, `topic update`";
        assert_documented(result, &TopicChange::default());
        assert_documented("`topic delete`", &TopicDeletion::default());
    }

    #[test]
    fn what_is_not_named_stays() {
        let config = applied("--queues 4 --write-queues 2 --perm r");
        let queues = (config.read_queue_nums, config.write_queue_nums);
        assert_eq!((queues, config.perm), ((4, 2), 5));
        // Without changes, all attributes stay as they are.
        assert!(config.attributes.is_empty());
        let config = applied("--type fifo --attribute cleanup.policy --order true");
        assert_eq!((config.read_queue_nums, config.order), (8, true));
        let changes: Vec<_> = config.attributes.into_iter().collect();
        let expected = [("-cleanup.policy", ""), ("message.type", "FIFO")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(changes, expected);
    }
}

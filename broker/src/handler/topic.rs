//! Topics: 17 and 18 create or change, 215 and 5002 delete, 21, 351 and 305 read. Also creates
//! topics on demand for sends, and the system topics of a new Raft group.

mod attributes;
mod deletion;
mod system;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use raftmq_remoting::{
    ExtFields, ResponseCode,
    body::{
        self, DataVersion, PERM_INHERIT, PERM_WRITE, RegisterBrokerBody, TopicConfig,
        TopicConfigSerializeWrapper, TopicList,
    },
    name,
};
use raftmq_service::catalog::{self, PERM_READ_WRITE};
pub(super) use raftmq_service::catalog::{has_priorities, unit_flag};
use raftmq_state::{Command, State, limits::QUEUES_PER_TOPIC_MAX};
use serde::Deserialize;
use tokio::time::timeout;

pub(crate) use self::system::create_system_topics;
use self::{
    attributes::{checked_changes, parse_change},
    system::{refuse_system_topic, system_topic_configs},
};
pub(super) use self::{
    attributes::{marked, marked_change},
    deletion::{delete, delete_list, is_of_others, retry_topics_of_group},
};
use super::{Handled, Refusal, Request, propose, success};
use crate::{broker::Broker, config::BrokerConfig, limits::NAMESRV_CONFIRM_TIMEOUT};

/// All permission bits.
const PERM_ALL: i32 = PERM_READ_WRITE | PERM_INHERIT;
/// Topics read per lock of the state; log entries are applied in between.
const TOPICS_AT_A_TIME: usize = 512;
/// Most rows in one page of a table. Source: RocketMQ `splitMetadataSize`.
const PAGE_ROWS_MAX: usize = 2000;

pub(crate) async fn ensure_topic_for_send(
    broker: &Broker,
    topic: &str,
    default: (&str, i32),
    unit_mode: bool,
) -> Result<(), Refusal> {
    Ok(catalog::ensure_topic_for_send(&broker.node, topic, default, unit_mode).await?)
}

pub(crate) async fn ensure_topic(broker: &Broker, config: TopicConfig) -> Result<(), Refusal> {
    Ok(catalog::ensure_topic(&broker.node, config).await?)
}

/// Returns the topics as registered with the name servers. Changes made while they are read may or
/// may not be included; the version is that of the beginning.
pub(crate) fn topics_wrapper(broker: &Broker) -> RegisterBrokerBody {
    let (mut version, allowed) = {
        let state = broker.machine.state();
        let version = data_version(state.topics.version());
        (version, allowed_perm(broker, &state))
    };
    // Name servers accept the topics only if the version has changed.
    version.timestamp += i64::from(PERM_READ_WRITE - allowed);
    let row = |state: &State, config: &TopicConfig| registered_config(broker, state, config);
    RegisterBrokerBody {
        filter_server_list: Vec::new(),
        topic_config_serialize_wrapper: TopicConfigSerializeWrapper {
            data_version: version,
            topic_config_table: table_of(broker, row),
        },
    }
}

/// Returns all topics, converted by `row`. Locks the state for a batch at a time, so that applying
/// log entries is not held up.
fn table_of(
    broker: &Broker,
    row: impl Fn(&State, &TopicConfig) -> TopicConfig,
) -> BTreeMap<String, TopicConfig> {
    let mut table: BTreeMap<String, TopicConfig> = BTreeMap::new();
    let mut last = String::new();
    loop {
        let before = table.len();
        let state = broker.machine.state();
        let topics = state.topics.after(&last).take(TOPICS_AT_A_TIME);
        table.extend(topics.map(|topic| {
            let config = row(&state, &topic.config);
            (config.topic_name.clone(), config)
        }));
        drop(state);
        match table.last_key_value() {
            Some((name, _)) if table.len() > before => last.clone_from(name),
            _ => return table,
        }
    }
}

/// Returns these topics as registered with the name servers; `None` if one of them does not exist.
pub(crate) fn registered_configs(
    broker: &Broker,
    names: &BTreeSet<String>,
) -> Option<Vec<TopicConfig>> {
    let state = broker.machine.state();
    let configs = names.iter().map(|name| {
        let topic = state.topic(name)?;
        Some(registered_config(broker, &state, &topic.config))
    });
    configs.collect()
}

/// Returns `brokerPermission` as permission bits of a topic.
pub(super) fn broker_perm(config: &BrokerConfig) -> i32 {
    i32::try_from(config.broker_permission).unwrap_or(PERM_READ_WRITE)
}

/// Returns the most that clients may do here: `brokerPermission`, without writing while the broker name is drained.
pub(crate) fn allowed_perm(broker: &Broker, state: &State) -> i32 {
    let allowed = broker_perm(&broker.config());
    match state.drain() {
        Some(_) => allowed & !PERM_WRITE,
        None => allowed,
    }
}

/// Returns the configuration to register, with permissions limited to those of this broker.
fn registered_config(broker: &Broker, state: &State, config: &TopicConfig) -> TopicConfig {
    let allowed = allowed_perm(broker, state);
    let mut config = config.clone();
    if allowed & PERM_READ_WRITE != PERM_READ_WRITE {
        config.perm &= allowed;
    }
    config
}

/// 17: creates a topic or changes its configuration.
pub(super) async fn update(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let topic = fields.required_str("topic")?;
    check_name(broker, topic)?;
    let attributes = fields.get("attributes").unwrap_or_default();
    let changes = attributes
        .split(',')
        .map(str::trim)
        .filter(|change| !change.is_empty());
    let changes = changes.map(parse_change).collect::<Result<Vec<_>, _>>()?;
    let config = TopicConfig {
        attributes: checked_changes(changes)?,
        order: fields.optional_bool("order")?.unwrap_or(false),
        perm: fields.required_i32("perm")?,
        read_queue_nums: queue_count(fields.required_i32("readQueueNums")?)?,
        topic_filter_type: fields.required_str("topicFilterType")?.to_owned(),
        topic_name: topic.to_owned(),
        topic_sys_flag: fields.lenient_i32("topicSysFlag").unwrap_or(0),
        write_queue_nums: queue_count(fields.required_i32("writeQueueNums")?)?,
    };
    check_config(&config)?;
    change(broker, config).await?;
    await_routes(broker).await;
    Ok(success(request))
}

/// Body of 18.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicConfigList {
    topic_config_list: Vec<TopicConfig>,
}

/// 18: like 17 for many topics. All are validated before the first is changed.
pub(super) async fn update_list(broker: &Arc<Broker>, request: &Request) -> Handled {
    let list: TopicConfigList = request.body()?;
    let mut configs = Vec::with_capacity(list.topic_config_list.len());
    for mut config in list.topic_config_list {
        check_name(broker, &config.topic_name)?;
        let changes = std::mem::take(&mut config.attributes)
            .into_iter()
            .map(marked_change);
        config.attributes = checked_changes(changes.collect())?;
        queue_count(i32::try_from(config.read_queue_nums).unwrap_or(-1))?;
        queue_count(i32::try_from(config.write_queue_nums).unwrap_or(-1))?;
        check_config(&config)?;
        configs.push(config);
    }
    let proposals = configs.into_iter().map(|config| change(broker, config));
    futures::future::try_join_all(proposals).await?;
    await_routes(broker).await;
    Ok(success(request))
}

/// Waits until the name servers know the newest topic: clients in some languages fail to start
/// without a route, and RocketMQ responds only then, too.
pub(crate) async fn await_routes(broker: &Broker) {
    let newest = broker.machine.newest_topic_change();
    let told = timeout(NAMESRV_CONFIRM_TIMEOUT, broker.told.until(newest)).await;
    if told.is_err() {
        tracing::debug!("a name server has not confirmed a topic in time");
    }
}

/// 21: the configuration of all topics, or of one page.
pub(super) fn all(broker: &Arc<Broker>, request: &Request) -> Handled {
    let state = broker.machine.state();
    let data_version = data_version(state.topics.version());
    let page = page(
        &request.command.ext_fields,
        "topicSeq",
        "maxTopicNum",
        &data_version,
    )?;
    let rows = page.map(|page| {
        let topics = state.topics.iter().skip(page.start).take(page.len());
        let rows = topics.map(|topic| (topic.config.topic_name.clone(), topic.config.clone()));
        rows.collect()
    });
    let total = state.topics.iter().count();
    drop(state);
    let wrapper = TopicConfigSerializeWrapper {
        data_version,
        topic_config_table: rows.unwrap_or_else(|| table_of(broker, |_, config| config.clone())),
    };
    Ok(success(request)
        .with_ext("totalTopicNum", total)
        .with_body(body::encode(&wrapper)))
}

/// 351: the configuration of one topic.
pub(super) fn get(broker: &Arc<Broker>, request: &Request) -> Handled {
    let topic = request.command.ext_fields.required_str("topic")?;
    let config = broker
        .machine
        .state()
        .topic(topic)
        .map(|topic| topic.config.clone());
    let Some(config) = config else {
        let remark = format!("No topic in this broker. topic: {topic}");
        return Err(Refusal::new(ResponseCode::TOPIC_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(body::encode(&config)))
}

/// 305: names of the system topics.
pub(super) fn system_topics(broker: &Arc<Broker>, request: &Request) -> Handled {
    let mut topics: Vec<String> = system_topic_configs(&broker.node)
        .into_iter()
        .map(|config| config.topic_name)
        .collect();
    topics.extend(
        name::system_topics()
            .iter()
            .map(|topic| (*topic).to_owned()),
    );
    topics.sort_unstable();
    topics.dedup();
    let list = TopicList {
        broker_addr: None,
        topic_list: topics,
    };
    Ok(success(request).with_body(body::encode(&list)))
}

/// Returns the rows of the requested page; `None` if the whole table is requested. Starts over if
/// the table has changed since the previous page.
pub(super) fn page(
    fields: &ExtFields,
    begin: &str,
    most: &str,
    version: &DataVersion,
) -> Result<Option<Range<usize>>, Refusal> {
    let Some(begin) = fields.optional_i32(begin)? else {
        return Ok(None);
    };
    let seen = fields
        .get("dataVersion")
        .filter(|seen| !seen.trim().is_empty());
    let changed = match seen.map(|seen| body::decode::<DataVersion>(seen.as_bytes())) {
        Some(seen) => seen? != *version,
        None => false,
    };
    let begin = if changed {
        0
    } else {
        usize::try_from(begin).unwrap_or(0)
    };
    let rows = fields
        .optional_i32(most)?
        .and_then(|rows| usize::try_from(rows).ok());
    let rows = rows
        .filter(|rows| *rows > 0)
        .unwrap_or(PAGE_ROWS_MAX)
        .min(PAGE_ROWS_MAX);
    Ok(Some(begin..begin.saturating_add(rows)))
}

/// Converts a version of the state to its wire format.
pub(super) fn data_version(version: raftmq_state::DataVersion) -> DataVersion {
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    DataVersion {
        counter: signed(version.counter),
        state_version: signed(version.state_version),
        timestamp: signed(version.timestamp_ms),
    }
}

fn check_name(broker: &Broker, topic: &str) -> Result<(), Refusal> {
    name::check_topic(topic)
        .map_err(|error| Refusal::new(ResponseCode::INVALID_PARAMETER, error.to_string()))?;
    refuse_system_topic(&broker.node, topic)
}

fn check_config(config: &TopicConfig) -> Result<(), Refusal> {
    let invalid = |remark: String| Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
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

fn queue_count(count: i32) -> Result<u32, Refusal> {
    u32::try_from(count)
        .ok()
        .filter(|count| *count <= QUEUES_PER_TOPIC_MAX)
        .ok_or_else(|| {
            let remark =
                format!("a topic can have 0 to {QUEUES_PER_TOPIC_MAX} queues, not {count}");
            Refusal::new(ResponseCode::INVALID_PARAMETER, remark)
        })
}

/// Proposes a checked configuration, its attributes as changes to those present when it is applied.
/// One that changes nothing costs no log entry.
async fn change(broker: &Broker, config: TopicConfig) -> Result<(), Refusal> {
    // Checked again once leadership is confirmed: until then another leader may have changed the topic.
    let changes_nothing = || broker.machine.state().topics.is_unchanged_by(&config);
    if changes_nothing() && broker.is_confirmed_leader().await && changes_nothing() {
        return Ok(());
    }
    let changed = propose(&broker.node, Command::ChangeTopic { config }).await;
    changed.map(|_| ())
}

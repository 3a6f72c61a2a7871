//! Subscription groups: 200 and 225 create or change, 207 and 5003 delete, 201 and 352 read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use raftmq_remoting::{
    ResponseCode,
    body::{self, SubscriptionGroupConfig, SubscriptionGroupWrapper},
    name,
};
use raftmq_state::Command;
use serde::Deserialize;

use super::{
    Handled, Refusal, Request, propose, success,
    topic::{data_version, is_of_others, marked, marked_change, page, retry_topics_of_group},
};
use crate::broker::Broker;

/// Groups read per lock of the state; log entries are applied in between.
const GROUPS_AT_A_TIME: usize = 512;

/// 200: creates a group or changes its configuration.
pub(super) async fn update(broker: &Arc<Broker>, request: &Request) -> Handled {
    let config: SubscriptionGroupConfig = request.body()?;
    change(broker, checked(config)?).await?;
    Ok(success(request))
}

/// Body of 225.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SubscriptionGroupList {
    group_config_list: Vec<SubscriptionGroupConfig>,
}

/// 225: like 200 for many groups. All are validated before the first is changed.
pub(super) async fn update_list(broker: &Arc<Broker>, request: &Request) -> Handled {
    let list: SubscriptionGroupList = request.body()?;
    let configs = list.group_config_list.into_iter().map(checked);
    let configs = configs.collect::<Result<Vec<_>, _>>()?;
    let proposals = configs.into_iter().map(|config| change(broker, config));
    futures::future::try_join_all(proposals).await?;
    Ok(success(request))
}

/// 207: deletes a group and its retry topic; with `cleanOffset` also its consumer offsets and pop retry topics.
pub(super) async fn delete(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let group = fields.required_str("groupName")?;
    let clean_offset = fields.optional_bool("cleanOffset")?.unwrap_or(false);
    refuse_system_group(group)?;
    delete_one(broker, group, clean_offset).await?;
    Ok(success(request))
}

/// Body of 5003, which RocketMQ added in 5.5.1.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupNames {
    #[serde(default)]
    group_name_list: Option<BTreeSet<String>>,
    #[serde(default)]
    clean_offset: Option<bool>,
}

/// 5003: like 207 for many groups. All names are validated before the first group is deleted.
pub(super) async fn delete_list(broker: &Arc<Broker>, request: &Request) -> Handled {
    let names: GroupNames = request.body()?;
    let groups = names.group_name_list.unwrap_or_default();
    if groups.is_empty() || groups.iter().any(|group| group.trim().is_empty()) {
        let remark = "The specified group list is empty, or has a blank name.";
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    for group in &groups {
        refuse_system_group(group)?;
    }
    for group in &groups {
        delete_one(broker, group, names.clean_offset.unwrap_or(false)).await?;
    }
    Ok(success(request))
}

fn refuse_system_group(group: &str) -> Result<(), Refusal> {
    if name::is_system_group(group) {
        let remark = format!("The group[{group}] is a system group.");
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    Ok(())
}

async fn delete_one(broker: &Broker, group: &str, clean_offset: bool) -> Result<(), Refusal> {
    // Otherwise pending commits would apply to the next group of this name.
    broker.offset_commits.flush(&broker.node).await;
    if clean_offset {
        // Without an offset there, the next group of this name would get the messages that this one has acknowledged.
        let retries = retry_topics_of_group(&broker.machine.state(), group);
        for topic in retries {
            propose(&broker.node, Command::DeleteTopic { topic }).await?;
        }
    }
    propose(
        &broker.node,
        Command::DeleteGroup {
            group: group.to_owned(),
            clean_offset,
        },
    )
    .await?;
    let retry = name::retry_topic(group);
    let is_own = {
        let state = broker.machine.state();
        state.topic(&retry).is_some() && !is_of_others(&state, &retry, group)
    };
    if is_own {
        propose(&broker.node, Command::DeleteTopic { topic: retry }).await?;
    }
    Ok(raftmq_service::pop::forget_request_modes(&broker.node, group).await?)
}

/// 201: the configuration of all groups, or of one page.
pub(super) fn all(broker: &Arc<Broker>, request: &Request) -> Handled {
    let state = broker.machine.state();
    let version = data_version(state.groups.version());
    let page = page(
        &request.command.ext_fields,
        "groupSeq",
        "maxGroupNum",
        &version,
    )?;
    let row = |group: &SubscriptionGroupConfig| (group.group_name.clone(), group.clone());
    let rows = page.map(|page| {
        let groups = state.groups.iter().skip(page.start).take(page.len());
        groups.map(row).collect()
    });
    let total = state.groups.iter().count();
    drop(state);
    let wrapper = SubscriptionGroupWrapper {
        data_version: version,
        subscription_group_table: rows.unwrap_or_else(|| table_of(broker)),
        ..SubscriptionGroupWrapper::default()
    };
    Ok(success(request)
        .with_ext("totalGroupNum", total)
        .with_body(body::encode(&wrapper)))
}

/// Returns all groups. Locks the state for a batch at a time, so that applying log entries is not held up.
fn table_of(broker: &Broker) -> BTreeMap<String, SubscriptionGroupConfig> {
    let mut table = BTreeMap::new();
    let mut last = String::new();
    loop {
        let before = table.len();
        let state = broker.machine.state();
        let groups = state.groups.after(&last).take(GROUPS_AT_A_TIME);
        table.extend(groups.map(|group| (group.group_name.clone(), group.clone())));
        drop(state);
        match table.last_key_value() {
            Some((name, _)) if table.len() > before => last.clone_from(name),
            _ => return table,
        }
    }
}

/// 352: the configuration of one group.
pub(super) fn get(broker: &Arc<Broker>, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("group")?;
    let config = broker.machine.state().group(group).cloned();
    // RocketMQ creates a group when it is queried; the response is the same without doing so.
    let config = config.or_else(|| {
        let may_be_created = broker.config().auto_create_group && name::check_group(group).is_ok()
            || name::is_system_group(group);
        may_be_created.then(|| SubscriptionGroupConfig::new(group).into())
    });
    let Some(config) = config else {
        let remark = format!("No group in this broker. group: {group}");
        return Err(Refusal::new(
            ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST,
            remark,
        ));
    };
    Ok(success(request).with_body(body::encode(config.as_ref())))
}

/// Validates a configuration and turns its attributes into changes, as the command needs them.
fn checked(mut config: SubscriptionGroupConfig) -> Result<SubscriptionGroupConfig, Refusal> {
    name::check_group(&config.group_name)
        .map_err(|error| Refusal::new(ResponseCode::INVALID_PARAMETER, error.to_string()))?;
    config.attributes = marked(config.attributes.into_iter().map(marked_change));
    Ok(config)
}

async fn change(broker: &Broker, config: SubscriptionGroupConfig) -> Result<(), Refusal> {
    let changed = propose(&broker.node, Command::ChangeGroup { config }).await;
    changed.map(|_| ())
}

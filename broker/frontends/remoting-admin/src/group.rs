//! Subscription groups: 200 and 225 create or change, 207 and 5003 delete, 201 and 352 read.

use std::collections::BTreeSet;

use raftmq_catalog::metadata::{DeleteGroups, DeleteOffsets, GetGroup, ListGroups, PutGroups};
use raftmq_peers::{broker::Broker, peer::clients::at_other_members};
use raftmq_remoting::{
    RequestCode, ResponseCode,
    body::{self, SubscriptionGroupConfig},
};
use serde::Deserialize;

use super::{
    Handled, Refusal, Request,
    answer::{Answer, written},
    success,
    topic::page,
};

/// 200: creates a group or changes its configuration.
pub(super) async fn update(broker: &Broker, request: &Request) -> Handled {
    put(broker, request, vec![request.body()?]).await
}

/// Lets a group leave a topic. Not part of RocketMQ's protocol.
pub(super) async fn delete_offsets(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(DeleteOffsets::new(
        fields.required_str("group")?,
        fields.required_str("topic")?,
        fields.optional_bool("dryRun")?.unwrap_or(false),
    ))?;
    let elsewhere = at_other_members(broker, asked.group).await;
    if elsewhere
        .iter()
        .any(|one| one.subscription_table.contains_key(asked.topic))
    {
        return Err(asked.refusal_for_members().into());
    }
    let has_started = broker.services.metadata.delete_offsets(asked).await?;
    Ok(success(request).with_ext("hasStarted", has_started))
}

/// Body of 225.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SubscriptionGroupList {
    group_config_list: Vec<SubscriptionGroupConfig>,
}

/// 225: like 200 for many groups.
pub(super) async fn update_list(broker: &Broker, request: &Request) -> Handled {
    let list: SubscriptionGroupList = request.body()?;
    put(broker, request, list.group_config_list).await
}

async fn put(broker: &Broker, request: &Request, groups: Vec<SubscriptionGroupConfig>) -> Handled {
    let put = request.authorize(PutGroups { groups })?;
    broker.services.metadata.put_groups(put).await?;
    Ok(success(request))
}

/// 207: deletes a group.
pub(super) async fn delete(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let delete = request.authorize(DeleteGroups {
        groups: [fields.required_str("groupName")?.to_owned()].into(),
        clean_offset: fields.optional_bool("cleanOffset")?.unwrap_or(false),
    })?;
    broker.services.metadata.delete_groups(delete).await?;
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

/// 5003: like 207 for many groups.
pub(super) async fn delete_list(broker: &Broker, request: &Request) -> Handled {
    let names: GroupNames = request.body()?;
    let groups = names.group_name_list.unwrap_or_default();
    if groups.is_empty() || groups.iter().any(|group| group.trim().is_empty()) {
        let remark = "The specified group list is empty, or has a blank name.";
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    let delete = request.authorize(DeleteGroups {
        groups,
        clean_offset: names.clean_offset.unwrap_or(false),
    })?;
    broker.services.metadata.delete_groups(delete).await?;
    Ok(success(request))
}

/// 201: the configuration of all groups, or of one page.
pub(super) async fn all(broker: &Broker, request: &Request) -> Handled {
    let page = page(&request.command.ext_fields, "groupSeq", "maxGroupNum")?;
    let list = request.authorize(ListGroups { page })?;
    let table = broker.services.metadata.group_rows(list);
    let total = table.total;
    let write = move || {
        let mut answer = Answer::to(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
        answer.raw(r#"{"dataVersion":"#)?;
        answer.value(&table.version)?;
        answer.raw(r#","forbiddenTable":{},"subscriptionGroupTable":"#)?;
        answer.map(table.rows)?;
        answer.raw("}")?;
        Ok(answer.finish())
    };
    let body = written(total, write).await?;
    Ok(success(request)
        .with_ext("totalGroupNum", total)
        .with_body(body))
}

/// 352: the configuration of one group.
pub(super) fn get(broker: &Broker, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("group")?;
    // RocketMQ creates a group when it is queried; the response is the same without doing so.
    let get = request.authorize(GetGroup {
        group,
        or_default: request.command.code != RequestCode::RAFTMQ_FIND_GROUP.0,
    })?;
    let Some(config) = broker.services.metadata.get_group(get) else {
        let remark = format!("No group in this broker. group: {group}");
        return Err(Refusal::new(
            ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST,
            remark,
        ));
    };
    Ok(success(request).with_body(body::encode(config.as_ref())))
}

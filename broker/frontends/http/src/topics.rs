//! Topics and subscription groups in the admin service. It calls the same service as RocketMQ's requests, so that
//! both ports accept and refuse the same changes.

use std::collections::BTreeMap;

use raftmq_api::admin;
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{
    body::{
        CatalogRequest, CustomizedRetryPolicy, ExponentialRetryPolicy, GroupRetryPolicy,
        ResizeStatus, SubscriptionGroupConfig, TopicConfig, TopicPatch,
    },
    name::{self, NameError},
};
use tonic::Status;

use super::{
    admin::Admin,
    change::MetadataChange,
    service::{finish, to_grpc_status},
};

/// Queues of a new topic. Source: `mqadmin updateTopic`.
const QUEUES_DEFAULT: u32 = 8;
/// Permission of a new topic: read and write.
const PERM_DEFAULT: i32 = 6;

pub(super) async fn get_topic(
    ops: &Admin,
    request: admin::GetTopicRequest,
) -> Result<admin::GetTopicResponse, Status> {
    let config = ops.topic(request.topic.clone()).await;
    let config = config.map_err(|error| to_grpc_status(&error))?;
    let answer = ops
        .ask_catalog(CatalogRequest::Resize {
            topic: request.topic.clone(),
        })
        .await;
    let resizes = answer
        .map_err(|error| to_grpc_status(&error))?
        .unwrap_or_default()
        .resizes;
    let resize = resizes
        .into_iter()
        .find(|resize| resize.phase != ResizeStatus::DONE);
    let waits =
        resize.map(|resize| Some(resize.waits_for.join("; ")).filter(|waits| !waits.is_empty()));
    let needed = ops.read_queues_needed(&request.topic).await;
    let stopped = match request.with_stopped_groups {
        true => ops.stopped_groups(&request.topic).await,
        false => Ok(Vec::new()),
    };
    Ok(admin::GetTopicResponse {
        stopped_groups: stopped.map_err(|error| to_grpc_status(&error))?,
        read_queues_needed: needed.map_err(|error| to_grpc_status(&error))?,
        resizing: waits.map_or_else(String::new, |waits| {
            waits.unwrap_or_else(|| "its next step".to_owned())
        }),
        config: config.map(to_topic_message),
        wanted: ops.wanted_topic(&request.topic).map(to_topic_message),
    })
}

fn to_topic_message(config: TopicConfig) -> admin::TopicConfig {
    admin::TopicConfig {
        read_queue_nums: Some(config.read_queue_nums),
        write_queue_nums: Some(config.write_queue_nums),
        perm: Some(config.perm),
        order: Some(config.order),
        attributes: config.attributes,
    }
}

pub(super) async fn put_topic(
    ops: &Admin,
    request: admin::PutTopicRequest,
) -> Result<admin::PutTopicResponse, Status> {
    let admin::PutTopicRequest {
        topic,
        config,
        whole_cluster,
    } = request;
    check(name::check_topic(&topic))?;
    tracing::info!(topic, whole_cluster, "put topic: asked");
    if whole_cluster && !name::is_retry_topic(&topic) && !name::is_dlq_topic(&topic) {
        let patch = patch_of(&topic, config.clone().unwrap_or_default());
        if finish(
            "put topic",
            ops.ask_catalog(CatalogRequest::PutTopic(patch)),
        )
        .await?
        .is_some()
        {
            return Ok(admin::PutTopicResponse {});
        }
    }
    let present = ops.topic_to_change(topic.clone()).await;
    let present = present.map_err(|error| to_grpc_status(&error))?;
    let present = present.unwrap_or_else(|| TopicConfig::new(topic, QUEUES_DEFAULT, PERM_DEFAULT));
    let changed = changed_topic(present, config.unwrap_or_default());
    let change = MetadataChange::PutTopic(changed);
    finish("put topic", ops.change_metadata(change)).await?;
    Ok(admin::PutTopicResponse {})
}

pub(super) async fn delete_topic(
    ops: &Admin,
    request: admin::DeleteTopicRequest,
) -> Result<admin::DeleteTopicResponse, Status> {
    check(name::check_topic(&request.topic))?;
    tracing::info!(topic = request.topic, "delete topic: asked");
    finish("delete topic", remove_topic(ops, &request.topic)).await?;
    Ok(admin::DeleteTopicResponse {})
}

pub(super) async fn get_group(
    ops: &Admin,
    request: admin::GetSubscriptionGroupRequest,
) -> Result<admin::GetSubscriptionGroupResponse, Status> {
    let config = ops.subscription_group(request.group).await;
    let config = config.map_err(|error| to_grpc_status(&error))?;
    Ok(admin::GetSubscriptionGroupResponse {
        config: config.map(|config| admin::SubscriptionGroupConfig {
            consume_enable: Some(config.consume_enable),
            consume_broadcast_enable: Some(config.consume_broadcast_enable),
            consume_message_orderly: Some(config.consume_message_orderly),
            retry_queue_nums: Some(config.retry_queue_nums),
            retry_max_times: Some(config.retry_max_times),
            group_retry_policy: Some(to_policy_message(config.group_retry_policy)),
            attributes: config.attributes,
        }),
    })
}

pub(super) async fn put_group(
    ops: &Admin,
    request: admin::PutSubscriptionGroupRequest,
) -> Result<admin::PutSubscriptionGroupResponse, Status> {
    let admin::PutSubscriptionGroupRequest { group, config } = request;
    check(name::check_group(&group))?;
    tracing::info!(group, "put subscription group: asked");
    let present = ops.group_to_change(group.clone()).await;
    let present = present.map_err(|error| to_grpc_status(&error))?;
    let present = present.unwrap_or_else(|| SubscriptionGroupConfig::new(group));
    let changed = changed_group(present, config.unwrap_or_default());
    let change = MetadataChange::PutGroup(changed);
    finish("put subscription group", ops.change_metadata(change)).await?;
    Ok(admin::PutSubscriptionGroupResponse {})
}

pub(super) async fn delete_group(
    ops: &Admin,
    request: admin::DeleteSubscriptionGroupRequest,
) -> Result<admin::DeleteSubscriptionGroupResponse, Status> {
    let group = request.group;
    check(name::check_group(&group))?;
    tracing::info!(group, "delete subscription group: asked");
    let deleted = async {
        ops.require(Permission::group(Action::Delete, &group))?;
        ops.require(Permission::topic(Action::Delete, &name::dlq_topic(&group)))?;
        let change = MetadataChange::DeleteGroup(group.clone());
        ops.change_metadata(change).await?;
        remove_topic(ops, &name::retry_topic(&group)).await?;
        remove_topic(ops, &name::dlq_topic(&group)).await
    };
    finish("delete subscription group", deleted).await?;
    Ok(admin::DeleteSubscriptionGroupResponse {})
}

/// The request is checked where it is executed. This check keeps invalid names out of the process's log.
pub(super) fn check(checked: Result<(), NameError>) -> Result<(), Status> {
    checked.map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Deletes a topic here and at the name servers, which would otherwise keep its route.
pub(super) async fn remove_topic(ops: &Admin, topic: &str) -> Result<(), super::AdminError> {
    ops.require(Permission::topic(Action::Delete, topic))?;
    let change = MetadataChange::DeleteTopic(topic.to_owned());
    ops.change_metadata(change).await?;
    ops.forget_route(topic).await;
    Ok(())
}

fn patch_of(topic: &str, change: admin::TopicConfig) -> TopicPatch {
    let mut patch = TopicPatch::default();
    (patch.topic, patch.attributes) = (topic.to_owned(), with_removals(change.attributes));
    (patch.read_queues, patch.write_queues) = (change.read_queue_nums, change.write_queue_nums);
    (patch.perm, patch.order) = (change.perm, change.order);
    (patch.spread, patch.in_order) = (Some(true), true);
    patch
}

/// Applies `change` to `present`. Its attributes are marked as changes, as the service requires.
fn changed_topic(present: TopicConfig, change: admin::TopicConfig) -> TopicConfig {
    TopicConfig {
        read_queue_nums: change.read_queue_nums.unwrap_or(present.read_queue_nums),
        write_queue_nums: change.write_queue_nums.unwrap_or(present.write_queue_nums),
        perm: change.perm.unwrap_or(present.perm),
        order: change.order.unwrap_or(present.order),
        attributes: with_removals(change.attributes),
        ..present
    }
}

fn changed_group(
    present: SubscriptionGroupConfig,
    change: admin::SubscriptionGroupConfig,
) -> SubscriptionGroupConfig {
    let policy = change.group_retry_policy.map(from_policy_message);
    SubscriptionGroupConfig {
        consume_enable: change.consume_enable.unwrap_or(present.consume_enable),
        consume_broadcast_enable: change
            .consume_broadcast_enable
            .unwrap_or(present.consume_broadcast_enable),
        consume_message_orderly: change
            .consume_message_orderly
            .unwrap_or(present.consume_message_orderly),
        retry_queue_nums: change.retry_queue_nums.unwrap_or(present.retry_queue_nums),
        retry_max_times: change.retry_max_times.unwrap_or(present.retry_max_times),
        group_retry_policy: policy.unwrap_or(present.group_retry_policy),
        attributes: as_changes(change.attributes),
        ..present
    }
}

fn as_changes(attributes: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let marked = |(key, value)| (format!("+{key}"), value);
    attributes.into_iter().map(marked).collect()
}

/// Like [`as_changes`], and a key that begins with `-` removes an attribute.
fn with_removals(mut attributes: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut changes = BTreeMap::from_iter(attributes.extract_if(.., |key, _| key.starts_with('-')));
    changes.extend(as_changes(attributes));
    changes
}

fn to_policy_message(policy: GroupRetryPolicy) -> admin::GroupRetryPolicy {
    let exponential = policy.exponential_retry_policy;
    let exponential = exponential.filter(|_| policy.kind == "EXPONENTIAL");
    admin::GroupRetryPolicy {
        customized: match exponential {
            Some(_) => Vec::new(),
            None => policy.customized_retry_policy.unwrap_or_default().next,
        },
        exponential: exponential.map(|policy| admin::ExponentialRetryPolicy {
            initial: policy.initial,
            max: policy.max,
            multiplier: policy.multiplier,
        }),
    }
}

fn from_policy_message(policy: admin::GroupRetryPolicy) -> GroupRetryPolicy {
    let Some(exponential) = policy.exponential else {
        let next = Some(policy.customized).filter(|next| !next.is_empty());
        return GroupRetryPolicy {
            customized_retry_policy: next.map(|next| CustomizedRetryPolicy { next }),
            ..GroupRetryPolicy::default()
        };
    };
    GroupRetryPolicy {
        customized_retry_policy: None,
        exponential_retry_policy: Some(ExponentialRetryPolicy {
            initial: exponential.initial,
            max: exponential.max,
            multiplier: exponential.multiplier,
        }),
        kind: "EXPONENTIAL".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_change_does_not_name_stays() {
        let present = TopicConfig {
            topic_filter_type: "MULTI_TAG".to_owned(),
            topic_sys_flag: 1,
            attributes: BTreeMap::from([("queue.type".to_owned(), "SimpleCQ".to_owned())]),
            ..TopicConfig::new("t", 16, 7)
        };
        let change = admin::TopicConfig {
            write_queue_nums: Some(4),
            attributes: BTreeMap::from([("message.type".to_owned(), "FIFO".to_owned())]),
            ..admin::TopicConfig::default()
        };
        let changed = changed_topic(present.clone(), change);
        let expected = TopicConfig {
            write_queue_nums: 4,
            attributes: BTreeMap::from([("+message.type".to_owned(), "FIFO".to_owned())]),
            ..present
        };
        assert_eq!(changed, expected);

        let present = SubscriptionGroupConfig {
            consume_timeout_minute: 3,
            retry_max_times: 5,
            ..SubscriptionGroupConfig::new("g")
        };
        let change = admin::SubscriptionGroupConfig {
            consume_enable: Some(false),
            ..admin::SubscriptionGroupConfig::default()
        };
        let expected = SubscriptionGroupConfig {
            consume_enable: false,
            ..present.clone()
        };
        assert_eq!(changed_group(present, change), expected);
    }

    #[test]
    fn retry_policies_go_both_ways() {
        let exponential = admin::ExponentialRetryPolicy {
            initial: 5_000,
            max: 7_200_000,
            multiplier: 2,
        };
        for (customized, exponential) in [
            (vec![], None),
            (vec![1_000, 5_000], None),
            (vec![], Some(exponential)),
        ] {
            let policy = admin::GroupRetryPolicy {
                customized,
                exponential,
            };
            let there = from_policy_message(policy.clone());
            assert_eq!(to_policy_message(there), policy);
        }
        let default = from_policy_message(admin::GroupRetryPolicy::default());
        assert_eq!(default, GroupRetryPolicy::default());
    }
}

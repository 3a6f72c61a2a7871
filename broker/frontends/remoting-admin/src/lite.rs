//! What `mqadmin` asks about lite topics: 200074 to 200079.

use std::{cmp::Reverse, collections::BTreeMap};

use raftmq_consume::pop::lite::{
    DispatchGroup, GetClient, GetLag, GetLiteTopic, GetOverview, GetParent, LiteLag,
};
use raftmq_peers::broker::Broker;
use serde_json::{Value, json};

use super::{Handled, Request, success};

/// Most lite topics in a list. Source: RocketMQ.
const ROWS_MAX: usize = 10_000;

/// 200074 GET_BROKER_LITE_INFO.
pub(super) fn overview(broker: &Broker, request: &Request) -> Handled {
    let overview = broker
        .services
        .pop
        .lite_overview(request.authorize(GetOverview)?);
    let parents = || overview.parents.iter();
    let minutes: BTreeMap<_, _> = parents()
        .map(|(name, info)| (name, or_unknown(info.expiration_minutes)))
        .collect();
    let groups: BTreeMap<_, _> = parents().map(|(name, info)| (name, &info.groups)).collect();
    let body = json!({
        "storeType": "default",
        "maxLmqNum": overview.lite_topics_max,
        "currentLmqNum": overview.lite_topics,
        "liteSubscriptionCount": overview.subscriptions,
        "orderInfoCount": overview.ordered_batches,
        "cqTableSize": overview.topics,
        "offsetTableSize": overview.offsets,
        "eventMapSize": overview.subscribers,
        "topicMeta": minutes,
        "groupMeta": groups,
    });
    Ok(success(request).with_body(body.to_string()))
}

/// 200075 GET_PARENT_TOPIC_INFO.
pub(super) fn parent(broker: &Broker, request: &Request) -> Handled {
    let topic = request.command.ext_fields.required_str("topic")?;
    let info = broker
        .services
        .pop
        .lite_parent(request.authorize(GetParent(topic))?)?;
    let body = json!({
        "topic": topic,
        "ttl": or_unknown(info.expiration_minutes),
        "groups": info.groups,
        "lmqNum": info.lite_topics_of_broker,
        "liteTopicCount": info.lite_topics,
    });
    Ok(success(request).with_body(body.to_string()))
}

/// 200076 GET_LITE_TOPIC_INFO.
pub(super) async fn topic(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (parent, lite_topic) = (fields.text("parentTopic"), fields.text("liteTopic"));
    let info = broker
        .services
        .pop
        .lite_topic(request.authorize(GetLiteTopic { parent, lite_topic })?)
        .await?;
    let subscribers = info.subscribers.iter().take(ROWS_MAX).map(|id| {
        let client_id = if id.client_id.is_empty() {
            "*"
        } else {
            &id.client_id
        };
        json!({"clientId": client_id, "group": id.group})
    });
    let body = json!({
        "parentTopic": parent,
        "liteTopic": lite_topic,
        "subscriber": subscribers.collect::<Value>(),
        "topicOffset": {
            "minOffset": info.min_offset,
            "maxOffset": info.max_offset,
            "lastUpdateTimestamp": info.stored_ms,
        },
        "shardingToBroker": info.max_offset > 0,
    });
    Ok(success(request).with_body(body.to_string()))
}

/// 200077 GET_LITE_CLIENT_INFO.
pub(super) fn client(broker: &Broker, request: &Request) -> Handled {
    let [group, parent, client_id] =
        ["group", "parentTopic", "clientId"].map(|key| request.command.ext_fields.text(key));
    let mut info = broker
        .services
        .pop
        .lite_client(request.authorize(GetClient {
            group,
            parent,
            client_id,
        })?)?;
    let count = Some(info.queue_names.len()).filter(|count| *count > 0);
    info.queue_names.truncate(rows(request, "maxCount", 1_000));
    let body = json!({
        "parentTopic": parent,
        "group": group,
        "clientId": client_id,
        "lastAccessTime": info.called_ms,
        "lastConsumeTime": info.popped_ms,
        "liteTopicCount": or_unknown(count),
        "liteTopicSet": info.queue_names,
    });
    Ok(success(request).with_body(body.to_string()))
}

/// 200078 GET_LITE_GROUP_INFO.
pub(super) async fn group(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (group, lite_topic) = (
        fields.required_str("group")?,
        fields.get("liteTopic").filter(|name| !name.is_empty()),
    );
    let found = broker
        .services
        .pop
        .lite_lag(request.authorize(GetLag { group, lite_topic })?)
        .await?;
    let mut lags = found.lite_topics;
    let mut body = json!({
        "group": group,
        "parentTopic": found.parent,
        "liteTopic": lite_topic,
        "totalLagCount": lags.iter().map(|lag| lag.messages).sum::<u64>(),
        "earliestUnconsumedTimestamp": or_unknown(lags.iter().filter_map(|lag| lag.waiting_ms).min()),
    });
    if lite_topic.is_none() {
        let most = rows(request, "topK", 20);
        lags.retain(|lag| lag.messages > 0);
        lags.sort_by_key(|lag| Reverse(lag.messages));
        body["lagCountTopK"] = lags.iter().take(most).map(lag_row).collect();
        lags.sort_by_key(|lag| lag.waiting_ms);
        body["lagTimestampTopK"] = lags.iter().take(most).map(lag_row).collect();
    } else if let Some(lag) = lags.first() {
        body["liteTopicOffsetWrapper"] = json!({
            "brokerOffset": lag.end,
            "consumerOffset": lag.committed,
            "lastTimestamp": lag.consumed_ms.unwrap_or(0),
        });
    } else {
        body["totalLagCount"] = json!(-1);
    }
    Ok(success(request).with_body(body.to_string()))
}

/// 200079 TRIGGER_LITE_DISPATCH.
pub(super) fn dispatch(broker: &Broker, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("group")?;
    broker
        .services
        .pop
        .dispatch_lite(request.authorize(DispatchGroup(group))?)?;
    Ok(success(request))
}

fn lag_row(lag: &LiteLag) -> Value {
    json!({
        "liteTopic": lag.lite_topic,
        "lagCount": lag.messages,
        "earliestUnconsumedTimestamp": or_unknown(lag.waiting_ms),
    })
}

fn rows(request: &Request, key: &str, default: usize) -> usize {
    let asked = request.command.ext_fields.text(key).parse();
    asked.unwrap_or(default).min(ROWS_MAX)
}

fn or_unknown(number: Option<impl Into<Value>>) -> Value {
    number.map_or(json!(-1), Into::into)
}

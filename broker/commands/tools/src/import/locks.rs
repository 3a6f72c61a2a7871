//! Finds the queue locks of orderly consumers. RocketMQ neither saves nor lists them, but each consumer reports its own.
//!
//! Without them, the first consumer to reach the new broker would take all queues, while the others still work on theirs.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use raftmq_client::ClientError;
use raftmq_import::HeldLocks;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{self, MessageQueue},
};
use serde::{Deserialize, de::IgnoredAny};

use super::{
    error::CommandError,
    output::say,
    rocketmq::{ADMIN_CALLS_AT_A_TIME, OldBrokers},
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Groups {
    subscription_group_table: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RunningInfo {
    /// The keys are queues, as JSON.
    mq_table: Option<BTreeMap<String, QueueInfo>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct QueueInfo {
    locked: bool,
    #[serde(rename = "droped")]
    dropped: bool,
}

impl RunningInfo {
    /// Returns topic and id of the queues of a broker name that the consumer has locked.
    fn locked(self, broker_name: &str) -> Vec<(String, u32)> {
        let queues = self.mq_table.into_iter().flatten();
        queues
            .filter(|(_, info)| info.locked && !info.dropped)
            .filter_map(|(queue, _)| body::decode::<MessageQueue>(queue.as_bytes()).ok())
            .filter(|queue| queue.broker_name == broker_name)
            .filter_map(|queue| Some((queue.topic, queue.queue_id.try_into().ok()?)))
            .collect()
    }
}

/// Asks all consumers of the leader. One that does not answer causes a warning: it must not prevent a cut-over.
pub(super) async fn held(
    old: &OldBrokers,
    leader: &str,
    broker_name: &str,
) -> Result<Vec<HeldLocks>, CommandError> {
    let consumers = consumers(old, leader).await;
    let consumers = consumers.map_err(|error| CommandError::Call("list the consumers", error))?;
    let ask = async |(group, client_id): (String, String)| {
        let request = RemotingCommand::request(RequestCode::GET_CONSUMER_RUNNING_INFO)
            .with_ext("consumerGroup", &group)
            .with_ext("clientId", &client_id)
            .with_ext("jstackEnable", false);
        let answer = old.call(leader, request).await;
        let info = answer.and_then(|answer| answer.body::<RunningInfo>());
        if info.is_err() {
            say(format_args!(
                "warning: the consumer {} of {} does not report its queues; if it has locked any, another may take them",
                client_id.escape_debug(),
                group.escape_debug()
            ));
        }
        let queues = info.ok()?.locked(broker_name);
        (!queues.is_empty()).then_some(HeldLocks {
            group,
            client_id,
            queues,
        })
    };
    let answers = stream::iter(consumers).map(ask);
    let answers: Vec<_> = answers
        .buffer_unordered(ADMIN_CALLS_AT_A_TIME)
        .collect()
        .await;
    Ok(answers.into_iter().flatten().collect())
}

/// Returns group and client id of the consumers that may have locks.
async fn consumers(old: &OldBrokers, leader: &str) -> Result<Vec<(String, String)>, ClientError> {
    let request = RemotingCommand::request(RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
    let groups: Groups = old.call(leader, request).await?.body()?;
    let members = async |group: String| {
        let Some(online) = old.consumers_of(leader, &group).await? else {
            return Ok(Vec::new());
        };
        if online.message_model == "BROADCASTING" || online.consume_type == "CONSUME_ACTIVELY" {
            return Ok(Vec::new());
        }
        let members = online.connection_set.into_iter();
        Ok(members
            .map(|member| (group.clone(), member.client_id))
            .collect())
    };
    let lists = stream::iter(groups.subscription_group_table.into_keys()).map(members);
    lists
        .buffer_unordered(ADMIN_CALLS_AT_A_TIME)
        .try_concat()
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_queues_that_are_locked_in_use_and_of_this_broker_name_count() {
        let locked = |text: &str| {
            body::decode::<RunningInfo>(text.as_bytes())
                .unwrap()
                .locked("b")
        };
        let report = r#"{"mqTable":{
            {"brokerName":"b","queueId":0,"topic":"T"}:{"droped":false,"locked":true},
            {"brokerName":"b","queueId":1,"topic":"T"}:{"droped":false,"locked":false},
            {"brokerName":"b","queueId":2,"topic":"T"}:{"droped":true,"locked":true},
            {"brokerName":"other","queueId":3,"topic":"T"}:{"locked":true}}}"#;
        assert_eq!(locked(report), [("T".to_owned(), 0)]);
        assert_eq!(locked("{}"), []);
    }
}

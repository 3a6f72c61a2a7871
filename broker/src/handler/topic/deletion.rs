//! 215 and 5002: delete topics with their messages, consumer offsets and pop retry topics.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_remoting::{ResponseCode, name};
use raftmq_state::{Command, State};
use serde::Deserialize;

use super::system::refuse_system_topic;
use crate::{
    broker::Broker,
    handler::{Handled, Refusal, Request, propose, success},
};

/// 215: deletes a topic.
pub(in crate::handler) async fn delete(broker: &Arc<Broker>, request: &Request) -> Handled {
    let topic = request.command.ext_fields.text("topic");
    check(broker, topic)?;
    delete_one(broker, topic).await?;
    Ok(success(request))
}

/// Body of 5002, which RocketMQ added in 5.5.1.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct TopicNames {
    #[serde(default)]
    topic_list: Option<BTreeSet<String>>,
}

/// 5002: like 215 for many topics. All names are validated before the first topic is deleted.
pub(in crate::handler) async fn delete_list(broker: &Arc<Broker>, request: &Request) -> Handled {
    let names: TopicNames = request.body()?;
    let topics = names.topic_list.unwrap_or_default();
    if topics.is_empty() {
        let remark = "The specified topic list is empty.";
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    }
    for topic in &topics {
        check(broker, topic)?;
    }
    for topic in &topics {
        delete_one(broker, topic).await?;
    }
    Ok(success(request))
}

fn check(broker: &Broker, topic: &str) -> Result<(), Refusal> {
    if topic.trim().is_empty() {
        return Err(Refusal::new(
            ResponseCode::INVALID_PARAMETER,
            "The specified topic is blank.",
        ));
    }
    refuse_system_topic(&broker.node, topic)
}

async fn delete_one(broker: &Broker, topic: &str) -> Result<(), Refusal> {
    // Otherwise pending commits would apply to the next topic of this name.
    broker.offset_commits.flush(&broker.node).await;
    let doomed: Vec<String> = {
        let retries = retry_topics_of(&broker.machine.state(), topic);
        retries.into_iter().chain([topic.to_owned()]).collect()
    };
    for topic in doomed {
        propose(&broker.node, Command::DeleteTopic { topic }).await?;
    }
    Ok(raftmq_service::pop::forget_request_modes(&broker.node, topic).await?)
}

/// Returns the topics that only hold retries of messages popped from `topic`.
pub(super) fn retry_topics_of(state: &State, topic: &str) -> Vec<String> {
    let all = state.offsets.groups_of_topic(topic).flat_map(|group| {
        let v1 = name::pop_retry_topic_v1(topic, group);
        let v2 = name::pop_retry_topic_v2(topic, group);
        [(v1, group), (v2, group)]
    });
    let own = all.filter(|(retry, group)| {
        state.topic(retry).is_some() && !is_of_others(state, retry, group)
    });
    own.map(|(retry, _)| retry).collect()
}

/// Returns the topics that only hold retries of messages that `group` popped.
pub(in crate::handler) fn retry_topics_of_group(state: &State, group: &str) -> Vec<String> {
    let topics = state.offsets.topics_of_group(group);
    let own = topics.filter(|topic| {
        name::popped_topic(topic, group).is_some() && !is_of_others(state, topic, group)
    });
    own.map(str::to_owned).collect()
}

/// Whether another group also uses this retry topic of `group`: `%RETRY%a_b_c` holds retries of topic `b_c` for group
/// `a`, of topic `c` for group `a_b`, and everything that group `a_b_c` pulls.
pub(in crate::handler) fn is_of_others(state: &State, retry: &str, group: &str) -> bool {
    let puller = name::group_of_retry_topic(retry).filter(|puller| *puller != group);
    puller.is_some_and(|puller| state.group(puller).is_some())
        || state
            .offsets
            .groups_of_topic(retry)
            .any(|other| other != group)
}

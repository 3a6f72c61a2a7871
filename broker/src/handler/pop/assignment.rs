//! Assigns queues to consumers: 400 QUERY_ASSIGNMENT, 401 SET_MESSAGE_REQUEST_MODE,
//! 402 GET_ALL_MESSAGE_REQUEST_MODE.
//!
//! A push consumer with `clientRebalance=false` asks the broker for its queues instead of rebalancing itself. The mode
//! of a group (pull or pop) is stored in the replicated key-value table.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_remoting::{
    ResponseCode,
    body::{
        self, MessageQueue, MessageQueueAssignment, MessageRequestMode, MessageRequestModes,
        PERM_READ, QueryAssignmentRequest, QueryAssignmentResponse,
    },
    name,
};
use raftmq_state::{Command, State};

use super::check_level;
use crate::{
    broker::Broker,
    handler::{
        Handled, Refusal, Request,
        client::{consumers_of, find_or_create_group},
        propose, success,
    },
};

/// Namespace of the modes in the key-value table.
const MODES: &str = "messageRequestMode";
const PULL: &str = "PULL";
const POP: &str = "POP";

fn key_of(topic: &str, group: &str) -> String {
    // Neither name can contain `@`.
    format!("{topic}@{group}")
}

/// Sets whether a group pops or pulls a topic.
pub(in crate::handler) async fn set_mode(broker: &Arc<Broker>, request: &Request) -> Handled {
    let mode: MessageRequestMode = request.body()?;
    let (topic, group) = (&mode.topic, &mode.consumer_group);
    if name::is_retry_topic(topic) {
        let remark = "retry topic is not allowed to set mode";
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    if broker.machine.state().topic(topic).is_none() {
        return Err(Refusal::topic_not_exist(topic));
    }
    // A consumer sets the mode before its first heartbeat.
    find_or_create_group(broker, group).await?;
    match mode.mode.as_str() {
        POP => check_level(broker)?,
        PULL => {}
        other => {
            let remark = format!("mode must be PULL or POP, not '{other}'");
            return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
        }
    }
    let value = String::from_utf8_lossy(&body::encode(&mode)).into_owned();
    let command = Command::PutKv {
        namespace: MODES.to_owned(),
        key: key_of(topic, group),
        value,
    };
    propose(&broker.node, command).await?;
    Ok(success(request))
}

/// Returns all modes that were set.
pub(in crate::handler) fn modes(broker: &Broker, request: &Request) -> Handled {
    let mut modes = MessageRequestModes::default();
    let state = broker.machine.state();
    for (_, text) in state.key_values.iter(MODES) {
        // It was encoded when it was stored.
        let Ok(mode) = body::decode::<MessageRequestMode>(text.as_bytes()) else {
            continue;
        };
        let of_topic = modes.message_request_mode_map.entry(mode.topic.clone());
        let group = mode.consumer_group.clone();
        of_topic.or_default().insert(group, mode);
    }
    Ok(success(request).with_body(body::encode(&modes)))
}

/// Deletes the modes of a deleted topic or group, since the key-value table has limited room.
pub(in crate::handler) async fn forget(broker: &Broker, name: &str) -> Result<(), Refusal> {
    let keys = keys_with(&broker.machine.state(), name);
    for key in keys {
        let namespace = MODES.to_owned();
        propose(&broker.node, Command::DeleteKv { namespace, key }).await?;
    }
    Ok(())
}

/// Returns the keys of modes whose topic or group has this name and no longer exists.
fn keys_with(state: &State, name: &str) -> Vec<String> {
    let is_gone = |key: &str| {
        let Some((topic, group)) = key.split_once('@') else {
            return false;
        };
        topic == name && state.topic(topic).is_none()
            || group == name && state.group(group).is_none()
    };
    let keys = state.key_values.iter(MODES).map(|(key, _)| key);
    keys.filter(|key| is_gone(key)).map(str::to_owned).collect()
}

fn mode_of(broker: &Broker, topic: &str, group: &str) -> MessageRequestMode {
    let stored = {
        let state = broker.machine.state();
        state
            .key_values
            .get(MODES, &key_of(topic, group))
            .map(str::to_owned)
    };
    let stored = stored.and_then(|text| body::decode(text.as_bytes()).ok());
    stored.unwrap_or_else(|| MessageRequestMode {
        mode: PULL.to_owned(),
        ..Default::default()
    })
}

/// Returns the queues assigned to a consumer.
pub(in crate::handler) async fn query(broker: &Arc<Broker>, request: &Request) -> Handled {
    let asked: QueryAssignmentRequest = request.body()?;
    let mode = mode_of(broker, &asked.topic, &asked.consumer_group);
    // While no name server responds, the consumer keeps its queues, as in RocketMQ.
    let queues = queues_of(broker, &asked.topic).await.unwrap_or_default();
    let members = consumers_of(broker, &asked.consumer_group).await;
    let client = &asked.client_id;
    let own = if queues.is_empty() {
        None
    } else if asked.message_model == "BROADCASTING" {
        Some(queues)
    } else if !members.contains(client) {
        // Its heartbeat has not arrived yet, for example after a failover.
        None
    } else if mode.mode == POP {
        let others = mode.pop_share_queue_num;
        Some(popped_by(client, &members, queues, others))
    } else {
        let strategy = Strategy::parse(&asked.strategy_name)?;
        Some(strategy.queues_of(client, &members, &queues))
    };
    let assignment = |message_queue| MessageQueueAssignment {
        message_queue,
        mode: mode.mode.clone(),
    };
    let answer = QueryAssignmentResponse {
        message_queue_assignments: own.map(|own| own.into_iter().map(assignment).collect()),
    };
    Ok(success(request).with_body(body::encode(&answer)))
}

/// Returns every readable queue of the topic on all brokers, in the order clients sort them; `None`
/// when no name server tells the routes of other brokers.
async fn queues_of(broker: &Broker, topic: &str) -> Option<Vec<MessageQueue>> {
    let own_name = broker.config().broker_name.clone();
    let routes = broker.routes.queues(topic).await?;
    let mut brokers: Vec<(String, u32)> = routes
        .iter()
        .filter(|data| data.perm & PERM_READ != 0 && data.broker_name != own_name)
        .map(|data| (data.broker_name.clone(), data.read_queue_nums))
        .collect();
    // This broker knows its own queues better than the name servers do.
    let own = {
        let state = broker.machine.state();
        let config = state.topic(topic).map(|topic| &topic.config);
        let config = config.filter(|config| config.perm & PERM_READ != 0);
        config.map(|config| config.read_queue_nums)
    };
    brokers.extend(own.map(|queues| (own_name, queues)));
    brokers.sort_unstable();
    let all = brokers.into_iter().flat_map(|(broker_name, queues)| {
        (0..queues).map(move |queue_id| MessageQueue {
            broker_name: broker_name.clone(),
            queue_id: i32::try_from(queue_id).unwrap_or(i32::MAX),
            topic: topic.to_owned(),
        })
    });
    Some(all.collect())
}

/// Returns the queues that a client pops: all of every broker, or its own share and those of the
/// next `others` clients.
fn popped_by(
    client: &str,
    members: &[String],
    queues: Vec<MessageQueue>,
    others: i32,
) -> Vec<MessageQueue> {
    let others = usize::try_from(others).unwrap_or(0);
    if others == 0 || others + 1 >= members.len() {
        let whole = queues.into_iter().map(|queue| MessageQueue {
            queue_id: -1,
            ..queue
        });
        return whole.collect::<BTreeSet<_>>().into_iter().collect();
    }
    let at = members.iter().position(|member| member == client);
    let at = at.unwrap_or(0);
    if queues.len() < members.len() {
        // Several clients share each queue.
        let index = at % queues.len().max(1);
        return queues.into_iter().skip(index).take(1).collect();
    }
    let sharers = members.iter().cycle().skip(at).take(others + 1);
    let own = sharers.flat_map(|member| Strategy::Average.queues_of(member, members, &queues));
    own.collect::<BTreeSet<_>>().into_iter().collect()
}

/// How queues are divided among pulling clients.
#[derive(Clone, Copy, Debug)]
enum Strategy {
    /// Each client gets consecutive queues.
    Average,
    /// Queues are dealt out in turn.
    Circle,
}

impl Strategy {
    fn parse(name: &str) -> Result<Self, Refusal> {
        match name {
            "AVG" => Ok(Self::Average),
            "AVG_BY_CIRCLE" => Ok(Self::Circle),
            other => {
                let remark = format!("strategyName must be AVG or AVG_BY_CIRCLE, not '{other}'");
                Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark))
            }
        }
    }

    /// Returns the share of a client; both lists are sorted.
    fn queues_of(
        self,
        client: &str,
        members: &[String],
        queues: &[MessageQueue],
    ) -> Vec<MessageQueue> {
        let Some(at) = members.iter().position(|member| member == client) else {
            return Vec::new();
        };
        let count = members.len();
        match self {
            Self::Circle => queues.iter().skip(at).step_by(count).cloned().collect(),
            Self::Average => {
                let (each, more) = (queues.len() / count, queues.len() % count);
                let first = at * each + at.min(more);
                let share = each + usize::from(at < more);
                queues.iter().skip(first).take(share).cloned().collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body::TopicConfig;

    use super::*;
    use crate::handler::tests::state_with;

    #[test]
    fn modes_go_with_their_topic_or_their_group() {
        let mut commands = vec![Command::PutTopic {
            config: TopicConfig::new("there", 1, 6),
            only_if_absent: false,
        }];
        for (topic, group) in [("there", "g"), ("there", "h"), ("gone", "g")] {
            commands.push(Command::PutKv {
                namespace: MODES.to_owned(),
                key: key_of(topic, group),
                value: "{}".to_owned(),
            });
        }
        let state = state_with(&commands);
        assert_eq!(keys_with(&state, "there"), [""; 0]);
        assert_eq!(keys_with(&state, "gone"), ["gone@g"]);
        assert_eq!(keys_with(&state, "g"), ["gone@g", "there@g"]);
    }

    fn queues(count: i32) -> Vec<MessageQueue> {
        let queue = |queue_id| MessageQueue {
            broker_name: "b".to_owned(),
            queue_id,
            topic: "T".to_owned(),
        };
        (0..count).map(queue).collect()
    }

    fn ids(queues: &[MessageQueue]) -> Vec<i32> {
        queues.iter().map(|queue| queue.queue_id).collect()
    }

    fn members(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("c{number}")).collect()
    }

    #[test]
    fn queues_are_divided_as_clients_divide_them() {
        let share =
            |strategy: Strategy, client| ids(&strategy.queues_of(client, &members(3), &queues(8)));
        assert_eq!(share(Strategy::Average, "c0"), [0, 1, 2]);
        assert_eq!(share(Strategy::Average, "c1"), [3, 4, 5]);
        assert_eq!(share(Strategy::Average, "c2"), [6, 7]);
        assert_eq!(share(Strategy::Circle, "c1"), [1, 4, 7]);
        assert_eq!(share(Strategy::Circle, "x"), [0; 0]);
    }

    #[test]
    fn clients_that_pop_share_all_queues_or_those_of_the_next_ones() {
        let popped =
            |client, count, others| ids(&popped_by(client, &members(count), queues(8), others));
        assert_eq!(popped("c0", 4, -1), [-1]);
        assert_eq!(popped("c0", 4, 3), [-1]);
        assert_eq!(popped("c0", 4, 1), [0, 1, 2, 3]);
        assert_eq!(popped("c3", 4, 1), [0, 1, 6, 7]);
        assert_eq!(popped("c9", 10, 2), [1]);
    }
}

//! Replies of the request-reply pattern: 324 SEND_REPLY_MESSAGE, 325 SEND_REPLY_MESSAGE_V2. A reply
//! is pushed to the client waiting for it (326) and also stored, as in RocketMQ.
//!
//! Producers send heartbeats to the leader they know and stay there for a while after a leader change. A leader that
//! does not know the requester therefore asks the other members to push the reply.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use raftmq_remoting::{
    ExtFields, RemotingCommand, RequestCode, ResponseCode,
    properties::{PROPERTY_PUSH_REPLY_TIME, PROPERTY_REPLY_TO_CLIENT, Properties},
};
use raftmq_service::channel::ReplyMessage;
use tokio::time::Instant;

use super::{Handled, Refusal, Request, send};
use crate::{broker::Broker, relay};

/// Request code by which the leader asks another member to push a reply. Not one of RocketMQ's;
/// clients that send it get no response.
pub(crate) const PUSH_REPLY: RequestCode = RequestCode(0x5260);
/// Timeout for the requester to accept the reply. The replying client itself gives up after 3 s.
const PUSH_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Fields of 326, with their names in the V1 and V2 header of a reply.
const FIELDS: [(&str, &str); 10] = [
    ("producerGroup", "a"),
    ("topic", "b"),
    ("defaultTopic", "c"),
    ("defaultTopicQueueNums", "d"),
    ("queueId", "e"),
    ("sysFlag", "f"),
    ("bornTimestamp", "g"),
    ("flag", "h"),
    ("reconsumeTimes", "j"),
    ("unitMode", "k"),
];

/// Pushes a reply to its requester and stores it.
pub(super) async fn reply(broker: &Arc<Broker>, request: &Request) -> Handled {
    // Apart from its request code, a reply is a send.
    let mut as_send = request.command.clone();
    let is_v1 = request.command.code == RequestCode::SEND_REPLY_MESSAGE.0;
    as_send.code = if is_v1 {
        RequestCode::SEND_MESSAGE.0
    } else {
        RequestCode::SEND_MESSAGE_V2.0
    };
    let mut prepared = send::prepare(broker, &as_send, request.caller.address)?;
    if let send::Preparation::MissingTopic(topic) = &prepared {
        // Clients with a namespace have their own reply topic.
        send::create_topic(broker, &as_send, topic).await?;
        prepared = send::prepare(broker, &as_send, request.caller.address)?;
    }
    let prepared = match prepared {
        send::Preparation::Ready(prepared) => prepared,
        send::Preparation::MissingTopic(topic) => return Err(Refusal::topic_not_exist(&topic)),
    };
    let pushed = push(broker, request, is_v1).await;
    let outcome = broker.proposer().propose_entry(prepared.command).await;
    let stored = send::answer(broker, &as_send, &prepared.answer, outcome);
    let is_stored = stored
        .as_ref()
        .is_ok_and(|response| response.code == ResponseCode::SUCCESS.0);
    if !is_stored {
        tracing::debug!(peer = %request.caller.address, "a reply was not stored");
    }
    pushed?;
    // The requester has its reply, so a failure to store it is not reported.
    Ok(match stored {
        Ok(response) if is_stored => response,
        _ => RemotingCommand::response_to(&request.command, ResponseCode::SUCCESS)
            .with_ext("msgId", "0")
            .with_ext("queueId", field(&as_send.ext_fields, is_v1, "queueId", "e"))
            .with_ext("queueOffset", 0),
    })
}

fn field<'a>(fields: &'a ExtFields, is_v1: bool, long: &str, short: &str) -> &'a str {
    fields
        .get(if is_v1 { long } else { short })
        .unwrap_or_default()
}

/// Pushes the reply to the client waiting for it.
async fn push(broker: &Broker, request: &Request, is_v1: bool) -> Result<(), Refusal> {
    let failed = |remark: String| Refusal::new(ResponseCode::SYSTEM_ERROR, remark);
    let fields = &request.command.ext_fields;
    let mut properties = Properties::parse(field(fields, is_v1, "properties", "i"));
    let client_id = properties.get(PROPERTY_REPLY_TO_CLIENT).map(str::to_owned);
    let Some(client_id) = client_id else {
        let remark = format!("reply message properties[{PROPERTY_REPLY_TO_CLIENT}] is null");
        return Err(failed(remark));
    };
    let now_ms = broker.node.clock.now_ms();
    properties.set(PROPERTY_PUSH_REPLY_TIME, &now_ms.to_string());
    let attributes = FIELDS.into_iter().filter_map(|(long, short)| {
        let value = fields.get(if is_v1 { long } else { short })?;
        Some((long.to_owned(), value.to_owned()))
    });
    let reply = ReplyMessage {
        attributes: attributes.collect(),
        properties: properties.as_str().to_owned(),
        body: request.command.body.clone(),
        born_host: request.caller.address,
        store_host: broker.node.store_host,
        store_timestamp_ms: now_ms,
    };
    let answer = match broker.sessions.producer(&client_id) {
        Some(requester) => requester.connection.push_reply(&reply, PUSH_TIMEOUT).await,
        None => match push_elsewhere(broker, &reply).await {
            None => {
                let remark =
                    format!("push reply message fail, channel of <{client_id}> not found.");
                return Err(failed(remark));
            }
            answer => answer,
        },
    };
    match answer {
        Some(true) => Ok(()),
        _ => Err(failed(format!("push reply message to {client_id}fail."))),
    }
}

/// Returns the node ids of the other members of the group.
pub(super) fn other_members(broker: &Broker) -> Vec<u64> {
    let status = Arc::clone(&broker.consensus().status().borrow());
    let members = status.voters.iter().chain(&status.learners);
    let members = members.map(|member| member.id);
    members.filter(|id| *id != status.node_id).collect()
}

/// Asks the other members to push a reply. Returns the response of the one the requester is connected to, if any.
async fn push_elsewhere(broker: &Broker, reply: &ReplyMessage) -> Option<bool> {
    let command = relay::encode_reply(PUSH_REPLY, reply);
    let deadline = Instant::now() + PUSH_TIMEOUT;
    let ask = |member| {
        let request = (broker.node.store_host, &command);
        broker.consensus().ask_member(member, request, deadline)
    };
    let asked = other_members(broker).into_iter().map(ask);
    let mut answers: FuturesUnordered<_> = asked.collect();
    while let Some(answer) = answers.next().await {
        // Members that do not know the requester, or run an older release, return none.
        if let Ok(Some(answer)) = answer {
            return Some(answer.code == ResponseCode::SUCCESS.0);
        }
    }
    None
}

/// Pushes a reply to a client of this node on behalf of the leader. Returns `None` if the client is
/// not connected here or does not respond.
pub(crate) async fn push_for_leader(
    broker: &Broker,
    asked: &RemotingCommand,
) -> Option<RemotingCommand> {
    let properties = Properties::parse(asked.ext_fields.text("properties"));
    let client_id = properties.get(PROPERTY_REPLY_TO_CLIENT)?;
    let requester = broker.sessions.producer(client_id)?;
    let reply = relay::decode_reply(asked)?;
    let code = match requester
        .connection
        .push_reply(&reply, PUSH_TIMEOUT)
        .await?
    {
        true => ResponseCode::SUCCESS,
        false => ResponseCode::SYSTEM_ERROR,
    };
    Some(RemotingCommand::response_to(asked, code))
}

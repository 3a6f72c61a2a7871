//! Replies of the request-reply pattern: 324 SEND_REPLY_MESSAGE, 325 SEND_REPLY_MESSAGE_V2.

use raftmq_peers::broker::Broker;
use raftmq_produce::sending::SendReply;

use super::{Handled, Request, send, success};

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

pub(super) async fn reply(broker: &Broker, request: &Request) -> Handled {
    let command = &request.command;
    let is_v1 = send::is_v1(command);
    let field = |long, short| command.ext_fields.get(if is_v1 { long } else { short });
    let attribute = |(long, short)| Some((String::from(long), field(long, short)?.to_owned()));
    let reply = SendReply {
        message: send::decode(command)?,
        attributes: FIELDS.into_iter().filter_map(attribute).collect(),
    };
    let sent = broker
        .services
        .produce
        .reply(request.authorize(reply)?)
        .await?;
    Ok(match sent {
        Some(sent) => send::encode(broker, command, &sent),
        None => success(request)
            .with_ext("msgId", "0")
            .with_ext("queueId", field("queueId", "e").unwrap_or_default())
            .with_ext("queueOffset", 0),
    })
}

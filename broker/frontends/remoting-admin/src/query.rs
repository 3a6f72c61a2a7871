//! 12 QUERY_MESSAGE: messages of a topic by key, unique key or tag.

use raftmq_consume::messages::{KeyKind, QueryMessages, QueryOutcome};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{ExtFields, RemotingCommand, ResponseCode};

use super::{Handled, Refusal, Request, success};

/// Finds messages by key.
pub(super) async fn query(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(decode(&request.command.ext_fields)?)?;
    match broker
        .services
        .messages
        .query(asked, &request.context)
        .await?
    {
        QueryOutcome::Found {
            records,
            indexed_ms,
            indexed_offset,
        } => Ok(success(request)
            .with_body(records.concat())
            .with_ext("indexLastUpdateTimestamp", indexed_ms)
            .with_ext("indexLastUpdatePhyoffset", indexed_offset)),
        QueryOutcome::Nothing {
            is_partial,
            is_damaged,
        } => {
            let mut remark = "can not find message, maybe time range not correct".to_owned();
            if is_partial {
                remark.push_str(
                    "; only the newest messages were searched, because the key index is incomplete",
                );
            }
            if is_damaged {
                remark.push_str("; some messages are damaged on this broker and were not searched");
            }
            Ok(nothing(request, &remark))
        }
        QueryOutcome::LeftToLeader => {
            let remark = "the leader has the same messages, and is asked under its own broker name";
            Ok(nothing(request, remark))
        }
    }
}

fn decode(fields: &ExtFields) -> Result<QueryMessages<'_>, Refusal> {
    let is_unique = fields
        .text("_UNIQUE_KEY_QUERY")
        .eq_ignore_ascii_case("true");
    let messages_max = match is_unique {
        true => None,
        false => Some(usize::try_from(fields.required_i32("maxNum")?).unwrap_or(0)),
    };
    // A time before 1970 counts as 0.
    let time = |key| {
        fields
            .required_i64(key)
            .map(|time| u64::try_from(time).unwrap_or(0))
    };
    Ok(QueryMessages {
        topic: fields.text("topic"),
        key: fields.text("key"),
        // RocketMQ's types K and U both find keys and unique keys.
        kind: match fields.text("indexType") {
            "T" if !is_unique => KeyKind::Tag,
            _ => KeyKind::Key,
        },
        stored_ms: time("beginTimestamp")?..=time("endTimestamp")?,
        messages_max,
    })
}

fn nothing(request: &Request, remark: &str) -> RemotingCommand {
    Refusal::new(ResponseCode::QUERY_NOT_FOUND, remark)
        .response(&request.command)
        .with_ext("indexLastUpdateTimestamp", 0)
        .with_ext("indexLastUpdatePhyoffset", 0)
}

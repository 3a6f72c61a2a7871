//! Offsets: 14 QUERY_CONSUMER_OFFSET, 15 UPDATE_CONSUMER_OFFSET, 29 SEARCH_OFFSET_BY_TIMESTAMP,
//! 30 GET_MAX_OFFSET, 31 GET_MIN_OFFSET, 32 GET_EARLIEST_MSG_STORETIME.

use raftmq_groups::offsets::{
    Boundary, CommitOffset, Committed, GetEarliestTime, GetMaxOffset, GetMinOffset, QueryOffset,
    SearchOffset,
};
use raftmq_node::access::Caller;
use raftmq_peers::broker::Broker;
use raftmq_remoting::{ExtFields, HeaderError, LanguageCode, RemotingCommand, ResponseCode, body};

use super::{Handled, Refusal, Request, success};

/// Returns the topic and the queue id that a request names.
fn queue_of(fields: &ExtFields) -> Result<(&str, i32), HeaderError> {
    Ok((
        fields.required_str("topic")?,
        fields.required_i32("queueId")?,
    ))
}

/// The dispatcher has already settled earlier commits.
pub(super) async fn query(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (topic, queue_id) = queue_of(fields)?;
    // A malformed value matters only if the group has no offset.
    let set_zero = fields.optional_bool("setZeroIfNotFound");
    let asked = || {
        request.authorize(QueryOffset {
            group: fields.text("consumerGroup"),
            topic,
            queue_id,
            zero_if_young: matches!(set_zero, Ok(None | Some(true))),
        })
    };
    let offsets = &broker.services.offsets;
    let mut offset = offsets.query(asked()?).await?;
    // Not part of RocketMQ's protocol.
    if offset.is_none() && fields.get("owedIfNotFound") == Some("true") {
        offset = offsets.first_owed(asked()?).await?;
    }
    if let Some(offset) = offset {
        return Ok(success(request).with_ext("offset", offset));
    }
    let remark = match set_zero? {
        Some(false) => "Not found, do not set to zero, maybe this group boot first",
        _ => "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first",
    };
    Err(Refusal::new(ResponseCode::QUERY_NOT_FOUND, remark))
}

pub(super) async fn update(broker: &Broker, request: &Request) -> Handled {
    if request.command.is_oneway() {
        return update_one_way(broker, &request.caller, &request.command);
    }
    let (fields, offsets) = (&request.command.ext_fields, &broker.services.offsets);
    let commit = request.authorize(commit_of(fields)?)?;
    let outcome = match is_from_tool(&request.command) {
        true => offsets.commit(commit).await?,
        false => offsets.commit_progress(commit).await?,
    };
    let response = success(request);
    Ok(match outcome {
        Committed::Applied => response,
        Committed::Held => response.with_remark("held by this slave until it has a master"),
        Committed::Superseded => response.with_remark("Offset has been previously reset"),
    })
}

/// Whether a commit without the one-way flag is an administrator's. The consumers of Java and C++ set that flag, but
/// Go's never does. `mqadmin` is written in Java. Our own commands are in Rust, and mark the commits of `raftmq consume`.
fn is_from_tool(command: &RemotingCommand) -> bool {
    [LanguageCode::JAVA, LanguageCode::RUST].contains(&command.language)
        && command.ext_fields.get("isProgress") != Some("true")
}

/// Like [`update`] for a one-way request, without needing a task.
pub(crate) fn update_one_way(
    broker: &Broker,
    caller: &Caller,
    command: &RemotingCommand,
) -> Handled {
    let commit = caller.authorize(commit_of(&command.ext_fields)?)?;
    broker.services.offsets.commit_later(commit)?;
    Ok(RemotingCommand::response_to(command, ResponseCode::SUCCESS))
}

fn commit_of(fields: &ExtFields) -> Result<CommitOffset<'_>, Refusal> {
    let invalid =
        |error: HeaderError| Refusal::new(ResponseCode::INVALID_PARAMETER, error.to_string());
    let (topic, queue_id) = queue_of(fields).map_err(invalid)?;
    Ok(CommitOffset {
        group: fields.text("consumerGroup"),
        topic,
        queue_id,
        offset: fields.required_i64("commitOffset").map_err(invalid)?,
    })
}

pub(super) async fn search(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let timestamp_ms = fields.required_i64("timestamp")?;
    let boundary = match fields.text("boundaryType").eq_ignore_ascii_case("UPPER") {
        true => Boundary::Upper,
        false => Boundary::Lower,
    };
    let (topic, queue_id) = queue_of(fields)?;
    let asked = || {
        request.authorize(SearchOffset {
            topic,
            queue_id,
            timestamp_ms,
            boundary,
        })
    };
    let offsets = &broker.services.offsets;
    let response = success(request).with_ext("offset", offsets.search(asked()?).await?);
    // Not part of RocketMQ's protocol.
    let Some(scope) = fields.get("limitsOf") else {
        return Ok(response);
    };
    let limits = offsets.replay_limits(asked()?, scope == "topic").await?;
    Ok(response.with_body(body::encode(&limits)))
}

pub(super) async fn max(broker: &Broker, request: &Request) -> Handled {
    let (topic, queue_id) = queue_of(&request.command.ext_fields)?;
    let asked = request.authorize(GetMaxOffset { topic, queue_id })?;
    let offset = broker.services.offsets.max(asked).await?;
    Ok(success(request).with_ext("offset", offset))
}

pub(super) async fn min(broker: &Broker, request: &Request) -> Handled {
    let (topic, queue_id) = queue_of(&request.command.ext_fields)?;
    let asked = request.authorize(GetMinOffset { topic, queue_id })?;
    let offset = broker.services.offsets.min(asked).await?;
    Ok(success(request).with_ext("offset", offset))
}

pub(super) async fn earliest(broker: &Broker, request: &Request) -> Handled {
    let (topic, queue_id) = queue_of(&request.command.ext_fields)?;
    let asked = request.authorize(GetEarliestTime { topic, queue_id })?;
    let time_ms = broker.services.offsets.earliest_time(asked).await?;
    let timestamp = time_ms.and_then(|ms| i64::try_from(ms).ok());
    Ok(success(request).with_ext("timestamp", timestamp.unwrap_or(-1)))
}

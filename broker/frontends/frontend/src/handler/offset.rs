//! Offsets: 14 QUERY_CONSUMER_OFFSET, 15 UPDATE_CONSUMER_OFFSET, 29 SEARCH_OFFSET_BY_TIMESTAMP,
//! 30 GET_MAX_OFFSET, 31 GET_MIN_OFFSET, 32 GET_EARLIEST_MSG_STORETIME, 43 GET_ALL_CONSUMER_OFFSET,
//! 314 CLONE_GROUP_OFFSET.

use bytes::Bytes;
use raftmq_remoting::{
    ExtFields, HeaderError, RemotingCommand, RequestCode, ResponseCode,
    body::{self, DataVersion},
    message::body_crc,
};
use raftmq_service::{
    access::Caller,
    offsets::{
        Boundary, CloneOffsets, CommitOffset, Committed, GetEarliestTime, GetMaxOffset,
        GetMinOffset, ListOffsets, OffsetRow, QueryOffset, SearchOffset,
    },
};

use super::{Handled, Refusal, Request, answer::Answer, success};
use crate::{broker::Broker, peer::registry::BODY_CRC};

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
    // Not part of RocketMQ's protocol.
    let outcome = match fields.get("isProgress") == Some("true") {
        true => offsets.commit_progress(commit).await?,
        false => offsets.commit(commit).await?,
    };
    let response = success(request);
    Ok(match outcome {
        Committed::Applied => response,
        Committed::Held => response.with_remark("held by this slave until it has a master"),
        Committed::Superseded => response.with_remark("Offset has been previously reset"),
    })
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

pub(super) async fn clone(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(CloneOffsets {
        from: fields.text("srcGroup"),
        to: fields.text("destGroup"),
        topic: fields.get("topic").filter(|topic| !topic.trim().is_empty()),
    })?;
    broker.services.offsets.clone_offsets(asked).await?;
    Ok(success(request))
}

pub(super) async fn search(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let timestamp_ms = fields.required_i64("timestamp")?;
    let boundary = match fields.text("boundaryType").eq_ignore_ascii_case("UPPER") {
        true => Boundary::Upper,
        false => Boundary::Lower,
    };
    let (topic, queue_id) = queue_of(fields)?;
    let asked = request.authorize(SearchOffset {
        topic,
        queue_id,
        timestamp_ms,
        boundary,
    })?;
    let offset = broker.services.offsets.search(asked).await?;
    Ok(success(request).with_ext("offset", offset))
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

pub(super) async fn all(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(ListOffsets)?;
    let body = broker
        .services
        .offsets
        .read_rows(asked, encode_table)
        .await??;
    Ok(success(request).with_body(body))
}

/// Tells another broker name which groups have consumed which topics here.
pub(super) fn list_starts(broker: &Broker, request: &Request) -> Handled {
    let list = broker
        .services
        .offsets
        .list_starts(request.authorize(request.body()?)?);
    let list = body::encode(&list);
    Ok(success(request)
        .with_ext(BODY_CRC, body_crc(&list))
        .with_body(list))
}

fn encode_table(
    applied_index: u64,
    rows: &mut dyn Iterator<Item = OffsetRow>,
) -> Result<Bytes, Refusal> {
    let version = DataVersion {
        counter: i64::try_from(applied_index).unwrap_or(i64::MAX),
        ..DataVersion::default()
    };
    let mut answer = Answer::to(RequestCode::GET_ALL_CONSUMER_OFFSET);
    answer.raw(r#"{"dataVersion":"#)?;
    answer.value(&version)?;
    answer.raw(r#","offsetTable":"#)?;
    answer.map(rows.map(|((topic, group), offsets)| (format!("{topic}@{group}"), offsets)))?;
    answer.raw("}")?;
    Ok(answer.finish())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raftmq_remoting::body::{self, ConsumerOffsetSerializeWrapper};

    use super::*;

    #[test]
    fn all_offsets_are_written_as_tools_read_them() {
        let row = (
            ("T".to_owned(), "g".to_owned()),
            BTreeMap::from([(0, 5), (1, 6)]),
        );
        let mut expected = ConsumerOffsetSerializeWrapper::default();
        expected.data_version.counter = 7;
        expected
            .offset_table
            .insert("T@g".to_owned(), [(0, 5), (1, 6)].into());
        let written = encode_table(7, &mut [row].into_iter());
        assert_eq!(written, Ok(body::encode(&expected)));
    }
}

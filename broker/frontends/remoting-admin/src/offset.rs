//! The offsets of whole consumer groups: 43 GET_ALL_CONSUMER_OFFSET, 314 CLONE_GROUP_OFFSET, and their starts.

use bytes::Bytes;
use raftmq_groups::offsets::{CloneOffsets, ListOffsets, OffsetRow};
use raftmq_peers::{broker::Broker, peer::registry::BODY_CRC};
use raftmq_remoting::{
    RequestCode,
    body::{self, DataVersion},
    message::body_crc,
};

use super::{Handled, Refusal, Request, answer::Answer, success};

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

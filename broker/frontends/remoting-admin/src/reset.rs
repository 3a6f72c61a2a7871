//! 222 INVOKE_BROKER_TO_RESET_OFFSET: resets a group to a time or an offset. RaftMQ's own requests show and replay the
//! messages that it has skipped.

use raftmq_groups::offsets::{DescribeFilters, ReplaySkipped, ResetOffsets};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    ExtFields,
    body::{self, ResetOffsetBody},
};

use super::{Handled, Refusal, Request, success};

pub(super) async fn reset(broker: &Broker, request: &Request) -> Handled {
    let reset = request.authorize(decode(&request.command.ext_fields)?)?;
    let offset_table = broker.services.offsets.reset(reset).await?;
    let response = match offset_table.is_empty() {
        true => success(request).with_remark("No queues to reset."),
        false => success(request),
    };
    Ok(response.with_body(ResetOffsetBody { offset_table }.encode()))
}

pub(super) fn describe_filters(broker: &Broker, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("group")?;
    let asked = request.authorize(DescribeFilters { group })?;
    let filters = broker.services.offsets.describe_filters(asked);
    Ok(success(request).with_body(body::encode(&filters)))
}

pub(super) async fn replay_skipped(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(ReplaySkipped {
        group: fields.required_str("group")?,
        topic: fields.required_str("topic")?,
        is_dry_run: fields.optional_bool("dryRun")?.unwrap_or(false),
    })?;
    let replay = broker.services.offsets.replay_skipped(asked).await?;
    Ok(success(request).with_body(body::encode(&replay)))
}

fn decode(fields: &ExtFields) -> Result<ResetOffsets<'_>, Refusal> {
    let queue_id = fields.lenient_i32("queueId").unwrap_or(-1);
    Ok(ResetOffsets {
        group: fields.text("group"),
        topic: fields.required_str("topic")?,
        queue_id: u32::try_from(queue_id).ok(),
        offset: fields
            .optional_i64("offset")?
            .filter(|offset| *offset != -1),
        timestamp_ms: Some(fields.lenient_i64("timestamp").unwrap_or(0)).filter(|ms| *ms >= 0),
        is_force: fields.optional_bool("isForce")?.unwrap_or(false),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_tools_reset_all_queues_by_time() {
        let fields = ExtFields::from_iter([
            ("group", "g"),
            ("topic", "T"),
            ("timestamp", "-1"),
            ("isForce", "true"),
            ("queueId", "-1"),
            ("offset", "-1"),
        ]);
        let reset = decode(&fields).unwrap();
        assert_eq!((reset.queue_id, reset.offset), (None, None));
        assert!(reset.is_force && reset.timestamp_ms.is_none());
    }
}

//! 200052 PEEK_MESSAGE: returns the messages that a group would pop next, without taking them.

use std::{sync::Arc, time::Duration};

use bytes::BytesMut;
use raftmq_remoting::{ResponseCode, body::PERM_READ};
use raftmq_service::{filter::Filter, pull::read::Range};

use super::{MESSAGES_MAX, Pop, check_group, check_topic, empty, sources, take::leave_unwanted};
use crate::{
    broker::Broker,
    handler::{Handled, Refusal, Request, offset::bounds_of, topic::broker_perm},
};

/// Reads each queue from the group's offset, which does not move.
pub(in crate::handler) async fn peek(broker: &Arc<Broker>, request: &Request) -> Handled {
    let pop = prepare(broker, request).await?;
    let bytes_max = broker.config().max_transfer_bytes_on_message_in_memory as usize;
    let (mut body, mut messages, mut rest) = (BytesMut::new(), 0, 0);
    for source in sources(broker, &pop) {
        let committed = {
            let state = broker.machine.state();
            state.consumer_offset(pop.group, &source.topic, source.queue_id)
        };
        let (min, max) = bounds_of(broker, source.queue).await?;
        let begin = committed.unwrap_or(min).clamp(min, max);
        rest += max - begin;
        if messages >= pop.messages_max || body.len() >= bytes_max {
            continue;
        }
        let wanted = pop.messages_max - messages;
        let range = Range {
            queue: source.queue,
            filter: None,
            offset: i64::try_from(begin).unwrap_or(i64::MAX),
            messages_max: wanted,
            bytes_max: bytes_max - body.len(),
        };
        let mut found = broker.reader.look_at(range).await?;
        if found.chosen.is_empty() {
            continue;
        }
        request
            .context
            .reserve(&broker.metrics, body.len() + found.bytes())
            .await?;
        found.read(&broker.node).await?;
        leave_unwanted(broker, &pop, &source, &mut found, wanted);
        messages += found.messages;
        body.extend_from_slice(&found.body);
    }
    let (code, remark) = match messages {
        0 => (ResponseCode::PULL_NOT_FOUND, "NO_MESSAGE_IN_QUEUE"),
        _ => (ResponseCode::SUCCESS, "FOUND"),
    };
    let answer = empty(request, code).with_remark(remark);
    Ok(answer.with_ext("restNum", rest).with_body(body.freeze()))
}

/// Parses the header and checks it in RocketMQ's order.
async fn prepare<'a>(broker: &Arc<Broker>, request: &'a Request) -> Result<Pop<'a>, Refusal> {
    let fields = &request.command.ext_fields;
    let (group, topic) = (
        fields.required_str("consumerGroup")?,
        fields.required_str("topic")?,
    );
    let queue_id = fields.lenient_i32("queueId").unwrap_or(0);
    let messages_max = fields.lenient_i32("maxMsgNums").unwrap_or(0);
    if broker_perm(&broker.config()) & PERM_READ == 0 {
        let broker_ip = &broker.config().addresses.broker_ip1;
        let remark = format!("the broker[{broker_ip}] peeking message is forbidden");
        return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
    }
    check_topic(broker, request, topic, queue_id).map_err(|refusal| match refusal.code {
        // RocketMQ uses this code for a wrong queue here, unlike for a pop.
        ResponseCode::INVALID_PARAMETER => Refusal::new(ResponseCode::SYSTEM_ERROR, refusal.remark),
        _ => refusal,
    })?;
    check_group(broker, group).await?;
    Ok(Pop {
        group,
        topic,
        queue_id,
        messages_max: usize::try_from(messages_max.min(MESSAGES_MAX)).unwrap_or(0),
        invisible_ms: 0,
        poll: Duration::ZERO,
        begins_at_end: false,
        order: None,
        filter: Filter::default(),
    })
}

//! Pops: 200050 POP_MESSAGE, 200052 PEEK_MESSAGE, 200054 NOTIFICATION, 200055 POLLING_INFO, 200056 POP_ROLLBACK. See
//! [`receipt`] for acknowledging popped messages, and [`assignment`] for which consumer pops which queues.
//!
//! Missing or invalid numbers in these headers count as 0, as in RocketMQ.

pub(super) mod assignment;
pub(super) mod receipt;

use std::{pin::pin, time::Duration};

use raftmq_auth::Permission;
use raftmq_consume::pop::{
    AwaitMessages, CountWaitingPops, Expression, PeekMessages, Polled, PopMessages, Popped, Queues,
    RollBackPops, Start,
};
use raftmq_node::error::{Cause, Error};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    ExtFields, RemotingCommand, ResponseCode,
    pop::{ORDERED_REVIVE_QUEUE_ID, OffsetInfo, OrderCountInfo},
};

use super::{Handled, Refusal, Request, success};

pub(super) async fn pop(broker: &Broker, request: &Request) -> Handled {
    let pop = request.authorize(pop_of(&request.command.ext_fields)?)?;
    let needed = Permission::to_consume(pop.queues.group, pop.queues.topic);
    let popping = pin!(broker.services.pop.pop(pop, &request.context));
    Ok(
        match request.caller.while_permitted(&needed, popping).await? {
            Polled::Found(popped) => found(request, &popped),
            Polled::Nothing => empty(request, ResponseCode::POLLING_TIMEOUT),
            Polled::TooManyWaiting => empty(request, ResponseCode::POLLING_FULL),
        },
    )
}

pub(super) async fn notification(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(AwaitMessages(pop_of(&request.command.ext_fields)?))?;
    let needed = Permission::to_consume(asked.0.queues.group, asked.0.queues.topic);
    let waiting = pin!(broker.services.pop.await_messages(asked, &request.context));
    let polled = request.caller.while_permitted(&needed, waiting).await?;
    Ok(success(request)
        .with_ext("hasMsg", polled == Polled::Found(()))
        .with_ext("pollingFull", polled == Polled::TooManyWaiting))
}

pub(super) async fn peek(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(PeekMessages {
        queues: queues_of(fields)?,
        messages_max: messages_max_of(fields),
    })?;
    let peeked = broker.services.pop.peek(asked, &request.context).await;
    let peeked = peeked.map_err(with_code(Cause::QueueNotFound, ResponseCode::SYSTEM_ERROR))?;
    let (code, remark) = match peeked.messages {
        0 => (ResponseCode::PULL_NOT_FOUND, "NO_MESSAGE_IN_QUEUE"),
        _ => (ResponseCode::SUCCESS, "FOUND"),
    };
    let answer = empty(request, code).with_remark(remark);
    Ok(answer
        .with_ext("restNum", peeked.rest)
        .with_body(peeked.records))
}

pub(super) fn polling_info(broker: &Broker, request: &Request) -> Handled {
    let asked = CountWaitingPops(queues_of(&request.command.ext_fields)?);
    let waiting = broker
        .services
        .pop
        .count_waiting(request.authorize(asked)?)?;
    Ok(success(request).with_ext("pollingNum", waiting))
}

pub(super) fn roll_back(broker: &Broker, request: &Request) -> Handled {
    broker
        .services
        .pop
        .roll_back(request.authorize(RollBackPops)?);
    Ok(success(request))
}

fn pop_of(fields: &ExtFields) -> Result<PopMessages<'_>, Refusal> {
    let queues = queues_of(fields)?;
    let is_ordered = fields.optional_bool("order")?.unwrap_or(false);
    let (kind, text) = (fields.get("expType"), fields.text("exp"));
    Ok(PopMessages {
        queues,
        messages_max: messages_max_of(fields),
        per_queue_max: usize::MAX,
        invisible_ms: unsigned(fields.lenient_i64("invisibleTime").unwrap_or(0)),
        // Counted from now: the client's timestamp is from its own clock.
        wait: Duration::from_millis(unsigned(fields.lenient_i64("pollTime").unwrap_or(0))),
        start: match fields.lenient_i32("initMode") {
            None | Some(0) => Start::Oldest,
            Some(_) => Start::Newest,
        },
        order: is_ordered.then(|| fields.text("attemptId")),
        filter: (!text.is_empty()).then_some(Expression { kind, text }),
        drops_other_tags: true,
    })
}

fn queues_of(fields: &ExtFields) -> Result<Queues<'_>, Refusal> {
    Ok(Queues {
        group: fields.required_str("consumerGroup")?,
        topic: fields.required_str("topic")?,
        queue_id: u32::try_from(fields.lenient_i32("queueId").unwrap_or(0)).ok(),
    })
}

fn messages_max_of(fields: &ExtFields) -> usize {
    usize::try_from(fields.lenient_i32("maxMsgNums").unwrap_or(0)).unwrap_or(0)
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

fn found(request: &Request, popped: &Popped) -> RemotingCommand {
    let mut info = OffsetInfo::default();
    let mut counts = OrderCountInfo::default();
    for queue in &popped.queues {
        info.add(queue.source, queue.queue_id, queue.begin, &queue.offsets);
        if popped.is_ordered {
            let times = queue.earlier_deliveries.iter().copied();
            counts.add(queue.source, queue.queue_id, times);
        }
    }
    let response = success(request)
        .with_remark("FOUND")
        .with_ext("popTime", popped.popped_ms)
        .with_ext("invisibleTime", popped.invisible_ms)
        .with_ext("reviveQid", revive_queue_id(popped.is_ordered))
        .with_ext("restNum", popped.rest)
        .with_ext("startOffsetInfo", info.starts)
        .with_ext("msgOffsetInfo", info.messages)
        .with_body(popped.records());
    match popped.is_ordered {
        true => response.with_ext("orderCountInfo", counts.text()),
        false => response,
    }
}

/// Builds a response without messages. Clients read these fields whatever the code is.
fn empty(request: &Request, code: ResponseCode) -> RemotingCommand {
    RemotingCommand::response_to(&request.command, code)
        .with_remark("NO_MESSAGE_IN_QUEUE")
        .with_ext("popTime", 0)
        .with_ext("invisibleTime", 0)
        .with_ext("reviveQid", 0)
        .with_ext("restNum", 0)
}

fn revive_queue_id(is_ordered: bool) -> i32 {
    match is_ordered {
        true => ORDERED_REVIVE_QUEUE_ID,
        false => 0,
    }
}

/// Maps the errors of a request in which RocketMQ has an unusual code for one cause.
fn with_code(cause: Cause, code: ResponseCode) -> impl FnOnce(Error) -> Refusal {
    move |error| match error.cause == cause {
        true => Refusal::new(code, error.text),
        false => error.into(),
    }
}

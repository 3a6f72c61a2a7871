//! Assigns queues to consumers: 400 QUERY_ASSIGNMENT, 401 SET_MESSAGE_REQUEST_MODE,
//! 402 GET_ALL_MESSAGE_REQUEST_MODE.

use raftmq_consume::pop::{Assignment, ListRequestModes, QueryAssignment, SetRequestMode};
use raftmq_node::error::Cause;
use raftmq_peers::{
    broker::Broker,
    request::{Handled, Request, success},
};
use raftmq_remoting::{
    ResponseCode,
    body::{
        self, MessageQueueAssignment, MessageRequestModes, QueryAssignmentRequest,
        QueryAssignmentResponse,
    },
};

use super::with_code;

pub(in crate::handler) async fn set_mode(broker: &Broker, request: &Request) -> Handled {
    let mode = request.authorize(SetRequestMode(request.body()?))?;
    broker.services.pop.set_request_mode(mode).await?;
    Ok(success(request))
}

pub(in crate::handler) fn modes(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(ListRequestModes)?;
    let mut modes = MessageRequestModes::default();
    for mode in broker.services.pop.request_modes(asked) {
        let of_topic = modes.message_request_mode_map.entry(mode.topic.clone());
        let group = mode.consumer_group.clone();
        of_topic.or_default().insert(group, mode);
    }
    Ok(success(request).with_body(body::encode(&modes)))
}

pub(in crate::handler) async fn query(broker: &Broker, request: &Request) -> Handled {
    let asked: QueryAssignmentRequest = request.body()?;
    let query = request.authorize(QueryAssignment {
        group: &asked.consumer_group,
        topic: &asked.topic,
        client_id: &asked.client_id,
        is_broadcast: asked.message_model == "BROADCASTING",
        strategy: &asked.strategy_name,
    })?;
    let refusal = with_code(Cause::InvalidArgument, ResponseCode::SYSTEM_ERROR);
    let own = broker
        .services
        .pop
        .assignment(query)
        .await
        .map_err(refusal)?;
    let answer = QueryAssignmentResponse {
        message_queue_assignments: own.map(rows),
    };
    Ok(success(request).with_body(body::encode(&answer)))
}

fn rows(Assignment { mode, queues }: Assignment) -> Vec<MessageQueueAssignment> {
    let row = |message_queue| MessageQueueAssignment {
        message_queue,
        mode: mode.name().to_owned(),
    };
    queues.into_iter().map(row).collect()
}

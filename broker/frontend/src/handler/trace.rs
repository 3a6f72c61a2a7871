//! RaftMQ's own requests for the person on call: traces, lists of messages and groups, and redrives.

use raftmq_remoting::{RequestCode, body};
use raftmq_service::{
    messages::{ListMessages, TraceMessages},
    monitoring::ListGroupTotals,
    produce::RedriveDeadLetters,
};

use super::{Handled, Request, success};
use crate::broker::Broker;

pub(super) async fn handle(broker: &Broker, request: &Request) -> Handled {
    let (services, fields) = (&broker.services, &request.command.ext_fields);
    let group = fields.get("group").filter(|group| !group.is_empty());
    let answer = match RequestCode(request.command.code) {
        RequestCode::RAFTMQ_TRACE_MESSAGE => {
            let (topic, key) = (fields.required_str("topic")?, fields.required_str("key")?);
            let asked = request.authorize(TraceMessages::new(topic, key, group))?;
            body::encode(&services.messages.trace(asked).await?)
        }
        RequestCode::RAFTMQ_LIST_MESSAGES => {
            let list = ListMessages::new(fields.required_str("topic")?, request.body()?);
            body::encode(&services.messages.list(request.authorize(list)?).await?)
        }
        RequestCode::RAFTMQ_LIST_GROUP_TOTALS => {
            let asked = request.authorize(ListGroupTotals::new(group))?;
            body::encode(&services.monitoring.group_totals(asked).await?)
        }
        _ => {
            let redrive = RedriveDeadLetters::new(fields.required_str("group")?, request.body()?);
            body::encode(
                &services
                    .produce
                    .redrive(request.authorize(redrive)?)
                    .await?,
            )
        }
    };
    Ok(success(request).with_body(answer))
}

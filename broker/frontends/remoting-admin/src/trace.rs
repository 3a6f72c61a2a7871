//! RaftMQ's own requests for the person on call: vitals, traces, lists of messages, topics and groups, and redrives.

use raftmq_consume::messages::{ListMessages, TraceMessages};
use raftmq_monitoring::{ListGroupTotals, ListTopicTotals};
use raftmq_node::access::ViewCluster;
use raftmq_peers::broker::Broker;
use raftmq_produce::sending::RedriveDeadLetters;
use raftmq_remoting::{RequestCode, ResponseCode, body};
use raftmq_telemetry::health::Vitals;

use super::{Handled, Refusal, Request, success};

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
        RequestCode::RAFTMQ_LIST_TOPIC_TOTALS => {
            let asked = request.authorize(ListTopicTotals::new(request.body()?))?;
            body::encode(&services.monitoring.topic_totals(asked).await?)
        }
        RequestCode::RAFTMQ_GET_VITALS => body::encode(&vitals(broker, request).await?),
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

/// Returns those of this broker, or of the `member` that the request names.
async fn vitals(broker: &Broker, request: &Request) -> Result<Vitals, Refusal> {
    let (monitoring, fields) = (&broker.services.monitoring, &request.command.ext_fields);
    let asked = request.authorize(ViewCluster)?;
    if fields.contains("samples") && !fields.contains("member") {
        return Ok(monitoring.vitals_with_samples(asked));
    } else if !fields.contains("member") {
        return Ok(monitoring.vitals(asked));
    }
    let member = u64::try_from(fields.required_i64("member")?).unwrap_or(0);
    let silent = || Refusal::new(ResponseCode::SYSTEM_ERROR, "that member does not answer");
    monitoring.vitals_of(asked, member).await.ok_or_else(silent)
}

//! Gives the tools at an access port the view of the leader, at whichever member their tunnel or balancer ends.
//!
//! Tools ask the address of the leader for clients and rates, which only the leader knows in full. Through an access port, all
//! members have that address.

use std::sync::Arc;

use raftmq_peers::{broker::Broker, request::Request};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ProducerConnection, ProducerTableInfo},
};

use crate::handler;

/// Whether a request that any member could answer should go to the leader.
pub(super) fn is_wanted(broker: &Broker, command: &RemotingCommand) -> bool {
    let fields = &command.ext_fields;
    match RequestCode(command.code) {
        // A slave without its master has nobody to ask.
        _ if broker.is_serving() || broker.node.has_lost_master() => false,
        RequestCode::GET_ALL_PRODUCER_INFO
        | RequestCode::GET_BROKER_CONSUME_STATS
        | RequestCode::GET_BROKER_HA_STATUS
        | RequestCode::GET_CONSUME_STATS
        | RequestCode::GET_CONSUMER_CONNECTION_LIST
        | RequestCode::GET_PRODUCER_CONNECTION_LIST
        | RequestCode::GET_TOPIC_STATS_INFO
        | RequestCode::QUERY_SUBSCRIPTION_BY_CONSUMER
        | RequestCode::QUERY_TOPIC_CONSUME_BY_WHO
        | RequestCode::QUERY_TOPICS_BY_CONSUMER
        | RequestCode::RAFTMQ_LIST_GROUP_TOTALS
        | RequestCode::RAFTMQ_LIST_TOPIC_TOTALS
        | RequestCode::VIEW_BROKER_STATS_DATA => true,
        RequestCode::GET_CONSUMER_LIST_BY_GROUP => fields.contains("allProtocols"),
        // These are passed on to a consumer, which may have come through the same tunnel.
        RequestCode::CONSUME_MESSAGE_DIRECTLY | RequestCode::GET_CONSUMER_RUNNING_INFO => {
            let sessions = broker.services.clients.sessions();
            sessions
                .consumer(fields.text("consumerGroup"), fields.text("clientId"))
                .is_none()
        }
        RequestCode::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => !broker
            .services
            .clients
            .sessions()
            .has_consumers(fields.text("group")),
        _ => false,
    }
}

/// Adds the producers that are connected here to the leader's list of them. The leader asks its followers only for consumers.
pub(super) async fn completed(
    broker: &Arc<Broker>,
    request: &Request,
    of_leader: RemotingCommand,
) -> RemotingCommand {
    let merge = match RequestCode(request.command.code) {
        RequestCode::GET_ALL_PRODUCER_INFO => all_producers,
        RequestCode::GET_PRODUCER_CONNECTION_LIST => producers_of_group,
        _ => return of_leader,
    };
    let own = handler::handle(broker, request).await;
    match ResponseCode(of_leader.code) {
        ResponseCode::SUCCESS => match merge(&of_leader.body, &own.body) {
            Some(merged) => of_leader.with_body(merged),
            None => of_leader,
        },
        // The leader has no producer of that group.
        ResponseCode::SYSTEM_ERROR => own,
        _ => of_leader,
    }
}

fn all_producers(of_leader: &[u8], own: &[u8]) -> Option<bytes::Bytes> {
    let mut all: ProducerTableInfo = body::decode(of_leader).ok()?;
    for (group, mut clients) in body::decode::<ProducerTableInfo>(own).ok()?.data {
        let known = all.data.entry(group).or_default();
        clients.retain(|one| known.iter().all(|other| other.client_id != one.client_id));
        known.append(&mut clients);
    }
    Some(body::encode(&all))
}

fn producers_of_group(of_leader: &[u8], own: &[u8]) -> Option<bytes::Bytes> {
    let mut all: ProducerConnection = body::decode(of_leader).ok()?;
    let mut clients = body::decode::<ProducerConnection>(own).ok()?.connection_set;
    let known = &mut all.connection_set;
    clients.retain(|one| known.iter().all(|other| other.client_id != one.client_id));
    known.append(&mut clients);
    Some(body::encode(&all))
}

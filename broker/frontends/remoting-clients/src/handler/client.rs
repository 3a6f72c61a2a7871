//! Clients and groups: 34 HEART_BEAT, 35 UNREGISTER_CLIENT, 38 GET_CONSUMER_LIST_BY_GROUP, 46 CHECK_CLIENT_CONFIG.

use futures::FutureExt as _;
use raftmq_groups::clients::{CheckSubscription, Heartbeat, ListConsumers, UnregisterClient};
use raftmq_node::access::Operation as _;
use raftmq_peers::{broker::Broker, forwarding, peer::clients::member_ids};
use raftmq_remoting::{
    ResponseCode,
    body::{self, CheckClientConfig, ConsumerListByGroup},
};

use super::{Handled, Refusal, Request, success};

pub(super) async fn heartbeat(broker: &Broker, request: &Request) -> Handled {
    let command = &request.command;
    let data = request.body()?;
    let heartbeat = request.authorize(Heartbeat {
        data: &data,
        encoded_bytes: command.body.len(),
        language: command.language.0,
        version: command.version,
    })?;
    if broker.services.auth.is_on()
        && let Some(channel) = &request.context.channel
    {
        channel.keep_while(&request.caller, &Vec::from_iter(heartbeat.permissions()));
    }
    let forward = |deadline| {
        let answer =
            forwarding::to_leader(&broker.node, &request.caller, (command, None), deadline);
        answer.map(|answer| answer.is_ok()).boxed()
    };
    broker
        .services
        .clients
        .heartbeat(heartbeat, &request.context, forward)
        .await?;
    // Without V2, clients send their subscriptions in every heartbeat.
    Ok(success(request)
        .with_ext("IS_SUPPORT_HEART_BEAT_V2", false)
        .with_ext("IS_SUB_CHANGE", true))
}

pub(super) fn unregister(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(UnregisterClient {
        client_id: fields.text("clientID"),
        producer_group: fields.get("producerGroup"),
        consumer_group: fields.get("consumerGroup"),
    })?;
    if let Some(group) = asked.consumer_group {
        broker.services.pop.end_waits(group, request.caller.address);
    }
    broker.services.clients.unregister(asked, &request.context);
    Ok(success(request))
}

pub(super) async fn consumer_list(broker: &Broker, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("consumerGroup")?;
    let asked = request.authorize(ListConsumers { group })?;
    let consumer_id_list = match request.command.ext_fields.get("allProtocols") {
        // Not part of RocketMQ's protocol. Consumers divide the queues by the plain list, so that has none of gRPC.
        Some("true") => member_ids(broker, asked).await,
        _ => broker.services.clients.list_consumers(asked).await,
    };
    if consumer_id_list.is_empty() {
        let remark = format!("no consumer for this group, {group}");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    Ok(success(request).with_body(body::encode(&ConsumerListByGroup { consumer_id_list })))
}

pub(super) fn check_config(broker: &Broker, request: &Request) -> Handled {
    let has_body = !request.command.body.is_empty();
    let config: Option<CheckClientConfig> = has_body.then(|| request.body()).transpose()?;
    let subscription = config.as_ref().map(|config| &config.subscription_data);
    let asked = request.authorize(CheckSubscription { subscription })?;
    broker.services.clients.check_subscription(asked)?;
    Ok(success(request))
}

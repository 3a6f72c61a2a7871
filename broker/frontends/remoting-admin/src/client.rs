//! The connected clients, for tools: 203, 204 and 328 (connections), 307 and 309 (relayed to a client), 223 (asked of
//! all clients of a group).

use std::collections::BTreeSet;

use raftmq_groups::clients::{
    ConsumeDirectly, DescribeConsumers, DescribeProducers, GetPositions, GetRunningInfo,
    ListProducers, session::Client,
};
use raftmq_node::access::{Authorized, Caller};
use raftmq_peers::{broker::Broker, peer::clients::at_other_members, relay};
use raftmq_remoting::{
    LanguageCode, RemotingCommand, ResponseCode,
    body::{
        self, ConnectionInfo, ConsumerConnection, ConsumerStatusBody, ProducerConnection,
        ProducerInfo, ProducerTableInfo,
    },
    message_id,
};

use super::{Handled, Refusal, Request, success};

/// Returns the members of a consumer group.
pub(super) async fn consumer_connections(broker: &Broker, request: &Request) -> Handled {
    let name = request.command.ext_fields.required_str("consumerGroup")?;
    let mut found = connected_here(
        broker,
        request.authorize(DescribeConsumers { group: name })?,
    );
    for mut other in at_other_members(broker, name).await {
        let Some(all) = &mut found else {
            found = Some(other);
            continue;
        };
        // Most consumers are connected to every member.
        let known = BTreeSet::from_iter(all.connection_set.iter().map(|one| &one.client_id));
        other
            .connection_set
            .retain(|one| !known.contains(&one.client_id));
        all.connection_set.append(&mut other.connection_set);
    }
    let Some(answer) = found else {
        let remark = format!("the consumer group[{name}] not online");
        return Err(Refusal::new(ResponseCode::CONSUMER_NOT_ONLINE, remark));
    };
    Ok(success(request).with_body(body::encode(&answer)))
}

/// Tells another member which consumers of a group are connected here.
pub(super) fn answer_member(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<RemotingCommand> {
    let group = command.ext_fields.text("consumerGroup");
    let found = connected_here(broker, member.authorize(DescribeConsumers { group }).ok()?)?;
    Some(
        RemotingCommand::response_to(command, ResponseCode::SUCCESS)
            .with_body(body::encode(&found)),
    )
}

fn connected_here(
    broker: &Broker,
    asked: Authorized<'_, DescribeConsumers<'_>>,
) -> Option<ConsumerConnection> {
    let group = broker.services.clients.describe_consumers(asked)?;
    Some(ConsumerConnection {
        connection_set: group.clients.values().map(connection_info).collect(),
        consume_from_where: group.consume_from_where,
        consume_type: group.consume_type,
        message_model: group.message_model,
        subscription_table: group.subscriptions,
    })
}

/// Returns the members of a producer group.
pub(super) fn producer_connections(broker: &Broker, request: &Request) -> Handled {
    let name = request.command.ext_fields.required_str("producerGroup")?;
    let asked = request.authorize(DescribeProducers { group: name })?;
    let clients = broker.services.clients.describe_producers(asked);
    if clients.is_empty() {
        let remark = format!("the producer group[{name}] not exist");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    let connection_set = clients.iter().map(connection_info).collect();
    Ok(success(request).with_body(body::encode(&ProducerConnection { connection_set })))
}

/// Returns the members of all producer groups.
pub(super) fn all_producers(broker: &Broker, request: &Request) -> Handled {
    let info = |client: Client| ProducerInfo {
        language: language(&client).to_owned(),
        last_update_timestamp: client.last_update_ms,
        // Java's format for an address without a host name.
        remote_ip: format!("/{}", client.connection.address()),
        version: client.version,
        grpc_version: client.connection.grpc_version().map(str::to_owned),
        client_id: client.client_id,
    };
    let asked = request.authorize(ListProducers)?;
    let groups = broker.services.clients.list_producers(asked).into_iter();
    let data = groups
        .map(|(group, clients)| (group, clients.into_iter().map(info).collect()))
        .collect();
    Ok(success(request).with_body(body::encode(&ProducerTableInfo { data })))
}

fn connection_info(client: &Client) -> ConnectionInfo {
    ConnectionInfo {
        client_addr: client.connection.address().to_string(),
        client_id: client.client_id.clone(),
        language: language(client).to_owned(),
        version: client.version,
        grpc_version: client.connection.grpc_version().map(str::to_owned),
    }
}

fn language(client: &Client) -> &'static str {
    LanguageCode(client.language).name()
}

pub(super) async fn running_info(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(GetRunningInfo {
        group: fields.required_str("consumerGroup")?,
        client_id: fields.text("clientId"),
        attributes: relay::attributes(fields),
        body: request.command.body.clone(),
    })?;
    let report = broker.services.clients.running_info(asked).await?;
    Ok(relay::encode_report(&request.command, report))
}

pub(super) async fn consumer_status(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let asked = request.authorize(GetPositions {
        group: fields.required_str("group")?,
        topic: fields.required_str("topic")?,
        // Contains a client id, despite its name.
        client_id: Some(fields.text("clientAddr").trim()).filter(|id| !id.is_empty()),
    })?;
    let answer = ConsumerStatusBody {
        consumer_table: broker.services.clients.positions(asked).await?,
        ..ConsumerStatusBody::default()
    };
    Ok(success(request).with_body(answer.encode()))
}

pub(super) async fn consume_directly(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let id = fields.required_str("msgId")?;
    let (_, physical_offset) = message_id::decode(id)
        .map_err(|error| Refusal::new(ResponseCode::SYSTEM_ERROR, format!("{id}: {error}")))?;
    let asked = request.authorize(ConsumeDirectly {
        group: fields.required_str("consumerGroup")?,
        client_id: fields.text("clientId"),
        physical_offset,
        attributes: relay::attributes(fields),
    })?;
    let report = broker.services.clients.consume_directly(asked).await?;
    Ok(relay::encode_report(&request.command, report))
}

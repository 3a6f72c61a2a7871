//! The connected clients, for tools: 203, 204 and 328 (connections), 307 and 309 (relayed to a client), 223 (asked of
//! all clients of a group).

use raftmq_remoting::{
    LanguageCode, ResponseCode,
    body::{
        self, ConnectionInfo, ConsumerConnection, ConsumerStatusBody, ProducerConnection,
        ProducerInfo, ProducerTableInfo,
    },
    message_id,
};
use raftmq_service::clients::{
    ConsumeDirectly, DescribeConsumers, DescribeProducers, GetPositions, GetRunningInfo,
    ListProducers, session::Client,
};
use raftmq_shared::{broker::Broker, relay};

use super::{Handled, Refusal, Request, success};

/// Returns the members of a consumer group.
pub(super) fn consumer_connections(broker: &Broker, request: &Request) -> Handled {
    let name = request.command.ext_fields.required_str("consumerGroup")?;
    let asked = request.authorize(DescribeConsumers { group: name })?;
    let Some(group) = broker.services.clients.describe_consumers(asked) else {
        let remark = format!("the consumer group[{name}] not online");
        return Err(Refusal::new(ResponseCode::CONSUMER_NOT_ONLINE, remark));
    };
    let answer = ConsumerConnection {
        connection_set: group.clients.values().map(connection_info).collect(),
        consume_from_where: group.consume_from_where,
        consume_type: group.consume_type,
        message_model: group.message_model,
        subscription_table: group.subscriptions,
    };
    Ok(success(request).with_body(body::encode(&answer)))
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

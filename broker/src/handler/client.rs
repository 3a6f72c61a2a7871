//! Clients and groups: 34 HEART_BEAT, 35 UNREGISTER_CLIENT, 38 GET_CONSUMER_LIST_BY_GROUP,
//! 46 CHECK_CLIENT_CONFIG, 203, 204 and 328 (connections), 307 and 309 (relayed to a client), 223
//! (asked of all clients of a group), and 40 NOTIFY_CONSUMER_IDS_CHANGED towards clients.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_remoting::{
    LanguageCode, RemotingCommand, ResponseCode,
    body::{
        self, CheckClientConfig, ConnectionInfo, ConsumerConnection, ConsumerData,
        ConsumerListByGroup, ConsumerStatusBody, HeartbeatData, ProducerConnection, ProducerInfo,
        ProducerTableInfo, SubscriptionGroupConfig, TopicConfig,
    },
    code::version,
    message_id, name,
};
use raftmq_service::{
    channel::Inspection,
    clients::session::{self, Client},
};
use raftmq_state::{Command, limits::NAME_BYTES_MAX};
use tokio::time::Instant;

use super::{
    Handled, Refusal, Request,
    message::find_old,
    propose, success,
    topic::{await_routes, unit_flag},
};
use crate::{
    broker::Broker,
    budget::{Holder, NoRoom},
    relay,
};

/// Timeout for the responses of other members.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a client's response to 307 and 309. Source: RocketMQ's `callClient`, 10 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for each client's response to 221. Source: RocketMQ's `getConsumeStatus`, 5 s.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica waits for the leader to create the groups of a heartbeat.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn find_or_create_group(
    broker: &Broker,
    group: &str,
) -> Result<Arc<SubscriptionGroupConfig>, Refusal> {
    Ok(raftmq_service::catalog::find_or_create_group(&broker.node, group).await?)
}

/// Registers the client and its groups.
pub(super) async fn heartbeat(broker: &Arc<Broker>, request: &Request) -> Handled {
    let data: HeartbeatData = request.body()?;
    session::check_names(&data)
        .map_err(|remark| Refusal::new(ResponseCode::INVALID_PARAMETER, remark))?;
    // A heartbeat forwarded by a replica only creates groups: the replica keeps the session.
    let Some(connection) = &request.context.channel else {
        create_groups(broker, request, &data).await;
        return Ok(heard(request));
    };
    let bytes = session::bytes_of(&data, request.command.body.len());
    let memory = connection.account().wait_to_take(Holder::Sessions, bytes);
    let memory = memory.await.inspect_err(|reason| {
        if *reason == NoRoom::Busy {
            broker.metrics.limit_reached("memory_budget");
        }
    })?;
    create_groups(broker, request, &data).await;
    let client = Client {
        client_id: data.client_id.clone(),
        connection: Arc::clone(connection),
        language: request.command.language.0,
        version: request.command.version,
        last_update_ms: broker.node.clock.now_ms(),
        seen: Instant::now(),
        memory: Arc::new(memory),
    };
    broker
        .clients
        .notify_changed(broker.sessions.heartbeat(&data, &client));
    if connection.is_closed() {
        // The connection closed meanwhile, and its sessions may have been dropped before this one was added.
        broker.clients.channel_closed(connection.id());
    }
    Ok(heard(request))
}

/// Builds the response to a heartbeat. Without V2, clients send their subscriptions in every heartbeat.
fn heard(request: &Request) -> RemotingCommand {
    success(request)
        .with_ext("IS_SUPPORT_HEART_BEAT_V2", false)
        .with_ext("IS_SUB_CHANGE", true)
}

/// Creates the groups of a heartbeat and their retry topics, which clients look up right after it.
async fn create_groups(broker: &Broker, request: &Request, data: &HeartbeatData) {
    let missing: Vec<&ConsumerData> = {
        let state = broker.machine.state();
        let is_missing = |consumer: &&ConsumerData| {
            let group = &consumer.group_name;
            state.group(group).is_none() || state.topic(&name::retry_topic(group)).is_none()
        };
        data.consumer_data_set.iter().filter(is_missing).collect()
    };
    if missing.is_empty() || broker.has_lost_master() {
        return;
    }
    if !broker.is_serving() && request.context.channel.is_some() {
        let consensus = broker.consensus();
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let forwarded = consensus.forward(request.caller.address, &request.command, deadline);
        if forwarded.await.is_err() {
            tracing::debug!(peer = %request.caller.address, "no leader to create groups; the next heartbeat tries again");
        }
        return;
    }
    for consumer in missing {
        let group = consumer.group_name.as_str();
        if let Err(refusal) = create_group(broker, group, consumer.unit_mode).await {
            tracing::debug!(
                group,
                remark = refusal.remark,
                "failed to create the consumer group of a heartbeat"
            );
        }
    }
    await_routes(broker).await;
}

pub(super) async fn create_group(
    broker: &Broker,
    group: &str,
    unit_mode: bool,
) -> Result<(), Refusal> {
    Ok(raftmq_service::catalog::create_group(&broker.node, group, unit_mode).await?)
}

/// Removes a client from its groups.
pub(super) fn unregister(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let client_id = fields.text("clientID");
    let (producers, consumers) = (fields.get("producerGroup"), fields.get("consumerGroup"));
    // For a forwarded request the session is at the replica.
    if let Some(connection) = &request.context.channel {
        let sessions = &broker.sessions;
        let changed = sessions.unregister(client_id, connection.id(), producers, consumers);
        broker.clients.notify_changed(changed);
    }
    Ok(success(request))
}

/// Returns the client ids of a group, among which consumers divide the queues.
pub(super) async fn consumer_list(broker: &Broker, request: &Request) -> Handled {
    let group = request.command.ext_fields.required_str("consumerGroup")?;
    let consumer_id_list = consumers_of(broker, group).await;
    if consumer_id_list.is_empty() {
        let remark = format!("no consumer for this group, {group}");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    Ok(success(request).with_body(body::encode(&ConsumerListByGroup { consumer_id_list })))
}

/// Returns the client ids of a group, sorted. Every broker must return the same ones: a consumer
/// missing from the list loses its queues to others, or consumes them at the same time as they do.
pub(super) async fn consumers_of(broker: &Broker, group: &str) -> Vec<String> {
    broker.clients.consumers_of(group).await
}

/// Sends a request to all other members of the Raft group and returns their responses. Members that
/// are unreachable or run an older release are left out.
pub(super) async fn ask_members(
    broker: &Broker,
    command: &RemotingCommand,
) -> Vec<RemotingCommand> {
    let deadline = Instant::now() + MEMBERS_TIMEOUT;
    let ask = |member| {
        let request = (broker.node.store_host, command);
        broker.consensus().ask_member(member, request, deadline)
    };
    let answers = join_all(broker.node.other_members().into_iter().map(ask)).await;
    let answers = answers.into_iter();
    answers.filter_map(|answer| answer.ok().flatten()).collect()
}

/// Validates a subscription before its consumer starts.
pub(super) fn check_config(broker: &Broker, request: &Request) -> Handled {
    if !request.command.body.is_empty() {
        let config: CheckClientConfig = request.body()?;
        broker.filters.check(&config.subscription_data)?;
    }
    Ok(success(request))
}

/// Returns the members of a consumer group.
pub(super) fn consumer_connections(broker: &Broker, request: &Request) -> Handled {
    let name = request.command.ext_fields.required_str("consumerGroup")?;
    let Some(group) = broker.sessions.consumer_group(name) else {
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
    let clients = broker.sessions.producers(name);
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
        client_id: client.client_id,
    };
    let groups = broker.sessions.all_producers().into_iter();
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
    }
}

fn language(client: &Client) -> &'static str {
    LanguageCode(client.language).name()
}

/// Relays a request for a consumer's running info.
pub(super) async fn running_info(broker: &Arc<Broker>, request: &Request) -> Handled {
    let command = Inspection::RunningInfo {
        attributes: &relay::attributes(&request.command.ext_fields),
        body: request.command.body.clone(),
    };
    call_consumer(broker, request, command).await
}

/// 223: the offsets in a topic at which the members of a group continue, as reported by the clients.
pub(super) async fn consumer_status(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let (group, topic) = (fields.required_str("group")?, fields.required_str("topic")?);
    let failed = |remark: String| Refusal::new(ResponseCode::SYSTEM_ERROR, remark);
    let members = broker.sessions.consumer_group(group).ok_or_else(|| {
        failed(format!(
            "No Any Consumer online in the consumer group: [{group}]"
        ))
    })?;
    // Contains a client id, despite its name.
    let only = fields.text("clientAddr").trim();
    let mut clients: Vec<Client> = members.clients.into_values().collect();
    clients.retain(|client| only.is_empty() || client.client_id == only);
    let is_old = |client: &&Client| client.version < version::V3_0_7_SNAPSHOT;
    if let Some(old) = clients.iter().find(is_old) {
        return Err(failed(format!(
            "the client does not support this feature. version={}",
            old.version
        )));
    }
    let ask = |client: Client| async move {
        let told = client
            .connection
            .positions(group, topic, STATUS_TIMEOUT)
            .await?;
        Some((client.client_id, told))
    };
    let answers = join_all(clients.into_iter().map(ask)).await;
    let answer = ConsumerStatusBody {
        // Clients that do not respond are left out.
        consumer_table: answers.into_iter().flatten().collect(),
        ..ConsumerStatusBody::default()
    };
    Ok(success(request).with_body(answer.encode()))
}

/// Has a consumer consume one message, identified by its offset id, and returns the result.
pub(super) async fn consume_directly(broker: &Arc<Broker>, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let id = fields.required_str("msgId")?;
    let failed = |remark: String| Refusal::new(ResponseCode::SYSTEM_ERROR, remark);
    let (_, offset) = message_id::decode(id).map_err(|error| failed(format!("{id}: {error}")))?;
    let offset = i64::try_from(offset).unwrap_or(i64::MAX);
    let message = find_old(broker, offset)
        .await?
        .ok_or_else(|| failed(format!("can not find message by the offset, {offset}")))?;
    let broker_name = broker.config().broker_name.clone();
    let command = Inspection::ConsumeDirectly {
        attributes: &relay::attributes(fields),
        broker_name: &broker_name,
        message,
    };
    call_consumer(broker, request, command).await
}

/// Relays `command` to the client that `request` names, and returns the client's response.
async fn call_consumer(broker: &Broker, request: &Request, command: Inspection<'_>) -> Handled {
    let fields = &request.command.ext_fields;
    let group = fields.required_str("consumerGroup")?;
    let client_id = fields.get("clientId").unwrap_or_default();
    let Some(client) = broker.sessions.consumer(group, client_id) else {
        let remark = format!("The Consumer <{group}> <{client_id}> not online");
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    };
    if client.version < version::V3_1_8_SNAPSHOT {
        let remark = format!(
            "The Consumer <{client_id}> Version <{}> too low to finish, please upgrade it to \
             V3_1_8_SNAPSHOT",
            client.version
        );
        return Err(Refusal::new(ResponseCode::SYSTEM_ERROR, remark));
    }
    let Some(answer) = client.connection.inspect(command, CALL_TIMEOUT).await else {
        let remark = format!("consumer <{group}> <{client_id}> Timeout: {CALL_TIMEOUT:?}");
        return Err(Refusal::new(ResponseCode::CONSUME_MSG_TIMEOUT, remark));
    };
    Ok(relay::encode_report(&request.command, answer))
}

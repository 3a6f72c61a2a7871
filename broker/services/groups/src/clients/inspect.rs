//! What administrators ask about connected clients, and of them.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    channel::{Attributes, Inspection, QueueOffsets, Report},
    error::{Cause, Error},
    lookup,
};
use raftmq_remoting::{code::version, message::MessageRecord};

use super::{
    ClientService,
    session::{Client, ConsumerGroup},
};

/// Timeout for a consumer's report. Source: RocketMQ's `callClient`, 10 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for each consumer's positions. Source: RocketMQ's `getConsumeStatus`, 5 s.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes the members of a consumer group that are connected here.
#[derive(Debug)]
pub struct DescribeConsumers<'a> {
    pub group: &'a str,
}

impl Operation for DescribeConsumers<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Get, self.group)]
    }
}

/// Describes the members of a producer group that are connected here.
#[derive(Debug)]
pub struct DescribeProducers<'a> {
    pub group: &'a str,
}

impl Operation for DescribeProducers<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// Lists all producers that are connected here.
#[derive(Debug)]
pub struct ListProducers;

impl Operation for ListProducers {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get).or(&[Action::List])]
    }
}

/// Asks a consumer to describe itself.
#[derive(Debug)]
pub struct GetRunningInfo<'a> {
    pub group: &'a str,
    pub client_id: &'a str,
    /// Passed on to the consumer.
    pub attributes: Attributes,
    pub body: Bytes,
}

impl Operation for GetRunningInfo<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Get, self.group)]
    }
}

/// Has a consumer consume one message now.
#[derive(Debug)]
pub struct ConsumeDirectly<'a> {
    pub group: &'a str,
    pub client_id: &'a str,
    pub physical_offset: u64,
    /// Passed on to the consumer.
    pub attributes: Attributes,
}

impl Operation for ConsumeDirectly<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Subscribe, self.group)]
    }
}

/// Asks the members of a group at which offsets of a topic they continue.
#[derive(Debug)]
pub struct GetPositions<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// Asks only this member.
    pub client_id: Option<&'a str>,
}

impl Operation for GetPositions<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [
            Permission::group(Action::Get, self.group),
            Permission::topic(Action::Get, self.topic),
        ]
    }
}

impl ClientService {
    pub fn describe_consumers(
        &self,
        request: Authorized<'_, DescribeConsumers<'_>>,
    ) -> Option<ConsumerGroup> {
        self.sessions.listed_group(request.group)
    }

    pub fn describe_producers(
        &self,
        request: Authorized<'_, DescribeProducers<'_>>,
    ) -> Vec<Client> {
        self.sessions.producers(request.group)
    }

    /// Returns the producers by group.
    pub fn list_producers(
        &self,
        _: Authorized<'_, ListProducers>,
    ) -> BTreeMap<String, Vec<Client>> {
        self.sessions.all_producers()
    }

    pub async fn running_info(
        &self,
        request: Authorized<'_, GetRunningInfo<'_>>,
    ) -> Result<Report, Error> {
        let inspection = Inspection::RunningInfo {
            attributes: &request.attributes,
            body: request.body.clone(),
        };
        self.inspect(request.group, request.client_id, inspection)
            .await
    }

    pub async fn consume_directly(
        &self,
        request: Authorized<'_, ConsumeDirectly<'_>>,
    ) -> Result<Report, Error> {
        let offset = i64::try_from(request.physical_offset).unwrap_or(i64::MAX);
        let missing = || {
            let text = format!("can not find message by the offset, {offset}");
            Error::new(Cause::MessageNotFound, text)
        };
        let message = lookup::find_old(&self.node, offset)
            .await?
            .ok_or_else(missing)?;
        let record = MessageRecord::decode(&message).map_err(|_| missing())?;
        let topic = lookup::guarding_topic(&record.topic, |name| record.properties.get(name));
        request
            .caller()
            .require(Permission::topic(Action::Subscribe, &topic))?;
        let broker_name = self.node.config().broker_name.clone();
        let inspection = Inspection::ConsumeDirectly {
            attributes: &request.attributes,
            broker_name: &broker_name,
            message,
        };
        self.inspect(request.group, request.client_id, inspection)
            .await
    }

    /// Returns the positions by client id. Clients that do not answer are left out.
    pub async fn positions(
        &self,
        request: Authorized<'_, GetPositions<'_>>,
    ) -> Result<BTreeMap<String, QueueOffsets>, Error> {
        let GetPositions {
            group,
            topic,
            client_id,
        } = request.into_inner();
        let Some(members) = self.sessions.consumer_group(group) else {
            let text = format!("No Any Consumer online in the consumer group: [{group}]");
            return Err(Error::new(Cause::ClientNotFound, text));
        };
        let mut clients: Vec<Client> = members.clients.into_values().collect();
        clients.retain(|client| client_id.is_none_or(|only| client.client_id == only));
        let is_old = |client: &&Client| client.version < version::V3_0_7_SNAPSHOT;
        if let Some(Client { version, .. }) = clients.iter().find(is_old) {
            let text = format!("the client does not support this feature. version={version}");
            return Err(Error::new(Cause::ClientTooOld, text));
        }
        let ask = |client: Client| async move {
            let told = client.connection.positions(group, topic, STATUS_TIMEOUT);
            Some((client.client_id, told.await?))
        };
        let answers = join_all(clients.into_iter().map(ask)).await;
        Ok(answers.into_iter().flatten().collect())
    }

    async fn inspect(
        &self,
        group: &str,
        client_id: &str,
        inspection: Inspection<'_>,
    ) -> Result<Report, Error> {
        let Some(client) = self.sessions.consumer(group, client_id) else {
            let text = format!("The Consumer <{group}> <{client_id}> not online");
            return Err(Error::new(Cause::ClientNotFound, text));
        };
        if client.version < version::V3_1_8_SNAPSHOT {
            let text = format!(
                "The Consumer <{client_id}> Version <{}> too low to finish, please upgrade it to V3_1_8_SNAPSHOT",
                client.version
            );
            return Err(Error::new(Cause::ClientTooOld, text));
        }
        let report = client.connection.inspect(inspection, CALL_TIMEOUT).await;
        report.ok_or_else(|| {
            let text = format!("consumer <{group}> <{client_id}> Timeout: {CALL_TIMEOUT:?}");
            Error::new(Cause::ClientTimeout, text)
        })
    }
}

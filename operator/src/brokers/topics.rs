//! Reads and changes topics and subscription groups at the leader of each Raft group, over one connection per leader
//! that all resources share.

use std::{
    collections::HashMap,
    future::Future,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use parking_lot::Mutex;
use raftmq_api::admin::{self, admin_client::AdminClient};
pub(crate) use raftmq_api::admin::{ExponentialRetryPolicy, GroupRetryPolicy};
pub use raftmq_api::admin::{SubscriptionGroupConfig, TopicConfig};
use tonic::{Response, Status};

use super::{
    BrokerError, Keyring, Transport,
    transport::{admin_client, transport},
};
use crate::names::{GroupId, PORT_HTTP};

/// Longest wait for the answer of a leader. A change may wait 2.8 s for a new leader and half a second for name
/// servers. The status stream detects a hanging leader earlier.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The connections to leaders, by Raft group. The lock is held for map operations only.
#[derive(Debug, Default)]
pub(crate) struct Leaders {
    open: Mutex<HashMap<GroupId, Leader>>,
    keyring: Keyring,
}

impl Leaders {
    /// Connects with the keys of `keyring`.
    #[must_use]
    pub(crate) fn new(keyring: Keyring) -> Self {
        Self {
            open: Mutex::default(),
            keyring,
        }
    }

    /// Returns the connection to the leader of a group, which is at `ip`. The first call opens it, and so does the
    /// first call after it broke.
    ///
    /// # Errors
    /// Fails when the address makes no valid endpoint.
    pub(crate) fn at(&self, group: &GroupId, ip: IpAddr) -> Result<Leader, BrokerError> {
        let address = SocketAddr::new(ip, PORT_HTTP);
        let mut leaders = self.open.lock();
        if let Some(leader) = leaders
            .get(group)
            .filter(|leader| leader.address == address)
        {
            return Ok(leader.clone());
        }
        let transport = transport(self.keyring.target(group, ip), ANSWER_TIMEOUT)?;
        let leader = Leader {
            address,
            client: admin_client(transport.clone()),
            transport,
        };
        leaders.insert(group.clone(), leader.clone());
        Ok(leader)
    }

    /// Closes the connections to a deleted cluster.
    pub(crate) fn forget(&self, namespace: &str, cluster: &str) {
        let mut leaders = self.open.lock();
        leaders.retain(|group, _| group.namespace != namespace || group.cluster != cluster);
    }
}

/// The leader of a Raft group. Clones share its connection.
#[derive(Debug, Clone)]
pub(crate) struct Leader {
    address: SocketAddr,
    pub(super) client: AdminClient<Transport>,
    pub(super) transport: Transport,
}

impl Leader {
    /// Returns the configuration of a topic, if it exists, with what the catalog says of it.
    pub(crate) async fn topic(
        &self,
        topic: &str,
        with_stopped_groups: bool,
    ) -> Result<admin::GetTopicResponse, BrokerError> {
        let request = admin::GetTopicRequest {
            topic: topic.to_owned(),
            with_stopped_groups,
        };
        self.answer(self.client.clone().get_topic(request)).await
    }

    /// Creates a topic, or changes the fields set in `config`. A cluster's catalog brings that to all its broker names.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses.
    pub(crate) async fn put_topic(
        &self,
        topic: &str,
        config: TopicConfig,
    ) -> Result<(), BrokerError> {
        let request = admin::PutTopicRequest {
            topic: topic.to_owned(),
            config: Some(config),
            whole_cluster: true,
        };
        let put = self.answer(self.client.clone().put_topic(request)).await;
        put.map(drop)
    }

    /// Deletes a topic and its messages.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses.
    pub(crate) async fn delete_topic(&self, topic: &str) -> Result<(), BrokerError> {
        let request = admin::DeleteTopicRequest {
            topic: topic.to_owned(),
        };
        let deleted = self.answer(self.client.clone().delete_topic(request)).await;
        deleted.map(drop)
    }

    /// Returns the configuration of a subscription group; `None` if it does not exist.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses.
    pub(crate) async fn group(
        &self,
        group: &str,
    ) -> Result<Option<SubscriptionGroupConfig>, BrokerError> {
        let request = admin::GetSubscriptionGroupRequest {
            group: group.to_owned(),
        };
        let mut client = self.client.clone();
        let answer = self.answer(client.get_subscription_group(request)).await?;
        Ok(answer.config)
    }

    /// Creates a subscription group, or changes the fields set in `config`.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses.
    pub(crate) async fn put_group(
        &self,
        group: &str,
        config: SubscriptionGroupConfig,
    ) -> Result<(), BrokerError> {
        let request = admin::PutSubscriptionGroupRequest {
            group: group.to_owned(),
            config: Some(config),
        };
        let mut client = self.client.clone();
        self.answer(client.put_subscription_group(request)).await?;
        Ok(())
    }

    /// Deletes a subscription group with its offsets, retry messages and dead letters.
    ///
    /// # Errors
    /// Fails when the broker cannot be reached or refuses.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), BrokerError> {
        let request = admin::DeleteSubscriptionGroupRequest {
            group: group.to_owned(),
        };
        let mut client = self.client.clone();
        let deleted = self.answer(client.delete_subscription_group(request)).await;
        deleted.map(drop)
    }

    pub(super) async fn answer<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, BrokerError> {
        let answer = call.await;
        answer
            .map(Response::into_inner)
            .map_err(|status| BrokerError::of_status(self.address, &status))
    }
}

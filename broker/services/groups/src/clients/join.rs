//! gRPC clients join their groups at the leader, and stay until their front end removes them. They pop, so they get no
//! share of the queues, and nobody has to rebalance.

use std::sync::Arc;

use raftmq_host::budget::{Holder, NoRoom};
use raftmq_node::{
    access::Authorized,
    autocreate,
    channel::{ClientChannel, Notification},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{HeartbeatData, SubscriptionGroupConfig},
    name,
};
use tokio::time::Instant;

use super::{
    ClientService, Heartbeat,
    session::{self, Client},
    subscriptions,
};
use crate::offsets::naming::{self, Choice};

impl ClientService {
    /// Returns the configuration of the client's consumer group, if it has one. Creates the group if that is allowed.
    pub async fn group_to_join(
        &self,
        request: &Authorized<'_, Heartbeat<'_>>,
    ) -> Result<Option<Arc<SubscriptionGroupConfig>>, Error> {
        session::check_names(request.data)
            .map_err(|text| Error::new(Cause::InvalidArgument, text))?;
        let Some(consumer) = request.data.consumer_data_set.first() else {
            return Ok(None);
        };
        let group = consumer.group_name.as_str();
        let config = autocreate::find_or_create_group(&self.node, group).await?;
        let mut changes = naming::of_heartbeat(&self.node, consumer, Choice::Lacking);
        changes.extend(subscriptions::of_canary(
            &self.node,
            &self.sessions,
            consumer,
        ));
        self.store(changes).await;
        let is_hidden = self
            .node
            .machine
            .state()
            .topic(&name::retry_topic(group))
            .is_none();
        // Only tools need this topic, so the consumer may start without it.
        if is_hidden
            && autocreate::create_group(&self.node, group, false)
                .await
                .is_ok()
        {
            self.registry.await_routes().await;
        }
        Ok(Some(config))
    }

    /// Adds the client of a channel to its groups, until [`Self::leave`].
    pub fn join(
        &self,
        request: &Authorized<'_, Heartbeat<'_>>,
        channel: Arc<dyn ClientChannel>,
    ) -> Result<(), Error> {
        let bytes = session::bytes_of(request.data, request.encoded_bytes);
        let memory = channel
            .account()
            .try_take(Holder::Sessions, bytes)
            .ok_or_else(|| {
                self.node.metrics.limit_reached("memory_budget");
                NoRoom::Busy
            })?;
        let client = Client {
            client_id: request.data.client_id.clone(),
            connection: channel,
            language: request.language,
            version: request.version,
            last_update_ms: self.node.clock.now_ms(),
            seen: Instant::now(),
            memory: Arc::new(memory),
        };
        self.sessions.heartbeat(request.data, &client);
        Ok(())
    }

    /// Undoes [`Self::join`] for the channel with this id.
    pub fn leave(&self, data: &HeartbeatData, channel: u64) {
        for producer in &data.producer_data_set {
            self.sessions
                .unregister(&data.client_id, channel, Some(&producer.group_name), None);
        }
        for consumer in &data.consumer_data_set {
            self.sessions
                .unregister(&data.client_id, channel, None, Some(&consumer.group_name));
        }
    }

    pub fn notify_consumer(&self, group: &str, client_id: &str, notification: Notification<'_>) {
        if let Some(client) = self.sessions.consumer(group, client_id) {
            client.connection.notify(notification);
        }
    }

    pub fn has_consumer(&self, group: &str, client_id: &str) -> bool {
        self.sessions.consumer(group, client_id).is_some()
    }
}

//! Clients join their groups with heartbeats, and leave them.

use std::{iter::once, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use raftmq_host::budget::{Holder, NoRoom};
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    autocreate,
    context::Context,
    error::{Cause, Error},
};
use raftmq_remoting::{
    LanguageCode,
    body::{ConsumerData, HeartbeatData, SubscriptionData},
    name,
};
use raftmq_state::{ClaimChange, Command};
use tokio::time::{Instant, sleep, timeout};

use super::{
    ClientService,
    session::{self, Client},
    subscriptions,
};
use crate::offsets::naming::{self, Choice};

/// How long a replica waits for the leader to create the groups of a heartbeat.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a heartbeat waits for its subscriptions to be stored. Its client has other brokers to tell.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same if they replace other filters, which outlasts an election, and the pause between attempts.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(2);
const REPLACE_PAUSE: Duration = Duration::from_millis(20);
/// Groups of a heartbeat that are created together, and so share log entries.
const GROUPS_AT_A_TIME: usize = 256;

/// Registers a client and its groups.
#[derive(Debug)]
pub struct Heartbeat<'a> {
    pub data: &'a HeartbeatData,
    /// Length of `data` as it was sent, by which its memory is estimated.
    pub encoded_bytes: usize,
    /// Language code and version ordinal of the client.
    pub language: u8,
    pub version: i32,
}

impl Operation for Heartbeat<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.data.consumer_data_set.iter().flat_map(|consumer| {
            let wanted = consumer.subscription_data_set.iter();
            let topics = wanted.map(|wanted| Permission::topic(Action::Subscribe, &wanted.topic));
            once(Permission::group(Action::Subscribe, &consumer.group_name)).chain(topics)
        })
    }
}

/// Removes a client from its groups.
#[derive(Debug)]
pub struct UnregisterClient<'a> {
    pub client_id: &'a str,
    pub producer_group: Option<&'a str>,
    pub consumer_group: Option<&'a str>,
}

impl Operation for UnregisterClient<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.consumer_group
            .filter(|group| !group.is_empty())
            .map(|group| Permission::group(Action::Subscribe, group))
    }
}

/// Validates a subscription before its consumer starts.
#[derive(Debug)]
pub struct CheckSubscription<'a> {
    pub subscription: Option<&'a SubscriptionData>,
}

impl Operation for CheckSubscription<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.subscription
            .map(|wanted| Permission::topic(Action::Subscribe, &wanted.topic))
    }
}

impl ClientService {
    /// Only the leader creates groups and stores subscriptions. If a replica needs that, `forward` sends the leader the
    /// same call, and returns whether it has answered by the given deadline.
    pub async fn heartbeat<'f>(
        &self,
        request: Authorized<'_, Heartbeat<'_>>,
        context: &Context,
        forward: impl Fn(Instant) -> BoxFuture<'f, bool> + Sync,
    ) -> Result<(), Error> {
        let data = request.data;
        session::check_names(data).map_err(|text| Error::new(Cause::InvalidArgument, text))?;
        // The replica that has forwarded a heartbeat keeps the session.
        let Some(channel) = &context.channel else {
            self.create_groups(&self.groups_to_create(data)).await;
            self.store(self.changes(data)).await;
            return Ok(());
        };
        let bytes = session::bytes_of(data, request.encoded_bytes);
        let memory = channel.account().wait_to_take(Holder::Sessions, bytes);
        let memory = memory.await.inspect_err(|reason| {
            if *reason == NoRoom::Busy {
                self.node.metrics.limit_reached("memory_budget");
            }
        })?;
        let missing = self.groups_to_create(data);
        if self.node.is_serving() {
            self.create_groups(&missing).await;
        } else if !missing.is_empty() && !forward(Instant::now() + LEADER_TIMEOUT).await {
            let peer = request.caller().address;
            tracing::debug!(%peer, "no leader to create groups; the next heartbeat tries again");
        }
        if request.language != LanguageCode::JAVA.0 {
            self.replace_filters(data, &forward).await?;
        }
        let client = Client {
            client_id: data.client_id.clone(),
            connection: Arc::clone(channel),
            language: request.language,
            version: request.version,
            last_update_ms: self.node.clock.now_ms(),
            seen: Instant::now(),
            memory: Arc::new(memory),
        };
        self.notify_changed(self.sessions.heartbeat(data, &client));
        self.wake_refiltered();
        if channel.is_closed() {
            // The channel closed meanwhile, and its sessions may have been dropped before this one was added.
            self.channel_closed(channel.id());
        }
        let changes = self.changes(data);
        if self.node.is_serving() {
            self.store(changes).await;
        } else if missing.is_empty() && !changes.is_empty() && !self.node.has_lost_master() {
            // If this fails, the next heartbeat tries again.
            forward(Instant::now() + STORE_TIMEOUT).await;
        }
        Ok(())
    }

    /// Returns the commands that bring the log up to date with a heartbeat: its filters, its starts, and which groups broadcast.
    fn changes(&self, data: &HeartbeatData) -> Vec<Command> {
        let mut changes = subscriptions::changes(&self.node, &self.sessions, data);
        for consumer in &data.consumer_data_set {
            changes.extend(naming::of_heartbeat(&self.node, consumer, Choice::Own));
            let group = &consumer.group_name;
            let is_on = consumer.message_model == "BROADCASTING"
                && !self.sessions.has_clustering_member(group);
            let state = self.node.machine.state();
            let may_be_stored = state.group(group).is_some();
            if may_be_stored && state.claims.is_broadcasting(group) != is_on {
                let group = group.clone();
                changes.push(Command::Claim(ClaimChange::Broadcast { group, is_on }));
            }
        }
        changes
    }

    /// A group that has offsets is owed its messages again when no member broadcasts any more: that may have been one
    /// member with a wrong setting.
    pub(super) async fn end_broadcasts(&self) {
        if !self.node.is_serving() {
            return;
        }
        let with_offsets: Vec<String> = {
            let state = self.node.machine.state();
            let has_offsets = |group: &&str| {
                let own = state.offsets.topics_of_group(group);
                own.chain(state.claims.adopted_topics(group))
                    .next()
                    .is_some()
            };
            let marked = state.claims.broadcasting();
            marked.filter(has_offsets).map(str::to_owned).collect()
        };
        let ended = with_offsets
            .into_iter()
            .filter(|group| !self.sessions.is_broadcasting(group));
        let end = |group| {
            Command::Claim(ClaimChange::Broadcast {
                group,
                is_on: false,
            })
        };
        self.store(ended.map(end).collect()).await;
    }

    /// Returns the filter of a group's members that pull.
    pub fn subscription(&self, group: &str, topic: &str) -> Option<SubscriptionData> {
        self.sessions.subscription(group, topic)
    }

    /// Returns once this node's state has no other filters than those of the heartbeat.
    async fn replace_filters<'f>(
        &self,
        data: &HeartbeatData,
        forward: &(impl Fn(Instant) -> BoxFuture<'f, bool> + Sync),
    ) -> Result<(), Error> {
        let (node, sessions) = (&self.node, &self.sessions);
        let deadline = Instant::now() + REPLACE_TIMEOUT;
        while subscriptions::contradicts(node, sessions, data) {
            if Instant::now() >= deadline {
                let text =
                    "the group's filter has changed, and no leader has stored the new one yet";
                return Err(Error::new(Cause::SubscriptionOutdated, text));
            }
            if node.is_serving() {
                self.store(subscriptions::changes(node, sessions, data))
                    .await;
            } else {
                forward(deadline).await;
            }
            sleep(REPLACE_PAUSE).await;
        }
        Ok(())
    }

    pub(super) async fn forget_departed_filters(&self) {
        if self.node.is_serving() && self.sessions.has_unsettled_filters() {
            self.store(subscriptions::changes_after_leaving(
                &self.node,
                &self.sessions,
            ))
            .await;
        }
    }

    pub(super) async fn store(&self, changes: Vec<Command>) {
        let stored = self.node.propose_all(changes);
        if let Ok(Err(error)) = timeout(STORE_TIMEOUT, stored).await {
            tracing::debug!(%error, "failed to store a subscription; the next heartbeat tries again");
        }
    }

    pub fn unregister(&self, request: Authorized<'_, UnregisterClient<'_>>, context: &Context) {
        // For a forwarded request the session is at the replica.
        if let Some(channel) = &context.channel {
            self.notify_changed(self.sessions.unregister(
                request.client_id,
                channel.id(),
                request.producer_group,
                request.consumer_group,
            ));
        }
    }

    pub fn check_subscription(
        &self,
        request: Authorized<'_, CheckSubscription<'_>>,
    ) -> Result<(), Error> {
        request
            .subscription
            .map_or(Ok(()), |subscription| self.filters.check(subscription))
    }

    /// Returns the consumers whose group or retry topic is missing; none while no master could create them.
    fn groups_to_create<'a>(&self, data: &'a HeartbeatData) -> Vec<&'a ConsumerData> {
        if self.node.has_lost_master() {
            return Vec::new();
        }
        let state = self.node.machine.state();
        let is_missing = |consumer: &&ConsumerData| {
            let group = &consumer.group_name;
            state.group(group).is_none() || state.topic(&name::retry_topic(group)).is_none()
        };
        data.consumer_data_set.iter().filter(is_missing).collect()
    }

    /// Creates groups and their retry topics, which clients look up right after their heartbeat.
    async fn create_groups(&self, missing: &[&ConsumerData]) {
        if missing.is_empty() {
            return;
        }
        for some in missing.chunks(GROUPS_AT_A_TIME) {
            join_all(some.iter().map(|consumer| self.create_group(consumer))).await;
        }
        self.registry.await_routes().await;
    }

    async fn create_group(&self, consumer: &ConsumerData) {
        let group = consumer.group_name.as_str();
        if let Err(error) = autocreate::create_group(&self.node, group, consumer.unit_mode).await {
            tracing::debug!(group, %error, "failed to create the consumer group of a heartbeat");
        }
    }
}

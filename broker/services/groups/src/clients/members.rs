//! Who belongs to a consumer group, on this node and on the others.

use std::{fmt::Debug, time::Duration};

use futures::future::BoxFuture;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    local::members::ask_each,
};
use tokio::time::Instant;

use super::{
    ClientService,
    elsewhere::{ListLocalFilters, LocalFilters},
    subscriptions,
    usage::FindUsedGroups,
};

/// Time after its start in which a node may not know all its clients, whose heartbeats come every 30 s. Unit: ms.
pub(super) const FIRST_HEARTBEATS_MS: u64 = 45_000;
/// Timeout for the answers of other members.
pub(super) const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);

/// What [`ClientService`] asks of other members.
pub trait ClientPeers: Debug + Send + Sync {
    /// Asks [`ListLocalConsumers`]. Returns `None` if the member is unreachable or runs an older release.
    fn consumers(
        &self,
        member: u64,
        group: &str,
        deadline: Instant,
    ) -> BoxFuture<'_, Option<Vec<String>>>;

    /// Returns `None` if the member is unreachable.
    fn filters<'a>(
        &'a self,
        member: u64,
        asked: &ListLocalFilters,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<LocalFilters>>;

    /// Returns `None` if the member is unreachable.
    fn used_groups<'a>(
        &'a self,
        member: u64,
        asked: &FindUsedGroups,
        deadline: Instant,
    ) -> BoxFuture<'a, Option<Vec<String>>>;
}

/// Lists the client ids of a group, among which consumers divide the queues.
#[derive(Debug)]
pub struct ListConsumers<'a> {
    pub group: &'a str,
}

impl Operation for ListConsumers<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Subscribe, self.group).or(&[Action::Get])]
    }
}

/// Another member asks which consumers of a group are connected here.
#[derive(Debug)]
pub struct ListLocalConsumers<'a> {
    pub group: &'a str,
}

impl Operation for ListLocalConsumers<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

impl ClientService {
    pub async fn list_consumers(&self, request: Authorized<'_, ListConsumers<'_>>) -> Vec<String> {
        self.consumers_of(request.group).await
    }

    pub fn list_local_consumers(
        &self,
        request: Authorized<'_, ListLocalConsumers<'_>>,
    ) -> Vec<String> {
        self.sessions.consumer_ids(request.group)
    }

    /// Whether the log knows the group as a subscriber of the topic, and this node has just started and not heard it yet.
    pub fn awaits_heartbeat(&self, group: &str, topic: &str) -> bool {
        self.node.uptime_ms() < FIRST_HEARTBEATS_MS
            && self.sessions.subscription(group, topic).is_none()
            && subscriptions::stored(&self.node.machine.state(), group, topic).is_some()
    }

    /// Whether consumers may be connected to other members and not to this one: it has just started, or clients reach the
    /// members through a shared address.
    pub fn may_know_only_some(&self) -> bool {
        let config = self.node.config();
        self.node.uptime_ms() < FIRST_HEARTBEATS_MS
            || config.addresses.leader_moves()
            || config.proxy.port().is_some()
    }

    /// Returns the client ids of a group, sorted. Every broker must return the same ones: a consumer
    /// missing from the list loses its queues to others, or consumes them at the same time as they do.
    pub async fn consumers_of(&self, group: &str) -> Vec<String> {
        let mut ids = self.sessions.consumer_ids(group);
        if self.may_know_only_some() {
            let deadline = Instant::now() + MEMBERS_TIMEOUT;
            let ask = |member| self.peers.consumers(member, group, deadline);
            // The consumers of a silent member count as gone, or their queues would stand still.
            let lists = ask_each(&self.node.other_members(), ask).await.heard;
            ids.extend(lists.into_iter().flat_map(|(_, ids)| ids));
            ids.sort_unstable();
            ids.dedup();
        }
        ids
    }
}

//! The interface of the HTTP port to the broker: status, health, topics and operations on the group.

use std::{collections::BTreeSet, future::pending, net::SocketAddr, sync::Arc, time::Duration};

use axum::extract::Request;
use futures::future::BoxFuture;
use raftmq_api::admin::{Security, User};
use raftmq_auth::Permission;
use raftmq_catalog::{cluster::CatalogSummary, metadata::LaneView};
use raftmq_config::Followed;
use raftmq_console::SignInError;
use raftmq_maintenance::{
    archive::{CreatedBackup, RestorePlan},
    membership::{DrainStatus, Promotion},
};
use raftmq_remoting::{
    RemotingCommand,
    body::{CatalogAnswer, CatalogRequest, LaneChange, SubscriptionGroupConfig, TopicConfig},
};
use raftmq_telemetry::{
    health::Vitals,
    metrics::{LogReading, NameReading},
    problem::Problem,
    status::{ArchiveStatus, Member, RaftStatus},
};
use thiserror::Error;
use tokio::sync::watch;

use super::change::MetadataChange;
use crate::sign_in::address_of;

/// Status, health and operations of this node's Raft group. Implemented by the broker.
///
/// Arguments are checked for form before they arrive here; whether they fit the group is for the
/// implementation to say.
pub trait AdminOps: Send + Sync {
    /// Returns the operations as the client at `address` may use them; `None` if all clients are treated alike.
    fn for_peer(&self, _address: SocketAddr) -> Option<Arc<dyn AdminOps>> {
        None
    }

    /// Like [`for_peer`](Self::for_peer), for the user that sends a request. The HTTP port asks for each request,
    /// except for probes and open metrics.
    fn authenticate(&self, request: &Request) -> Result<Option<Arc<dyn AdminOps>>, SignInError> {
        Ok(self.for_peer(address_of(request)?))
    }

    /// Whether requests without a user are refused.
    fn enforces_authentication(&self) -> bool {
        false
    }

    /// Returns the operations that serve `/metrics`, if that is exempt from authentication.
    fn for_open_metrics(&self) -> Option<Arc<dyn AdminOps>> {
        None
    }

    /// Fails if the caller lacks a permission. For calls of several steps, which must not be denied halfway.
    fn require(&self, _permission: Permission<'_>) -> Result<(), AdminError> {
        Ok(())
    }

    /// Waits until the caller may no longer read the status. Returns whether it is still a valid user.
    fn until_revoked(&self) -> BoxFuture<'_, bool> {
        Box::pin(pending())
    }

    /// Fails if the caller may not read the status and the metrics of this node.
    fn authorize_status(&self) -> Result<(), AdminError> {
        Ok(())
    }

    /// The newest status of this node. The sender stays alive as long as the node runs.
    fn status(&self) -> watch::Receiver<Arc<RaftStatus>>;

    /// Returns the current metrics of the log.
    fn log(&self) -> LogReading;

    /// Returns what is wrong at this node. Called for each message of a status stream.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }

    /// Returns how this node is, for the view of the cluster.
    fn vitals(&self) -> Vitals {
        Vitals::default()
    }

    /// Returns the current end of the log. Called for each message of a status stream.
    fn log_end(&self) -> LogEnd;

    /// Returns the start of the log. Unit: physical offset.
    fn log_start(&self) -> u64 {
        0
    }

    /// Returns the current metrics of topics and groups. May wait for the disk.
    fn names(&self) -> BoxFuture<'_, NameReading>;

    /// Whether metrics are also wanted under RocketMQ's names.
    fn exports_rocketmq_names(&self) -> bool {
        false
    }

    /// Returns those metrics in the Prometheus text format. Without them, only the lag has RocketMQ's name.
    fn rocketmq_metrics(&self) -> Option<BoxFuture<'_, String>> {
        None
    }

    /// Transfers the leadership to voter `to`, or to the voter with the most complete log. Completes when
    /// another voter leads.
    fn transfer_leader(&self, to: Option<u64>) -> BoxFuture<'_, Result<(), AdminError>>;

    /// Adds node `id`, reached at Raft address `address` (`host:port`), as a learner. Completes when the
    /// membership entry is committed. The node's data folder must have `incarnation`, unless that is empty.
    /// Idempotent.
    fn add_learner(
        &self,
        id: u64,
        address: String,
        incarnation: String,
    ) -> BoxFuture<'_, Result<(), AdminError>>;

    /// Forms the group of `members`, if this node belongs to none. Its data folder must have `incarnation`.
    /// Returns true if it already belonged to the group. Idempotent.
    fn form_group(
        &self,
        incarnation: String,
        members: Vec<Member>,
    ) -> BoxFuture<'_, Result<bool, AdminError>>;

    /// Makes exactly `voters` the voters of the group; other voters leave. All must be members already.
    /// Completes when the final membership entry is committed. Refused if the current voters are not
    /// `expected`, when given, or if no majority of the new ones responds, unless `force`.
    fn change_membership(
        &self,
        voters: BTreeSet<u64>,
        expected: Option<BTreeSet<u64>>,
        force: bool,
    ) -> BoxFuture<'_, Result<(), AdminError>>;

    /// Removes node `id`, which must not be a voter, from the group. Idempotent.
    fn remove_learner(&self, id: u64) -> BoxFuture<'_, Result<(), AdminError>>;

    /// Reports what promoting this node to master would involve, in master-slave mode.
    fn promotion(&self) -> BoxFuture<'_, Result<Promotion, AdminError>>;

    /// Promotes this node to master. `without_master`: also if the old master does not respond. Returns true
    /// if the node restarts for that, and leads a moment later. Idempotent.
    fn promote(&self, without_master: bool) -> BoxFuture<'_, Result<bool, AdminError>>;

    /// Returns the configuration of a topic, if it exists. Fails unless a quorum confirms that this node
    /// leads.
    fn topic(&self, topic: String) -> BoxFuture<'_, Result<Option<TopicConfig>, AdminError>>;

    /// Returns the configuration of a subscription group, like [`topic`](Self::topic).
    fn subscription_group(
        &self,
        group: String,
    ) -> BoxFuture<'_, Result<Option<SubscriptionGroupConfig>, AdminError>>;

    /// Like [`topic`](Self::topic), as the basis of a change. It takes the permission of that change.
    fn topic_to_change(
        &self,
        topic: String,
    ) -> BoxFuture<'_, Result<Option<TopicConfig>, AdminError>> {
        self.topic(topic)
    }

    /// Like [`topic_to_change`](Self::topic_to_change), for a subscription group.
    fn group_to_change(
        &self,
        group: String,
    ) -> BoxFuture<'_, Result<Option<SubscriptionGroupConfig>, AdminError>> {
        self.subscription_group(group)
    }

    /// Executes a request of RocketMQ's tools that changes topics or groups, if this node leads. If another
    /// node takes over meanwhile, that one executes it.
    fn carry_out(&self, request: RemotingCommand) -> BoxFuture<'_, Result<(), AdminError>>;

    /// Changes a topic or a group, on the terms of [`carry_out`](Self::carry_out), which it calls by default.
    fn change_metadata(&self, change: MetadataChange) -> BoxFuture<'_, Result<(), AdminError>> {
        self.carry_out(change.into_request())
    }

    /// Makes a request of the cluster's catalog. Returns `None` if there is none.
    fn ask_catalog(
        &self,
        _request: CatalogRequest,
    ) -> BoxFuture<'_, Result<Option<CatalogAnswer>, AdminError>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns what this node knows about the catalog, if it leads and has one. Called for each message of a status
    /// stream.
    fn catalog(&self) -> Option<CatalogSummary> {
        None
    }

    /// Returns what the catalog says that a topic is to be under this broker name.
    fn wanted_topic(&self, _topic: &str) -> Option<TopicConfig> {
        None
    }

    /// Returns how many queues of a topic must be readable for the consumer groups to get all that they are owed.
    fn read_queues_needed<'a>(
        &'a self,
        _topic: &'a str,
    ) -> BoxFuture<'a, Result<Option<u32>, AdminError>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns what a group has to do with lanes, like [`topic`](Self::topic).
    fn view_lane<'a>(&'a self, _group: &'a str) -> BoxFuture<'a, Result<LaneView, AdminError>> {
        Box::pin(async { Ok(LaneView::default()) })
    }

    /// Opens or closes a lane, if this node leads. Idempotent.
    fn change_lane(&self, _change: LaneChange) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async { Err(AdminError::Invalid("this node has no lanes".to_owned())) })
    }

    /// Gives up a broker name that no name server lists, if this node leads. Idempotent.
    fn forget_name<'a>(
        &'a self,
        _name: &'a str,
        _only_if_drained: bool,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(async { Err(AdminError::Invalid("this node has no catalog".to_owned())) })
    }

    /// Asks the name servers to forget a topic's route, unless another broker name has the topic.
    fn forget_route<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, ()>;

    /// Returns the progress of draining this broker name, or `None` if it is in service.
    fn drain(&self) -> Option<DrainStatus>;

    /// Takes this broker name out of service or, without a `notice`, back into service. The notice is the
    /// time for producers to learn of it. Completes when the change is committed. Idempotent.
    fn set_drain(&self, notice: Option<Duration>) -> BoxFuture<'_, Result<(), AdminError>>;

    /// Creates or replaces a user, if this node leads. Returns whether that changed anything.
    fn put_user(&self, _user: User) -> BoxFuture<'_, Result<bool, AdminError>> {
        Box::pin(async { Err(AdminError::Invalid("this node keeps no users".to_owned())) })
    }

    /// Deletes a user, if this node leads. It must have the owner, unless that is empty. Idempotent.
    fn delete_user(&self, _name: String, _owner: String) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the users whose names contain the filter, without their secrets, like [`topic`](Self::topic).
    fn users<'a>(&'a self, _filter: &'a str) -> BoxFuture<'a, Result<Vec<User>, AdminError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns what this node knows about the archive; `None` if there is none.
    fn archive(&self) -> Option<ArchiveStatus> {
        None
    }

    /// Names the present end of the archive, if this node leads. It is kept for `keep_ms`, or for good if that is 0.
    /// Idempotent.
    fn create_backup<'a>(
        &'a self,
        _name: &'a str,
        _keep_ms: u64,
    ) -> BoxFuture<'a, Result<CreatedBackup, AdminError>> {
        Box::pin(async { Err(AdminError::Invalid("this node has no archive".to_owned())) })
    }

    /// Deletes a backup, if this node leads. Returns whether there was one.
    fn delete_backup<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, Result<bool, AdminError>> {
        Box::pin(async { Ok(false) })
    }

    /// Returns the broker names that the archive of a restore has of its cluster.
    fn restorable_names(&self) -> BoxFuture<'_, Result<Vec<String>, AdminError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Returns what a restore as configured would do; `None` if the bucket has no archive of this broker name.
    fn plan_restore(&self) -> BoxFuture<'_, Result<Option<RestorePlan>, AdminError>> {
        Box::pin(async { Err(AdminError::Invalid("this node has no archive".to_owned())) })
    }

    /// Returns the security settings in force.
    fn security(&self) -> Option<Security> {
        None
    }

    /// Returns a hash of the broker's current configuration.
    fn config_hash(&self) -> String;

    /// Returns what the broker has applied from its configuration files while it runs; empty if it does not
    /// follow them.
    fn followed(&self) -> Followed;

    /// Whether clients should be sent here: a leader is known and this node has caught up. Otherwise returns
    /// what is missing.
    fn ready(&self) -> Result<(), String>;

    /// Whether the process works at all. Otherwise returns why it should be restarted. A missing quorum or
    /// leader is no reason, because a restart does not help.
    fn live(&self) -> Result<(), String>;
}

/// End of a node's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// Term of the newest entry; 0 if there is none.
    pub term: u64,
    /// End of that entry. Unit: physical offset.
    pub physical: u64,
    /// Store time of the newest applied message. Unit: ms since 1970; 0 if there is none.
    pub newest_message_ms: u64,
}

/// Why an operation failed. The variants differ in what the caller should do.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AdminError {
    /// Ask the leader instead.
    #[error("this node is not the leader")]
    NotLeader {
        /// Node id of the leader; `None` while unknown.
        leader: Option<u64>,
    },
    /// Do not retry: the current state of the group does not allow it.
    #[error("{0}")]
    Invalid(String),
    /// Check the status first: this is not the intended node or group.
    #[error("{0}")]
    Precondition(String),
    /// Retry later: another change of the group is in progress.
    #[error("{0}")]
    Busy(String),
    /// Retry later: nothing was done.
    #[error("{0}")]
    Unavailable(String),
    /// Check the status first: the operation may have succeeded.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// This node is broken and about to exit.
    #[error("{0}")]
    Fatal(String),
}

impl AdminError {
    /// Begins the text of a denial. A variant for it would break programs that match on all variants.
    const DENIED: &str = "access denied";

    /// The caller may not do this. It is a kind of [`Self::Precondition`].
    #[must_use]
    pub fn permission_denied(reason: String) -> Self {
        if reason.starts_with(Self::DENIED) {
            return Self::Precondition(reason);
        }
        Self::Precondition(format!("{}: {reason}", Self::DENIED))
    }

    /// Whether this is an error of [`Self::permission_denied`].
    #[must_use]
    pub fn is_permission_denied(&self) -> bool {
        matches!(self, Self::Precondition(reason) if reason.starts_with(Self::DENIED))
    }
}

//! What the HTTP port asks of the broker: status, health, topics and operations on the group.
//!
//! Arguments are checked for form before they arrive here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::extract::Request;
use raftmq_api::admin::{Security, User};
use raftmq_catalog::{
    cluster::{AskCatalog, CatalogSummary},
    metadata::{ChangeLane, ForgetRoute, GetGroup, GetTopic, LaneView},
    users::{DeleteUser, ListUsers, PutUser},
};
use raftmq_config::Followed;
use raftmq_config::Port;
use raftmq_console::{Client, SignInError};
use raftmq_groups::offsets::ForgetName;
use raftmq_maintenance::{
    archive::{CreateBackup, CreatedBackup, DeleteBackup, PlanRestore, RestorePlan},
    membership::{
        AddLearner, ChangeVoters, DrainStatus, FormGroup, GetDrain, GetPromotion, Promote,
        Promotion, RemoveLearner, SetDrain, TransferLeader,
    },
    retention::GetUsage,
};
use raftmq_monitoring::ListGroupsOfTopic;
use raftmq_node::{
    access::{Action, Authorized, Caller, Identity, Listener, Operation, Permission, ViewCluster},
    error::{Cause, Error},
};
use raftmq_peers::{
    broker::{Broker, BrokerHandle},
    refusal::Refusal,
};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{CatalogAnswer, CatalogRequest, LaneChange, SubscriptionGroupConfig, TopicConfig},
};
use raftmq_remoting_clients::server;
use raftmq_replica::raft::Consensus;
use raftmq_telemetry::{
    health::Vitals,
    metrics::{LogReading, NameReading},
    problem::Problem,
    status::{ArchiveStatus, Member, RaftStatus},
};
use tokio::sync::watch;

use crate::{AdminError, MetadataChange, security, users};

/// Time without progress after which the liveness probe fails. Far longer than a busy disk or a large
/// snapshot takes, and than the half second after which a leader hands over by itself.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// Time without an answer from Raft after which a node is not ready. A healthy one answers once a second.
const UNREADY_AFTER: Duration = Duration::from_secs(5);

/// Implements the admin service of a broker for one caller.
#[derive(Clone, Debug)]
pub struct Admin {
    broker: BrokerHandle,
    caller: Caller,
}

impl Admin {
    pub fn new(broker: Arc<Broker>, caller: Caller) -> Self {
        Self {
            broker: broker.into(),
            caller,
        }
    }

    /// For calls from within this process. Those of clients go through [`Self::authenticate`].
    pub fn local(broker: &Arc<Broker>) -> Self {
        let caller = broker.caller(Identity::Anonymous, broker.node.store_host, Listener::Admin);
        Self::new(Arc::clone(broker), caller)
    }

    /// For what the broker reads on its own behalf.
    fn as_member(&self) -> Self {
        let caller = self
            .broker
            .caller(Identity::Member, self.caller.address, Listener::Admin);
        Self::new(Arc::clone(&self.broker), caller)
    }

    /// Passes the authorization point.
    fn authorize<O: Operation>(&self, operation: O) -> Result<Authorized<'_, O>, AdminError> {
        let authorized = self.caller.authorize(operation);
        authorized.map_err(|error| AdminError::permission_denied(error.text))
    }

    fn consensus(&self) -> &Consensus {
        self.broker.consensus()
    }

    /// Translates the failure of a change of the group.
    fn change_error(&self, Error { cause, text }: Error) -> AdminError {
        match cause {
            Cause::NotLeader => AdminError::NotLeader {
                leader: self.status().borrow().leader_id,
            },
            Cause::InvalidArgument => AdminError::Invalid(text),
            Cause::Conflict => AdminError::Precondition(text),
            Cause::ChangeInProgress => AdminError::Busy(text),
            Cause::OutcomeUnknown => AdminError::Unknown(text),
            Cause::Internal => AdminError::Fatal(text),
            _ => AdminError::Unavailable(text),
        }
    }

    /// Translates the failure of a change of a user.
    fn user_error(&self, error: Error) -> AdminError {
        match error.cause {
            Cause::PermissionDenied => AdminError::permission_denied(error.text),
            Cause::Forbidden => AdminError::Invalid(error.text),
            _ => self.change_error(error),
        }
    }

    /// Translates the failure of a change of a lane. `FAILED_PRECONDITION` is left to a node that does not lead.
    fn lane_error(&self, error: Error) -> AdminError {
        match error.cause {
            Cause::PermissionDenied => AdminError::permission_denied(error.text),
            Cause::Conflict | Cause::GroupNotFound | Cause::FeatureDisabled => {
                AdminError::Invalid(error.text)
            }
            _ => self.change_error(error),
        }
    }

    /// Fails unless a quorum confirms that this node leads. Its applied state then includes everything that
    /// any client was told.
    async fn check_leads(&self) -> Result<(), AdminError> {
        let confirmed = self.broker.node.confirm_leader().await;
        confirmed.map_err(|error| self.change_error(error))
    }

    /// Has the leader, whichever node that is, execute a request of RocketMQ's tools.
    pub async fn dispatch(&self, request: RemotingCommand) -> Result<(), AdminError> {
        let answer = server::call(&self.broker, self.caller.clone(), request).await;
        judge_answer(answer.ok_or_else(unanswered)?)
    }

    /// Carries out a change here, or passes it on if another node has taken over.
    async fn apply(self, change: MetadataChange) -> Result<(), AdminError> {
        let applied = change
            .clone()
            .apply(&self.broker.services.metadata, &self.caller);
        let Err(error) = applied.await else {
            return Ok(());
        };
        match error.cause {
            Cause::NotLeader | Cause::ShuttingDown | Cause::DiskFull
                if !self.broker.is_serving() =>
            {
                self.dispatch(change.into_request()).await
            }
            _ => Err(judge_refusal(error.into())),
        }
    }

    /// Returns the operations as the user that sends a request may use them. The HTTP port asks for each request,
    /// except for probes.
    pub(crate) fn authenticate(
        &self,
        request: &Request,
        port: Port,
    ) -> Result<Arc<Self>, SignInError> {
        let caller = Client::new(&self.broker, request, Listener::Admin)?.by_header(port)?;
        Ok(Arc::new(Self::new(Arc::clone(&self.broker), caller)))
    }

    /// Whether this broker has users, and serves `/metrics` without one.
    pub(crate) fn has_open_metrics(&self) -> bool {
        self.broker.services.auth.is_on() && !self.broker.config().auth.protect_metrics
    }

    /// Returns the operations for such a scrape, and whether it may learn of users and clients.
    pub(crate) fn for_open_metrics(
        &self,
        request: &Request,
    ) -> Result<(Arc<Self>, bool), SignInError> {
        let client = Client::new(&self.broker, request, Listener::Admin)?;
        let has_header = request
            .headers()
            .contains_key(axum::http::header::AUTHORIZATION);
        let user = has_header
            .then(|| client.by_header(Port::Metrics).ok())
            .flatten();
        let caller = match user {
            Some(user) => user,
            None => client.if_near(client.anonymous(), Port::Metrics)?,
        };
        let may_view = caller.may(Permission::cluster(Action::Get));
        Ok((Arc::new(self.as_member()), may_view))
    }

    /// Fails if the caller lacks a permission. For calls of several steps, which must not be denied halfway.
    pub(crate) fn require(&self, permission: Permission<'_>) -> Result<(), AdminError> {
        // In audit mode, the operation that follows makes the report.
        if self.caller.may(permission) {
            return Ok(());
        }
        self.caller
            .require(permission)
            .map_err(|error| AdminError::permission_denied(error.text))
    }

    /// Waits until the caller may no longer read the status. Returns whether it is still a valid user.
    pub(crate) async fn until_revoked(&self) -> bool {
        self.caller
            .until_revoked(&[Permission::cluster(Action::Get)])
            .await;
        self.caller.is_admitted()
    }

    /// Fails if the caller may not read the status and the metrics of this node.
    pub(crate) fn authorize_status(&self) -> Result<(), AdminError> {
        self.authorize(ViewCluster).map(|_| ())
    }

    /// The newest status of this node. The sender stays alive as long as the node runs.
    pub fn status(&self) -> watch::Receiver<Arc<RaftStatus>> {
        self.consensus().status()
    }

    /// Returns the current metrics of the log.
    pub fn log(&self) -> LogReading {
        let asked = self.authorize(ViewCluster);
        let reading = asked.map(|asked| self.broker.services.monitoring.log(asked));
        reading.unwrap_or_default()
    }

    /// Returns what is wrong at this node. Called for each message of a status stream.
    pub fn problems(&self) -> Vec<Problem> {
        let asked = self.authorize(ViewCluster);
        let problems = asked.map(|asked| self.broker.services.monitoring.problems(asked));
        problems.unwrap_or_default()
    }

    /// Returns how this node is, for the view of the cluster.
    pub(crate) fn vitals(&self) -> Vitals {
        let asked = self.authorize(ViewCluster);
        let vitals = asked.map(|asked| self.broker.services.monitoring.vitals(asked));
        vitals.unwrap_or_default()
    }

    /// Returns the start of the log. Unit: physical offset.
    pub fn log_start(&self) -> u64 {
        self.broker.node.log_extent().min_physical
    }

    /// Returns the current end of the log. Called for each message of a status stream.
    pub fn log_end(&self) -> LogEnd {
        let log = self.broker.node.log_extent();
        LogEnd {
            term: log.term,
            physical: log.max_physical,
            newest_message_ms: log.newest_message_ms,
        }
    }

    /// Whether metrics are also wanted under RocketMQ's names.
    pub(crate) fn exports_rocketmq_names(&self) -> bool {
        self.broker.config().exports_rocketmq_metrics()
    }

    /// Returns those metrics in the Prometheus text format; none for a caller that may not read them.
    pub(crate) async fn rocketmq_metrics(&self) -> String {
        match self.authorize(ViewCluster) {
            Ok(asked) => {
                self.broker
                    .services
                    .monitoring
                    .rocketmq_metrics(asked)
                    .await
            }
            Err(_) => String::new(),
        }
    }

    /// Returns the current metrics of topics and groups. May wait for the disk.
    pub async fn names(&self) -> NameReading {
        match self.authorize(ViewCluster) {
            Ok(asked) => self.broker.services.monitoring.names(asked).await,
            Err(_) => NameReading::default(),
        }
    }

    /// Transfers the leadership to voter `to`, or to the voter with the most complete log. Completes when
    /// another voter leads.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<(), AdminError> {
        let asked = self.authorize(TransferLeader { to })?;
        let done = self.broker.services.membership.transfer_leader(asked).await;
        done.map(drop).map_err(|error| self.change_error(error))
    }

    /// Adds node `id`, reached at Raft address `address` (`host:port`), as a learner. Completes when the
    /// membership entry is committed. The node's data folder must have `incarnation`, unless that is empty.
    /// Idempotent.
    pub async fn add_learner(
        &self,
        id: u64,
        address: String,
        incarnation: String,
    ) -> Result<(), AdminError> {
        let asked = self.authorize(AddLearner {
            id,
            address,
            incarnation,
        })?;
        let done = self.broker.services.membership.add_learner(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Forms the group of `members`, if this node belongs to none. Its data folder must have `incarnation`.
    /// Returns true if it already belonged to the group. Idempotent.
    pub async fn form_group(
        &self,
        incarnation: String,
        members: Vec<Member>,
    ) -> Result<bool, AdminError> {
        let asked = self.authorize(FormGroup {
            incarnation: &incarnation,
            members: &members,
        })?;
        let done = self.broker.services.membership.form_group(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Makes exactly `voters` the voters of the group; other voters leave. All must be members already.
    /// Completes when the final membership entry is committed. Refused if the current voters are not
    /// `expected`, when given, or if no majority of the new ones responds, unless `force`.
    pub async fn change_membership(
        &self,
        voters: BTreeSet<u64>,
        expected: Option<BTreeSet<u64>>,
        force: bool,
    ) -> Result<(), AdminError> {
        let asked = self.authorize(ChangeVoters {
            voters,
            expected,
            force,
        })?;
        let done = self.broker.services.membership.change_voters(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Removes node `id`, which must not be a voter, from the group. Idempotent.
    pub(crate) async fn remove_learner(&self, id: u64) -> Result<(), AdminError> {
        let asked = self.authorize(RemoveLearner { id })?;
        let done = self.broker.services.membership.remove_learner(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Reports what promoting this node to master would involve, in master-slave mode.
    pub async fn promotion(&self) -> Result<Promotion, AdminError> {
        let asked = self.authorize(GetPromotion)?;
        let done = self.broker.services.membership.promotion(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Promotes this node to master. `without_master`: also if the old master does not respond. Returns true
    /// if the node restarts for that, and leads a moment later. Idempotent.
    pub async fn promote(&self, without_master: bool) -> Result<bool, AdminError> {
        let asked = self.authorize(Promote { without_master })?;
        let done = self.broker.services.membership.promote(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Returns the configuration of a topic, if it exists. Fails unless a quorum confirms that this node
    /// leads.
    pub async fn topic(&self, topic: String) -> Result<Option<TopicConfig>, AdminError> {
        let get = self.authorize(GetTopic { topic: &topic })?;
        self.check_leads().await?;
        Ok(self.broker.services.metadata.get_topic(get))
    }

    /// Returns the configuration of a subscription group, like [`topic`](Self::topic).
    pub(crate) async fn subscription_group(
        &self,
        group: String,
    ) -> Result<Option<SubscriptionGroupConfig>, AdminError> {
        let get = self.authorize(GetGroup {
            group: &group,
            or_default: false,
        })?;
        self.check_leads().await?;
        let config = self.broker.services.metadata.get_group(get);
        Ok(config.map(Arc::unwrap_or_clone))
    }

    /// Like [`topic`](Self::topic), as the basis of a change. It takes the permission of that change.
    pub(crate) async fn topic_to_change(
        &self,
        topic: String,
    ) -> Result<Option<TopicConfig>, AdminError> {
        self.require(Permission::topic(Action::Create, &topic))?;
        self.as_member().topic(topic).await
    }

    /// Like [`topic_to_change`](Self::topic_to_change), for a subscription group.
    pub(crate) async fn group_to_change(
        &self,
        group: String,
    ) -> Result<Option<SubscriptionGroupConfig>, AdminError> {
        self.require(Permission::group(Action::Create, &group))?;
        self.as_member().subscription_group(group).await
    }

    /// Changes a topic or a group, if this node leads. If another node takes over meanwhile, that one makes the change.
    pub(crate) async fn change_metadata(&self, change: MetadataChange) -> Result<(), AdminError> {
        self.check_leads().await?;
        // A deletion takes several log entries. In its own task it is completed even if the call is dropped.
        let applied = tokio::spawn(self.clone().apply(change));
        applied.await.map_err(|_| unanswered())?
    }

    /// Makes a request of the cluster's catalog. Returns `None` if there is none.
    pub(crate) async fn ask_catalog(
        &self,
        request: CatalogRequest,
    ) -> Result<Option<CatalogAnswer>, AdminError> {
        let services = &self.broker.services;
        if !services.catalog.is_on() {
            return Ok(None);
        }
        let asked = self.authorize(AskCatalog::new(request))?;
        match services.metadata.ask_catalog(asked).await {
            Err(error) if error.cause == Cause::NotLeader => Err(self.change_error(error)),
            answer => answer
                .map(Some)
                .map_err(|error| judge_refusal(error.into())),
        }
    }

    /// Returns what this node knows about the catalog, if it leads and has one. Called for each message of a status
    /// stream.
    pub fn catalog(&self) -> Option<CatalogSummary> {
        let (services, asked) = (&self.broker.services, self.authorize(ViewCluster).ok()?);
        let met = services.offsets.names_in_service();
        services.catalog.summary(asked, &met)
    }

    /// Returns what the catalog says that a topic is to be under this broker name.
    pub(crate) fn wanted_topic(&self, topic: &str) -> Option<TopicConfig> {
        let get = self.authorize(GetTopic { topic }).ok()?;
        self.broker.services.metadata.wanted_topic(get)
    }

    /// Returns how many queues of a topic must be readable for the consumer groups to get all that they are owed.
    pub(crate) async fn read_queues_needed(&self, topic: &str) -> Result<Option<u32>, AdminError> {
        let asked = self.authorize(GetUsage::new(topic, BTreeMap::new()))?;
        let needed = self.broker.services.storage.read_queues_needed(asked).await;
        needed.map(Some).map_err(|error| self.change_error(error))
    }

    /// Returns the consumer groups that have unconsumed messages in a topic and do not read it.
    pub(crate) async fn stopped_groups(&self, topic: &str) -> Result<Vec<String>, AdminError> {
        let asked = self.authorize(ListGroupsOfTopic { topic })?;
        let groups = self.broker.services.monitoring.stopped_groups(asked).await;
        groups.map_err(|error| self.change_error(error))
    }

    /// Returns what a group has to do with lanes, like [`topic`](Self::topic).
    pub(crate) async fn view_lane(&self, group: &str) -> Result<LaneView, AdminError> {
        let get = self.authorize(GetGroup {
            group,
            or_default: false,
        })?;
        self.check_leads().await?;
        Ok(self.broker.services.metadata.view_lane(get))
    }

    /// Opens or closes a lane, if this node leads. Idempotent.
    pub async fn change_lane(&self, change: LaneChange) -> Result<(), AdminError> {
        let admin = self.clone();
        let changed = async move {
            let asked = admin.authorize(ChangeLane(change))?;
            admin.check_leads().await?;
            let done = admin.broker.services.metadata.change_lane(asked).await;
            done.map_err(|error| admin.lane_error(error))
        };
        // It takes several log entries. In its own task it is completed even if the call is dropped.
        tokio::spawn(changed).await.map_err(|_| unanswered())?
    }

    /// Gives up a broker name that no name server lists, if this node leads. Idempotent.
    pub(crate) async fn forget_name(
        &self,
        name: &str,
        only_if_drained: bool,
    ) -> Result<(), AdminError> {
        let asked = self.authorize(ForgetName::new(name))?;
        self.check_leads().await?;
        let (services, failed) = (&self.broker.services, |error| self.change_error(error));
        let checked = services.catalog.check_absent(&asked, only_if_drained);
        checked.await.map_err(failed)?;
        services.catalog.forget_name(&asked).await.map_err(failed)?;
        services.offsets.forget_name(asked).await.map_err(failed)?;
        let wipe = RemotingCommand::request(RequestCode::WIPE_WRITE_PERM_OF_BROKER)
            .with_ext("brokerName", name);
        // Addresses of name servers that do not exist are usual, so silence is no failure.
        let answers = self.broker.routes.ask_all(&wipe).await.into_iter();
        answers
            .filter_map(|(_, answer)| answer)
            .try_for_each(judge_answer)
    }

    /// Asks the name servers to forget a topic's route, unless another broker name has the topic.
    pub(crate) async fn forget_route(&self, topic: &str) {
        // A caller that is denied here could not delete the topic either.
        let Ok(forget) = self.authorize(ForgetRoute { topic }) else {
            return;
        };
        if self.broker.services.metadata.forget_route(forget).await != Some(true) {
            tracing::info!(
                topic,
                "the route of the topic stays: other broker names have the topic, or may have it"
            );
        }
    }

    /// Returns the progress of draining this broker name, or `None` if it is in service.
    pub fn drain(&self) -> Option<DrainStatus> {
        self.broker
            .services
            .membership
            .drain(self.authorize(GetDrain).ok()?)
    }

    /// Takes this broker name out of service or, without a `notice`, back into service. The notice is the
    /// time for producers to learn of it. Completes when the change is committed. Idempotent.
    pub async fn set_drain(&self, notice: Option<Duration>) -> Result<(), AdminError> {
        let asked = self.authorize(SetDrain { notice })?;
        let done = self.broker.services.membership.set_drain(asked).await;
        done.map_err(|error| match error.cause {
            Cause::NotLeader => self.change_error(error),
            // It is safe to repeat, whatever the outcome.
            _ => AdminError::Unavailable(error.text),
        })
    }

    /// Creates or replaces a user, if this node leads. Returns whether that changed anything.
    pub(crate) async fn put_user(
        &self,
        user: User,
        keeps_secrets: bool,
    ) -> Result<bool, AdminError> {
        let user = users::from_message(user).map_err(|error| AdminError::Invalid(error.0))?;
        let asked = self.authorize(PutUser {
            user,
            keeps_secrets,
        })?;
        let done = self.broker.services.users.put(asked).await;
        done.map_err(|error| self.user_error(error))
    }

    /// Deletes a user, if this node leads. It must have the owner, unless that is empty. Idempotent.
    pub(crate) async fn delete_user(&self, name: String, owner: String) -> Result<(), AdminError> {
        let asked = self.authorize(DeleteUser {
            name: &name,
            owner: &owner,
        })?;
        let done = self.broker.services.users.delete(asked).await;
        done.map(drop).map_err(|error| self.user_error(error))
    }

    /// Returns the users whose names contain the filter, without their secrets, like [`topic`](Self::topic).
    pub async fn users(&self, filter: &str) -> Result<Vec<User>, AdminError> {
        let asked = self.authorize(ListUsers { filter })?;
        self.check_leads().await?;
        Ok(self
            .broker
            .services
            .users
            .list(asked)
            .into_iter()
            .map(users::to_message)
            .collect())
    }

    /// Returns what this node knows about the archive; `None` if there is none.
    pub fn archive(&self) -> Option<ArchiveStatus> {
        self.broker
            .services
            .archive
            .status(self.authorize(ViewCluster).ok()?)
    }

    /// Names the present end of the archive, if this node leads. It is kept for `keep_ms`, or for good if that is 0.
    /// Idempotent.
    pub async fn create_backup(
        &self,
        name: &str,
        keep_ms: u64,
    ) -> Result<CreatedBackup, AdminError> {
        let asked = self.authorize(CreateBackup { name, keep_ms })?;
        let done = self.broker.services.archive.create_backup(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Deletes a backup, if this node leads. Returns whether there was one.
    pub async fn delete_backup(&self, name: &str) -> Result<bool, AdminError> {
        let asked = self.authorize(DeleteBackup { name })?;
        let done = self.broker.services.archive.delete_backup(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Returns the broker names that the archive of a restore has of its cluster.
    pub(crate) async fn restorable_names(&self) -> Result<Vec<String>, AdminError> {
        let asked = self.authorize(PlanRestore)?;
        let done = self.broker.services.archive.restorable_names(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Returns what a restore as configured would do; `None` if the bucket has no archive of this broker name.
    pub(crate) async fn plan_restore(&self) -> Result<Option<RestorePlan>, AdminError> {
        let asked = self.authorize(PlanRestore)?;
        let done = self.broker.services.archive.plan_restore(asked).await;
        done.map_err(|error| self.change_error(error))
    }

    /// Returns the security settings in force.
    pub fn security(&self) -> Option<Security> {
        Some(security::of(&self.broker))
    }

    /// Returns a hash of the broker's current configuration.
    pub(crate) fn config_hash(&self) -> String {
        self.broker.config().fingerprint()
    }

    /// Returns what the broker has applied from its configuration files while it runs; empty if it does not
    /// follow them.
    pub fn followed(&self) -> Followed {
        self.broker
            .config()
            .source
            .followed
            .clone()
            .unwrap_or_default()
    }

    /// Whether clients should be sent here: a leader is known and this node has caught up. Otherwise returns
    /// what is missing.
    pub fn ready(&self) -> Result<(), String> {
        let status = self.status();
        let status = status.borrow();
        if status.ready {
            // That status comes from Raft's thread.
            return match self.consensus().silent_for() > UNREADY_AFTER {
                true => Err("raft does not answer".to_owned()),
                false => Ok(()),
            };
        }
        Err(status
            .not_ready_reason
            .clone()
            .unwrap_or_else(|| "not ready".into()))
    }

    /// Whether the process works at all. Otherwise returns why it should be restarted. A missing quorum or
    /// leader is no reason, because a restart does not help.
    pub fn live(&self) -> Result<(), String> {
        check_liveness(
            self.consensus().silent_for(),
            self.broker.node.unflushed_for(),
        )
    }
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

/// Translates a response of RocketMQ's protocol, for requests that are safe to retry.
fn judge_answer(answer: RemotingCommand) -> Result<(), AdminError> {
    let remark = answer.remark.unwrap_or_default();
    match ResponseCode(answer.code) {
        ResponseCode::SUCCESS => Ok(()),
        code => Err(judge_refusal(Refusal::new(code, remark))),
    }
}

/// Gives a refused change the same error whether this node or another one has refused it.
fn judge_refusal(Refusal { code, remark }: Refusal) -> AdminError {
    match code {
        ResponseCode::INVALID_PARAMETER => AdminError::Invalid(remark),
        ResponseCode::NO_PERMISSION => AdminError::permission_denied(remark),
        code => AdminError::Unavailable(format!("{remark} ({code})")),
    }
}

/// The process is stopping.
fn unanswered() -> AdminError {
    AdminError::Unavailable("the request was not answered".to_owned())
}

/// Returns an error if something has been stuck for so long that only a restart can help. A lost quorum does
/// not count.
fn check_liveness(raft_silent: Duration, unflushed: Duration) -> Result<(), String> {
    for (what, since) in [
        ("raft has not answered", raft_silent),
        ("the oldest write has not reached the disk", unflushed),
    ] {
        if since > STUCK_AFTER {
            return Err(format!("{what} for {} s", since.as_secs()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_value_is_not_tried_again_and_everything_else_is() {
        let answer = |code: ResponseCode| {
            let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC_LIST);
            judge_answer(RemotingCommand::response_to(&request, code).with_remark("why"))
        };
        assert_eq!(answer(ResponseCode::SUCCESS), Ok(()));
        let invalid = AdminError::Invalid("why".to_owned());
        assert_eq!(answer(ResponseCode::INVALID_PARAMETER), Err(invalid));
        let denied = answer(ResponseCode::NO_PERMISSION).unwrap_err();
        assert_eq!(
            denied,
            AdminError::PermissionDenied("access denied: why".to_owned())
        );
        let away = AdminError::Unavailable("why (14 SERVICE_NOT_AVAILABLE)".to_owned());
        assert_eq!(answer(ResponseCode::SERVICE_NOT_AVAILABLE), Err(away));
    }

    #[test]
    fn only_a_long_standstill_is_a_reason_to_restart() {
        let (short, long) = (STUCK_AFTER, STUCK_AFTER + Duration::from_secs(1));
        assert_eq!(check_liveness(short, short), Ok(()));
        let raft = check_liveness(long, short).unwrap_err();
        assert_eq!(raft, "raft has not answered for 31 s");
        let disk = check_liveness(short, long).unwrap_err();
        assert_eq!(disk, "the oldest write has not reached the disk for 31 s");
    }
}

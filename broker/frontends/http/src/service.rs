//! The admin gRPC service: converts between protobuf and [`Admin`].

use std::{borrow::Cow, collections::BTreeSet, pin::Pin, sync::Arc, time::Duration};

use futures::stream::{self, Stream, StreamExt as _};
use raftmq_api::admin;
use raftmq_telemetry::{
    health::{node_name, node_names},
    problem::Problem,
    status::{Member, PeerProgress, RaftRole, RaftStatus},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{Interval, MissedTickBehavior, interval, timeout},
};
use tonic::{Code, Request, Response, Status, metadata::MetadataValue};

use super::{
    Admin, AdminError, archive, catalog, drain, listener::IDLE_TIMEOUT, promotion, stopped, topics,
};

/// Limits of the interval between two messages of a status stream. The upper one keeps the connection clear
/// of [`IDLE_TIMEOUT`]. Unit: ms.
const PROGRESS_INTERVAL_MS: std::ops::RangeInclusive<u32> = 100..=30_000;

/// Default interval between two messages of a status stream. Unit: ms.
const PROGRESS_INTERVAL_DEFAULT_MS: u32 = 1_000;

/// Timeout for an operation on the group. A membership change with a healthy quorum takes milliseconds. After
/// the timeout its outcome is unknown.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of status streams: one per operator replica, console and interactive user, with room
/// to spare. Further calls fail with RESOURCE_EXHAUSTED.
pub(super) const STREAMS_MAX: usize = 64;

/// Maximum number of voters, more than the largest sensible quorum.
const VOTERS_MAX: usize = 31;

/// Maximum length of a Raft address: a DNS name of 253 bytes, a colon and a port. Unit: bytes.
const ADDRESS_BYTES_MAX: usize = 259;

/// Maximum length of an incarnation; a node generates 32 hexadecimal digits. Unit: bytes.
const INCARNATION_BYTES_MAX: usize = 64;

/// Metadata key with the id of the leader, in errors of other nodes. Part of the public interface.
const LEADER_KEY: &str = "raftmq-leader-id";

const _: () = assert!((*PROGRESS_INTERVAL_MS.end() as u64) < IDLE_TIMEOUT.as_millis() as u64);
const _: () = assert!(OPERATION_TIMEOUT.as_millis() < IDLE_TIMEOUT.as_millis());

/// Serves `raftmq.admin.v1.Admin`.
pub(super) struct AdminService {
    streams: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
}

impl AdminService {
    /// Creates a service whose streams end when `stopping` turns true.
    pub(super) fn new(stopping: watch::Receiver<bool>) -> Self {
        Self {
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            stopping,
        }
    }
}

/// Returns the operations as the sender of `request` may use them.
pub(super) fn ops_for<T>(request: &Request<T>) -> Result<Arc<Admin>, Status> {
    let ops = request.extensions().get().cloned();
    ops.ok_or_else(|| Status::internal("the call was not authenticated"))
}

/// Like [`ops_for`], for a sender that may read the status.
fn status_ops_for<T>(request: &Request<T>) -> Result<Arc<Admin>, Status> {
    let ops = ops_for(request)?;
    ops.authorize_status()
        .map_err(|error| to_grpc_status(&error))?;
    Ok(ops)
}

#[tonic::async_trait]
impl admin::admin_server::Admin for AdminService {
    type WatchStatusStream = Pin<Box<dyn Stream<Item = Result<admin::NodeStatus, Status>> + Send>>;

    async fn watch_status(
        &self,
        request: Request<admin::WatchStatusRequest>,
    ) -> Result<Response<Self::WatchStatusStream>, Status> {
        let ops = status_ops_for(&request)?;
        let Ok(permit) = Arc::clone(&self.streams).try_acquire_owned() else {
            return Err(Status::resource_exhausted("too many status streams"));
        };
        let feed = StatusFeed::new(
            ops,
            self.stopping.clone(),
            progress_interval(request.get_ref().progress_interval_ms),
            permit,
        );
        let messages = stream::unfold(feed, |mut feed| async move {
            let message = feed.next().await?;
            Some((message, feed))
        });
        Ok(Response::new(messages.boxed()))
    }

    async fn get_status(
        &self,
        request: Request<admin::GetStatusRequest>,
    ) -> Result<Response<admin::NodeStatus>, Status> {
        let ops = status_ops_for(&request)?;
        let status = Arc::clone(&ops.status().borrow());
        Ok(Response::new(to_message(&status, &ops)))
    }

    async fn transfer_leader(
        &self,
        request: Request<admin::TransferLeaderRequest>,
    ) -> Result<Response<admin::TransferLeaderResponse>, Status> {
        let ops = ops_for(&request)?;
        let to = Some(request.get_ref().to).filter(|to| *to != 0);
        tracing::info!(to = to.map(node_name), "transfer leader: asked");
        finish("transfer leader", ops.transfer_leader(to)).await?;
        Ok(Response::new(admin::TransferLeaderResponse {}))
    }

    async fn add_learner(
        &self,
        request: Request<admin::AddLearnerRequest>,
    ) -> Result<Response<admin::AddLearnerResponse>, Status> {
        let ops = ops_for(&request)?;
        let admin::AddLearnerRequest {
            id,
            address,
            incarnation,
        } = request.into_inner();
        let member = Member {
            id,
            address,
            incarnation,
        };
        check_member(&member).map_err(Status::invalid_argument)?;
        tracing::info!(
            member = node_name(member.id),
            address = member.address,
            "add learner: asked"
        );
        let Member {
            id,
            address,
            incarnation,
        } = member;
        let added = ops.add_learner(id, address, incarnation);
        finish("add learner", added).await?;
        Ok(Response::new(admin::AddLearnerResponse {}))
    }

    async fn form_group(
        &self,
        request: Request<admin::FormGroupRequest>,
    ) -> Result<Response<admin::FormGroupResponse>, Status> {
        let ops = ops_for(&request)?;
        let admin::FormGroupRequest {
            incarnation,
            members,
        } = request.into_inner();
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        check_voters(&ids).map_err(Status::invalid_argument)?;
        let members: Vec<Member> = members.into_iter().map(from_member).collect();
        for member in &members {
            check_member(member).map_err(Status::invalid_argument)?;
        }
        check_incarnation(&incarnation).map_err(Status::invalid_argument)?;
        tracing::info!(incarnation, members = node_names(&ids), "form group: asked");
        let formed = ops.form_group(incarnation, members);
        let already_formed = finish("form group", formed).await?;
        Ok(Response::new(admin::FormGroupResponse { already_formed }))
    }

    async fn change_membership(
        &self,
        request: Request<admin::ChangeMembershipRequest>,
    ) -> Result<Response<admin::ChangeMembershipResponse>, Status> {
        let ops = ops_for(&request)?;
        let admin::ChangeMembershipRequest {
            voters,
            expected_voters,
            force,
        } = request.into_inner();
        let voters = check_voters(&voters).map_err(Status::invalid_argument)?;
        let expected = match expected_voters.as_slice() {
            [] => None,
            ids => Some(check_voters(ids).map_err(Status::invalid_argument)?),
        };
        tracing::info!(
            voters = node_names(&voters),
            expected = expected.as_ref().map(node_names),
            force,
            "change membership: asked"
        );
        let changed = ops.change_membership(voters, expected, force);
        finish("change membership", changed).await?;
        Ok(Response::new(admin::ChangeMembershipResponse {}))
    }

    async fn remove_learner(
        &self,
        request: Request<admin::RemoveLearnerRequest>,
    ) -> Result<Response<admin::RemoveLearnerResponse>, Status> {
        let ops = ops_for(&request)?;
        let id = request.get_ref().id;
        check_voters(&[id]).map_err(|_| Status::invalid_argument("id must be 1 or more"))?;
        tracing::info!(member = node_name(id), "remove learner: asked");
        finish("remove learner", ops.remove_learner(id)).await?;
        Ok(Response::new(admin::RemoveLearnerResponse {}))
    }

    async fn get_promotion(
        &self,
        request: Request<admin::GetPromotionRequest>,
    ) -> Result<Response<admin::GetPromotionResponse>, Status> {
        let ops = ops_for(&request)?;
        promotion::look(&ops).await.map(Response::new)
    }

    async fn promote(
        &self,
        request: Request<admin::PromoteRequest>,
    ) -> Result<Response<admin::PromoteResponse>, Status> {
        let ops = ops_for(&request)?;
        let promoted = promotion::promote(&ops, request.into_inner()).await;
        promoted.map(Response::new)
    }

    async fn set_drain(
        &self,
        request: Request<admin::SetDrainRequest>,
    ) -> Result<Response<admin::SetDrainResponse>, Status> {
        let ops = ops_for(&request)?;
        let set = drain::set(&ops, request.into_inner()).await;
        set.map(Response::new)
    }

    async fn get_topic(
        &self,
        request: Request<admin::GetTopicRequest>,
    ) -> Result<Response<admin::GetTopicResponse>, Status> {
        let ops = ops_for(&request)?;
        let got = topics::get_topic(&ops, request.into_inner()).await;
        got.map(Response::new)
    }

    async fn put_topic(
        &self,
        request: Request<admin::PutTopicRequest>,
    ) -> Result<Response<admin::PutTopicResponse>, Status> {
        let ops = ops_for(&request)?;
        let put = topics::put_topic(&ops, request.into_inner()).await;
        put.map(Response::new)
    }

    async fn delete_topic(
        &self,
        request: Request<admin::DeleteTopicRequest>,
    ) -> Result<Response<admin::DeleteTopicResponse>, Status> {
        let ops = ops_for(&request)?;
        let deleted = topics::delete_topic(&ops, request.into_inner()).await;
        deleted.map(Response::new)
    }

    async fn get_subscription_group(
        &self,
        request: Request<admin::GetSubscriptionGroupRequest>,
    ) -> Result<Response<admin::GetSubscriptionGroupResponse>, Status> {
        let ops = ops_for(&request)?;
        let got = topics::get_group(&ops, request.into_inner()).await;
        got.map(Response::new)
    }

    async fn put_subscription_group(
        &self,
        request: Request<admin::PutSubscriptionGroupRequest>,
    ) -> Result<Response<admin::PutSubscriptionGroupResponse>, Status> {
        let ops = ops_for(&request)?;
        let put = topics::put_group(&ops, request.into_inner()).await;
        put.map(Response::new)
    }

    async fn delete_subscription_group(
        &self,
        request: Request<admin::DeleteSubscriptionGroupRequest>,
    ) -> Result<Response<admin::DeleteSubscriptionGroupResponse>, Status> {
        let ops = ops_for(&request)?;
        let deleted = topics::delete_group(&ops, request.into_inner()).await;
        deleted.map(Response::new)
    }

    async fn put_user(
        &self,
        request: Request<admin::PutUserRequest>,
    ) -> Result<Response<admin::PutUserResponse>, Status> {
        let ops = ops_for(&request)?;
        let asked = request.into_inner();
        // Not logged: controllers repeat it, and the audit log has the changes.
        let changed = in_time(ops.put_user(asked.user.unwrap_or_default(), asked.keeps_secrets))
            .await
            .map_err(|error| to_grpc_status(&error))?;
        Ok(Response::new(admin::PutUserResponse { changed }))
    }

    async fn delete_user(
        &self,
        request: Request<admin::DeleteUserRequest>,
    ) -> Result<Response<admin::DeleteUserResponse>, Status> {
        let ops = ops_for(&request)?;
        let admin::DeleteUserRequest { name, owner } = request.into_inner();
        finish("delete user", ops.delete_user(name, owner)).await?;
        Ok(Response::new(admin::DeleteUserResponse {}))
    }

    async fn list_users(
        &self,
        request: Request<admin::ListUsersRequest>,
    ) -> Result<Response<admin::ListUsersResponse>, Status> {
        let ops = ops_for(&request)?;
        let admin::ListUsersRequest { name, after } = request.into_inner();
        let mut users = ops
            .users(&name)
            .await
            .map_err(|error| to_grpc_status(&error))?;
        users.retain(|user| name.is_empty() || user.name == name);
        if let Some(after) = after {
            users = super::users::page(users, &after);
        }
        Ok(Response::new(admin::ListUsersResponse { users }))
    }

    async fn create_backup(
        &self,
        request: Request<admin::CreateBackupRequest>,
    ) -> Result<Response<admin::CreateBackupResponse>, Status> {
        let ops = ops_for(&request)?;
        let admin::CreateBackupRequest { name, keep_ms } = request.into_inner();
        let created = finish("create backup", ops.create_backup(&name, keep_ms)).await?;
        Ok(Response::new(archive::backup_message(created)))
    }

    async fn delete_backup(
        &self,
        request: Request<admin::DeleteBackupRequest>,
    ) -> Result<Response<admin::DeleteBackupResponse>, Status> {
        let ops = ops_for(&request)?;
        let deleted = finish("delete backup", ops.delete_backup(&request.get_ref().name)).await?;
        Ok(Response::new(admin::DeleteBackupResponse { deleted }))
    }

    async fn plan_restore(
        &self,
        request: Request<admin::PlanRestoreRequest>,
    ) -> Result<Response<admin::PlanRestoreResponse>, Status> {
        let ops = ops_for(&request)?;
        let plan = finish("plan restore", ops.plan_restore()).await?;
        Ok(Response::new(admin::PlanRestoreResponse {
            broker_names: finish("plan restore", ops.restorable_names()).await?,
            ..plan.map(archive::plan_message).unwrap_or_default()
        }))
    }
}

/// A status stream: decides when to send the newest status.
pub(super) struct StatusFeed {
    ops: Arc<Admin>,
    status: watch::Receiver<Arc<RaftStatus>>,
    stopping: watch::Receiver<bool>,
    progress: Interval,
    /// The last status sent; `None` before the first message.
    sent: Option<Arc<RaftStatus>>,
    ended: bool,
    _permit: OwnedSemaphorePermit,
}

impl StatusFeed {
    /// Creates a stream that sends at once, and then at least every `period`.
    pub(super) fn new(
        ops: Arc<Admin>,
        stopping: watch::Receiver<bool>,
        period: Duration,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let mut progress = interval(period);
        // A reader that was blocked for a while gets one message, not one per missed period.
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            status: ops.status(),
            ops,
            stopping,
            progress,
            sent: None,
            ended: false,
            _permit: permit,
        }
    }

    /// Waits for the next message. Returns `None` after the error that ends the stream.
    pub(super) async fn next(&mut self) -> Option<Result<admin::NodeStatus, Status>> {
        if self.ended {
            return None;
        }
        loop {
            let due = tokio::select! {
                biased;
                () = stopped(&mut self.stopping) => None,
                is_user = self.ops.until_revoked() => {
                    self.ended = true;
                    let code = if is_user { Code::PermissionDenied } else { Code::Unauthenticated };
                    return Some(Err(Status::new(code, "access has been revoked")));
                }
                _ = self.progress.tick() => Some(true),
                changed = self.status.changed() => changed.ok().map(|()| false),
            };
            let Some(due) = due else {
                self.ended = true;
                return Some(Err(Status::unavailable("the node is stopping")));
            };
            let newest = Arc::clone(&self.status.borrow_and_update());
            let is_news = match &self.sent {
                Some(sent) => newest.differs_beyond_progress(sent),
                None => true,
            };
            if due || is_news {
                self.progress.reset();
                let message = to_message(&newest, &self.ops);
                self.sent = Some(newest);
                return Some(Ok(message));
            }
        }
    }
}

/// Waits for an operation, with a timeout, and converts its error to a gRPC status.
pub(super) async fn finish<T>(
    what: &'static str,
    operation: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, Status> {
    let result = in_time(operation).await;
    match &result {
        Ok(_) => tracing::info!("{what}: done"),
        Err(error) => tracing::warn!(%error, "{what}: failed"),
    }
    result.map_err(|error| to_grpc_status(&error))
}

async fn in_time<T>(
    operation: impl Future<Output = Result<T, AdminError>>,
) -> Result<T, AdminError> {
    match timeout(OPERATION_TIMEOUT, operation).await {
        Ok(result) => result,
        Err(_) => Err(AdminError::Unknown(format!(
            "not finished within {} s",
            OPERATION_TIMEOUT.as_secs()
        ))),
    }
}

pub(super) fn to_grpc_status(error: &AdminError) -> Status {
    let code = match error {
        AdminError::PermissionDenied(_) => Code::PermissionDenied,
        AdminError::NotLeader { .. } | AdminError::Precondition(_) => Code::FailedPrecondition,
        AdminError::Invalid(_) => Code::InvalidArgument,
        AdminError::Busy(_) => Code::Aborted,
        AdminError::Unavailable(_) => Code::Unavailable,
        AdminError::Unknown(_) => Code::DeadlineExceeded,
        AdminError::Fatal(_) => Code::Internal,
    };
    let mut status = Status::new(code, error.to_string());
    if let AdminError::NotLeader {
        leader: Some(leader),
    } = error
    {
        let leader = MetadataValue::from(*leader);
        status.metadata_mut().insert(LEADER_KEY, leader);
    }
    status
}

/// Returns the message interval for a request.
pub(super) fn progress_interval(asked_ms: u32) -> Duration {
    let interval_ms = match asked_ms {
        0 => PROGRESS_INTERVAL_DEFAULT_MS,
        _ => asked_ms.clamp(*PROGRESS_INTERVAL_MS.start(), *PROGRESS_INTERVAL_MS.end()),
    };
    Duration::from_millis(interval_ms.into())
}

/// Accepts `host:port`, where the host is a name, an IPv4 address or an IPv6 address in brackets.
pub(super) fn check_address(address: &str) -> Result<(), String> {
    let well_formed = address.len() <= ADDRESS_BYTES_MAX
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            let bracketed = host.starts_with('[') && host.ends_with(']');
            !host.is_empty()
                && (bracketed || !host.contains(':'))
                && host.chars().all(|char| char.is_ascii_graphic())
                && port.parse::<u16>().is_ok_and(|port| port != 0)
        });
    if well_formed {
        return Ok(());
    }
    let shown: String = address.chars().take(ADDRESS_BYTES_MAX).collect();
    Err(format!("address must be host:port, not '{shown}'"))
}

/// Accepts an empty text, or one of visible characters.
pub(super) fn check_incarnation(incarnation: &str) -> Result<(), String> {
    let well_formed = incarnation.len() <= INCARNATION_BYTES_MAX
        && incarnation.chars().all(|char| char.is_ascii_graphic());
    if well_formed {
        return Ok(());
    }
    Err(format!(
        "incarnation must be at most {INCARNATION_BYTES_MAX} visible ASCII characters"
    ))
}

fn check_member(member: &Member) -> Result<(), String> {
    if member.id == 0 {
        return Err("id must be 1 or more".to_owned());
    }
    check_address(&member.address)?;
    check_incarnation(&member.incarnation)
}

/// Accepts 1 to [`VOTERS_MAX`] distinct node ids other than 0.
pub(super) fn check_voters(voters: &[u64]) -> Result<BTreeSet<u64>, String> {
    if voters.is_empty() || voters.len() > VOTERS_MAX {
        return Err(format!(
            "voters must be 1 to {VOTERS_MAX}, not {}",
            voters.len()
        ));
    }
    let unique: BTreeSet<u64> = voters.iter().copied().collect();
    if unique.len() != voters.len() || unique.contains(&0) {
        return Err("voters must be different node ids of 1 or more".to_owned());
    }
    Ok(unique)
}

fn to_message(status: &RaftStatus, ops: &Admin) -> admin::NodeStatus {
    let (log_end, followed) = (ops.log_end(), ops.followed());
    let status = with_readiness(status, ops);
    let role = match status.role {
        RaftRole::Leader => admin::Role::Leader,
        RaftRole::Follower => admin::Role::Follower,
        RaftRole::Candidate => admin::Role::Candidate,
        RaftRole::Learner => admin::Role::Learner,
    };
    admin::NodeStatus {
        cluster: status.cluster.clone(),
        group: status.group.clone(),
        node_id: status.node_id,
        role: role.into(),
        term: status.term,
        leader_id: status.leader_id,
        voters: status.voters.iter().map(to_member).collect(),
        learners: status.learners.iter().map(to_member).collect(),
        last_index: status.last_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        purged_index: status.purged_index,
        peers: status.peers.iter().map(to_peer).collect(),
        ready: status.ready,
        not_ready_reason: status.not_ready_reason.clone().unwrap_or_default(),
        addresses: Some(admin::NodeAddresses {
            broker: status.addresses.broker.clone(),
            raft: status.addresses.raft.clone(),
            http: status.addresses.http.clone(),
            grpc: status.addresses.grpc.clone(),
        }),
        incarnation: status.incarnation.clone(),
        initialized: status.initialized,
        has_quorum: status.has_quorum,
        joint: status.joint,
        feature_level: status.feature_level.into(),
        feature_level_max: status.feature_level_max.into(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        config_hash: ops.config_hash(),
        last_term: log_end.term,
        log_start: ops.log_start(),
        log_end: log_end.physical,
        newest_message_ms: log_end.newest_message_ms,
        config_files: followed.hashes,
        config_problem: followed.problem.unwrap_or_default(),
        drain: ops.drain().map(drain::to_message),
        security: ops.security(),
        archive: ops.archive().map(archive::status_message),
        problems: ops.problems().into_iter().map(to_problem).collect(),
        catalog: ops.catalog().map(catalog::status_message),
    }
}

/// Returns a status that agrees with `/readyz`, which also fails when Raft no longer updates that status.
pub(super) fn with_readiness<'a>(status: &'a RaftStatus, ops: &Admin) -> Cow<'a, RaftStatus> {
    match ops.ready() {
        Err(reason) if status.ready => Cow::Owned(RaftStatus {
            ready: false,
            not_ready_reason: Some(reason),
            ..status.clone()
        }),
        _ => Cow::Borrowed(status),
    }
}

fn to_problem(problem: Problem) -> admin::Problem {
    admin::Problem {
        reason: problem.reason,
        message: problem.message,
        refuses_sends: problem.refuses_sends,
        stops_deliveries: problem.stops_deliveries,
    }
}

fn from_member(member: admin::Member) -> Member {
    Member {
        id: member.id,
        address: member.address,
        incarnation: member.incarnation,
    }
}

fn to_member(member: &Member) -> admin::Member {
    admin::Member {
        id: member.id,
        address: member.address.clone(),
        incarnation: member.incarnation.clone(),
    }
}

fn to_peer(peer: &PeerProgress) -> admin::PeerProgress {
    admin::PeerProgress {
        id: peer.id,
        matched_index: peer.matched_index,
        lag_entries: peer.lag_entries,
        silent: !peer.answers,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_checked_for_form() {
        for good in ["n1:40911", "10.0.0.1:1", "[::1]:40911", "a.b.svc:65535"] {
            assert_eq!(check_address(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "n1",
            ":40911",
            "n1:",
            "n1:0",
            "n1:65536",
            "::1:40911",
            "n 1:40911",
        ] {
            assert!(check_address(bad).is_err(), "{bad}");
        }
        assert_eq!(check_voters(&[3, 1]), Ok(BTreeSet::from([1, 3])));
        for bad in [&[][..], &[0], &[1, 1], &[1; 32]] {
            assert!(check_voters(bad).is_err(), "{bad:?}");
        }
        assert_eq!(progress_interval(0), Duration::from_secs(1));
        assert_eq!(progress_interval(1), Duration::from_millis(100));
        assert_eq!(progress_interval(u32::MAX), Duration::from_secs(30));
    }
}

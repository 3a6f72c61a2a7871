//! Talks to brokers: one status stream per pod, and the calls that change a group. The rest of the operator works with
//! [`NodeView`] rather than protobuf; only the configurations in [`topics`] are plain enough to be used directly.

pub(crate) mod archive;
pub(crate) mod catalog;
mod diagnosis;
mod keyring;
pub(crate) mod lanes;
mod stream;
pub(crate) mod topics;
mod transport;
pub(crate) mod users;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use raftmq_api::admin::{self, admin_client::AdminClient};
use thiserror::Error;
use tonic::{Code, Response, Status};

use self::{
    archive::ArchiveView,
    transport::{Transport, client},
};
pub(crate) use self::{
    diagnosis::{Diagnosis, Problem},
    keyring::{Keyring, Target},
    stream::{Link, LinkState, PROGRESS_INTERVAL, StatusStream},
};
use crate::{
    crd::{AuthMode, BootstrapMember},
    names::PORT_HTTP,
};

/// Longest wait for a connection to a broker. A pod network answers in well under a millisecond;
/// a dead node does not answer at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest wait for the answer to a single call. Forming a group syncs a few small files; a leadership transfer takes
/// at most 3 s. Anything slower continues without the caller.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest wait for a promotion, during which the slave may first have to catch up. Longer than the broker's own limit.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(32);

/// Largest answer accepted from a broker; a real status has a few KiB. Users of a namespace choose its images and pods,
/// and the operator, which serves all namespaces, keeps the newest status of each pod. Unit: bytes.
const ANSWER_BYTES_MAX: usize = 128 << 10;

/// Largest number of members, voters and learners, that a status may list.
const MEMBERS_MAX: usize = 64;

/// Longest version that is passed on to a status. Unit: characters.
const RELEASE_LENGTH_MAX: usize = 32;

/// Highest node id that the status of a `RaftCluster` can hold with room for the next one.
const NODE_ID_MAX: u64 = i64::MAX.unsigned_abs();

/// The role of a node in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Leads and has applied an entry of its own term, so a quorum has elected it. Whether it still has one is
    /// [`NodeView::has_quorum`].
    Leader,
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks for votes, or has won the election and does not serve yet.
    Candidate,
    /// Receives the log but does not vote.
    Learner,
}

/// A member of a group as a node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    /// Raft node id.
    pub(crate) id: u64,
    /// Raft address.
    pub(crate) address: String,
    /// Incarnation of its data directory; empty while unknown.
    pub(crate) incarnation: String,
    /// Whether it votes; false for a learner.
    pub(crate) votes: bool,
}

/// What a node reports about itself, as far as the operator uses it. The reason why it is not ready is left out: it
/// contains counters, and each change of them would count as news.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeView {
    /// `brokerClusterName`.
    pub(crate) cluster: String,
    /// `dLegerGroup`.
    pub(crate) group: String,
    /// Raft node id.
    pub(crate) node_id: u64,
    /// Role in `term`.
    pub(crate) role: Role,
    /// Current term.
    pub(crate) term: u64,
    /// Index of the newest log entry; 0 when the log is empty.
    pub(crate) last_index: u64,
    /// Term of that entry. Logs are compared by this term first, then by length.
    pub(crate) last_term: u64,
    /// Index of the newest entry that was deleted; 0 when the log is complete.
    pub(crate) purged_index: u64,
    /// Start of the log. Unit: physical offset; 0 when not reported.
    pub(crate) log_start: u64,
    /// End of the log. Unit: physical offset; 0 when not reported.
    pub(crate) log_end: u64,
    /// Store time of the newest applied message. Unit: ms since 1970; 0 when there is none or it is not reported.
    pub(crate) newest_message_ms: u64,
    /// Voters and learners known to the node.
    pub(crate) members: Vec<Member>,
    /// Incarnation of its data directory.
    pub(crate) incarnation: String,
    /// Whether the node belongs to a formed group.
    pub(crate) initialized: bool,
    /// Whether the node leads and a quorum answers it; false on every other node.
    pub(crate) has_quorum: bool,
    /// Whether the node has caught up and knows a leader.
    pub(crate) ready: bool,
    /// Raft address, as its peers reach it.
    pub(crate) raft_address: String,
    /// Whether a membership change is in its joint phase.
    pub(crate) joint: bool,
    /// Hashes of the live configuration files in force, those that may change while the broker runs; empty when not
    /// reported.
    pub(crate) config_files: Vec<String>,
    /// Why newer files are not in force; empty when they are.
    pub(crate) config_problem: String,
    /// Drain progress of the broker name; `None` while it is in service.
    pub(crate) drain: Option<DrainView>,
    /// `None` for a release without TLS and users.
    pub(crate) security: Option<SecurityView>,
    /// `None` without an archive.
    pub(crate) archive: Option<ArchiveView>,
    /// Version of its program; empty when not reported.
    pub(crate) release: String,
    /// Feature level of its data, and the highest that it supports; 0 when not reported.
    pub(crate) feature_level: u8,
    pub(crate) feature_level_max: u8,
}

/// The security settings in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SecurityView {
    pub(crate) auth: AuthMode,
    /// `tls.server.mode`.
    pub(crate) server_mode: String,
    /// `raftTlsMode`.
    pub(crate) peer_mode: String,
    /// `useTLS`.
    pub(crate) dials_tls: bool,
    /// SHA-256 of each certificate and trust file, by the key that names it.
    pub(crate) digests: BTreeMap<String, String>,
    /// Revision of the file with the inner user.
    pub(crate) credentials_revision: String,
}

impl From<admin::Security> for SecurityView {
    fn from(security: admin::Security) -> Self {
        Self {
            auth: match security.auth_mode() {
                admin::AuthMode::Enforce => AuthMode::Enforcing,
                admin::AuthMode::Audit => AuthMode::Audit,
                admin::AuthMode::Open | admin::AuthMode::Unspecified => AuthMode::Disabled,
            },
            server_mode: security.tls_server_mode,
            peer_mode: security.raft_tls_mode,
            dials_tls: security.use_tls,
            digests: security.digests.into_iter().collect(),
            credentials_revision: security.credentials_revision,
        }
    }
}

/// Drain progress of a broker name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DrainView {
    /// Whether consumers have finished. Known to the leader only.
    pub(crate) drained: bool,
    /// What the leader waits for.
    pub(crate) waits_for: Vec<String>,
}

impl NodeView {
    /// Whether the two differ in more than log progress.
    #[must_use]
    pub(crate) fn differs_beyond_progress(&self, other: &Self) -> bool {
        let level = Self {
            last_index: other.last_index,
            last_term: other.last_term,
            purged_index: other.purged_index,
            log_start: other.log_start,
            log_end: other.log_end,
            newest_message_ms: other.newest_message_ms,
            archive: other.archive.clone(),
            ..self.clone()
        };
        let [ours, theirs] = [self, other].map(|view| view.archive.as_ref().map(ArchiveView::gist));
        level != *other || ours != theirs
    }
}

impl From<admin::NodeStatus> for NodeView {
    fn from(status: admin::NodeStatus) -> Self {
        let role = match status.role() {
            admin::Role::Leader => Role::Leader,
            admin::Role::Candidate => Role::Candidate,
            admin::Role::Learner => Role::Learner,
            admin::Role::Follower | admin::Role::Unspecified => Role::Follower,
        };
        let voters = status.voters.into_iter().map(|member| (member, true));
        let learners = status.learners.into_iter().map(|member| (member, false));
        let members = voters.chain(learners);
        Self {
            cluster: status.cluster,
            group: status.group,
            node_id: status.node_id.min(NODE_ID_MAX),
            role,
            term: status.term,
            last_index: status.last_index.unwrap_or(0),
            last_term: status.last_term,
            purged_index: status.purged_index.unwrap_or(0),
            log_start: status.log_start,
            log_end: status.log_end,
            newest_message_ms: status.newest_message_ms,
            members: members
                .take(MEMBERS_MAX)
                .map(|(member, votes)| Member {
                    id: member.id.min(NODE_ID_MAX),
                    address: member.address,
                    incarnation: member.incarnation,
                    votes,
                })
                .collect(),
            incarnation: status.incarnation,
            initialized: status.initialized,
            has_quorum: status.has_quorum,
            ready: status.ready,
            raft_address: status.addresses.unwrap_or_default().raft,
            joint: status.joint,
            release: status.version.chars().take(RELEASE_LENGTH_MAX).collect(),
            feature_level: status.feature_level.try_into().unwrap_or(u8::MAX),
            feature_level_max: status.feature_level_max.try_into().unwrap_or(u8::MAX),
            config_files: status.config_files,
            config_problem: status.config_problem,
            security: status.security.map(SecurityView::from),
            archive: status.archive.map(ArchiveView::from),
            drain: status.drain.map(|drain| DrainView {
                drained: drain.drained,
                waits_for: drain.waits_for,
            }),
        }
    }
}

/// Why a broker did not carry out a request.
#[derive(Debug, Error)]
pub enum BrokerError {
    /// Try again later: the broker could not be reached, or did not answer.
    #[error("reach {address}: {message}")]
    Unreachable {
        /// Address of the broker.
        address: SocketAddr,
        /// The underlying error.
        message: String,
    },
    /// Try again later: no broker reports that it leads.
    #[error("the group has no reachable leader")]
    NoLeader,
    /// Observe again: the node or its group is not in the expected state, or is changing.
    #[error("{address} refuses: {message}")]
    Otherwise {
        /// Address of the broker.
        address: SocketAddr,
        /// The broker's reason.
        message: String,
    },
    /// Needs attention: the broker rejected the request.
    #[error("{address} refuses: {message}")]
    Refused {
        /// Address of the broker.
        address: SocketAddr,
        /// The broker's reason.
        message: String,
    },
    /// Upgrade the brokers: this one does not support the call.
    #[error("the broker at {address} runs an older release that does not support this")]
    TooOld {
        /// Address of the broker.
        address: SocketAddr,
    },
}

impl BrokerError {
    /// Converts a gRPC status. The message is the broker's own, or says why there is no answer.
    fn of_status(address: SocketAddr, status: &Status) -> Self {
        let message = match status.message() {
            "" => status.code().to_string(),
            words => words.to_owned(),
        };
        match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
                Self::Unreachable { address, message }
            }
            Code::FailedPrecondition | Code::Aborted => Self::Otherwise { address, message },
            Code::Unimplemented => Self::TooOld { address },
            _ => Self::Refused { address, message },
        }
    }
}

/// Asks a node to form its group from `members`. Returns true if the group already existed.
///
/// # Errors
/// Fails when the node cannot be reached or refuses.
pub(crate) async fn form_group(
    broker: impl Into<Target>,
    incarnation: &str,
    members: &[BootstrapMember],
) -> Result<bool, BrokerError> {
    let request = admin::FormGroupRequest {
        incarnation: incarnation.to_owned(),
        members: members
            .iter()
            .map(|member| admin::Member {
                id: member.node_id.try_into().unwrap_or_default(),
                address: member.address.clone(),
                incarnation: member.incarnation.clone(),
            })
            .collect(),
    };
    let call = async |mut client: AdminClient<Transport>| client.form_group(request).await;
    let response = ask(broker.into(), call).await?;
    Ok(response.already_formed)
}

/// A change that a leader is asked to make to its group. Each may be repeated: a change that is already made is refused
/// or has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Add a learner.
    AddLearner(Member),
    /// Remove a learner.
    RemoveLearner(u64),
    /// Make exactly these nodes the voters, provided that the current voters are the expected ones.
    Voters {
        /// The new voters.
        voters: Vec<u64>,
        /// The expected current voters.
        expected: Vec<u64>,
    },
    /// Transfer the leadership to this voter; 0 lets the leader choose one.
    Transfer(u64),
    /// Take the broker name out of service, or put it back.
    Drain(bool),
}

/// Asks a leader for a change of its group.
///
/// # Errors
/// Fails when the node cannot be reached or refuses, for example because it no longer leads.
pub(crate) async fn change(broker: impl Into<Target>, change: &Change) -> Result<(), BrokerError> {
    let change = change.clone();
    ask(
        broker.into(),
        async |mut client: AdminClient<Transport>| match change {
            Change::AddLearner(member) => {
                let request = admin::AddLearnerRequest {
                    id: member.id,
                    address: member.address,
                    incarnation: member.incarnation,
                };
                client.add_learner(request).await.map(without_answer)
            }
            Change::RemoveLearner(id) => {
                let request = admin::RemoveLearnerRequest { id };
                client.remove_learner(request).await.map(without_answer)
            }
            Change::Voters { voters, expected } => {
                let request = admin::ChangeMembershipRequest {
                    voters,
                    expected_voters: expected,
                    force: false,
                };
                client.change_membership(request).await.map(without_answer)
            }
            Change::Transfer(to) => {
                let request = admin::TransferLeaderRequest { to };
                client.transfer_leader(request).await.map(without_answer)
            }
            Change::Drain(drain) => {
                // The broker knows best how long producers keep using old routes.
                let request = admin::SetDrainRequest {
                    drain,
                    notice_ms: 0,
                };
                client.set_drain(request).await.map(without_answer)
            }
        },
    )
    .await
}

/// Makes a slave, whose data folder must have `incarnation`, the master of its group. The current master
/// hands over. If it does not answer, the slave takes over only if `accepted_end` is the end of its log: whatever the
/// master has acknowledged beyond that is lost, and a person has accepted it. May be repeated.
///
/// # Errors
/// Fails when the broker cannot be reached, or refuses with a reason.
pub(crate) async fn promote(
    broker: impl Into<Target>,
    incarnation: &str,
    accepted_end: Option<u64>,
) -> Result<(), BrokerError> {
    let call = async move |mut client: AdminClient<Transport>| {
        let status = client.get_status(admin::GetStatusRequest {}).await?;
        if status.get_ref().incarnation != incarnation {
            let reason = "another broker answers than the one that was chosen";
            return Err(Status::failed_precondition(reason));
        }
        let without_master = match accepted_end {
            None => false,
            Some(end) => {
                let found = client.get_promotion(admin::GetPromotionRequest {}).await?;
                let admin::GetPromotionResponse {
                    hands_over,
                    log_end,
                    ..
                } = found.into_inner();
                if !hands_over && log_end != end {
                    return Err(Status::failed_precondition(format!(
                        "its log now ends at physical offset {log_end}, not at {end}"
                    )));
                }
                !hands_over
            }
        };
        client
            .promote(admin::PromoteRequest { without_master })
            .await
    };
    ask_within(PROMOTION_TIMEOUT, broker.into(), call)
        .await
        .map(drop)
}

fn without_answer<T>(response: Response<T>) -> Response<()> {
    response.map(drop)
}

/// Makes one call to the admin service of a broker.
async fn ask<T>(
    broker: Target,
    call: impl AsyncFnOnce(AdminClient<Transport>) -> Result<Response<T>, Status>,
) -> Result<T, BrokerError> {
    ask_within(CALL_TIMEOUT, broker, call).await
}

/// Like [`ask`], with a given timeout for each answer.
async fn ask_within<T>(
    limit: Duration,
    broker: Target,
    call: impl AsyncFnOnce(AdminClient<Transport>) -> Result<Response<T>, Status>,
) -> Result<T, BrokerError> {
    let address = SocketAddr::new(broker.ip, PORT_HTTP);
    let answer = call(client(broker, limit)?).await;
    answer
        .map(Response::into_inner)
        .map_err(|status| BrokerError::of_status(address, &status))
}

/// An error with its causes; tonic's own text is only "transport error".
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Wrappers repeat the words of their cause.
        if !text.ends_with(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_catches_up_is_no_news_until_it_has() {
        let at = |entry: u64, ready| {
            let reason = format!("catches up: entry {entry} of 900 is applied");
            NodeView::from(admin::NodeStatus {
                last_index: Some(entry),
                ready,
                not_ready_reason: reason,
                ..admin::NodeStatus::default()
            })
        };
        assert!(!at(2, false).differs_beyond_progress(&at(1, false)));
        assert!(at(2, true).differs_beyond_progress(&at(2, false)));
    }

    #[test]
    fn there_is_a_node_id_after_each_that_a_broker_tells() {
        let member = admin::Member {
            id: u64::MAX,
            ..admin::Member::default()
        };
        let view = NodeView::from(admin::NodeStatus {
            node_id: u64::MAX,
            voters: vec![member],
            ..admin::NodeStatus::default()
        });
        let members = view.members.iter().map(|member| member.id);
        for id in members.chain([view.node_id]) {
            assert!(id.checked_add(1).is_some(), "{id}");
        }
    }

    #[test]
    fn an_answer_tells_whether_to_try_again_to_look_again_or_to_upgrade() {
        let address = SocketAddr::from(([10, 0, 0, 1], PORT_HTTP));
        let of = |code| BrokerError::of_status(address, &Status::new(code, "why"));
        let away = of(Code::Unavailable);
        assert!(matches!(&away, BrokerError::Unreachable { .. }));
        assert!(away.to_string().ends_with(": why"), "{away}");
        let silent = BrokerError::of_status(address, &Status::new(Code::Unavailable, ""));
        assert!(!silent.to_string().ends_with(": "), "{silent}");
        assert!(matches!(
            of(Code::FailedPrecondition),
            BrokerError::Otherwise { .. }
        ));
        assert!(matches!(
            of(Code::InvalidArgument),
            BrokerError::Refused { .. }
        ));
        assert!(matches!(
            of(Code::Unimplemented),
            BrokerError::TooOld { .. }
        ));
    }
}

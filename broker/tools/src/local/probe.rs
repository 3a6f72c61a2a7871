//! Queries the status of a node.

use std::time::Duration;

use raftmq_api::admin::{self, GetStatusRequest, Role};
use tokio::time::timeout;

use crate::admin_client::connect;

/// Timeout for a response. A node that is busy for longer counts as silent in this round only.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);

/// The parts of a node's status used here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeStatus {
    /// LEADER, FOLLOWER, CANDIDATE or LEARNER.
    pub(super) role: String,
    pub(super) term: u64,
    pub(super) ready: bool,
    pub(super) not_ready_reason: Option<String>,
}

impl NodeStatus {
    pub(super) fn is_leader(&self) -> bool {
        self.role.eq_ignore_ascii_case("LEADER")
    }
}

impl From<admin::NodeStatus> for NodeStatus {
    fn from(status: admin::NodeStatus) -> Self {
        let role = match status.role() {
            Role::Leader => "LEADER",
            Role::Follower => "FOLLOWER",
            Role::Candidate | Role::Unspecified => "CANDIDATE",
            Role::Learner => "LEARNER",
        };
        Self {
            role: role.to_owned(),
            term: status.term,
            ready: status.ready,
            not_ready_reason: Some(status.not_ready_reason).filter(|reason| !reason.is_empty()),
        }
    }
}

/// Returns the status of the node whose HTTP port is at `address`; `None` if it does not respond in time.
pub(super) async fn probe(address: &str) -> Option<NodeStatus> {
    let asked = async {
        let mut client = connect(address).await.ok()?;
        let answer = client.get_status(GetStatusRequest {}).await.ok()?;
        Some(answer.into_inner().into())
    };
    timeout(PROBE_TIMEOUT, asked).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_told_in_the_words_of_the_command_line() {
        let told = admin::NodeStatus {
            role: Role::Leader.into(),
            term: 3,
            ready: true,
            ..admin::NodeStatus::default()
        };
        let status = NodeStatus::from(told.clone());
        assert!(status.is_leader() && status.ready);
        assert_eq!((status.term, status.not_ready_reason), (3, None));
        let waiting = NodeStatus::from(admin::NodeStatus {
            role: Role::Learner.into(),
            not_ready_reason: "not caught up".to_owned(),
            ..told
        });
        assert_eq!(waiting.role, "LEARNER");
        assert_eq!(waiting.not_ready_reason.as_deref(), Some("not caught up"));
    }
}

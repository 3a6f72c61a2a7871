//! Queries the status of a node.

use std::{path::PathBuf, sync::Arc, time::Duration};

use raftmq_api::admin::{self, Role};
use raftmq_client::Connector;
use raftmq_config::BrokerConfig;
use raftmq_host::net::TcpNet;
use tokio::time::timeout;

use crate::{
    admin_client::{AdminClientError, connect, get_status},
    sign_in::tls_of,
};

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

/// Asks one node, with the credentials and the TLS of its own configuration.
#[derive(Debug, Default)]
pub(super) struct Probe {
    connector: Option<Connector>,
    /// Whether the last probe failed, perhaps because the files have changed.
    is_stale: bool,
    /// Why the node refused the last probe.
    pub(super) refusal: Option<String>,
}

impl Probe {
    /// Returns the scheme of the node's HTTP port.
    pub(super) fn scheme(&self) -> &'static str {
        if self.connector.as_ref().is_some_and(Connector::uses_tls) {
            "https"
        } else {
            "http"
        }
    }

    /// Returns the status of the node with these files and this HTTP address; `None` if it gives none in time.
    pub(super) async fn ask(&mut self, files: &[PathBuf], address: &str) -> Option<NodeStatus> {
        // A node keeps its settings while its files are broken.
        if self.is_stale || self.connector.is_none() {
            self.connector = connector_of(files).or(self.connector.take());
        }
        let connector = self.connector.as_ref()?;
        let asked = async { get_status(&mut connect(connector, address).await?).await };
        let answer = timeout(PROBE_TIMEOUT, asked).await.ok()?;
        self.is_stale = answer.is_err();
        self.refusal = match &answer {
            Err(AdminClientError::Denied(why)) => why.split(';').next().map(str::to_owned),
            _ => None,
        };
        answer.ok().map(NodeStatus::from)
    }
}

fn connector_of(files: &[PathBuf]) -> Option<Connector> {
    let (config, _) = BrokerConfig::load_lenient(files, &[]).ok()?;
    config.auth.reload().ok()?;
    let connector = Connector::new(Arc::new(TcpNet)).with_credentials(config.auth.credentials());
    let Some(mut options) = tls_of(&config) else {
        return Some(connector);
    };
    // The node is a child of this process, and its certificate need not be for the loopback address.
    options.insecure = true;
    connector.with_tls(&options).ok()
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

//! Checks the configuration keys that must be equal in a group: a follower compares its own with its
//! leader's, and logs a warning for each difference. It keeps running, since a change may just be rolling
//! out. The names of the group (`brokerClusterName`, `dLegerGroup`) are checked on every connection between
//! members.

use std::{fmt::Debug, future::pending, time::Duration};

use futures::future::BoxFuture;
use raftmq_config::{Properties, differences};
use tokio::time::{Instant, sleep};

use super::SettingsService;

/// Timeout for the leader to send its configuration.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Back-off before a leader that did not answer is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The same while the registration of this broker depends on the answer.
const NAME_PAUSE: Duration = Duration::from_millis(50);

/// How the `brokerName` of this broker compares to that of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerName {
    Shared,
    Different,
}

/// What this broker asks its leader.
pub trait SettingsPeers: Debug + Send + Sync {
    /// Returns the leader's configuration; `None` if it does not answer.
    fn leader_config(&self, deadline: Instant) -> BoxFuture<'_, Option<Properties>>;
}

impl SettingsService {
    /// Waits until there is a leader, which may be this node, to which its `brokerName` compares as `wanted`.
    pub async fn until_name_is(&self, wanted: BrokerName) {
        let mut role = self.node.consensus.role();
        loop {
            role.borrow_and_update();
            let found = async {
                if self.compare_name().await != Some(wanted) {
                    pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                changed = role.changed() => if changed.is_err() { pending().await },
                () = found => return,
            }
        }
    }

    /// Returns `None` while there is no leader.
    async fn compare_name(&self) -> Option<BrokerName> {
        // A slave finds its master by this name, and serves without it too.
        if self.node.is_serving() || !self.node.config().enable_dledger_commit_log {
            return Some(BrokerName::Shared);
        }
        while self.node.consensus.role_now().leader.is_some() {
            if let Some(theirs) = self.keys_of_leader().await {
                let own = Properties::parse(&self.node.config().summary(), "this broker").ok()?;
                let both = [(String::new(), own), (String::new(), theirs)];
                let differs = differences(&both)
                    .iter()
                    .any(|found| found.key == "brokerName");
                return Some(if differs {
                    BrokerName::Different
                } else {
                    BrokerName::Shared
                });
            }
            sleep(NAME_PAUSE).await;
        }
        None
    }

    /// Asks each new leader once, for as long as the process runs.
    pub(super) async fn compare_with_leaders(&self) {
        let consensus = &self.node.consensus;
        let mut role = consensus.role();
        loop {
            let leader = match role.wait_for(|role| role.leader.is_some()).await {
                Ok(role) => role.leader.clone(),
                Err(_) => return,
            };
            let Some(theirs) = self.keys_of_leader().await else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            let own = Properties::parse(&self.node.config().summary(), "this broker");
            for text in own.iter().flat_map(|own| told(own, &theirs)) {
                tracing::warn!("{text}");
            }
            if role.wait_for(|role| role.leader != leader).await.is_err() {
                return;
            }
        }
    }

    async fn keys_of_leader(&self) -> Option<Properties> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        self.peers.leader_config(deadline).await
    }
}

/// Returns a sentence for each key that differs and must not.
fn told(own: &Properties, theirs: &Properties) -> Vec<String> {
    let members = [
        ("this broker".to_owned(), own.clone()),
        ("its leader".to_owned(), theirs.clone()),
    ];
    let wrong = differences(&members).into_iter();
    let wrong = wrong.filter(|difference| difference.is_wrong);
    wrong
        .map(|difference| {
            let values = difference.values.iter();
            let values: Vec<String> = values
                .map(|(member, value)| format!("'{value}' on {member}"))
                .collect();
            format!(
                "{} is {}: all members of a group need the same value. Correct the file of one of them, and restart \
                 that broker",
                difference.key,
                values.join(" and ")
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_must_be_equal_are_told() {
        let keys = |text: &str| Properties::parse(text, "f").unwrap();
        let own = keys("brokerName=a\nfileReservedTime=72\nmappedFileSizeCommitLog=1048576");
        let same = keys("brokerName=a\nfileReservedTime=48\nmappedFileSizeCommitLog=1048576");
        assert_eq!(told(&own, &same), Vec::<String>::new());
        let other = keys("brokerName=b\nfileReservedTime=72\nmappedFileSizeCommitLog=1048576");
        let told = told(&own, &other);
        assert_eq!(told.len(), 1);
        assert!(told[0].starts_with("brokerName is 'a' on this broker and 'b' on its leader:"));
    }
}

//! Lets the broker withhold a snapshot. A snapshot replaces the log of its receiver, and Raft does not know that older
//! entries there may hold messages which the leader has purged.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_telemetry::health::node_name;
use tokio::time::sleep;

/// Interval between questions while a snapshot is withheld.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns why the member with this node id must not get a snapshot now, if there is a reason.
pub type SnapshotObjection = Box<dyn Fn(u64) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// Allows every snapshot until it is given an objection.
#[derive(Clone, Default)]
pub(super) struct SnapshotGuard(Arc<OnceLock<SnapshotObjection>>);

impl std::fmt::Debug for SnapshotGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotGuard").finish_non_exhaustive()
    }
}

impl SnapshotGuard {
    /// Only the first call has an effect.
    pub(super) fn set(&self, objection: SnapshotObjection) {
        let _ = self.0.set(objection);
    }

    pub(super) async fn objection(&self, member: u64) -> Option<String> {
        self.0.get()?(member).await
    }

    /// Logs the reason, and waits until there is none.
    pub(super) async fn until_allowed(&self, member: u64, reason: &str) {
        let member_name = node_name(member);
        tracing::error!("{member_name} is too far behind, but gets no snapshot: {reason}");
        while self.objection(member).await.is_some() {
            sleep(ASK_INTERVAL).await;
        }
    }
}

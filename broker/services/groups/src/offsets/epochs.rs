//! The epoch of a group's offsets changes when an administrator resets, overwrites or deletes them. It tells a master
//! that what a slave has held is from before, even if the offsets happen to be the same again.
//!
//! Epochs are in the replicated key-value table, so they outlast restarts and deleted groups. Groups share a fixed
//! number of keys. At worst, the reset of one group makes another consume some messages twice.

use raftmq_node::{Node, error::Error};
use raftmq_remoting::tags::tags_code;
use raftmq_state::{Command, State};
use tokio::sync::{RwLock, RwLockWriteGuard};

const NAMESPACE: &str = "offset-epochs";
const KEYS: i64 = 251;

/// Orders changes of epochs with the work that relies on them.
#[derive(Debug, Default)]
pub struct Epochs(RwLock<()>);

impl Epochs {
    /// Makes void what slaves hold for a group. Call it before the offsets are changed.
    pub async fn advance(&self, node: &Node, group: &str) -> Result<(), Error> {
        if node.config().enable_dledger_commit_log {
            return Ok(());
        }
        let _changing = self.0.read().await;
        let epoch = node.machine.state().applied_index();
        node.propose(put(group, epoch)).await.map(drop)
    }

    /// Keeps all epochs as they are until the guard is dropped.
    pub(super) async fn freeze(&self) -> RwLockWriteGuard<'_, ()> {
        self.0.write().await
    }
}

pub(super) fn of(state: &State, group: &str) -> u64 {
    let value = state.key_values.get(NAMESPACE, &key_of(group));
    value.and_then(|value| value.parse().ok()).unwrap_or(0)
}

pub(super) fn put(group: &str, epoch: u64) -> Command {
    Command::PutKv {
        namespace: NAMESPACE.to_owned(),
        key: key_of(group),
        value: epoch.to_string(),
    }
}

/// Uses the hash of tags, because that is the same in every release.
fn key_of(group: &str) -> String {
    tags_code(Some(group)).rem_euclid(KEYS).to_string()
}

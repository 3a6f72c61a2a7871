//! Distinguishes logs that began independently. The first leader of a group writes a random formation id into
//! the log, before its feature level and its system topics, and every node saves it next to its own log.
//!
//! If most nodes of a group come back with empty disks, they form a new group under the old name, with the
//! same terms and indexes. A node that still has the old log must not mistake the new one for it (raft:I4). A
//! log that a single survivor continued gets another id, see `replica/src/survivor.rs`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use raftmq_host::process::{blocking, random_id};
use raftmq_node::Node;
use raftmq_state::Command;
use raftmq_store::{Disk, write_formation};
use tokio::time::sleep;

/// Interval between checks, and between attempts to write the id.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns once the formation id is saved in the folder `root`. It never changes after that.
pub(super) async fn save(node: Arc<Node>, root: PathBuf, disk: Arc<dyn Disk>) {
    let formation = loop {
        let applied = node.machine.state().formation().map(str::to_owned);
        match applied {
            // A new member of a recovered group first applies the id from before the recovery.
            Some(applied) if node.consensus.formation().as_ref() == Some(&applied) => {
                break applied;
            }
            _ => sleep(CHECK_INTERVAL).await,
        }
    };
    let written = blocking(move || {
        // With ASYNC_FLUSH, a power cut could otherwise leave the id without its entry.
        node.machine.log().flush()?;
        write_formation(&*disk, &root, &formation)
    })
    .await;
    match written {
        Ok(Ok(())) => {}
        // The disk may be full. The next start learns the id from the log.
        Ok(Err(error)) => tracing::warn!(%error, "failed to save the formation id"),
        Err(error) => tracing::warn!(%error, "failed to save the formation id"),
    }
}

/// Writes the formation id into the log, if that has none. Returns when it has one, or this node no longer leads.
pub async fn write(node: &Node) {
    // The same id for all attempts: the first may be committed although its outcome is unknown.
    let own = random_id();
    // Read the term first: a node that leads in it has applied all entries of earlier terms.
    while let Some(term) = node.leading_term() {
        if node.machine.state().formation().is_some() {
            return;
        }
        if node.accepts_metadata() {
            let command = Command::put_formation(own.clone()).encode();
            match node.proposer.propose_in_term(command, term).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(%error, "failed to write the formation id to the log")
                }
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

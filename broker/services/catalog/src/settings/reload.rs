//! Reloads configuration files while the broker runs. Kubernetes updates the files in a running pod, so no
//! restart is needed.
//!
//! With `--follow-files`, every key that can change at runtime is reloaded. Without it, only the external
//! listeners and the access port are: a file edited by hand may be meant for the next start, or be unfinished.

use std::{convert::Infallible, sync::Arc, time::Duration};

use raftmq_config::{with_files, with_listeners_of_files};
use raftmq_host::process::blocking;
use raftmq_node::Node;
use tokio::time::sleep;

/// Interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Applies changes of the files for as long as the process runs.
pub(super) async fn run(node: Arc<Node>) {
    if node.config().source.files.is_empty() {
        return;
    }
    let mut told = None;
    loop {
        let reader = Arc::clone(&node);
        let problem = match blocking(move || look(&reader)).await {
            Ok(problem) => problem,
            Err(error) => Some(error.to_string()),
        };
        if let Some(problem) = problem.as_ref().filter(|_| problem != told) {
            tracing::warn!(problem, "the configuration stays as it is");
        }
        told = problem;
        sleep(node.until_tick(CHECK_INTERVAL)).await;
    }
}

/// Checks the files once. Returns why they cannot be used, if so.
fn look(node: &Node) -> Option<String> {
    if node.config().source.followed.is_none() {
        let changed = node.live_config.change(with_listeners_of_files);
        return changed.err().map(|error| error.to_string());
    }
    let Ok(()) = node.live_config.change(|present| {
        let Some((next, warnings)) = with_files(present) else {
            return Ok::<_, Infallible>(None);
        };
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        let before = present.entries();
        for entry in next.entries() {
            if !before.contains(&entry) {
                let (key, value) = entry;
                tracing::info!(key, value, "configuration changed");
            }
        }
        Ok(Some(next))
    });
    let config = Arc::clone(&node.config());
    let followed = config.source.followed.as_ref()?;
    followed.problem.clone().or_else(|| {
        let error = followed.keep(&config.store_root).err()?;
        Some(format!(
            "failed to save the configuration in the data folder: {error}"
        ))
    })
}

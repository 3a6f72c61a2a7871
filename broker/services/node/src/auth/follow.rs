//! Follows the log, the configuration and the files of accounts, and wakes the calls that wait under older rules.

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use tokio::time::sleep;

use super::AuthService;

/// Interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl AuthService {
    pub async fn run(self: Arc<Self>) {
        futures::future::join(self.follow_files(), self.follow_rules()).await;
    }

    async fn follow_rules(&self) {
        if !self.is_on {
            return;
        }
        let mut status = self.node.consensus.status();
        let (mut users, mut config) = (self.node.machine.users(), self.node.live_config.changes());
        loop {
            let woken = tokio::select! {
                biased;
                woken = users.changed() => woken,
                woken = config.changed() => woken,
                // Noted now, because the group may be gone when the first client comes.
                woken = status.changed(), if !self.has_caught_up() => woken,
            };
            if woken.is_err() {
                return;
            }
            self.changed.send_replace(());
        }
    }

    async fn follow_files(&self) {
        let mut told = None;
        while self.node.config().auth.has_files() {
            sleep(CHECK_INTERVAL).await;
            let config = Arc::clone(&self.node.config());
            let Ok(reloaded) = blocking(move || config.auth.reload()).await else {
                return;
            };
            if reloaded == Ok(true) {
                self.update_directory();
                self.changed.send_replace(());
                tracing::info!(target: "audit", "accounts reloaded from their files");
            }
            let problem = reloaded.err().map(|error| error.to_string());
            self.node
                .metrics
                .auth
                .files_invalid
                .set(problem.is_some().into());
            if let Some(problem) = problem.as_ref().filter(|_| problem != told) {
                tracing::warn!(problem, "the accounts stay as they are");
            }
            told = problem;
        }
    }
}

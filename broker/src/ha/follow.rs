//! Applies the role that the log gives this broker, while it runs.

use std::{convert::Infallible, sync::Arc};

use super::part::{HaRole, only_voter};
use crate::{broker::Broker, host::blocking, run::RunError};

/// Puts another role in force at once, and saves it.
pub(crate) async fn take(broker: &Arc<Broker>, part: HaRole) {
    if HaRole::of(&broker.config()) == part {
        return;
    }
    tracing::info!(%part, "the role of this broker has changed");
    // Count the slaves in sync before sends depend on it.
    broker.in_sync.look(&broker.node);
    let changed = Arc::clone(broker);
    let change = blocking(move || {
        let Ok(()) = changed.node.live_config.change(|config| {
            let mut config = config.clone();
            config.set_role(part.role, part.broker_id);
            Ok::<_, Infallible>(Some(config))
        });
    });
    if let Err(error) = change.await {
        tracing::error!(%error, "failed to change the role of this broker");
    }
    broker.in_sync.begin();
    if let Err(error) = broker.part.note(part, None).await {
        // The disk may be full. The next start learns the role from the log.
        tracing::warn!(%error, "failed to save the role of this broker");
    }
}

/// Follows the role in the log for as long as the process runs.
///
/// # Errors
/// When this broker has to restart.
pub(crate) async fn run(broker: Arc<Broker>) -> Result<(), RunError> {
    let mut restart = broker.part.restart.subscribe();
    let reason = async {
        let asked = restart.wait_for(Option::is_some).await;
        asked.ok().and_then(|reason| reason.clone())
    };
    tokio::select! {
        biased;
        reason = reason => Err(RunError::Restart(reason.unwrap_or_default())),
        () = follow(&broker) => Ok(()),
    }
}

/// Returns when Raft has stopped.
async fn follow(broker: &Arc<Broker>) {
    let mut status = broker.consensus().status();
    loop {
        let master = only_voter(&status.borrow_and_update());
        if let Some(master) = master {
            let part = broker.part.role_under(&broker.config(), master);
            take(broker, part).await;
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

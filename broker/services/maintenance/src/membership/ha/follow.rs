//! Applies the role that the log gives this broker, while it runs.

use std::{convert::Infallible, sync::Arc};

use raftmq_host::process::blocking;

use super::{
    RoleError,
    part::{HaRole, only_voter},
};
use crate::membership::MembershipService;

/// Puts another role in force at once, and saves it.
pub(crate) async fn take(service: &Arc<MembershipService>, part: HaRole) {
    if HaRole::of(&service.node.config()) == part {
        return;
    }
    tracing::info!(%part, "the role of this broker has changed");
    // Count the slaves in sync before sends depend on it.
    service.in_sync.look(&service.node);
    let changed = Arc::clone(service);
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
    service.in_sync.begin();
    if let Err(error) = service.part.note(part, None).await {
        // The disk may be full. The next start learns the role from the log.
        tracing::warn!(%error, "failed to save the role of this broker");
    }
}

/// Follows the role in the log for as long as the process runs.
///
/// # Errors
/// When this broker has to restart.
pub(crate) async fn run(service: Arc<MembershipService>) -> Result<(), RoleError> {
    let mut restart = service.part.restart.subscribe();
    let reason = async {
        let asked = restart.wait_for(Option::is_some).await;
        asked.ok().and_then(|reason| reason.clone())
    };
    tokio::select! {
        biased;
        reason = reason => Err(RoleError::Restart(reason.unwrap_or_default())),
        () = follow(&service) => Ok(()),
    }
}

/// Returns when Raft has stopped.
async fn follow(service: &Arc<MembershipService>) {
    let mut status = service.node.consensus.status();
    loop {
        let master = only_voter(&status.borrow_and_update());
        if let Some(master) = master {
            let part = service.part.role_under(&service.node.config(), master);
            take(service, part).await;
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

//! Waits during a start until `raftmq import --to` has filled the data folder.

use std::{io, net::SocketAddr, sync::Arc};

use axum::Router;
use raftmq_config::BrokerConfig;
use raftmq_host::process::{blocking, random_id};
use raftmq_http::{Reception, StartupServer};
use raftmq_import::{Receiver, Target};
use raftmq_replica::restore::Destination;
use raftmq_store::Disk;
use tokio::sync::watch;

use super::RunError;

/// Opens the data folder. Returns the routes by which it is filled, and their progress.
pub(super) async fn open(
    config: &BrokerConfig,
    disk: &Arc<dyn Disk>,
    store_host: SocketAddr,
) -> Result<(Router, watch::Receiver<Reception>), RunError> {
    let target = Target {
        disk: Arc::clone(disk),
        destination: Destination::of(config),
        store_host: Some(store_host),
    };
    let opened = blocking(move || Receiver::open(target, random_id)).await;
    let receiver = opened.map_err(io::Error::other)?;
    let receiver = receiver.map_err(|error| RunError::Import(error.to_string()))?;
    Ok(Reception::routes(receiver, config, store_host))
}

/// Returns when the import is finished.
pub(super) async fn wait(
    mut progress: watch::Receiver<Reception>,
    http: Option<&StartupServer>,
) -> Result<(), RunError> {
    let no_port = || RunError::Import("restoreFromImport needs a working httpPort".to_owned());
    let http = http.ok_or_else(no_port)?;
    tracing::info!("waiting for `raftmq import --to` at the HTTP port");
    loop {
        let reception = progress.borrow_and_update().clone();
        match reception {
            Reception::Open(bytes) => http.report_text(format!(
                "waiting for `raftmq import --to`: {} MiB received",
                bytes.div_ceil(1 << 20)
            )),
            Reception::Failed(reason) => return Err(RunError::Import(reason)),
            Reception::Finished => break,
        }
        progress.changed().await.map_err(|_| no_port())?;
    }
    tracing::warn!("this broker was filled by an import, and begins a new group");
    Ok(())
}

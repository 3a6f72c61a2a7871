//! Steps of a start that may wait for other brokers for a long time. The embedded name server runs meanwhile,
//! because the other brokers may be waiting for it.

use std::{future::pending, sync::Arc, time::Duration};

use raftmq_config::{BrokerConfig, HostInfo, NamesrvConfig};
use raftmq_host::{budget, net::Net};
use raftmq_namesrv::NameServer;
use raftmq_replica::raft::Consensus;
use raftmq_tls::Tls;
use tokio::{sync::watch, time::sleep};

use super::RunError;

/// Delay before the name server starts. A start that need not wait is over by then.
const NAMESRV_AFTER: Duration = Duration::from_secs(1);

/// Creates the embedded name server, if one is configured. Called when the start no longer waits for other
/// brokers.
///
/// # Errors
/// When its key-value file cannot be used. Raft is stopped in that case.
pub(super) async fn own_namesrv(
    config: &BrokerConfig,
    consensus: &Consensus,
    tls: &Arc<Tls>,
) -> Result<Option<NameServer>, RunError> {
    let Some(port) = config.namesrv_port else {
        return Ok(None);
    };
    match NameServer::embedded(embedded_namesrv(config, port), Arc::clone(tls)) {
        Ok(namesrv) => Ok(Some(namesrv)),
        Err(error) => {
            consensus.stop().await;
            Err(error.into())
        }
    }
}

fn embedded_namesrv(config: &BrokerConfig, port: u16) -> NamesrvConfig {
    let mut namesrv = NamesrvConfig::defaults(&HostInfo::of_this_machine());
    namesrv.listen_port = port;
    namesrv.bind_address = config.addresses.bind_address;
    namesrv.kv_config_path = config.store_root.join("namesrv").join("kvConfig.json");
    namesrv.tls = config.tls.clone();
    namesrv.auth = config.auth.clone();
    // They change with the broker's.
    namesrv.config_black_list.push("authAuditOnly".to_owned());
    namesrv.config_black_list.push("tls.server.mode".to_owned());
    // In addition to the broker's budget: routes are small, and the broker needs its memory.
    namesrv.memory_budget_bytes = Some(budget::BUDGET_BYTES_MIN);
    namesrv
}

/// What keeps running while a start waits.
#[derive(Debug)]
pub(super) struct Waiting {
    shutdown: watch::Receiver<bool>,
    net: Arc<dyn Net>,
    tls: Arc<Tls>,
    /// Configuration of the embedded name server, if there is one.
    namesrv: Option<NamesrvConfig>,
}

impl Waiting {
    pub(super) fn new(
        config: &BrokerConfig,
        net: &Arc<dyn Net>,
        tls: &Arc<Tls>,
        shutdown: &watch::Receiver<bool>,
    ) -> Self {
        Self {
            shutdown: shutdown.clone(),
            net: Arc::clone(net),
            tls: Arc::clone(tls),
            namesrv: config
                .namesrv_port
                .map(|port| embedded_namesrv(config, port)),
        }
    }

    /// Runs a step of the start. Returns `None` if the process was asked to stop.
    pub(super) async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut shutdown = self.shutdown.clone();
        tokio::select! {
            biased;
            _ = shutdown.wait_for(|stop| *stop) => None,
            done = work => Some(done),
            // Never ends by itself.
            () = self.serve_names() => None,
        }
    }

    async fn serve_names(&self) {
        if let Some(config) = &self.namesrv {
            sleep(NAMESRV_AFTER).await;
            let (_stop, stopping) = watch::channel(false);
            let served = async {
                let namesrv = NameServer::embedded(config.clone(), Arc::clone(&self.tls))?;
                namesrv.serve(Arc::clone(&self.net), stopping).await
            };
            if let Err(error) = Box::pin(served).await {
                // The broker reports this error again, and ends with it, once it serves.
                tracing::warn!("{error}");
            }
        }
        pending().await
    }
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::memory::MemoryNet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_broker_that_waits_serves_names_and_ends_when_it_is_asked_to() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "storePathRootDir={}\nbindAddress=127.0.0.1\nembeddedNamesrvPort=9876\n",
            dir.path().display()
        );
        let config = BrokerConfig::parse(&text, "broker.conf").unwrap().0;
        let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
        let (stop, stopping) = watch::channel(false);
        let waiting = Waiting::new(&config, &net, &Arc::default(), &stopping);
        // Another broker that waits for this name server.
        let other = async {
            while net.connect("127.0.0.1:9876").await.is_err() {
                sleep(NAMESRV_AFTER).await;
            }
        };
        assert_eq!(waiting.unless_stopped(other).await, Some(()));
        stop.send_replace(true);
        assert_eq!(waiting.unless_stopped(pending::<()>()).await, None);
    }
}

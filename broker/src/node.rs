//! This node of the Raft group: its configuration, its replicated data, the way to change them, and the disk
//! below. It knows nothing of clients. Background tasks take a [`Node`]; handlers reach it through the broker.

use std::{net::SocketAddr, sync::Arc};

use arc_swap::Guard;
use tokio::time::Instant;

use crate::{
    clock::Clock, config::BrokerConfig, disk_guard::DiskGuard, disk_queue::DiskQueue,
    live_config::LiveConfig, machine::Machine, metrics::Metrics, peer_logs::PeerLogs,
    proposer::Proposer, raft::Consensus,
};

/// Shared by all code that reads or changes replicated data.
#[derive(Debug)]
pub(crate) struct Node {
    /// The configuration, and its changes.
    pub live_config: LiveConfig,
    /// Address at which clients find the leader: `leaderServiceAddress`, else `brokerIP1:listenPort`. Part of
    /// every offset message id.
    pub store_host: SocketAddr,
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// State machine, consume queue, commit log.
    pub machine: Arc<Machine>,
    /// Raft.
    pub consensus: Arc<Consensus>,
    /// Proposes commands to the log.
    pub proposer: Arc<Proposer>,
    /// Tracks free disk space.
    pub disk: DiskGuard,
    /// Reads from disk, which must not run on worker threads.
    pub cold_reads: DiskQueue,
    /// Which messages the other voters have purged.
    pub peer_logs: PeerLogs,
    /// Prometheus metrics.
    pub metrics: Arc<Metrics>,
    started: Instant,
}

impl Node {
    /// Creates a node whose Raft has started, and starts its proposer.
    pub(crate) fn start(
        config: BrokerConfig,
        store_host: SocketAddr,
        clock: Arc<dyn Clock>,
        machine: Arc<Machine>,
        consensus: Arc<Consensus>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            proposer: Proposer::start(&consensus, Arc::clone(&clock), Arc::clone(&metrics)),
            disk: DiskGuard::new(&config),
            live_config: LiveConfig::new(config, Arc::clone(&clock)),
            store_host,
            machine,
            consensus,
            cold_reads: DiskQueue::for_cold_reads(),
            peer_logs: PeerLogs::default(),
            started: Instant::now(),
            clock,
            metrics,
        })
    }

    /// Returns the current configuration.
    pub(crate) fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.live_config.current()
    }

    /// Returns the time since this node started. Unit: ms.
    pub(crate) fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether this node leads and has applied everything that was acknowledged before.
    pub(crate) fn is_serving(&self) -> bool {
        self.consensus.role_now().serving
    }

    /// Returns the term in which this node serves, or `None` if it does not.
    pub(crate) fn serving_term(&self) -> Option<u64> {
        self.consensus.role_now().serving_term()
    }

    /// Waits until this node serves, so that the leader's tasks cost a follower nothing. Returns at once when
    /// the process is stopping.
    pub(crate) async fn until_serving(&self) {
        // An error means that the process is stopping.
        let _ = self.consensus.role().wait_for(|role| role.serving).await;
    }

    /// Whether the disk has room for a message of `bytes` bytes.
    pub(crate) fn accepts_message(&self, bytes: usize) -> bool {
        let waiting = self.proposer.waiting_bytes();
        self.disk
            .accepts_message(self.machine.log(), waiting, bytes)
    }

    /// Whether the disk has room for offsets and metadata, which are accepted for longer than messages.
    pub(crate) fn accepts_metadata(&self) -> bool {
        self.disk.accepts_metadata(self.machine.log())
    }
}

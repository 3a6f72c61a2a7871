//! The environment a broker process runs in.

use std::{fmt::Debug, sync::Arc};

use raftmq_host::{
    clock::{Clock, SystemClock},
    net::{Net, TcpNet},
};
use raftmq_http::Admin;
use raftmq_store::{Disk, RealDisk};
use tokio::sync::watch;

/// Network, wall clock and disk of a process, and a handle to administrate it from within.
#[derive(Clone)]
pub struct Host {
    /// Network.
    pub net: Arc<dyn Net>,
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// Disk that holds the data folder.
    pub disk: Arc<dyn Disk>,
    /// Receives the broker's admin operations once it serves.
    pub admin: watch::Sender<Option<Arc<Admin>>>,
}

impl Debug for Host {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Host")
            .field("net", &self.net)
            .finish_non_exhaustive()
    }
}

impl Host {
    /// Returns the network, clock and disk of this machine.
    #[must_use]
    pub(crate) fn of_this_machine() -> Self {
        Self {
            net: Arc::new(TcpNet),
            clock: Arc::new(SystemClock),
            disk: Arc::new(RealDisk),
            admin: watch::Sender::new(None),
        }
    }
}

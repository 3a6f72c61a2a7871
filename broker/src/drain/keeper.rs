//! State of draining the broker name.

use tokio::sync::{Mutex, watch};

use crate::http::DrainStatus;

/// This node's view of the drain.
#[derive(Debug, Default)]
pub(crate) struct DrainKeeper {
    pub(super) status: watch::Sender<Option<DrainStatus>>,
    /// Held while the current step is read and the next one is applied.
    pub(super) change: Mutex<()>,
}

impl DrainKeeper {
    /// Returns the newest status, or `None` if the broker name is in service.
    pub(crate) fn status(&self) -> Option<DrainStatus> {
        self.status.borrow().clone()
    }

    /// Returns a receiver that is notified of every change of the status.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<DrainStatus>> {
        self.status.subscribe()
    }
}

//! State of draining the broker name, and the check for new messages.

use raftmq_remoting::{ResponseCode, name};
use raftmq_state::Drain;
use tokio::sync::{Mutex, watch};

use crate::{http::DrainStatus, refusal::Refusal};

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

/// Refuses a message to `topic` when the broker name accepts no new ones. Retries are not new messages.
pub(crate) fn check_send(
    broker_name: &str,
    drain: Option<Drain>,
    topic: &str,
) -> Result<(), Refusal> {
    let is_closed = drain == Some(Drain::Closed);
    if !is_closed || name::is_retry_topic(topic) || name::is_dlq_topic(topic) {
        return Ok(());
    }
    // With this response code, clients try another broker name.
    let remark = format!("{broker_name} is being drained, and sending message is forbidden");
    Err(Refusal::new(ResponseCode::NO_PERMISSION, remark))
}

//! Who makes a call, and until when.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use raftmq_host::budget::Account;
use raftmq_node::{access::Caller, leadership::router::Attempt};
use tokio::time::Instant;

use crate::metadata::Metadata;

/// The port makes one for each request. The owner of a relayed call makes its own from the same metadata.
#[derive(Clone)]
pub(crate) struct Call {
    pub caller: Caller,
    pub metadata: Arc<Metadata>,
    /// When the client gives up.
    pub deadline: Instant,
    /// Pays for the memory of the answer.
    pub(crate) account: Arc<Account>,
    /// Set at the owner of a send that its entry may repeat.
    pub attempt: Option<Attempt>,
    /// Set at the entry of a receive. Becomes true when the client says that it terminates.
    pub(crate) termination: Option<Arc<AtomicBool>>,
}

impl Call {
    /// Whether the client has left its group. Its connection and its receives may stay open.
    pub(crate) fn has_left(&self) -> bool {
        (self.termination.as_ref()).is_some_and(|has_left| has_left.load(Ordering::Relaxed))
    }
}

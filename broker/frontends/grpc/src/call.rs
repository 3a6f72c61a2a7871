//! Who makes a call, and until when.

use std::sync::Arc;

use raftmq_host::budget::Account;
use raftmq_service::{access::Caller, leader::Attempt};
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
    pub account: Arc<Account>,
    /// Set at the owner of a send that its entry may repeat.
    pub attempt: Option<Attempt>,
}

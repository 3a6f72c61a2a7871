//! The circumstances of a call that waits or returns much: who is charged for its memory, and who still listens.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::budget::{Account, Holder, NoRoom, Permit};
use raftmq_telemetry::metrics::Metrics;
use tokio::{sync::SetOnce, time::Instant};

use crate::channel::ClientChannel;

/// Lives until the front end has handed the result to its client.
#[derive(Debug)]
pub struct Context {
    /// `None` if the client is not connected here: the call was forwarded, or comes from the HTTP port.
    pub channel: Option<Arc<dyn ClientChannel>>,
    /// When a forwarding member stops waiting for the result.
    pub deadline: Option<Instant>,
    account: Arc<Account>,
    /// Memory reserved for the result.
    reserved: Mutex<Option<Permit>>,
    abandoned: SetOnce<()>,
}

impl Context {
    /// For a call of a client that is connected here.
    pub fn of_channel(channel: Arc<dyn ClientChannel>) -> Self {
        let account = Arc::clone(channel.account());
        Self {
            channel: Some(channel),
            ..Self::detached(account, None)
        }
    }

    /// For a call without a channel.
    pub fn detached(account: Arc<Account>, deadline: Option<Instant>) -> Self {
        Self {
            channel: None,
            deadline,
            account,
            reserved: Mutex::default(),
            abandoned: SetOnce::new(),
        }
    }

    /// Waits until the client has read enough of its earlier results and `bytes` bytes of memory are free for this
    /// one. Call it before reading from the log. Replaces any earlier reservation.
    pub async fn reserve(&self, metrics: &Metrics, bytes: usize) -> Result<(), NoRoom> {
        self.release();
        let room = self.account.room(bytes).await;
        if matches!(room, Err(NoRoom::Busy)) {
            metrics.limit_reached("memory_budget");
        }
        *self.reserved() = Some(room?);
        Ok(())
    }

    /// Charges for a result that exists already, unless memory was reserved for it.
    pub fn charge(&self, metrics: &Metrics, bytes: usize) -> Result<(), NoRoom> {
        let mut reserved = self.reserved();
        if reserved.is_none() {
            *reserved = Some(self.take(metrics, Holder::Answers, bytes)?);
        }
        Ok(())
    }

    /// Releases the reservation. A call that holds one while it waits for messages would hold up all other results
    /// for its client.
    pub fn release(&self) {
        *self.reserved() = None;
    }

    /// Takes memory for something that exists already, without waiting.
    pub fn take(&self, metrics: &Metrics, holder: Holder, bytes: usize) -> Result<Permit, NoRoom> {
        self.account.try_take(holder, bytes).ok_or_else(|| {
            metrics.limit_reached("memory_budget");
            NoRoom::Busy
        })
    }

    /// Tells a call without a channel that its client has gone.
    pub fn abandon(&self) {
        // Saying it twice changes nothing.
        let _ = self.abandoned.set(());
    }

    /// Whether the client has disconnected, so that the result would go nowhere.
    pub fn is_abandoned(&self) -> bool {
        self.abandoned.initialized()
            || self
                .channel
                .as_ref()
                .is_some_and(|channel| channel.is_closed())
    }

    /// Whether the client is being moved to another broker and should not be kept waiting here.
    pub fn is_leaving(&self) -> bool {
        self.abandoned.initialized()
            || self
                .channel
                .as_ref()
                .is_some_and(|channel| channel.is_leaving())
    }

    /// Waits until [`Self::is_leaving`].
    pub async fn leaving(&self) {
        match &self.channel {
            Some(channel) => channel.leaving().await,
            None => *self.abandoned.wait().await,
        }
    }

    fn reserved(&self) -> MutexGuard<'_, Option<Permit>> {
        self.reserved.lock()
    }
}

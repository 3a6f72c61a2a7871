//! A channel for tests, whose client never answers. It counts what is done with it.

use std::{
    future::{pending, ready},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_host::budget::{Account, Budget, Holder};
use raftmq_node::{
    access::{Caller, Permission},
    channel::{ClientChannel, Inspection, Notification, QueueOffsets, ReplyMessage, Report},
};
use tokio::time::Instant;

use super::session::Client;

#[derive(Debug)]
pub struct Idle {
    id: u64,
    account: Arc<Account>,
    looks: AtomicUsize,
    notices: AtomicUsize,
}

impl Idle {
    pub fn new(id: u64) -> Arc<Self> {
        Arc::new(Self {
            id,
            account: Budget::unseen(1 << 20).account(),
            looks: AtomicUsize::new(0),
            notices: AtomicUsize::new(0),
        })
    }

    /// Returns how often its id, account or permissions were asked for since the last call.
    pub fn take_looks(&self) -> usize {
        self.looks.swap(0, Ordering::Relaxed)
    }

    #[cfg(test)]
    pub(crate) fn notices(&self) -> usize {
        self.notices.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
pub(crate) fn idle_channel(id: u64) -> Arc<dyn ClientChannel> {
    Idle::new(id)
}

/// Returns a client that is named after the id of its channel.
pub fn client_on(channel: &Arc<Idle>) -> Client {
    Client {
        client_id: format!("c{}", channel.id),
        connection: Arc::clone(channel) as _,
        language: 0,
        version: 0,
        last_update_ms: 0,
        seen: Instant::now(),
        memory: Arc::new(channel.account.take(Holder::Sessions, 0)),
    }
}

impl ClientChannel for Idle {
    fn id(&self) -> u64 {
        self.looks.fetch_add(1, Ordering::Relaxed);
        self.id
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 1))
    }

    fn account(&self) -> &Arc<Account> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        &self.account
    }

    fn user(&self) -> Option<String> {
        None
    }

    fn may(&self, _: Permission<'_>) -> bool {
        self.looks.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn keep_while(&self, _: &Caller, _: &[Permission<'_>]) {}

    fn close(&self) {
        self.account.close();
    }

    fn is_leaving(&self) -> bool {
        false
    }

    fn leaving(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    fn notify(&self, _: Notification<'_>) {
        self.notices.fetch_add(1, Ordering::Relaxed);
    }

    fn inspect(&self, _: Inspection<'_>, _: Duration) -> BoxFuture<'_, Option<Report>> {
        Box::pin(ready(None))
    }

    fn positions(&self, _: &str, _: &str, _: Duration) -> BoxFuture<'_, Option<QueueOffsets>> {
        Box::pin(ready(None))
    }

    fn push_reply(&self, _: &ReplyMessage, _: Duration) -> BoxFuture<'_, Option<bool>> {
        Box::pin(ready(None))
    }

    fn grpc_version(&self) -> Option<&str> {
        None
    }

    fn is_relayed(&self) -> bool {
        false
    }
}

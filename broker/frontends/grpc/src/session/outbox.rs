//! Commands on their way to a client.

use std::{collections::VecDeque, iter, sync::Arc};

use parking_lot::Mutex;
use prost::Message as _;
use raftmq_host::budget::{Account, Holder, Permit, UNSENT_BYTES_MAX};
use raftmq_proto::v2::TelemetryCommand;
use tokio::sync::Notify;

use super::lock;

#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) account: Arc<Account>,
    queue: Mutex<VecDeque<(Box<TelemetryCommand>, Permit)>>,
    filled: Notify,
}

impl Outbox {
    pub(super) fn new(account: Arc<Account>) -> Self {
        Self {
            account,
            queue: Mutex::default(),
            filled: Notify::new(),
        }
    }

    /// Drops the command if the client is far behind. A check is repeated, and a question times out.
    pub(super) fn push(&self, command: TelemetryCommand) {
        let bytes = size_of::<TelemetryCommand>() + command.encoded_len();
        if self.account.unsent_bytes() <= 2 * UNSENT_BYTES_MAX
            && let Some(memory) = self.account.try_take(Holder::Answers, bytes)
        {
            lock(&self.queue).push_back((Box::new(command), memory));
            self.filled.notify_waiters();
        }
    }

    pub(super) async fn until_filled(&self) {
        loop {
            // Created before the check, so that a notification between the two is not lost.
            let filled = self.filled.notified();
            if !lock(&self.queue).is_empty() {
                return;
            }
            filled.await;
        }
    }

    pub(super) fn take(&self) -> Option<Box<TelemetryCommand>> {
        lock(&self.queue).pop_front().map(|(command, _)| command)
    }

    pub(super) fn take_all(&self) -> Vec<TelemetryCommand> {
        iter::from_fn(|| self.take())
            .map(|command| *command)
            .collect()
    }
}

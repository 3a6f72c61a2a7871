//! Checks for which the leader has no producer. Producers stay connected where they are when the leadership moves, so
//! every member asks those connected to it.
//!
//! The leader counts such a check without knowing whether it was sent. So a member keeps the checks for which its
//! producers are too busy and sends them later, also if the transaction was given up meanwhile: it can still be ended.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use raftmq_state::HalfMessage;
use tokio::{
    sync::{Notify, broadcast::error::RecvError},
    time::timeout,
};

use super::{
    TransactionService,
    checks::{Addressee, Check, Pending, addressee, ask_all, first_due, read},
};
use crate::{clients::session::Sessions, node::Node};

impl TransactionService {
    /// Sends checks to the producers connected here, for half messages of which the leader has no producer.
    pub async fn run_for_leader(self: Arc<Self>) {
        let unsent = Unsent::default();
        tokio::select! {
            biased;
            () = unsent.collect(&self.node) => {}
            () = unsent.send(&self.node, &self.sessions) => {}
        }
    }
}

/// Checks that were counted, and that this member has not dealt with yet.
#[derive(Debug, Default)]
struct Unsent {
    /// By their offset in the half queue.
    halves: Mutex<BTreeMap<u64, HalfMessage>>,
    added: Notify,
}

impl Unsent {
    fn halves(&self) -> MutexGuard<'_, BTreeMap<u64, HalfMessage>> {
        self.halves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what the leader counts. It waits for no producer, so that it keeps up with the log.
    async fn collect(&self, node: &Node) {
        let mut counted = node.machine.subscribe_checks();
        loop {
            let heard = counted.recv().await;
            let halves: Vec<Pending> = {
                let pending = &node.machine.state().half_messages;
                match heard {
                    Ok(offsets) => {
                        let half = |at| pending.get(at).map(|half| (at, *half));
                        offsets.into_iter().filter_map(half).collect()
                    }
                    // Any of those that were checked may be among the missed ones.
                    Err(RecvError::Lagged(_)) => {
                        let checked = pending.iter_from(0).filter(|(_, half)| half.checks > 0);
                        checked.map(|(at, half)| (at, *half)).collect()
                    }
                    Err(RecvError::Closed) => return,
                }
            };
            self.halves().extend(halves);
            self.added.notify_one();
        }
    }

    async fn send(&self, node: &Arc<Node>, sessions: &Sessions) {
        loop {
            if self.halves().is_empty() {
                self.added.notified().await;
            } else {
                let interval = Duration::from_millis(node.config().transactions.check_interval_ms);
                let _ = timeout(interval, self.added.notified()).await;
            }
            let mut from = Some(0);
            while let Some(at) = from {
                from = self.send_batch(node, sessions, at).await;
            }
        }
    }

    /// Deals with some checks from this offset on, and returns where to continue.
    async fn send_batch(&self, node: &Arc<Node>, sessions: &Sessions, from: u64) -> Option<u64> {
        let (batch, next) = {
            let halves = self.halves();
            first_due(
                halves.range(from..).map(|(at, half)| (*at, half)),
                0,
                u64::MAX,
            )
        };
        let (open, mut done): (Vec<Pending>, Vec<Pending>) = {
            let state = node.machine.state();
            let is_open =
                |(at, half): &Pending| state.half_messages.is_open(*at, half.physical_offset);
            batch.into_iter().partition(is_open)
        };
        let mut checks = Vec::new();
        for (pending, found) in read(node, open).await {
            if let Ok(Some(record)) = found {
                match addressee(sessions, &record.properties) {
                    Addressee::Producer(producer) => checks.push(Check {
                        pending,
                        record,
                        producer,
                    }),
                    Addressee::Busy => continue,
                    Addressee::Absent => {}
                }
            }
            done.push(pending);
        }
        for (at, _) in done {
            self.halves().remove(&at);
        }
        ask_all(node, checks).await;
        next
    }
}

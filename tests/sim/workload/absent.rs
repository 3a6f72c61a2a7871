//! A producer that crashes after its half message, and stays away for longer than all its checks.

use std::time::Duration;

use raftmq_remoting::body::TransactionState;
use tokio::time::sleep;

use super::Worker;
use crate::sim::history::Outcome;

/// Least time away. The brokers of the simulation have made all their checks after 7 s. Unit: ms.
const AWAY_MS: u64 = 10_000;
/// How long the producer waits for a check at one broker, and at how many.
const CHECK_TIME: Duration = Duration::from_secs(3);
const BROKERS_MAX: u32 = 3;

impl Worker {
    /// On its return, the transaction must not be given up. The producer commits it when it is asked, and now and then an
    /// administrator does so just before.
    pub(super) async fn transact_and_crash(&mut self, queue: u32, id: u64) -> Outcome<()> {
        let broker = self.broker();
        if !matches!(
            self.client.send_half(&broker, queue, id).await,
            Outcome::Done(_)
        ) {
            return Outcome::Refused;
        }
        sleep(Duration::from_millis(AWAY_MS + self.random.below(AWAY_MS))).await;
        let broker = self.broker();
        let listed = self.client.undecided(&broker, id).await;
        tracing::debug!(id, broker, ?listed, "a producer returns");
        if listed
            .as_ref()
            .is_some_and(|one| one.state == TransactionState::GivenUp)
        {
            self.work.history().given_up_unasked.push(id);
        }
        for _ in 0..BROKERS_MAX {
            let broker = self.broker();
            let Some(half) = self.client.await_check(&broker, id, CHECK_TIME).await else {
                continue;
            };
            // The final content of the queues may be being read by now.
            if self.work.is_stopped() {
                break;
            }
            let is_committed = match listed.as_ref().filter(|_| self.random.once_in(2)) {
                Some(listed) => self.client.commit_by_hand(&broker, listed).await,
                None => false,
            };
            let ended = self.client.end_transaction(&broker, half, id, true).await;
            tracing::debug!(id, broker, is_committed, ?ended, "answering a check");
            return match is_committed || ended == Outcome::Done(()) {
                true => Outcome::Done(()),
                false => Outcome::Unknown,
            };
        }
        // The transaction is never ended, so the message is not delivered.
        Outcome::Refused
    }
}

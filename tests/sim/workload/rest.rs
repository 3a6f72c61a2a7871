//! The last pops of a run, which receive and acknowledge everything that the group has not acknowledged yet.

use std::{sync::Arc, time::Duration};

use raftmq_host::net::Net;
use tokio::time::{Instant, sleep};

use super::Workload;
use crate::sim::{client::Client, history::Outcome};

/// Maximum messages per pop. Source: RocketMQ, which refuses more.
const POPPED_MAX: u32 = 32;
/// Invisible time. Short, because messages of a lost answer are redelivered only after it. Unit: ms.
const INVISIBLE_MS: u64 = 3_000;
/// Time without new messages, with every pop answered, after which there are no more. Longer than [`INVISIBLE_MS`] and
/// the interval of one second at which the leader looks for expired messages.
const QUIET: Duration = Duration::from_secs(10);
/// Pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Workload {
    /// Pops and acknowledges until there are no more messages, after all producers have stopped. The caller must limit
    /// the time.
    pub async fn pop_rest(&self, net: Arc<dyn Net>, broker: &str) {
        if self.load.poppers == 0 {
            return;
        }
        let mut client = Client::new(net);
        let mut quiet_since = Instant::now();
        while quiet_since.elapsed() < QUIET {
            let (begin, begun) = (self.history().tick(), Instant::now());
            let popped = client.pop(broker, POPPED_MAX, INVISIBLE_MS).await;
            if popped.as_ref().is_some_and(Vec::is_empty) {
                continue;
            }
            if let Some(popped) = popped {
                let first = self.note_popped(begin, &popped, false);
                while client.ack_all(broker, &popped).await != Outcome::Done(()) {
                    sleep(RETRY_PAUSE).await;
                }
                // The invisible time began after `begun`. If the answer was late, nothing is promised.
                let in_time = begun.elapsed() < Duration::from_millis(INVISIBLE_MS);
                for at in first..first + popped.len() {
                    self.note_acked(at, Outcome::Done(()));
                    self.history().deliveries[at].in_time = in_time;
                }
            } else {
                sleep(RETRY_PAUSE).await;
            }
            quiet_since = Instant::now();
        }
        self.history().all_popped = true;
    }
}

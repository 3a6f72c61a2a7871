//! Reads the sealed part of the log and the checkpoints periodically, so that bit rot is found while other
//! replicas still have the data. `raft/mend.rs` repairs damage in the log; a damaged checkpoint is replaced
//! by another one.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::Node;
use raftmq_store::{Scrub, Scrubbed};
use tokio::time::{Instant, sleep, sleep_until};

/// Rate at which the log is read: a hundredth of what a disk delivers, so that sends are not slowed down. A
/// terabyte takes 18 hours. Unit: bytes per second.
const BYTES_PER_SECOND: u64 = 16 << 20;
/// Delay after the start, while the node catches up with its group.
const START_PAUSE: Duration = Duration::from_secs(5);
/// Interval between the starts of two passes, unless a pass takes longer.
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Back-off after a segment that could not be read, or was purged during the read.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// Pause after each MiB of the consume queue.
const SUMMARY_PAUSE: Duration = Duration::from_millis(10);

/// Scrubs for as long as the process runs.
pub(super) async fn run(node: Arc<Node>) {
    sleep(START_PAUSE).await;
    summarise_index(&node).await;
    let mut scrub = Scrub::default();
    let mut pass_began = Instant::now();
    loop {
        let step_began = Instant::now();
        let log = Arc::clone(node.machine.log());
        let mut at = std::mem::take(&mut scrub);
        let step = blocking(move || {
            let scrubbed = at.step(&log);
            (at, scrubbed)
        });
        let Ok((at, scrubbed)) = step.await else {
            // A task that does not panic is lost only when the runtime shuts down.
            return;
        };
        scrub = at;
        match scrubbed {
            Ok(Scrubbed::Whole(bytes)) => {
                node.metrics.log.scrubbed_bytes_total.inc_by(bytes);
                sleep_until(step_began + duration_of(bytes)).await;
            }
            Ok(Scrubbed::Damaged(physical)) => {
                tracing::error!(physical, "the scrub found damage in the log");
            }
            Ok(Scrubbed::Over) => {
                checkpoints(&node).await;
                sleep_until(pass_began + PASS_INTERVAL).await;
                pass_began = Instant::now();
            }
            Err(error) => {
                tracing::warn!(%error, "failed to scrub the log");
                scrub.skip_segment();
                sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Reads the consume queue from before the start once, so that searches by time need not.
async fn summarise_index(node: &Node) {
    loop {
        let index = Arc::clone(node.machine.index());
        // Retention reports damage.
        let Ok(Ok(ControlFlow::Continue(()))) = blocking(move || index.summarise_step()).await
        else {
            return;
        };
        sleep(SUMMARY_PAUSE).await;
    }
}

/// Reads each checkpoint once.
async fn checkpoints(node: &Node) {
    let consensus = &node.consensus;
    for index in consensus.checkpoints().indexes() {
        let began = Instant::now();
        let checkpoints = Arc::clone(consensus.checkpoints());
        match blocking(move || checkpoints.scrub(index)).await {
            Ok(Some(bytes)) => {
                node.metrics.log.scrubbed_bytes_total.inc_by(bytes);
                sleep_until(began + duration_of(bytes)).await;
            }
            Ok(None) => node.metrics.log.damages_total.inc(),
            Err(_) => return,
        }
    }
}

/// Returns how long reading `bytes` bytes should take.
fn duration_of(bytes: u64) -> Duration {
    Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_take_as_long_as_the_rate_says() {
        assert_eq!(duration_of(0), Duration::ZERO);
        assert_eq!(duration_of(BYTES_PER_SECOND), Duration::from_secs(1));
        assert_eq!(duration_of(1 << 20), Duration::from_micros(62_500));
        assert_eq!(duration_of(64 << 20), Duration::from_secs(4));
    }
}

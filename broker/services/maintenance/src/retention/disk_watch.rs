//! Detects a stalled disk, which heartbeats do not reveal: a leader that cannot flush hands over.
//!
//! Not every slow flush is a stalled disk. If brokers share a disk, a hand-over does not help, and the others
//! say so when asked. On a machine short of CPU time, the flush thread itself is delayed. So only the time
//! spent in a write or a sync counts, and only as far as this task, which needs the CPU too, has observed it
//! in time. After each hand-over or failed attempt, the next stall must last twice as long, both for this
//! node and for the one that took over.

use std::{sync::Arc, time::Duration};

use raftmq_node::Node;
use tokio::time::{Instant, sleep};

/// Interval between checks while the log is written.
const INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time counted per check. If more has passed, the machine was short of CPU time.
const LOOK_MAX: Duration = Duration::from_millis(150);
/// A leader hands over if its disk is stalled for longer, or than the longest election timeout if that is more. A group that
/// is told to bear with a silent leader bears with a slow one too.
const STALL_MAX: Duration = Duration::from_millis(500);
/// How often this limit doubles at most: by default to 16 s.
const DOUBLINGS_MAX: u8 = 5;

/// Watches the disk while this node leads.
pub(super) async fn run(node: Arc<Node>) {
    let consensus = &node.consensus;
    let mut stall = Stall::default();
    let (log, mut end) = (node.machine.log(), 0);
    loop {
        node.until_serving().await;
        let has_grown = std::mem::replace(&mut end, log.max_physical()) != end;
        let begin = Instant::now();
        let stalled = if has_grown || log.waits_for_disk_since().is_some() {
            sleep(INTERVAL).await;
            stall.look(log.waits_for_disk_since(), begin.elapsed())
        } else {
            // A stall that begins now cannot exceed the limit any sooner.
            stall.seen = node.until_tick(STALL_MAX);
            sleep(stall.seen).await;
            let is_late = begin.elapsed() + INTERVAL > stall.seen + LOOK_MAX;
            if is_late {
                stall.seen = LOOK_MAX;
            }
            stall.look(log.waits_for_disk_since(), Duration::ZERO)
        };
        let election = Duration::from_millis(node.config().raft.election_max_ms);
        if node.is_serving() && stalled > stall_max(election, consensus.stalls().in_a_row()) {
            tracing::warn!(
                stalled_ms = stalled.as_millis(),
                "the disk is stalled; handing over the leadership"
            );
            if let Err(error) = consensus.leave_stalled_disk().await {
                tracing::warn!(%error, "failed to hand over the leadership from a stalled disk");
            }
        }
    }
}

/// Returns how long a stall may last after `in_a_row` consecutive hand-overs.
fn stall_max(election_timeout: Duration, in_a_row: u8) -> Duration {
    STALL_MAX.max(election_timeout) * (1 << in_a_row.min(DOUBLINGS_MAX))
}

/// The current stall.
#[derive(Default)]
struct Stall {
    seen: Duration,
}

impl Stall {
    /// Updates the duration of the stall, and returns it. A write has waited for the disk for `waits`, and
    /// the last check was `passed` ago.
    fn look(&mut self, waits: Option<Duration>, passed: Duration) -> Duration {
        let seen = self.seen + passed.min(LOOK_MAX);
        self.seen = waits.map_or(Duration::ZERO, |waits| seen.min(waits));
        self.seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_stall_is_as_long_as_one_write_takes() {
        let mut stall = Stall::default();
        assert_eq!(stall.look(Some(ms(80)), ms(100)), ms(80));
        assert_eq!(stall.look(Some(ms(180)), ms(100)), ms(180));
        assert_eq!(stall.look(Some(ms(20)), ms(100)), ms(20), "the next write");
        assert_eq!(stall.look(None, ms(100)), ms(0));
    }

    #[test]
    fn a_task_that_gets_no_processor_time_sees_no_stall() {
        let mut stall = Stall::default();
        let seen = stall.look(Some(ms(2_000)), ms(2_000));
        assert!(seen < STALL_MAX, "the flush thread may wait for the same");
        for _ in 0..4 {
            stall.look(Some(ms(9_000)), ms(100));
        }
        assert!(stall.seen > STALL_MAX);
    }

    #[test]
    fn each_hand_over_doubles_the_patience() {
        assert_eq!(stall_max(ms(375), 0), STALL_MAX);
        assert_eq!(stall_max(ms(375), 1), 2 * STALL_MAX);
        assert_eq!(stall_max(ms(375), 200), ms(16_000));
    }
}

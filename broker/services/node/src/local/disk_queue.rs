//! Runs work that blocks on the disk, such as reads of messages that are not in memory. On the worker threads a
//! few of them would stall all connections, and without a bound they would take every blocking thread.

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use tokio::{
    sync::Semaphore,
    task::JoinError,
    time::{Instant, timeout_at},
};

/// Concurrent reads: more than a disk benefits from, and few compared with the 512 blocking threads that
/// retention, checkpoints and the disk guard share.
const COLD_READS_MAX: usize = 64;
/// Concurrent reads of records for consumers. A backlog in many queues keeps all of them running, and each takes as much
/// of the processor as a thread that serves sends.
/// With 64, sends lose a quarter of their rate, and the backlog is read hardly faster.
const BACKLOG_READS_MAX: usize = 16;
/// Timeout for a read. Clients give up a pull after 10 s.
const COLD_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Operations in progress from which the disk counts as congested.
const CONGESTED_FROM: usize = 8;

/// Why work has no result.
#[derive(Debug, thiserror::Error)]
pub enum DiskQueueError {
    /// The work has not begun, and never will.
    #[error("the disk is busy with other requests")]
    Busy,
    /// The work goes on.
    #[error("the disk did not respond within {0:?}")]
    Late(Duration),
    #[error("the disk operation ended early: {0}")]
    Ended(#[from] JoinError),
}

/// Runs work on blocking threads, with bounded concurrency.
#[derive(Debug)]
pub struct DiskQueue {
    permits: Arc<Semaphore>,
    most: usize,
    timeout: Duration,
}

impl From<DiskQueueError> for crate::error::Error {
    fn from(error: DiskQueueError) -> Self {
        Self::new(
            crate::error::Cause::Storage,
            format!("read the log: {error}"),
        )
    }
}

impl DiskQueue {
    /// Creates the queue for reads of messages that are not in memory.
    pub(crate) fn for_cold_reads() -> Self {
        Self::new(COLD_READS_MAX, COLD_READ_TIMEOUT)
    }

    /// Creates the queue for the records of consumers that are behind.
    pub(super) fn for_backlog_reads() -> Self {
        Self::new(BACKLOG_READS_MAX, COLD_READ_TIMEOUT)
    }

    /// Allows `most` operations at a time. The `timeout` of each includes the wait for its turn.
    pub fn new(most: usize, timeout: Duration) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(most)),
            most,
            timeout,
        }
    }

    /// Whether operations are piling up, so that the disk should get no work except through this queue.
    pub fn is_congested(&self) -> bool {
        self.most - self.permits.available_permits() >= CONGESTED_FROM
    }

    /// Runs `work` on a thread that may block on the disk.
    ///
    /// # Errors
    /// If it takes too long. Work that has begun still runs to its end, and keeps its permit until then.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DiskQueueError> {
        let deadline = Instant::now() + self.timeout;
        let permit = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned()).await;
        let permit = permit.map_err(|_| DiskQueueError::Busy)?;
        let done = blocking(move || {
            let done = work();
            drop(permit);
            done
        });
        let late = |_| DiskQueueError::Late(self.timeout);
        Ok(timeout_at(deadline, done).await.map_err(late)??)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_read_that_waits_leaves_the_thread_to_others() {
        let reads = DiskQueue::for_cold_reads();
        let (go_on, may_go_on) = mpsc::channel();
        let mut waits = Box::pin(reads.run(move || may_go_on.recv()));
        // This test has one thread, like a worker.
        assert!(waits.as_mut().now_or_never().is_none());
        go_on.send(7).unwrap();
        assert_eq!(waits.await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn reads_at_a_time_are_bounded_also_when_nobody_waits_for_them_any_more() {
        let reads = DiskQueue::for_cold_reads();
        let mut go_on = Vec::new();
        for running in 0..COLD_READS_MAX {
            assert_eq!(reads.is_congested(), running >= CONGESTED_FROM);
            let (sender, may_go_on) = mpsc::channel::<()>();
            go_on.push(sender);
            // Started and abandoned.
            assert!(reads.run(move || may_go_on.recv()).now_or_never().is_none());
        }
        let mut next = Box::pin(reads.run(|| 7));
        let early = timeout(Duration::from_millis(50), next.as_mut()).await;
        assert!(early.is_err(), "it waits for one of the others");
        go_on.pop();
        assert_eq!(next.await.unwrap(), 7);
    }

    #[tokio::test]
    async fn work_that_got_no_turn_is_told_from_work_that_goes_on() {
        let queue = DiskQueue::new(1, Duration::from_millis(10));
        let (_go_on, may_go_on) = mpsc::channel::<()>();
        let late = queue.run(move || may_go_on.recv()).await;
        assert!(matches!(late, Err(DiskQueueError::Late(_))));
        assert!(matches!(queue.run(|| 7).await, Err(DiskQueueError::Busy)));
    }
}

//! Hands jobs to a single worker task, and counts those that are not done yet. A job counts from
//! before it is handed over until its [`Pending`] is dropped, however its work ends.

use std::sync::Arc;

use tokio::sync::mpsc;

// `tests/interleavings.rs` compiles this file with the atomics of its model.
use super::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of jobs waiting or in progress. Beyond it no checkpoint is taken: the next one covers it.
const JOBS_MAX: usize = 4;

/// The sending end. Only one task submits at a time.
#[derive(Debug)]
pub(crate) struct Jobs<J> {
    pub(super) queue: mpsc::Sender<J>,
    pending: Arc<AtomicUsize>,
}

/// The receiving end, which does one job at a time.
#[derive(Debug)]
pub(crate) struct Inbox<J> {
    queue: mpsc::Receiver<J>,
    pending: Arc<AtomicUsize>,
}

/// Counts a job as not done.
#[derive(Debug)]
pub(crate) struct Pending(Arc<AtomicUsize>);

/// Creates both ends. The inbox ends when the last [`Jobs`] is dropped.
pub(crate) fn jobs<J>() -> (Jobs<J>, Inbox<J>) {
    let (sender, receiver) = mpsc::channel(JOBS_MAX);
    let pending = Arc::new(AtomicUsize::new(0));
    let jobs = Jobs {
        queue: sender,
        pending: Arc::clone(&pending),
    };
    let inbox = Inbox {
        queue: receiver,
        pending,
    };
    (jobs, inbox)
}

impl<J> Jobs<J> {
    /// Returns whether no job is waiting or in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.load(Ordering::SeqCst) == 0
    }

    /// Returns whether [`submit`](Self::submit) accepts a job, as long as the inbox exists.
    pub(crate) fn has_room(&self) -> bool {
        self.pending.load(Ordering::SeqCst) < JOBS_MAX
    }

    /// Hands over a job, or returns it when there is no room or no inbox.
    pub(crate) fn submit(&self, job: J) -> Result<(), J> {
        // Counted first: the job may be done before this returns.
        self.pending.fetch_add(1, Ordering::SeqCst);
        self.queue.try_send(job).map_err(|error| {
            self.pending.fetch_sub(1, Ordering::SeqCst);
            error.into_inner()
        })
    }
}

impl<J> Clone for Jobs<J> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            pending: Arc::clone(&self.pending),
        }
    }
}

impl<J> Inbox<J> {
    /// Waits for the next job; returns `None` when there will be no more.
    pub(crate) async fn next(&mut self) -> Option<(J, Pending)> {
        let job = self.queue.recv().await?;
        Some((job, Pending(Arc::clone(&self.pending))))
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

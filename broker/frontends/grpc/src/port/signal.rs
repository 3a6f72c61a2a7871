//! Lets one task drive several parts, and poll only those that were woken.
//!
//! The parts of a connection wake each other all the time. If that reached the runtime, it would queue the running task
//! again, and rouse another thread for it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
};

use futures::task::AtomicWaker;

/// The waker of one part. It begins as woken.
pub(super) struct Signal {
    shared: Arc<Shared>,
    waker: Waker,
}

struct Shared {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::SeqCst) {
            self.task.wake();
        }
    }
}

impl Signal {
    pub(super) fn new() -> Self {
        let shared = Arc::new(Shared {
            is_woken: AtomicBool::new(true),
            task: AtomicWaker::new(),
        });
        Self {
            waker: Arc::clone(&shared).into(),
            shared,
        }
    }

    pub(super) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    fn is_woken(&self) -> bool {
        self.shared.is_woken.load(Ordering::SeqCst)
    }

    /// Returns the context in which to poll the part, if it was woken since the last time.
    pub(super) fn take(&self) -> Option<Context<'_>> {
        (self.is_woken() && self.shared.is_woken.swap(false, Ordering::SeqCst))
            .then(|| Context::from_waker(&self.waker))
    }

    /// Keeps wake-ups from the task, until [`Self::pass_to`].
    pub(super) fn hold(&self) {
        self.shared.task.take();
    }

    /// Wakes the task when the part is woken, or now if it has been.
    pub(super) fn pass_to(&self, task: &Waker) {
        self.shared.task.register(task);
        if self.is_woken() {
            task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_task_gets_exactly_the_wake_ups_that_it_has_not_taken() {
        let (task, part) = (Signal::new(), Signal::new());
        assert!(task.take().is_some() && part.take().is_some());
        part.pass_to(&task.waker);
        for is_taken in [true, false] {
            part.hold();
            part.wake();
            assert!(!task.is_woken());
            assert!(!is_taken || part.take().is_some());
            part.pass_to(&task.waker);
            assert_eq!(task.take().is_none(), is_taken);
        }
        assert!(part.take().is_some() && part.take().is_none());
        part.wake();
        assert!(task.is_woken());
    }
}

//! The watch channel that openraft uses.
//!
//! Raft's core publishes about twenty values for each entry, most of which nobody waits for. tokio's channel is made
//! for many waiting threads, and locks eight lists of them at each change. This one has one list.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard},
    task::{Context, Poll, Waker},
};

use openraft_rt::{
    OptionalSend, OptionalSync,
    watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender},
};
use tokio::task::coop::consume_budget;

#[derive(Debug)]
pub struct RaftWatch;

#[derive(Debug)]
pub struct Sender<T>(Arc<Shared<T>>);

#[derive(Debug)]
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    seen: u64,
}

/// `value` is locked before `signal`.
#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    signal: Signal,
}

#[derive(Debug, Default)]
struct Signal(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    version: u64,
    senders: usize,
    receivers: usize,
    last_id: u64,
    /// At most one for each receiver, by its id.
    wakers: Vec<(u64, Waker)>,
}

impl Signal {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the version once it differs from `seen`; `None` if it never will.
    fn poll(&self, id: u64, seen: u64, context: &Context<'_>) -> Poll<Option<u64>> {
        let mut state = self.lock();
        if state.version != seen {
            return Poll::Ready(Some(state.version));
        }
        if state.senders == 0 {
            return Poll::Ready(None);
        }
        match state.wakers.iter_mut().find(|(known, _)| *known == id) {
            Some((_, waker)) => waker.clone_from(context.waker()),
            None => state.wakers.push((id, context.waker().clone())),
        }
        Poll::Pending
    }
}

/// Wakes the waiting receivers, outside the lock: they may run on another thread at once.
fn wake(mut state: MutexGuard<'_, State>) {
    let wakers = std::mem::take(&mut state.wakers);
    drop(state);
    for (_, waker) in wakers {
        waker.wake();
    }
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn sender(self: &Arc<Self>) -> Sender<T> {
        self.signal.lock().senders += 1;
        Sender(Arc::clone(self))
    }

    fn receiver(self: &Arc<Self>) -> Receiver<T> {
        let mut state = self.signal.lock();
        state.receivers += 1;
        state.last_id += 1;
        Receiver {
            shared: Arc::clone(self),
            id: state.last_id,
            seen: state.version,
        }
    }
}

impl Watch for RaftWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            signal: Signal::default(),
        });
        (shared.sender(), shared.receiver())
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<RaftWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.signal.lock().receivers == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        let is_modified = modify(&mut value);
        if is_modified {
            let mut state = self.0.signal.lock();
            state.version += 1;
            drop(value);
            wake(state);
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver()
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<RaftWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let changed = poll_fn(|context| self.shared.signal.poll(self.id, self.seen, context));
        let Some(version) = changed.await else {
            // A loop that ignores this error must not hold the thread.
            consume_budget().await;
            return Err(RecvError(()));
        };
        self.seen = version;
        Ok(())
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.signal.lock().version;
        value
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.sender()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        let mut clone = self.shared.receiver();
        clone.seen = self.seen;
        clone
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.signal.lock();
        state.senders -= 1;
        if state.senders == 0 {
            wake(state);
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.signal.lock();
        state.receivers -= 1;
        state.wakers.retain(|(id, _)| *id != self.id);
    }
}

/// openraft's own suite covers the rest (`runtime.rs`).
#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn waits_that_are_given_up_do_not_gather() {
        let (sender, mut receiver) = RaftWatch::channel(0);
        for _ in 0..10 {
            assert!(receiver.changed().now_or_never().is_none());
            assert!(receiver.clone().changed().now_or_never().is_none());
        }
        assert_eq!(sender.0.signal.lock().wakers.len(), 1);
    }

    #[tokio::test]
    async fn the_last_sender_ends_a_wait() {
        let (sender, mut receiver) = RaftWatch::channel(0);
        let waiting = tokio::spawn(async move { receiver.changed().await });
        drop(sender.clone());
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(sender);
        assert!(waiting.await.unwrap().is_err());
    }
}

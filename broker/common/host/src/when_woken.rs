//! Spares a future the polls that are meant for another branch of its task.
//!
//! `select!` polls every branch whenever one is woken. A waiting channel or timer takes a lock for that, often one
//! that all connections share.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// Polls its future once, and then only after that future was woken.
#[derive(Debug)]
pub struct WhenWoken<F> {
    future: F,
    /// The relay to the task that polled last, and the same relay as a waker.
    relay: Option<(Arc<Relay>, Waker)>,
}

#[derive(Debug)]
struct Relay {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F> WhenWoken<F> {
    pub fn new(future: F) -> Self {
        Self {
            future,
            relay: None,
        }
    }
}

impl<F: Future + Unpin> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, relay } = self.get_mut();
        relay.take_if(|(relay, _)| !relay.task.will_wake(context.waker()));
        let (relay, waker) = relay.get_or_insert_with(|| {
            let relay = Arc::new(Relay {
                is_woken: AtomicBool::new(true),
                task: context.waker().clone(),
            });
            (Arc::clone(&relay), Waker::from(relay))
        });
        if relay.is_woken.load(Ordering::Relaxed) && relay.is_woken.swap(false, Ordering::Acquire) {
            return Pin::new(future).poll(&mut Context::from_waker(waker));
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt as _;
    use tokio::{sync::oneshot, task::yield_now};

    use super::*;

    #[tokio::test]
    async fn a_future_is_polled_at_first_in_a_new_task_and_when_woken() {
        let (sender, mut receiver) = oneshot::channel();
        let mut polls = 0;
        let mut counted = WhenWoken::new(poll_fn(move |context| {
            polls += 1;
            receiver.poll_unpin(context).map(|_| polls)
        }));
        assert_eq!((&mut counted).now_or_never(), None);
        let busy = async move {
            for _ in 0..10 {
                yield_now().await;
            }
            sender.send(()).unwrap();
        };
        let both = tokio::spawn(futures::future::join(counted, busy));
        assert_eq!(both.await.unwrap(), (3, ()));
    }
}

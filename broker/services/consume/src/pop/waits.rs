//! Pops in flight: lets one pop of a group at a time read a queue, and tracks the pops waiting for messages.
//!
//! All pops waiting for the same queues share one `Notify`, and a message wakes one of them. A waiter that
//! leaves wakes the next one, so that no wake-up is lost when a client disconnects.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_replica::long_poll::{LongPoll, Watch};
use tokio::sync::Notify;

/// What a pop waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitKey {
    pub group: String,
    pub topic: String,
    /// `None` for all queues.
    pub queue_id: Option<u32>,
}

#[derive(Debug, Default)]
struct Waiting {
    wake: Arc<Notify>,
    watch: Option<Watch>,
    members: usize,
    /// How many of the members each client has.
    clients: BTreeMap<SocketAddr, usize>,
    /// Those of the clients that have left the group, each with the number of its dismissal.
    dismissed: BTreeMap<SocketAddr, u64>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Queues being read, by group and queue number, with the pops to notify afterwards.
    busy: HashMap<(String, u32), Vec<Arc<Notify>>>,
    waiting: BTreeMap<WaitKey, Waiting>,
    members: usize,
}

/// Owns its lock, which is held for map operations only.
#[derive(Debug, Default)]
pub(super) struct PopWaits {
    inner: Mutex<Inner>,
    /// Changes under the lock, and lets waiters do without it.
    dismissals: AtomicU64,
}

/// Exclusive access of one pop to a queue, within its group. Released on drop.
#[derive(Debug)]
pub(super) struct QueueGuard<'a> {
    waits: &'a PopWaits,
    key: (String, u32),
}

/// Registration of a waiting pop. Removed on drop.
#[derive(Debug)]
pub(super) struct Waiter<'a> {
    waits: &'a PopWaits,
    key: WaitKey,
    client: SocketAddr,
    /// The number of dismissals when it began.
    dismissals: u64,
    pub wake: Arc<Notify>,
}

impl PopWaits {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Locks a queue for one pop. Returns `None` if another pop of the group is reading it; that one will
    /// notify `wake`.
    pub(super) fn enter(
        &self,
        group: &str,
        queue: u32,
        wake: Option<&Arc<Notify>>,
    ) -> Option<QueueGuard<'_>> {
        let key = (group.to_owned(), queue);
        let mut inner = self.lock();
        if let Some(told) = inner.busy.get_mut(&key) {
            if let Some(wake) = wake
                && !told.iter().any(|other| Arc::ptr_eq(other, wake))
            {
                told.push(Arc::clone(wake));
            }
            return None;
        }
        inner.busy.insert(key.clone(), Vec::new());
        drop(inner);
        Some(QueueGuard { waits: self, key })
    }

    /// Registers a pop that waits for messages in `queues`. Returns `None` if `members_max` pops already wait
    /// for the same queues, or `all_max` in total.
    pub(super) fn wait(
        &self,
        key: WaitKey,
        client: SocketAddr,
        queues: Vec<u32>,
        long_poll: &Arc<LongPoll>,
        (members_max, all_max): (usize, usize),
    ) -> Option<Waiter<'_>> {
        let (waiter, has_watch) = {
            let mut inner = self.lock();
            let members = inner.waiting.get(&key).map_or(0, |waiting| waiting.members);
            if members >= members_max || inner.members >= all_max {
                return None;
            }
            inner.members += 1;
            let waiting = inner.waiting.entry(key.clone()).or_default();
            waiting.members += 1;
            *waiting.clients.entry(client).or_default() += 1;
            let waiter = Waiter {
                waits: self,
                key,
                client,
                dismissals: self.dismissals.load(Ordering::Relaxed),
                wake: Arc::clone(&waiting.wake),
            };
            let watch = waiting.watch.as_ref();
            let has_watch = watch.is_some_and(|watch| watch.queues() == queues);
            (waiter, has_watch)
        };
        if !has_watch {
            // The queues of the topic have changed, or this is the first waiter.
            let watch = long_poll.watch(queues, &waiter.wake);
            let replaced = {
                let mut inner = self.lock();
                let waiting = inner.waiting.get_mut(&waiter.key);
                waiting.and_then(|waiting| waiting.watch.replace(watch))
            };
            drop(replaced);
        }
        Some(waiter)
    }

    /// Returns the number of pops waiting for the same queues.
    pub(super) fn waiting(&self, key: &WaitKey) -> usize {
        self.lock()
            .waiting
            .get(key)
            .map_or(0, |waiting| waiting.members)
    }

    /// Whether a pop of this client waits for a queue, alone or with the others of its topic.
    pub(super) fn is_waiting(
        &self,
        client: SocketAddr,
        (group, topic, queue_id): (&str, &str, u32),
    ) -> bool {
        [None, Some(queue_id)].into_iter().any(|queue_id| {
            let (group, topic) = (group.to_owned(), topic.to_owned());
            let inner = self.lock();
            let waiting = inner.waiting.get(&WaitKey {
                group,
                topic,
                queue_id,
            });
            waiting.is_some_and(|waiting| waiting.clients.contains_key(&client))
        })
    }

    /// Ends the pops of a client that wait for any topic of a group.
    pub(super) fn dismiss(&self, group: &str, client: SocketAddr) {
        let first = WaitKey {
            group: group.to_owned(),
            topic: String::new(),
            queue_id: None,
        };
        let mut inner = self.lock();
        let from = inner.waiting.range_mut(first..);
        for (_, waiting) in from.take_while(|(key, _)| key.group == group) {
            if waiting.clients.contains_key(&client) {
                let number = self.dismissals.fetch_add(1, Ordering::Release) + 1;
                waiting.dismissed.insert(client, number);
                waiting.wake.notify_waiters();
            }
        }
    }

    /// Wakes one pop for each kind of wait on a topic. Used when its retry topic is new and not watched yet.
    pub(super) fn wake(&self, group: &str, topic: &str) {
        let first = WaitKey {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id: None,
        };
        let inner = self.lock();
        let from = inner.waiting.range(first..);
        let of_topic = from.take_while(|(key, _)| key.group == group && key.topic == topic);
        for (_, waiting) in of_topic {
            waiting.wake.notify_one();
        }
    }
}

impl Waiter<'_> {
    /// Whether its client has left the group since it began to wait.
    pub(super) fn is_dismissed(&self) -> bool {
        self.waits.dismissals.load(Ordering::Acquire) != self.dismissals && {
            let inner = self.waits.lock();
            let waiting = inner.waiting.get(&self.key);
            let last = waiting.and_then(|waiting| waiting.dismissed.get(&self.client));
            last.is_some_and(|last| *last > self.dismissals)
        }
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let told = self.waits.lock().busy.remove(&self.key);
        for wake in told.into_iter().flatten() {
            wake.notify_one();
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut inner = self.waits.lock();
        inner.members -= 1;
        let Some(waiting) = inner.waiting.get_mut(&self.key) else {
            return;
        };
        waiting.members -= 1;
        if let Some(members) = waiting
            .clients
            .remove(&self.client)
            .filter(|members| *members > 1)
        {
            waiting.clients.insert(self.client, members - 1);
        } else {
            waiting.dismissed.remove(&self.client);
        }
        if waiting.members > 0 {
            waiting.wake.notify_one();
            return;
        }
        let left = inner.waiting.remove(&self.key);
        drop(inner);
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    fn key() -> WaitKey {
        WaitKey {
            group: "g".to_owned(),
            topic: "T".to_owned(),
            queue_id: None,
        }
    }

    #[tokio::test]
    async fn one_pop_is_at_a_queue_and_its_end_wakes_who_found_it_busy() {
        let waits = PopWaits::default();
        let wake = Arc::new(Notify::new());
        let guard = waits.enter("g", 1, None).unwrap();
        assert!(waits.enter("h", 1, None).is_some(), "another group");
        assert!(waits.enter("g", 1, Some(&wake)).is_none());
        assert!(waits.enter("g", 1, Some(&wake)).is_none());
        let mut told = pin!(wake.notified());
        assert!(!told.as_mut().enable());
        drop(guard);
        told.await;
        assert!(waits.enter("g", 1, None).is_some());
        assert!(waits.lock().busy.is_empty());
    }

    #[tokio::test]
    async fn a_client_that_leaves_its_group_ends_only_the_pops_that_it_has_begun() {
        let (waits, long_poll) = (PopWaits::default(), Arc::new(LongPoll::default()));
        let [client, other] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let wait = |client| {
            waits
                .wait(key(), client, vec![1], &long_poll, (9, 9))
                .unwrap()
        };
        let (own, foreign) = (wait(client), wait(other));
        let mut told = pin!(own.wake.notified());
        assert!(!told.as_mut().enable());
        waits.dismiss("h", client);
        assert!(!own.is_dismissed());
        waits.dismiss("g", client);
        told.await;
        assert!(own.is_dismissed() && !foreign.is_dismissed());
        assert!(!wait(client).is_dismissed(), "it has joined again");
    }

    #[tokio::test]
    async fn who_leaves_wakes_the_next_and_the_last_leaves_nothing() {
        let (waits, long_poll) = (PopWaits::default(), Arc::new(LongPoll::default()));
        let [client, other] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let wait = |queues, max| waits.wait(key(), client, queues, &long_poll, max);
        let first = wait(vec![1], (2, 9)).unwrap();
        let second = wait(vec![1, 2], (2, 9)).unwrap();
        assert!(wait(vec![1, 2], (2, 9)).is_none(), "two wait for the same");
        assert!(wait(vec![1, 2], (9, 2)).is_none(), "two wait in all");
        assert_eq!(waits.waiting(&key()), 2);
        let wake = Arc::clone(&second.wake);
        let mut told = pin!(wake.notified());
        assert!(!told.as_mut().enable());
        drop(first);
        told.await;
        assert!(waits.is_waiting(client, ("g", "T", 3)));
        assert!(!waits.is_waiting(other, ("g", "T", 3)));
        drop(second);
        assert!(waits.lock().waiting.is_empty());
        assert_eq!(waits.lock().members, 0);
    }
}

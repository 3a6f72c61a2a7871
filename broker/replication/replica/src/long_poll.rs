//! Parked pulls and pops: consumers that wait for messages which do not exist yet.
//!
//! A pull parks under its queue with the tag hashes it wants; the apply task wakes those that match
//! a new message. The map holds only senders, so a pull whose client went away is dropped at the
//! next wake of its queue or when its handler gives up. The pops of a group share a [`Watch`]: a
//! message wakes one of them.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use raftmq_state::Appended;
use tokio::sync::{Notify, oneshot};

/// Tag hashes a consumer wants, sorted; `None` = all messages.
pub type TagFilter = Option<Arc<[i64]>>;

/// Maximum number of a group's pops that one entry wakes, however many messages it has. A pop that leaves
/// wakes the next.
const POPS_WOKEN_MAX: usize = 32;

/// One parked pull.
#[derive(Debug)]
struct Parked {
    filter: TagFilter,
    wake: oneshot::Sender<()>,
}

impl Parked {
    /// Returns whether it wants a message with one of these hashes, which must be sorted.
    fn wants_one_of(&self, codes: &[i64]) -> bool {
        self.filter.as_ref().is_none_or(|wanted| {
            let (few, many) = match wanted.len() < codes.len() {
                true => (&wanted[..], codes),
                false => (codes, &wanted[..]),
            };
            few.iter().any(|code| many.binary_search(code).is_ok())
        })
    }
}

#[derive(Debug, Default)]
struct Inner {
    /// By queue, in order of arrival. Removing one is cheap however many are parked: if all of them
    /// woke and parked again, the cost would otherwise be quadratic.
    queues: HashMap<u32, BTreeMap<u64, Parked>>,
    /// Groups whose pops wait for a queue; each is notified of every message there.
    watches: HashMap<u32, BTreeMap<u64, Arc<Notify>>>,
    next_id: u64,
    /// Set when the process stops: no pull may wait any more.
    closed: bool,
}

/// All parked pulls of this node. Owns its lock, which is held for map operations only.
#[derive(Debug, Default)]
pub struct LongPoll {
    inner: Mutex<Inner>,
    /// Number of parked pulls, so that applying takes no lock when there are none.
    count: AtomicUsize,
    /// Number of watches, likewise.
    watch_count: AtomicUsize,
}

/// Makes each message of some queues wake one of the tasks that wait at a `Notify`, until dropped.
#[derive(Debug)]
pub struct Watch {
    poll: Arc<LongPoll>,
    queues: Vec<u32>,
    id: u64,
}

impl Watch {
    /// Returns the watched queues.
    #[must_use]
    pub fn queues(&self) -> &[u32] {
        &self.queues
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.poll.end_watch(&self.queues, self.id);
    }
}

/// A parked pull's place in the map; removed when dropped.
#[derive(Debug)]
pub struct Ticket {
    poll: Arc<LongPoll>,
    queue: u32,
    id: u64,
    woken: oneshot::Receiver<()>,
}

impl Ticket {
    /// Waits until a matching message is appended to the queue after parking.
    pub async fn woken(&mut self) {
        // An error means that the sender was dropped without a wake (queue removed): look again.
        let _ = (&mut self.woken).await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.poll.leave(self.queue, self.id);
    }
}

impl LongPoll {
    /// Parks a pull on `queue`. The caller must check the queue once more after parking and before
    /// waiting: a message may have arrived in between.
    #[must_use]
    pub fn park(self: &Arc<Self>, queue: u32, filter: TagFilter) -> Ticket {
        let (wake, woken) = oneshot::channel();
        let mut inner = self.inner.lock();
        let id = inner.next_id;
        inner.next_id += 1;
        inner
            .queues
            .entry(queue)
            .or_default()
            .insert(id, Parked { filter, wake });
        self.count.fetch_add(1, Ordering::SeqCst);
        Ticket {
            poll: Arc::clone(self),
            queue,
            id,
            woken,
        }
    }

    /// Makes every message of `queues` wake one of the tasks that wait at `wake`.
    #[must_use]
    pub fn watch(self: &Arc<Self>, queues: Vec<u32>, wake: &Arc<Notify>) -> Watch {
        let mut inner = self.inner.lock();
        let id = inner.next_id;
        inner.next_id += 1;
        for queue in &queues {
            let watches = inner.watches.entry(*queue).or_default();
            watches.insert(id, Arc::clone(wake));
        }
        self.watch_count.fetch_add(1, Ordering::SeqCst);
        Watch {
            poll: Arc::clone(self),
            queues,
            id,
        }
    }

    fn end_watch(&self, queues: &[u32], id: u64) {
        let mut inner = self.inner.lock();
        for queue in queues {
            if let Some(watches) = inner.watches.get_mut(queue) {
                watches.remove(&id);
                if watches.is_empty() {
                    inner.watches.remove(queue);
                }
            }
        }
        self.watch_count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Wakes all parked pulls and pops, and stops further waiting: the process is stopping.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        // Dropping the senders reads as a wake.
        inner.queues.clear();
        for wake in inner.watches.values().flat_map(BTreeMap::values) {
            wake.notify_waiters();
        }
        self.count.store(0, Ordering::SeqCst);
    }

    /// Returns whether a pull that finds nothing must be answered instead of parked.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        let inner = self.inner.lock();
        inner.closed
    }

    /// Returns the number of parked pulls.
    #[must_use]
    pub fn parked(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Wakes the pulls that want one of `appended`, the messages of an entry. All messages of a queue are matched
    /// against each pull together: thousands of pulls may wait for it, and Raft waits for this.
    pub fn wake(&self, appended: &[Appended]) {
        let watches = self.watch_count.load(Ordering::SeqCst);
        if self.parked() == 0 && watches == 0 {
            return;
        }
        let messages = appended.iter().map(|unit| (unit.queue, unit.tags_code));
        let mut messages: Vec<(u32, i64)> = messages.collect();
        messages.sort_unstable();
        let (mut pulls, mut pops, mut codes) = (Vec::new(), Vec::new(), Vec::new());
        {
            let mut inner = self.inner.lock();
            for of_queue in messages.chunk_by(|one, other| one.0 == other.0) {
                let queue = of_queue[0].0;
                let times = of_queue.len().min(POPS_WOKEN_MAX);
                let watches = inner.watches.get(&queue).into_iter().flatten();
                pops.extend(watches.map(|(_, wake)| (Arc::clone(wake), times)));
                if let Some(parked) = inner.queues.get_mut(&queue) {
                    codes.clear();
                    codes.extend(of_queue.iter().map(|(_, code)| *code));
                    codes.dedup();
                    let woken = parked.extract_if(.., |_, pull| pull.wants_one_of(&codes));
                    pulls.extend(woken.map(|(_, pull)| pull.wake));
                }
            }
            self.count.fetch_sub(pulls.len(), Ordering::SeqCst);
        }
        // Outside the lock, which a woken pull takes first.
        for wake in pulls {
            // The receiver may have given up at this very moment.
            let _ = wake.send(());
        }
        for (wake, times) in pops {
            for _ in 0..times {
                wake.notify_one();
            }
        }
    }

    /// Wakes the pulls, and one pop of each watch, on these numbers. They stand for queues or subscribers of lite topics.
    pub fn signal(&self, signals: &[u32]) {
        if signals.is_empty() {
            return;
        }
        for signal in signals {
            self.wake_queue(*signal);
        }
        let inner = self.inner.lock();
        let watches = signals
            .iter()
            .filter_map(|signal| inner.watches.get(signal));
        for wake in watches.flat_map(BTreeMap::values) {
            wake.notify_one();
        }
    }

    /// Wakes all pulls of a queue to look at it again: it was removed, or its offsets were reset.
    pub fn wake_queue(&self, queue: u32) {
        let mut inner = self.inner.lock();
        // Dropping the senders reads as a wake.
        let woken = inner.queues.remove(&queue).map_or(0, |parked| parked.len());
        self.count.fetch_sub(woken, Ordering::SeqCst);
    }

    fn leave(&self, queue: u32, id: u64) {
        let mut inner = self.inner.lock();
        let Some(parked) = inner.queues.get_mut(&queue) else {
            return;
        };
        let left = usize::from(parked.remove(&id).is_some());
        if parked.is_empty() {
            inner.queues.remove(&queue);
        }
        self.count.fetch_sub(left, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    fn appended(queue: u32, tags_code: i64) -> Appended {
        Appended {
            queue,
            queue_offset: 0,
            physical_offset: 0,
            size: 1,
            tags_code,
            store_timestamp_ms: 0,
        }
    }

    #[tokio::test]
    async fn a_matching_message_wakes_and_others_do_not() {
        let poll = Arc::new(LongPoll::default());
        let mut all = poll.park(1, None);
        let mut tagged = poll.park(1, Some(Arc::from([7])));
        let mut other_queue = poll.park(2, None);
        poll.wake(&[appended(1, 3)]);
        all.woken().await;
        assert!(tagged.woken.try_recv().is_err());
        poll.wake(&[appended(1, 7)]);
        tagged.woken().await;
        assert!(other_queue.woken.try_recv().is_err());
        assert_eq!(poll.parked(), 1);
    }

    #[tokio::test]
    async fn a_large_batch_is_held_against_each_pull_once() {
        let poll = Arc::new(LongPoll::default());
        let filter: TagFilter = Some(Arc::from([-1]));
        let sleepers: Vec<Ticket> = (0..20_000).map(|_| poll.park(1, filter.clone())).collect();
        let mut wanted = poll.park(1, Some(Arc::from([7, 40_000])));
        let mut other_queue = poll.park(2, None);
        let batch: Vec<Appended> = (0..65_536).map(|code| appended(1, code)).collect();
        // A thousand million comparisons, if each message is matched against each pull separately.
        poll.wake(&batch);
        wanted.woken().await;
        assert!(other_queue.woken.try_recv().is_err());
        assert_eq!(poll.parked(), sleepers.len() + 1);
    }

    #[tokio::test]
    async fn a_lone_message_wakes_a_lone_pull() {
        let poll = Arc::new(LongPoll::default());
        let mut ticket = poll.park(1, None);
        assert!(ticket.woken.try_recv().is_err());
        poll.wake(&[appended(1, 3)]);
        assert!(ticket.woken.try_recv().is_ok());
    }

    #[tokio::test]
    async fn all_pulls_of_a_queue_are_woken() {
        let poll = Arc::new(LongPoll::default());
        let mut tagged = poll.park(1, Some(Arc::from([7])));
        let _other = poll.park(2, None);
        poll.wake_queue(1);
        poll.wake_queue(3);
        tagged.woken().await;
        assert_eq!(poll.parked(), 1);
        drop(tagged);
        assert_eq!(poll.parked(), 1);
    }

    #[tokio::test]
    async fn a_message_wakes_one_of_those_that_share_a_watch() {
        let poll = Arc::new(LongPoll::default());
        let wake = Arc::new(Notify::new());
        let watch = poll.watch(vec![1, 2], &wake);
        let (mut first, mut second) = (pin!(wake.notified()), pin!(wake.notified()));
        assert!(!first.as_mut().enable() && !second.as_mut().enable());
        poll.wake(&[appended(2, 3), appended(9, 3)]);
        first.await;
        assert!(!second.as_mut().enable());
        poll.wake(&[appended(1, 3)]);
        second.await;
        drop(watch);
        assert!(poll.inner.lock().watches.is_empty());
        assert_eq!(poll.watch_count.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn a_stop_wakes_everybody_and_lets_nobody_wait() {
        let poll = Arc::new(LongPoll::default());
        let mut ticket = poll.park(1, None);
        assert!(!poll.is_closed());
        poll.close();
        ticket.woken().await;
        assert!(poll.is_closed());
        drop(ticket);
        assert_eq!(poll.parked(), 0);
    }

    #[test]
    fn a_dropped_ticket_leaves_nothing_behind() {
        let poll = Arc::new(LongPoll::default());
        drop(poll.park(1, None));
        assert_eq!(poll.parked(), 0);
        assert!(poll.inner.lock().queues.is_empty());
    }
}

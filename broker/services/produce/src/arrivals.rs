//! Tells waiting pops of a message before it is stored, so that they can take it in the same log entry.
//!
//! A pop that is woken by the stored message needs an entry of its own, which costs as much as the send. So a send
//! reserves a place in its entry for one waiting pop of each group (`pop/early.rs`).
//!
//! Nothing depends on this for safety. Apply refuses a pop of a message that is not there, and a pop that hears nothing
//! is woken by the stored message.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_replica::proposer::{Proposer, Reservation};
use tokio::sync::oneshot;

/// A message that is on its way into the log.
#[derive(Debug)]
pub struct Arrival {
    pub queue_id: u32,
    /// Size of its record.
    pub bytes: usize,
    /// A place in its entry. The entry waits until this is used or dropped.
    pub place: Reservation,
}

/// The queue that a pop reads, or `None` for all, and its group.
type Reader = (Option<u32>, String);
/// The pops that wait for one topic, each group's in the order of their ids.
type Readers = BTreeMap<Reader, BTreeMap<u64, oneshot::Sender<Arrival>>>;

/// The pops that want to hear of arrivals. Owns its lock, which is held for map operations only.
#[derive(Debug, Default)]
pub struct Arrivals {
    topics: Mutex<HashMap<String, Readers>>,
    /// Number of [`Listener`]s, so that a send takes no lock when there is none.
    listeners: AtomicUsize,
    last_id: AtomicU64,
}

/// One pop's interest in the next arrival. It ends when this is dropped.
#[derive(Debug)]
pub struct Listener<'a> {
    arrivals: &'a Arrivals,
    topic: &'a str,
    reader: Reader,
    id: u64,
    told: oneshot::Receiver<Arrival>,
}

/// The pops that are to hear of a message, once its command is queued.
#[derive(Debug, Default)]
#[must_use = "the entry waits for the pops until this is sent or dropped"]
pub(crate) struct Announcement(Vec<(oneshot::Sender<Arrival>, Arrival)>);

impl Arrivals {
    fn topics(&self) -> MutexGuard<'_, HashMap<String, Readers>> {
        self.topics.lock()
    }

    /// Registers a pop that waits for one queue of a topic, or for all.
    pub fn listen<'a>(
        &'a self,
        group: &str,
        topic: &'a str,
        queue_id: Option<u32>,
    ) -> Listener<'a> {
        let (tell, told) = oneshot::channel();
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let reader = (queue_id, group.to_owned());
        self.listeners.fetch_add(1, Ordering::Relaxed);
        let mut topics = self.topics();
        let readers = topics.entry(topic.to_owned()).or_default();
        readers.entry(reader.clone()).or_default().insert(id, tell);
        drop(topics);
        Listener {
            arrivals: self,
            topic,
            reader,
            id,
            told,
        }
    }

    /// Reserves places in the next entry for the pops that wait for a queue. Call it before the message is queued.
    pub(crate) fn announce(
        &self,
        proposer: &Arc<Proposer>,
        (topic, queue_id): (&str, u32),
        bytes: usize,
    ) -> Announcement {
        let arrival = || Arrival {
            queue_id,
            bytes,
            place: proposer.reserve(),
        };
        let pops = self.longest_waiting(topic, queue_id).into_iter();
        Announcement(pops.map(|pop| (pop, arrival())).collect())
    }

    /// Removes and returns the pop of each reader of a queue that has waited longest.
    fn longest_waiting(&self, topic: &str, queue_id: u32) -> Vec<oneshot::Sender<Arrival>> {
        let mut found = Vec::new();
        if self.listeners.load(Ordering::Relaxed) > 0
            && let Some(readers) = self.topics().get_mut(topic)
        {
            for queue in [None, Some(queue_id)] {
                let from = readers.range_mut((queue, String::new())..);
                let of_queue = from.take_while(|((read, _), _)| *read == queue);
                found.extend(of_queue.filter_map(|(_, pops)| Some(pops.pop_first()?.1)));
            }
        }
        found
    }
}

impl Announcement {
    /// Wakes the pops.
    pub(crate) fn send(self) {
        for (pop, arrival) in self.0 {
            // If the pop has ended meanwhile, its place is given up.
            let _ = pop.send(arrival);
        }
    }
}

impl Listener<'_> {
    /// Waits for an arrival. `None` means that its announcement was dropped.
    pub async fn next(&mut self) -> Option<Arrival> {
        (&mut self.told).await.ok()
    }
}

impl Drop for Listener<'_> {
    fn drop(&mut self) {
        self.arrivals.listeners.fetch_sub(1, Ordering::Relaxed);
        let mut topics = self.arrivals.topics();
        let Some(readers) = topics.get_mut(self.topic) else {
            return;
        };
        if let Some(pops) = readers.get_mut(&self.reader) {
            pops.remove(&self.id);
            if pops.is_empty() {
                readers.remove(&self.reader);
            }
        }
        if readers.is_empty() {
            topics.remove(self.topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_announced_to_one_pop_of_each_reader_of_its_queue() {
        let arrivals = Arrivals::default();
        let listeners = [
            arrivals.listen("g", "T", None),
            arrivals.listen("g", "T", None),
            arrivals.listen("h", "T", Some(1)),
            arrivals.listen("h", "T", Some(2)),
            arrivals.listen("g", "U", None),
        ];
        let told = [1, 1, 1, 2].map(|queue| arrivals.longest_waiting("T", queue).len());
        assert_eq!(told, [2, 1, 0, 1]);
        drop(listeners);
        assert!(arrivals.topics().is_empty());
        assert_eq!(arrivals.listeners.load(Ordering::Relaxed), 0);
    }
}

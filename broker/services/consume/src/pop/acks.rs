//! Acknowledgements of single messages. Clients pop up to 32 messages at a time, and acknowledge them one by one.
//!
//! The first acknowledgement starts a task. Others for the same pop and queue join it until that task begins to run,
//! which is usually when their connection has no more requests. They share one look at the queue and one command, and
//! are answered together. None waits for another.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{Node, error::Error};
use raftmq_replica::proposer::Urgency;
use raftmq_state::{Places, PopAck};
use tokio::task::yield_now;

use super::{
    receipt::{Checked, Origin, Receipt, propose_acks},
    waits::PopWaits,
};

/// Most acknowledgements of one burst.
const BURST_MAX: usize = 64;
/// Number of the newest bursts that an acknowledgement may join.
const SEARCHED: usize = 8;

type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Acknowledgements whose receipts differ in the queue offset only.
struct Burst {
    origin: Origin<String>,
    acks: Vec<(i64, Done)>,
}

/// The bursts whose tasks have not begun.
#[derive(Default)]
struct Open {
    bursts: BTreeMap<u64, Burst>,
    last_id: u64,
}

impl Open {
    /// Adds an acknowledgement to a burst. Returns the id of that if it is new.
    fn add(&mut self, origin: &Origin<&str>, queue_offset: i64, done: Done) -> Option<u64> {
        for burst in self.bursts.values_mut().rev().take(SEARCHED) {
            if burst.acks.len() < BURST_MAX && burst.origin.borrowed() == *origin {
                burst.acks.push((queue_offset, done));
                return None;
            }
        }
        let mut acks = Vec::with_capacity(BURST_MAX / 2);
        acks.push((queue_offset, done));
        let origin = origin.owned();
        self.last_id += 1;
        self.bursts.insert(self.last_id, Burst { origin, acks });
        Some(self.last_id)
    }
}

/// Owns its lock, which is held to add an acknowledgement or to take a burst.
pub(super) struct Acks {
    node: Arc<Node>,
    waits: Arc<PopWaits>,
    open: Mutex<Open>,
}

impl std::fmt::Debug for Acks {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Acks").finish_non_exhaustive()
    }
}

impl Acks {
    pub(super) fn new(node: Arc<Node>, waits: Arc<PopWaits>) -> Self {
        let open = Mutex::default();
        Self { node, waits, open }
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock()
    }

    pub(super) fn submit(self: &Arc<Self>, client: SocketAddr, receipt: Receipt<'_>, done: Done) {
        let origin = Origin::of(receipt);
        let begun = self.open().add(&origin, receipt.queue_offset, done);
        if let Some(id) = begun {
            tokio::spawn(Arc::clone(self).write(id, client));
        }
    }

    /// Checks a burst, proposes its valid acknowledgements, and answers all.
    async fn write(self: Arc<Self>, id: u64, client: SocketAddr) {
        let Some(Burst { origin, acks }) = self.open().bursts.remove(&id) else {
            return;
        };
        let (node, origin) = (&self.node, origin.borrowed());
        let bounds = origin.bounds(node).await;
        let (mut offsets, mut dones) = (
            Vec::with_capacity(acks.len()),
            Vec::with_capacity(acks.len()),
        );
        let mut last = None;
        for (queue_offset, done) in acks {
            match bounds
                .clone()
                .and_then(|bounds| origin.check(node, bounds, queue_offset))
            {
                Ok(receipt) => {
                    offsets.push(receipt.queue_offset);
                    dones.push(done);
                    last = Some(receipt);
                }
                Err(error) => done(Err(error)),
            }
        }
        let Some(receipt) = last else { return };
        offsets.sort_unstable();
        let client = (client, self.urgency(client, &receipt, offsets.len()).await);
        let ack_of = |places| PopAck {
            topic: receipt.topic.to_owned(),
            queue_id: receipt.queue_id,
            popped_ms: receipt.popped_ms,
            places,
        };
        let acks = Places::of(offsets).into_iter().map(ack_of).collect();
        let result = propose_acks(node, client, receipt.group, acks, dones.len()).await;
        if result.is_ok() && receipt.is_ordered {
            // The next messages of the queue may be available now.
            self.waits.wake(receipt.group, receipt.topic);
        }
        for done in dones {
            done(result.clone());
        }
    }

    /// An ordered consumer gets its next messages only after its acknowledgement. Nothing depends on the last ones of a
    /// queue if their client has already asked for more messages and found none.
    async fn urgency(&self, client: SocketAddr, receipt: &Checked<'_>, acks: usize) -> Urgency {
        if receipt.is_ordered {
            return Urgency::High;
        }
        let (group, topic, queue_id) = (receipt.group, receipt.topic, receipt.queue_id);
        let is_finished = {
            let state = self.node.machine.state();
            let end = state
                .topic(topic)
                .and_then(|topic| topic.queues.get(queue_id as usize));
            state.consumer_offset(group, topic, queue_id) == end.map(|queue| queue.next_offset)
                && state
                    .pops
                    .offsets_in(group, topic, queue_id)
                    .nth(acks)
                    .is_none()
        };
        if !is_finished {
            return Urgency::Normal;
        }
        // The consumer's next pop may have arrived together with the acknowledgement.
        yield_now().await;
        match self.waits.is_waiting(client, (group, topic, queue_id)) {
            true => Urgency::Low,
            false => Urgency::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Receipt<'static> = Receipt {
        group: "g",
        topic: "t",
        queue_id: 1,
        queue_offset: 5,
        handle: "5 1000 60000 0 0 b 1 5",
    };

    fn begins_burst(open: &mut Open, receipt: Receipt<'_>) -> bool {
        open.add(&Origin::of(receipt), receipt.queue_offset, Box::new(drop))
            .is_some()
    }

    #[test]
    fn only_acknowledgements_of_one_pop_and_queue_share_a_burst() {
        let mut open = Open::default();
        let with_handle = |handle| Receipt { handle, ..FIRST };
        for receipt in [
            FIRST,
            Receipt {
                group: "h",
                ..FIRST
            },
            Receipt {
                topic: "u",
                ..FIRST
            },
            Receipt {
                queue_id: 2,
                ..FIRST
            },
            with_handle("5 1001 60000 0 0 b 1 5"),
            with_handle("5 1000 60000 999 0 b 1 5"),
            with_handle("5 1000"),
        ] {
            assert!(begins_burst(&mut open, receipt), "{receipt:?}");
        }
        let next = Receipt {
            queue_offset: 6,
            ..with_handle("5 1000 60000 0 0 b 1 6")
        };
        assert!(!begins_burst(&mut open, next));
        let offsets = open.bursts[&1].acks.iter().map(|(offset, _)| *offset);
        assert_eq!(Vec::from_iter(offsets), [5, 6]);
    }

    #[test]
    fn a_full_burst_is_followed_by_another() {
        let mut open = Open::default();
        let begun = (0..=BURST_MAX).filter(|_| begins_burst(&mut open, FIRST));
        assert_eq!(Vec::from_iter(begun), [0, BURST_MAX]);
    }
}

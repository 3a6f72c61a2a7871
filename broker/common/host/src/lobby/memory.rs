//! The part of a memory budget that guests may use.
//!
//! A signature covers the body, so a large first request must be received before anyone knows who sends it. Guests
//! queue for that memory, those of the address with the fewest guests first. The first in the queue evicts the guests
//! that have had their time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::budget::{NoRoom, ROOM_TIMEOUT};

/// How long a guest may hold memory that another one waits for. Enough for 4 MiB at 35 Mbit/s, and it leaves the other
/// one most of the 3 s that a client allows for a send.
const GRACE: Duration = Duration::from_secs(1);

/// A place in the queue: number of guests of the same address, and id of the guest.
type Place = (usize, u64);

pub(super) struct GuestMemory {
    bytes: usize,
    ledger: Mutex<Ledger>,
}

struct Ledger {
    free: usize,
    /// By id of the guest.
    held: BTreeMap<u64, Reservation>,
    queue: BTreeMap<Place, Arc<Notify>>,
}

struct Reservation {
    bytes: usize,
    safe_until: Instant,
    evicted: Arc<Notify>,
}

impl GuestMemory {
    pub(super) fn new(bytes: usize) -> Self {
        let ledger = Mutex::new(Ledger {
            free: bytes,
            held: BTreeMap::new(),
            queue: BTreeMap::new(),
        });
        Self { bytes, ledger }
    }

    /// Raises the reservation of a guest to `bytes`. Its address has `crowd` guests.
    pub(super) async fn reserve(
        &self,
        id: u64,
        crowd: usize,
        bytes: usize,
        evicted: &Arc<Notify>,
    ) -> Result<(), NoRoom> {
        if bytes > self.bytes {
            return Err(NoRoom::Busy);
        }
        let deadline = Instant::now() + ROOM_TIMEOUT;
        let (place, woken) = ((crowd, id), Arc::<Notify>::default());
        self.ledger().queue.insert(place, Arc::clone(&woken));
        let _queued = Queued(self, place);
        while Instant::now() < deadline {
            let Err(again) = self.ledger().try_reserve(place, bytes, evicted) else {
                return Ok(());
            };
            let again = again.map_or(deadline, |again| again.min(deadline));
            // A timeout is a reason to try again, too.
            let _ = timeout_at(again, woken.notified()).await;
        }
        Err(NoRoom::Busy)
    }

    pub(super) fn release(&self, id: u64) {
        self.ledger().release(id);
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }
}

impl Ledger {
    /// The error says when to try again without being woken.
    fn try_reserve(
        &mut self,
        place: Place,
        bytes: usize,
        evicted: &Arc<Notify>,
    ) -> Result<(), Option<Instant>> {
        if self.queue.keys().next() != Some(&place) {
            return Err(None);
        }
        let ((_, id), now) = (place, Instant::now());
        let more = bytes.saturating_sub(self.held.get(&id).map_or(0, |own| own.bytes));
        while self.free < more {
            let others = self.held.iter().filter(|(other, _)| **other != id);
            let (&other, oldest) = others.min_by_key(|(_, held)| held.safe_until).ok_or(None)?;
            if oldest.safe_until > now {
                return Err(Some(oldest.safe_until));
            }
            oldest.evicted.notify_one();
            self.release(other);
        }
        self.free -= more;
        let own = self.held.entry(id).or_insert_with(|| Reservation {
            bytes: 0,
            safe_until: now + GRACE,
            evicted: Arc::clone(evicted),
        });
        own.bytes += more;
        Ok(())
    }

    fn release(&mut self, id: u64) {
        if let Some(held) = self.held.remove(&id) {
            self.free += held.bytes;
            self.wake_first();
        }
    }

    fn wake_first(&self) {
        if let Some(first) = self.queue.values().next() {
            first.notify_one();
        }
    }
}

/// Leaves the queue when it is dropped.
struct Queued<'a>(&'a GuestMemory, Place);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut ledger = self.0.ledger();
        ledger.queue.remove(&self.1);
        ledger.wake_first();
    }
}

//! Broker names that have had no leader for longer than an election takes. A simple consumer asks its queues in turn,
//! so waiting for such a name would keep it from the messages of the others.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Time without a leader from which a name counts as down.
const DOWN_AFTER: Duration = Duration::from_secs(5);
/// An observation counts for this long. Clients ask for routes every 30 s.
const KEPT_FOR: Duration = Duration::from_secs(45);

/// By broker name: the first and the last time that one source has found no leader, with none in between.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    names: Mutex<BTreeMap<String, (Instant, Instant)>>,
    /// Spares successful calls the lock.
    has_any: AtomicBool,
}

impl Outages {
    pub(crate) fn note(&self, broker_name: &str, has_leader: bool) {
        if has_leader && !self.has_any.load(Ordering::Relaxed) {
            return;
        }
        let mut names = self.names.lock();
        names.retain(|name, (_, last)| {
            last.elapsed() < KEPT_FOR && !(has_leader && name == broker_name)
        });
        if !has_leader {
            let now = Instant::now();
            names.entry(broker_name.to_owned()).or_insert((now, now)).1 = now;
        }
        self.has_any.store(!names.is_empty(), Ordering::Relaxed);
    }

    /// Returns when a name was last found down.
    pub(crate) fn down_at(&self, broker_name: &str) -> Option<Instant> {
        let names = self.names.lock();
        let (first, last) = *names.get(broker_name)?;
        (last - first >= DOWN_AFTER).then_some(last)
    }
}

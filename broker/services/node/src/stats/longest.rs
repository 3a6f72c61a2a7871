//! The longest of many durations.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Unit: ms.
#[derive(Debug, Default)]
pub struct Longest(AtomicU64);

impl Longest {
    pub fn note(&self, took: Duration) {
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        // Reading first keeps threads from contending for it.
        if ms > self.0.load(Ordering::Relaxed) {
            self.0.fetch_max(ms, Ordering::Relaxed);
        }
    }

    pub fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

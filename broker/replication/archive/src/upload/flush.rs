//! The last upload before a stop: the whole group may be stopping, and its disks may be deleted next.

use super::{Archiver, Known};

impl Archiver {
    /// Uploads what is committed without waiting for the interval, and returns when that is done. Returns at once unless
    /// this node uploads, and the bucket keeps up. The caller limits the time.
    pub async fn flush(&self) {
        let entries = self.uploadable().0;
        if u128::from(self.status().lag_ms) > 2 * self.interval.as_millis() + 1_000 {
            return;
        }
        self.wanted
            .send_modify(|wanted| *wanted = entries.max(*wanted));
        let is_over = |known: &Known| {
            let head = known.outline.as_ref().and_then(|outline| outline.head);
            let is_done = head.is_some_and(|head| head.at.next_index >= entries);
            is_done || known.term.is_none() || known.problem.is_some()
        };
        // Never fails: the sender is here.
        let _ = self.known.subscribe().wait_for(is_over).await;
    }
}

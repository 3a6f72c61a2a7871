//! Offset resets that the members of a group do not follow yet. Pulls from such a queue are answered with the new offset
//! instead of messages, and commits are ignored. That ends with a pull of the new offset, and not with the first answer: it
//! may be lost, or go to a member that has given up the queue.
//!
//! Resets are kept in memory only, as in RocketMQ; the new offset itself is committed. If the leader is
//! replaced before the pull, members may commit their old offset once more. Other replicas keep the resets
//! that the leader sent them for the consumers that pull from them.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

/// Time after which a reset that no pull has picked up is dropped. Otherwise the group could never commit
/// again, if its consumers pull from a member that restarted and does not know of the reset.
const LIFE: Duration = Duration::from_secs(3600);

/// Group, topic and queue.
type Key = (String, String, u32);

#[derive(Debug, Clone, Copy)]
struct Reset {
    /// Offset at which the group continues.
    offset: u64,
    /// Term of the leader that made the reset.
    term: u64,
    since: Instant,
    /// The connection that was told last.
    told: Option<SocketAddr>,
}

/// Owns its lock, which is held for map operations only.
#[derive(Debug, Default)]
pub struct Resets {
    inner: Mutex<BTreeMap<Key, Reset>>,
    /// Number of resets, so that a pull takes no lock when there are none.
    count: AtomicUsize,
    /// Number of resets that the last sweep for expired ones has left.
    swept: AtomicUsize,
}

impl Resets {
    /// Records that the leader of `term` has reset a group to these offsets, by queue id.
    pub fn put(&self, group: &str, topic: &str, offsets: &[(u32, u64)], term: u64) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        // All resets are of one term: those of an earlier one are never asked for again.
        let kept_term = inner.values().next().map_or(term, |reset| reset.term);
        if kept_term > term {
            return;
        }
        // Sweeping whenever the number has doubled costs each reset the same, however many wait.
        if kept_term < term || inner.len() >= 2 * self.swept.load(Ordering::Relaxed) {
            inner.retain(|_, reset| reset.term == term && reset.since.elapsed() < LIFE);
            self.swept.store(inner.len(), Ordering::Relaxed);
        }
        let since = Instant::now();
        for &(queue_id, offset) in offsets {
            let key = (group.to_owned(), topic.to_owned(), queue_id);
            let reset = Reset {
                offset,
                term,
                since,
                told: None,
            };
            inner.insert(key, reset);
        }
        self.count.store(inner.len(), Ordering::Release);
    }

    /// Drops a reset that was not carried out.
    pub fn forget(&self, group: &str, topic: &str, queue_id: u32) {
        let key = (group.to_owned(), topic.to_owned(), queue_id);
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.remove(&key);
        self.count.store(inner.len(), Ordering::Release);
    }

    /// Whether a reset waits for the next pull.
    pub fn is_waiting(
        &self,
        term: impl FnOnce() -> Option<u64>,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> bool {
        self.with(term, group, topic, queue_id, |_, _| ()).is_some()
    }

    /// Returns the offset at which the group continues, and drops the reset.
    pub fn take(
        &self,
        term: impl FnOnce() -> Option<u64>,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> Option<u64> {
        self.with(term, group, topic, queue_id, |inner, key| {
            let reset = inner.remove(key);
            self.count.store(inner.len(), Ordering::Release);
            reset.map(|reset| reset.offset)
        })
        .flatten()
    }

    /// Returns the offset to answer a pull with. `asked` is the pull's own, and whether its client has nothing from before
    /// that; `None` if it was waiting when the reset came. A client that was told and asks for something else keeps its
    /// own offsets, and is not told again.
    pub(crate) fn tell(
        &self,
        term: u64,
        (group, topic, queue_id): (&str, &str, u32),
        client: SocketAddr,
        asked: Option<(u64, bool)>,
    ) -> Option<u64> {
        let told = self.with(
            || Some(term),
            group,
            topic,
            queue_id,
            |inner, key| {
                let reset = inner.get_mut(key)?;
                let offset = reset.offset;
                let before = reset.told.replace(client);
                let follows = |(asked, is_fresh)| {
                    before == Some(client) || asked == offset && (is_fresh || before.is_some())
                };
                if !asked.is_some_and(follows) {
                    return Some(offset);
                }
                inner.remove(key);
                self.count.store(inner.len(), Ordering::Release);
                None
            },
        );
        told.flatten()
    }

    /// Returns the offset at which the group continues.
    pub(crate) fn offset(
        &self,
        term: u64,
        (group, topic, queue_id): (&str, &str, u32),
    ) -> Option<u64> {
        self.with(
            || Some(term),
            group,
            topic,
            queue_id,
            |inner, key| inner[key].offset,
        )
    }

    /// Calls `found` if there is a reset of the current term.
    fn with<T>(
        &self,
        term: impl FnOnce() -> Option<u64>,
        group: &str,
        topic: &str,
        queue_id: u32,
        found: impl FnOnce(&mut BTreeMap<Key, Reset>, &Key) -> T,
    ) -> Option<T> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let key = (group.to_owned(), topic.to_owned(), queue_id);
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let known = *inner.get(&key)?;
        if known.since.elapsed() >= LIFE {
            inner.remove(&key);
            self.count.store(inner.len(), Ordering::Release);
            return None;
        }
        (term() == Some(known.term)).then(|| found(&mut inner, &key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_is_told_once_and_by_the_leader_that_was_asked() {
        let resets = Resets::default();
        assert!(!resets.is_waiting(|| Some(5), "g", "T", 0));
        resets.put("g", "T", &[(0, 7), (1, 8)], 5);
        assert!(resets.is_waiting(|| Some(5), "g", "T", 0));
        assert!(!resets.is_waiting(|| Some(6), "g", "T", 0));
        assert!(!resets.is_waiting(|| None, "g", "T", 0));
        assert!(!resets.is_waiting(|| Some(5), "g", "T", 2));
        assert_eq!(resets.take(|| Some(5), "g", "T", 0), Some(7));
        assert_eq!(resets.take(|| Some(5), "g", "T", 0), None);
        resets.put("g", "T", &[(2, 9)], 6);
        // A message from a replaced leader arrives late.
        resets.put("g", "T", &[(2, 3)], 5);
        assert_eq!(resets.take(|| Some(6), "g", "T", 1), None);
        assert_eq!(resets.take(|| Some(6), "g", "T", 2), Some(9));
        resets.put("g", "T", &[(3, 1)], 6);
        resets.forget("g", "T", 3);
        resets.forget("g", "T", 4);
        assert!(!resets.is_waiting(|| Some(6), "g", "T", 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reset_that_nobody_asks_for_does_not_keep_a_group_from_committing_for_good() {
        let resets = Resets::default();
        resets.put("g", "T", &[(0, 7), (1, 8)], 5);
        tokio::time::advance(LIFE / 2).await;
        assert!(resets.is_waiting(|| Some(5), "g", "T", 0));
        resets.put("g", "T", &[(1, 9)], 5);
        tokio::time::advance(LIFE / 2).await;
        assert!(!resets.is_waiting(|| Some(5), "g", "T", 0));
        assert_eq!(resets.take(|| Some(5), "g", "T", 1), Some(9));
        assert_eq!(resets.count.load(Ordering::Relaxed), 0);
    }
}

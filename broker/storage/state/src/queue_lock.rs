//! Locks for orderly consumption: one client of a group consumes a queue at a time. They are replicated, so that a new
//! leader honours the locks of its predecessor.

use crate::invariant::{InvariantId, Violation};
use crate::limits::{CLIENT_ID_BYTES_MAX, QUEUE_LOCK_EXPIRY_MS, QUEUE_LOCKS_MAX};
use crate::output::Reject;
use crate::per_queue::PerQueue;
use crate::topic::{TopicTable, name_is_legal};

/// The lock of one queue within one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueLock {
    /// Client that holds the lock, `ip@pid` as in the heartbeat.
    pub client_id: String,
    /// When the client last took or renewed the lock, by the leader's clock. Unit: ms since 1970.
    pub(crate) locked_at_ms: u64,
}

impl QueueLock {
    /// Whether another client may take the lock: it was not renewed for more than 60 s.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        // The clock of a new leader may be behind; the lock then counts as new.
        now_ms.saturating_sub(self.locked_at_ms) > QUEUE_LOCK_EXPIRY_MS
    }
}

/// All locks that were not released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueLocks(pub(crate) PerQueue<QueueLock>);

impl QueueLocks {
    /// The lock of a queue, which may have expired.
    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<&QueueLock> {
        self.0.get(group, topic, queue_id)
    }

    /// Whether a client of the group holds a lock at that time. Only groups that consume in order have locks.
    pub fn has_any(&self, group: &str, now_ms: u64) -> bool {
        let mut locks = self.0.of_group(group);
        locks.any(|(_, _, lock)| !lock.is_expired(now_ms))
    }

    /// Time of the latest renewal of any lock. Unit: ms since 1970; `None` if no queue is locked. Linear in the number
    /// of locks.
    pub fn newest_ms(&self) -> Option<u64> {
        let times = self.0.iter().map(|(_, _, _, lock)| lock.locked_at_ms);
        times.max()
    }

    /// Takes or renews locks. Returns those of the queues that the client now holds.
    pub(crate) fn lock_all(
        &mut self,
        topics: &TopicTable,
        group: &str,
        client_id: &str,
        mut queues: Vec<(String, u32)>,
        now_ms: u64,
    ) -> Result<Vec<(String, u32)>, Reject> {
        let client_fits = (1..=CLIENT_ID_BYTES_MAX).contains(&client_id.len());
        if !name_is_legal(group) || !client_fits {
            return Err(Reject::InvalidCommand);
        }
        queues.retain(|(topic, queue_id)| {
            topics.has_queue(topic, *queue_id)
                && self.lock(group, client_id, topic, *queue_id, now_ms)
        });
        Ok(queues)
    }

    /// Takes or renews a lock. Returns whether the client now holds it (invariant H1).
    pub(crate) fn lock(
        &mut self,
        group: &str,
        client_id: &str,
        topic: &str,
        queue_id: u32,
        now_ms: u64,
    ) -> bool {
        let Some(lock) = self.0.get_mut(group, topic, queue_id) else {
            if self.0.len() >= QUEUE_LOCKS_MAX {
                return false;
            }
            let lock = QueueLock {
                client_id: client_id.to_owned(),
                locked_at_ms: now_ms,
            };
            self.0.insert(group, topic, queue_id, lock);
            return true;
        };
        if lock.client_id == client_id {
            // Never moved back: a renewal by a slower clock must not shorten the lock.
            lock.locked_at_ms = lock.locked_at_ms.max(now_ms);
            return true;
        }
        if lock.is_expired(now_ms) {
            *lock = QueueLock {
                client_id: client_id.to_owned(),
                locked_at_ms: now_ms,
            };
            return true;
        }
        false
    }

    /// Releases those of the locks that the client holds.
    pub(crate) fn unlock_all(&mut self, group: &str, client_id: &str, queues: &[(String, u32)]) {
        for (topic, queue_id) in queues {
            self.unlock(group, client_id, topic, *queue_id);
        }
    }

    /// Releases a lock if the client holds it.
    fn unlock(&mut self, group: &str, client_id: &str, topic: &str, queue_id: u32) {
        if self
            .get(group, topic, queue_id)
            .is_some_and(|lock| lock.client_id == client_id)
        {
            self.0.remove(group, topic, queue_id);
        }
    }

    /// Checks H2.
    pub(crate) fn check(&self, topics: &TopicTable) -> Result<(), Violation> {
        for (group, topic, queue_id, _) in self.0.iter() {
            if !topics.has_queue(topic, queue_id) {
                let detail = format!("group {group}, topic {topic}, queue {queue_id}");
                return Err(Violation::new(InvariantId::H2, detail));
            }
        }
        Ok(())
    }
}

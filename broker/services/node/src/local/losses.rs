//! Counts the messages that were deleted before a group had read them, each of them once.
//!
//! The counts are in the key-value table, so that a failover or a restart does not hide a loss:
//!
//! ```text
//! key   := group "@" topic
//! value := a Loss as JSON
//! ```
//! A count that cannot be stored, for lack of room, stays in the memory of this node.

use std::{collections::BTreeMap, ops::Range};

use parking_lot::{Mutex, MutexGuard};
use raftmq_state::Command;
use serde::{Deserialize, Serialize};

use crate::Node;

const NAMESPACE: &str = "lost";
/// Most keys and bytes in the table, which other subjects need too.
const KEYS_MAX: usize = 4_096;
const BYTES_MAX: usize = 1 << 20;
/// Longest value. Unit: bytes.
const VALUE_BYTES_MAX: usize = 32 << 10;
/// How long a loss is reported as a problem. Unit: ms.
pub const REPORTED_MS: u64 = 3_600_000;

/// What one group has lost in one topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Loss {
    pub messages: u64,
    /// Those since it last went without a loss for [`REPORTED_MS`].
    pub recent: u64,
    /// When the last one was noticed. Unit: ms since 1970.
    pub last_ms: u64,
    /// By the number of a queue, the offset below which its messages are counted.
    counted: BTreeMap<u32, u64>,
}

/// Offsets of a queue whose messages are gone.
#[derive(Debug, Clone, Copy)]
pub struct Gap {
    pub queue: u32,
    pub from: u64,
    pub below: u64,
}

impl Loss {
    /// Returns how many messages of a gap are not counted yet.
    pub fn uncounted(&self, gap: Gap) -> u64 {
        let counted = self.counted.get(&gap.queue).copied().unwrap_or(0);
        gap.below.saturating_sub(gap.from.max(counted))
    }

    fn add(&mut self, gap: Gap, now_ms: u64) -> u64 {
        let new = self.uncounted(gap);
        if new > 0 {
            if now_ms.saturating_sub(self.last_ms) > REPORTED_MS {
                self.recent = 0;
            }
            (self.messages, self.recent) = (self.messages + new, self.recent + new);
            self.last_ms = now_ms;
            self.counted.insert(gap.queue, gap.below);
        }
        new
    }
}

/// Messages that waited for the broker to act, and were gone when their time had come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Waiter {
    Delayed,
    Popped,
    Transaction,
}

/// What this process has counted.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// When it last lost one of each kind. Unit: ms since its start.
    waiters: Mutex<BTreeMap<Waiter, u64>>,
    /// The counts that are not stored yet, by key.
    unstored: Mutex<BTreeMap<String, Loss>>,
    /// Held while the table is changed, so that an older count does not replace a newer one.
    writing: tokio::sync::Mutex<()>,
}

fn key_of(group: &str, topic: &str) -> String {
    format!("{group}@{topic}")
}

/// Another leader may have counted more since this one did.
fn newest(stored: Option<Loss>, unstored: Option<&Loss>) -> Option<Loss> {
    let both = unstored.cloned().into_iter().chain(stored);
    both.max_by_key(|loss| loss.messages)
}

impl Node {
    fn unstored_losses(&self) -> MutexGuard<'_, BTreeMap<String, Loss>> {
        self.losses.unstored.lock()
    }

    /// Counts lost messages that belong to no position of a group.
    pub fn count_lost_waiters(&self, kind: Waiter, count: u64) {
        let counter = match kind {
            Waiter::Delayed => &self.metrics.timers.lost_total,
            Waiter::Popped => &self.metrics.pops.lost_total,
            Waiter::Transaction => &self.metrics.log.messages_skipped_total,
        };
        if count > 0 {
            counter.inc_by(count);
            let mut waiters = self.losses.waiters.lock();
            waiters.insert(kind, self.uptime_ms());
        }
    }

    /// Returns the kinds of which this process has lost some within [`REPORTED_MS`].
    pub fn lost_waiters(&self) -> Vec<Waiter> {
        let waiters = self.losses.waiters.lock();
        let recent = waiters
            .iter()
            .filter(|(_, at_ms)| self.uptime_ms() <= **at_ms + REPORTED_MS);
        recent.map(|(kind, _)| *kind).collect()
    }

    fn stored_loss(&self, key: &str) -> Option<Loss> {
        let state = self.machine.state();
        serde_json::from_str(state.key_values.get(NAMESPACE, key)?).ok()
    }

    pub fn loss(&self, group: &str, topic: &str) -> Option<Loss> {
        let key = key_of(group, topic);
        let stored = self.stored_loss(&key);
        newest(stored, self.unstored_losses().get(&key))
    }

    /// Returns all losses, each with its group and topic.
    pub fn all_losses(&self) -> Vec<(String, String, Loss)> {
        let mut keys = Vec::from_iter(self.unstored_losses().keys().cloned());
        keys.extend(
            self.machine
                .state()
                .key_values
                .iter(NAMESPACE)
                .map(|(key, _)| key.to_owned()),
        );
        keys.sort_unstable();
        keys.dedup();
        let pairs = keys.iter().filter_map(|key| key.split_once('@'));
        let losses = pairs.filter_map(|(group, topic)| {
            Some((group.to_owned(), topic.to_owned(), self.loss(group, topic)?))
        });
        losses.collect()
    }

    /// Counts the offsets of a queue that a consumer of a group is about to skip.
    pub async fn count_skipped(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        offsets: Range<u64>,
    ) {
        let (from, below) = (offsets.start, offsets.end);
        let queue = self
            .machine
            .state()
            .topics
            .queue_or_lite(topic, queue_id)
            .map(|queue| queue.number);
        if let Some(queue) = queue.filter(|_| from < below) {
            Box::pin(self.count_loss((group, topic), &[Gap { queue, from, below }])).await;
        }
    }

    /// Counts what a group has lost, and waits until that is stored if it can be.
    pub async fn count_loss(&self, (group, topic): (&str, &str), gaps: &[Gap]) {
        let _turn = self.losses.writing.lock().await;
        let (mut loss, now_ms) = (
            self.loss(group, topic).unwrap_or_default(),
            self.clock.now_ms(),
        );
        let wanted = gaps.iter().map(|gap| Gap {
            from: self.backlogs.first_wanted(group, gap.queue, gap.from),
            ..*gap
        });
        let messages: u64 = wanted.map(|gap| loss.add(gap, now_ms)).sum();
        if messages == 0 {
            return;
        }
        tracing::warn!(group, topic, messages, "unread messages were deleted");
        self.metrics.log.messages_skipped_total.inc_by(messages);
        self.unstored_losses()
            .insert(key_of(group, topic), loss.clone());
        self.store_loss(key_of(group, topic), &loss).await;
    }

    /// Tries again to store what could not be.
    pub async fn store_losses(&self) {
        let _turn = self.losses.writing.lock().await;
        let unstored = self.unstored_losses().clone();
        for (key, loss) in unstored {
            if !self.store_loss(key, &loss).await {
                return;
            }
        }
    }

    async fn store_loss(&self, key: String, loss: &Loss) -> bool {
        let value = serde_json::to_string(loss).expect("a loss is plain data");
        let is_known = self
            .stored_loss(&key)
            .is_some_and(|stored| stored.messages >= loss.messages);
        let is_stored = is_known
            || self.has_room_for_loss(&key, &value) && {
                let (namespace, key) = (NAMESPACE.to_owned(), key.clone());
                self.propose(Command::PutKv {
                    namespace,
                    key,
                    value,
                })
                .await
                .is_ok()
            };
        if is_stored {
            self.unstored_losses().remove(&key);
        }
        is_stored
    }

    fn has_room_for_loss(&self, key: &str, value: &str) -> bool {
        let level = self.machine.level();
        let state = self.machine.state();
        let others = state
            .key_values
            .iter(NAMESPACE)
            .filter(|(other, _)| *other != key);
        let (keys, bytes) = others.fold((1, value.len()), |(keys, bytes), (_, value)| {
            (keys + 1, bytes + value.len())
        });
        keys <= KEYS_MAX
            && bytes <= BYTES_MAX
            && value.len() <= VALUE_BYTES_MAX
            && state.key_values.has_room(level, NAMESPACE, key, value)
    }

    /// Forgets a loss, unless it has grown beyond this one meanwhile.
    pub async fn forget_loss(&self, (group, topic): (&str, &str), known: &Loss) {
        let _turn = self.losses.writing.lock().await;
        if self.loss(group, topic).as_ref() != Some(known) {
            return;
        }
        let (namespace, key) = (NAMESPACE.to_owned(), key_of(group, topic));
        self.unstored_losses().remove(&key);
        if self.stored_loss(&key).is_some() {
            // The next look at the groups tries again.
            let _ = self.propose(Command::DeleteKv { namespace, key }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_counted_once_however_often_its_gap_is_seen() {
        let (mut loss, gap) = (Loss::default(), |queue, from, below| Gap {
            queue,
            from,
            below,
        });
        assert_eq!(loss.add(gap(7, 1, 68), 5), 67);
        assert_eq!(loss.add(gap(7, 1, 68), 6), 0);
        assert_eq!(loss.add(gap(7, 1, 70), 7), 2);
        assert_eq!(loss.add(gap(8, 0, 1), 8), 1);
        let stored = r#"{"messages":70,"recent":70,"lastMs":8,"counted":{"7":70,"8":1}}"#;
        assert_eq!(serde_json::to_string(&loss).unwrap(), stored);
        // The group has read on, and falls behind again much later.
        assert_eq!(loss.add(gap(7, 90, 95), 9 + REPORTED_MS), 5);
        assert_eq!((loss.messages, loss.recent), (75, 5));
    }
}

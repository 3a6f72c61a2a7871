//! When the leader last heard from each subscriber. A new leader gives all of them their full time again.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use raftmq_node::Node;
use raftmq_state::lite::SubscriberId;

#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    term: Option<u64>,
    uptime_ms: u64,
    /// Time of its last call; 0 if unknown. Unit: ms since 1970.
    pub called_ms: u64,
    /// Likewise, of the last one that got messages.
    pub popped_ms: u64,
    /// Queue name after which its next pop begins, so that a busy lite topic starves no other.
    pub last_popped: String,
}

/// Owns its lock, which is never held together with that of the state.
#[derive(Debug, Default)]
pub(crate) struct Activity(Mutex<BTreeMap<SubscriberId, Seen>>);

impl Activity {
    /// Records a call. Returns `None`, and keeps nothing, for a client without subscriptions.
    pub(super) fn note<T>(
        &self,
        node: &Node,
        id: &SubscriberId,
        then: impl FnOnce(&mut Seen) -> T,
    ) -> Option<T> {
        let is_known = node.machine.state().lite_subscriptions.get(id).is_some();
        let now = (node.serving_term(), node.uptime_ms(), node.clock.now_ms());
        let mut table = self.lock();
        if !is_known {
            table.remove(id);
            return None;
        }
        let seen = table.entry(id.clone()).or_default();
        (seen.term, seen.uptime_ms, seen.called_ms) = now;
        Some(then(seen))
    }

    pub(super) fn get(&self, id: &SubscriberId) -> Seen {
        self.lock().get(id).cloned().unwrap_or_default()
    }

    /// Forgets all but these, which are sorted.
    pub(super) fn keep(&self, ids: &[Arc<SubscriberId>]) {
        self.lock()
            .retain(|id, _| ids.binary_search_by(|other| (**other).cmp(id)).is_ok());
    }

    /// How long a subscriber has been silent, at most since this was first asked in the term. Unit: ms.
    pub(super) fn silence_ms(&self, id: &SubscriberId, term: u64, uptime_ms: u64) -> u64 {
        let mut table = self.lock();
        let seen = table.entry(id.clone()).or_default();
        if seen.term != Some(term) {
            (seen.term, seen.uptime_ms) = (Some(term), uptime_ms);
        }
        uptime_ms.saturating_sub(seen.uptime_ms)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SubscriberId, Seen>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_under_another_leader_is_no_silence() {
        let activity = Activity::default();
        let id = SubscriberId {
            group: "g".into(),
            parent: "P".into(),
            client_id: "c".into(),
        };
        assert_eq!(activity.silence_ms(&id, 1, 500), 0);
        assert_eq!(activity.silence_ms(&id, 1, 700), 200);
        assert_eq!(activity.silence_ms(&id, 3, 9_000), 0);
    }
}

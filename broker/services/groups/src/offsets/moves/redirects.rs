//! Decides whether a pull follows a pending move, or is redirected to its target.
//!
//! A redirect ends nothing: its answer may be lost, or reach a member that has given up the queue. The counts are in memory,
//! so a new leader may redirect once more.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use raftmq_state::{Move, MoveKind};
use tokio::time::Instant;

use crate::offsets::stale::GroupQueue;

/// A client that has ignored this many redirects, for at least `GIVE_UP_AFTER`, manages its own offsets. The move ends.
const REDIRECTS_MAX: u32 = 10;
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

type Key = (String, String, u32);

/// What pulls have done about one move.
#[derive(Debug)]
struct Seen {
    pending: Move,
    since: Instant,
    redirects: u32,
    is_followed: bool,
}

#[derive(Debug, Default)]
pub struct Redirects(Mutex<BTreeMap<Key, Seen>>);

fn owned((group, topic, queue_id): GroupQueue<'_>) -> Key {
    (group.to_owned(), topic.to_owned(), queue_id)
}

impl Redirects {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Key, Seen>> {
        self.0.lock()
    }

    fn with<T>(
        &self,
        queue: GroupQueue<'_>,
        pending: Move,
        work: impl FnOnce(&mut Seen) -> T,
    ) -> T {
        let new = || Seen {
            pending,
            since: Instant::now(),
            redirects: 0,
            is_followed: false,
        };
        let mut all = self.all();
        let seen = all.entry(owned(queue)).or_insert_with(new);
        if seen.pending != pending {
            *seen = new();
        }
        work(seen)
    }

    /// Judges a new pull by its offset and the commit inside it. If it does not follow the move, it must be redirected.
    pub fn follows(
        &self,
        queue: GroupQueue<'_>,
        pending: Move,
        (offset, commit): (u64, Option<u64>),
    ) -> bool {
        self.with(queue, pending, |seen| {
            // A running consumer may happen to be at the target, with earlier messages in its cache.
            let has_no_earlier = offset == 0 || commit == Some(offset) || seen.redirects > 0;
            let agrees =
                pending.allows(offset) && (has_no_earlier || pending.kind != MoveKind::Reset);
            let insists = seen.redirects >= REDIRECTS_MAX && seen.since.elapsed() >= GIVE_UP_AFTER;
            seen.is_followed |= agrees || insists;
            seen.redirects = seen.redirects.saturating_add(1);
            seen.is_followed
        })
    }

    /// Counts the redirect of a pull that was parked when the move came.
    pub fn count(&self, queue: GroupQueue<'_>, pending: Move) {
        self.with(queue, pending, |seen| {
            seen.redirects = seen.redirects.saturating_add(1);
        });
    }

    pub(super) fn is_followed(&self, queue: GroupQueue<'_>, pending: Move) -> bool {
        let all = self.all();
        all.get(&owned(queue))
            .is_some_and(|seen| seen.pending == pending && seen.is_followed)
    }

    pub(super) fn forget(&self, queue: GroupQueue<'_>, pending: Move) {
        let (mut all, key) = (self.all(), owned(queue));
        if all.get(&key).is_some_and(|seen| seen.pending == pending) {
            all.remove(&key);
        }
    }

    /// Forgets the moves that have ended without a pull. `stored` is called without the lock.
    pub(crate) fn forget_ended(&self, stored: impl Fn(GroupQueue<'_>) -> Option<Move>) {
        let copy = |(key, seen): (&Key, &Seen)| (key.clone(), seen.pending);
        let all = Vec::from_iter(self.all().iter().map(copy));
        for ((group, topic, queue_id), pending) in &all {
            let queue = (group.as_str(), topic.as_str(), *queue_id);
            if stored(queue) != Some(*pending) {
                self.forget(queue, *pending);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_state::{MoveChange, Moves};

    use super::*;

    const QUEUE: GroupQueue<'_> = ("g", "T", 0);

    fn pending(kind: MoveKind, target: u64) -> Move {
        let mut moves = Moves::default();
        let put = MoveChange::Put {
            group: "g".to_owned(),
            topic: "T".to_owned(),
            kind,
            targets: vec![(0, target)],
        };
        moves.apply(&put, 1);
        moves.get("g", "T", 0).unwrap()
    }

    #[test]
    fn the_first_pull_follows_a_move_only_if_it_can_have_nothing_else() {
        for (kind, target, pull, follows) in [
            (MoveKind::Reset, 10, (10, Some(10)), true),
            (MoveKind::Reset, 10, (10, Some(4)), false),
            (MoveKind::Reset, 10, (10, None), false),
            (MoveKind::Reset, 10, (4, Some(4)), false),
            (MoveKind::Reset, 0, (0, None), true),
            (MoveKind::OfflineReset, 10, (10, None), true),
            (MoveKind::OfflineReset, 10, (30, Some(30)), false),
            (MoveKind::Start, 10, (4, None), true),
            (MoveKind::Start, 10, (11, None), false),
            (MoveKind::Deletion, 0, (20, Some(20)), false),
        ] {
            let found = Redirects::default().follows(QUEUE, pending(kind, target), pull);
            assert_eq!(found, follows, "{kind:?} to {target}, {pull:?}");
        }
    }

    #[test]
    fn a_redirect_is_repeated_until_it_is_followed_and_counts_for_one_move() {
        let (redirects, first) = (Redirects::default(), pending(MoveKind::Reset, 10));
        for _ in 0..3 {
            assert!(!redirects.follows(QUEUE, first, (30, Some(30))));
        }
        assert!(redirects.follows(QUEUE, first, (10, None)));
        assert!(redirects.is_followed(QUEUE, first));
        let second = pending(MoveKind::Reset, 20);
        assert!(!redirects.is_followed(QUEUE, second));
        assert!(!redirects.follows(QUEUE, second, (20, None)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_its_own_offsets_gets_its_way_after_many_redirects_and_a_minute() {
        let reset = pending(MoveKind::Reset, 10);
        let (hasty, slow) = (Redirects::default(), Redirects::default());
        let follows = |redirects: &Redirects| redirects.follows(QUEUE, reset, (30, None));
        assert!(!(0..100).any(|_| follows(&hasty)) && !follows(&slow));
        tokio::time::advance(GIVE_UP_AFTER).await;
        assert!(follows(&hasty) && !follows(&slow));
    }
}

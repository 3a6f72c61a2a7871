//! Keeps the entries that wait to be applied out of memory.
//!
//! openraft collects all entries of a commit before it applies the first, and reads further commits ahead. It counts
//! entries and not bytes, and one commit may be the whole log. So it gets *bookmarks* in their place: entries with an id
//! and no content. A bookmark tells the state machine to read the log up to there by itself, in bounded steps.
//!
//! openraft needs to see the last entry of a commit, and each entry for whose result a caller waits. Callers wait only
//! for what this process has appended as the leader, and the proposer limits how much of that is not applied yet. It
//! answers a change of the membership from the entry itself, so it gets those entries whole.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};

use super::types::{Batch, Entry, LogId};

/// Returns the bookmark of an entry. It is never stored or sent.
pub(super) fn bookmark(log_id: LogId) -> Entry {
    let batch = Batch {
        is_bookmark: true,
        ..Batch::new(Bytes::new(), 0)
    };
    Entry {
        log_id,
        payload: EntryPayload::Normal(batch),
    }
}

pub(super) fn is_bookmark(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(batch) if batch.is_bookmark)
}

/// The indexes at which this process has appended as the leader. An entry that was truncated since then costs only a
/// needless bookmark or read.
#[derive(Clone, Debug, Default)]
pub(super) struct Proposed(Arc<Mutex<Indexes>>);

#[derive(Debug, Default)]
struct Indexes {
    /// One range for each time that it led.
    ranges: Vec<Range<u64>>,
    memberships: BTreeSet<u64>,
}

impl Proposed {
    pub(super) fn note(&self, index: u64, is_membership: bool) {
        let mut own = self.indexes();
        match own.ranges.last_mut() {
            Some(last) if last.end == index => last.end += 1,
            _ => own.ranges.push(index..index + 1),
        }
        if is_membership {
            own.memberships.insert(index);
        }
    }

    /// Forgets what is before the index `first`.
    pub(super) fn purge(&self, first: u64) {
        let mut own = self.indexes();
        own.ranges.retain(|range| range.end > first);
        own.memberships.retain(|index| *index >= first);
    }

    /// Returns the indexes of a commit that openraft must see, in ascending order, each with whether it needs the whole
    /// entry. What precedes a whole entry is always marked, so that the state machine has applied it by then.
    pub(super) fn to_show(&self, commit: Range<u64>) -> Vec<(u64, bool)> {
        let own = self.indexes();
        let within = |range: &Range<u64>| range.start.max(commit.start)..range.end.min(commit.end);
        let mut indexes = Vec::from_iter(own.ranges.iter().flat_map(within));
        let before = own.memberships.iter().filter_map(|at| at.checked_sub(1));
        indexes.extend(before.filter(|index| commit.contains(index)));
        indexes.extend(commit.clone().next_back());
        indexes.sort_unstable();
        indexes.dedup();
        let with_kind = |index| (index, own.memberships.contains(&index));
        indexes.into_iter().map(with_kind).collect()
    }

    fn indexes(&self) -> MutexGuard<'_, Indexes> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_of_any_length_needs_its_end_and_the_own_proposals_marked() {
        let proposed = Proposed::default();
        let marked = |commit| Vec::from_iter(proposed.to_show(commit).iter().map(|one| one.0));
        assert_eq!(marked(0..u64::MAX), [u64::MAX - 1]);
        assert!(marked(5..5).is_empty());
        // The second 6 follows a truncation.
        for index in [3, 4, 5, 6, 6, 7, 20, 21] {
            proposed.note(index, false);
        }
        assert_eq!(marked(4..1000), [4, 5, 6, 7, 20, 21, 999]);
        assert_eq!(marked(10..21), [20]);
        proposed.purge(8);
        assert_eq!(marked(0..30), [20, 21, 29]);
    }

    #[test]
    fn an_own_change_of_the_membership_is_shown_whole_after_all_before_it() {
        let proposed = Proposed::default();
        proposed.note(7, true);
        assert_eq!(proposed.to_show(0..10), [(6, false), (7, true), (9, false)]);
        assert_eq!(proposed.to_show(7..8), [(7, true)]);
    }
}

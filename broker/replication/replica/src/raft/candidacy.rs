//! Whether this node may stand for election: only while there is no objection.
//!
//! Several parts of the broker may object, and know nothing of one another. Each withdraws only its
//! own objection, so that none overrides another.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// A reason not to stand for election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Objection {
    /// The disk has no room for the entries of a leader.
    NoRoom,
    /// The end of the log is lost, see `guard.rs`.
    EndLost,
}

/// The current objections.
pub(super) struct Candidacy {
    against: Mutex<BTreeSet<Objection>>,
    /// Lets the node stand or not. Runs under the lock, so that the last call has the current state.
    apply: Box<dyn Fn(bool) + Send + Sync>,
}

impl std::fmt::Debug for Candidacy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Candidacy")
            .field("against", &self.against)
            .finish_non_exhaustive()
    }
}

impl Candidacy {
    /// `against` has the objections that hold from the start. `apply` runs now and at every change: a
    /// node that lost the end of its log must not stand even for a moment.
    pub(super) fn new(
        against: impl IntoIterator<Item = Objection>,
        apply: impl Fn(bool) + Send + Sync + 'static,
    ) -> Self {
        let against: BTreeSet<Objection> = against.into_iter().collect();
        apply(against.is_empty());
        Self {
            against: Mutex::new(against),
            apply: Box::new(apply),
        }
    }

    /// Returns whether this objection is raised.
    pub(super) fn is_objected(&self, objection: Objection) -> bool {
        let against = self.against.lock();
        against.contains(&objection)
    }

    /// Raises an objection or withdraws it.
    pub(super) fn object(&self, objection: Objection, holds: bool) {
        let mut against = self.against.lock();
        if holds {
            against.insert(objection);
        } else {
            against.remove(&objection);
        }
        (self.apply)(against.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    };

    use super::*;

    #[test]
    fn a_node_stands_only_when_nothing_is_against_it() {
        let stands = Arc::new(AtomicBool::new(false));
        let has_stood = Arc::new(AtomicBool::new(false));
        let (seen, ever) = (Arc::clone(&stands), Arc::clone(&has_stood));
        let candidacy = Candidacy::new([Objection::EndLost], move |may| {
            seen.store(may, Ordering::SeqCst);
            ever.fetch_or(may, Ordering::SeqCst);
        });
        assert!(!has_stood.load(Ordering::SeqCst));
        let mut expected = BTreeSet::from([Objection::EndLost]);
        let steps = [
            (Objection::EndLost, false),
            (Objection::NoRoom, true),
            (Objection::EndLost, true),
            (Objection::EndLost, true),
            (Objection::NoRoom, false),
            (Objection::NoRoom, true),
            (Objection::EndLost, false),
            (Objection::NoRoom, false),
        ];
        for (objection, holds) in steps {
            candidacy.object(objection, holds);
            if holds {
                expected.insert(objection);
            } else {
                expected.remove(&objection);
            }
            let stands = stands.load(Ordering::SeqCst);
            assert_eq!(stands, expected.is_empty(), "{expected:?}");
        }
        assert!(expected.is_empty());
    }
}

//! L9: an acknowledged timer message and a committed transactional message are delivered exactly
//! once; one that was refused or rolled back is never delivered; any other at most once. No transaction is given up
//! before its producer was asked.

use std::collections::{BTreeMap, BTreeSet};

use super::sightings;
use crate::sim::history::{History, Outcome};

pub(super) fn check(history: &History) -> Vec<String> {
    let mut places: BTreeMap<u64, BTreeSet<(u32, u64)>> = BTreeMap::new();
    for (queue, offset, id) in sightings(history) {
        places.entry(id).or_default().insert((queue, offset));
    }
    let nowhere = BTreeSet::new();
    let unasked = history.given_up_unasked.iter();
    let mut problems = Vec::from_iter(
        unasked.map(|id| format!("transaction {id} was given up, and nobody was asked")),
    );
    for deferred in &history.deferred {
        let at = places.get(&deferred.id).unwrap_or(&nowhere);
        let id = deferred.id;
        if at.len() > 1 || at.iter().any(|(queue, _)| *queue != deferred.queue) {
            problems.push(format!("message {id} stands at {at:?}, and was sent once"));
        }
        match deferred.outcome {
            Outcome::Refused if !at.is_empty() => {
                problems.push(format!(
                    "message {id} stands at {at:?}, and was not to come"
                ));
            }
            // Where old messages are deleted, it may already be gone.
            Outcome::Done(()) if !history.deletes => {
                for (replica, drain) in history.drains.iter().enumerate() {
                    let (_, ids) = drain
                        .queues
                        .get(&deferred.queue)
                        .cloned()
                        .unwrap_or_default();
                    if !ids.contains(&id) {
                        problems.push(format!("message {id} is missing on replica {replica}"));
                    }
                }
            }
            Outcome::Done(()) | Outcome::Refused | Outcome::Unknown => {}
        }
    }
    problems
}

#[test]
fn a_deferred_message_that_is_lost_or_twice_there_or_was_rolled_back_is_found() {
    use crate::sim::history::Deferred;
    let deferred = |outcome| Deferred {
        id: 11,
        queue: 0,
        outcome,
    };
    let mut history = super::sample::sound();
    for (outcome, problems) in [
        (Outcome::Done(()), 0),
        (Outcome::Unknown, 0),
        (Outcome::Refused, 1),
    ] {
        history.deferred = vec![deferred(outcome)];
        assert_eq!(check(&history).len(), problems, "{outcome:?}");
    }
    history.deferred = vec![deferred(Outcome::Unknown)];
    history.drains[1]
        .queues
        .insert(0, (0, vec![10, 11, 12, 11]));
    assert_eq!(check(&history).len(), 1);
    let mut history = super::sample::sound();
    history.deferred = vec![Deferred {
        id: 77,
        ..deferred(Outcome::Done(()))
    }];
    assert_eq!(check(&history).len(), 2, "missing on both");
    history.deletes = true;
    assert!(check(&history).is_empty());
}

//! The secret keys of a user, and the steps that replace one by another. Pure.
//!
//! Each state is stored before it is handed out, and left only when all broker names and the application's Secret agree
//! with it. So, wherever an operator stops:
//!
//! - U1: every broker name accepts the key in the application's Secret;
//! - U2: it accepts the key before that one for the whole grace period.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::crd::{KeyRotation, KeyRotationPhase, KeyRotationStatus, RaftUserStatus};

/// A secret key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key(pub(crate) String);

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("******")
    }
}

/// The keys of a user. Its JSON is stored, so later releases must be able to read it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct UserKeys {
    /// The key for the application's Secret.
    pub(crate) current: Key,
    /// The trigger of the newest key.
    trigger: String,
    state: State,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum State {
    Settled,
    /// The brokers get the next key.
    Offering {
        next: Key,
    },
    /// The application's Secret gets the new key.
    Publishing {
        old: Key,
    },
    /// Applications change over.
    Grace {
        old: Key,
        since: Time,
    },
    /// The brokers drop the old key.
    Revoking,
}

impl UserKeys {
    /// Returns a keyring with one key.
    pub(crate) fn new(current: Key, trigger: &str) -> Self {
        Self {
            current,
            trigger: trigger.to_owned(),
            state: State::Settled,
        }
    }

    /// Returns the keyring for a key from the application's Secret. A rotation that may not have reached the Secret
    /// begins again.
    pub(crate) fn restored(current: Key, status: Option<&RaftUserStatus>) -> Self {
        let rotation = status.and_then(|status| status.rotation.as_ref());
        let rotation = rotation.filter(|one| one.phase != KeyRotationPhase::Distributing);
        Self {
            state: State::Revoking,
            ..Self::new(current, rotation.map_or("", |one| &one.trigger))
        }
    }

    /// Returns the keys that brokers accept: the newest, and the one before it.
    pub(crate) fn valid(&self) -> (&Key, Option<&Key>) {
        match &self.state {
            State::Settled | State::Revoking => (&self.current, None),
            State::Offering { next } => (next, Some(&self.current)),
            State::Publishing { old } | State::Grace { old, .. } => (&self.current, Some(old)),
        }
    }

    /// Whether a rotation is requested that has not begun.
    pub(crate) fn is_outdated(&self, rotation: &KeyRotation) -> bool {
        !rotation.trigger.is_empty() && rotation.trigger != self.trigger
    }

    /// Returns the next state, if it is due. `is_applied` says that all broker names and the application's Secret agree
    /// with this one. `fresh` is used if a rotation begins.
    pub(crate) fn next(
        &self,
        rotation: &KeyRotation,
        is_applied: bool,
        fresh: Key,
        now: Timestamp,
    ) -> Option<Self> {
        let mut after = self.clone();
        after.state = match &self.state {
            // A broker name that is away does not keep the old key valid at the others.
            State::Grace { .. } if self.grace_end(rotation)? <= now => State::Revoking,
            State::Settled if self.is_outdated(rotation) => {
                after.trigger.clone_from(&rotation.trigger);
                State::Offering { next: fresh }
            }
            State::Offering { next } if is_applied => State::Publishing {
                old: std::mem::replace(&mut after.current, next.clone()),
            },
            State::Publishing { old } if is_applied => State::Grace {
                old: old.clone(),
                // Rounded up, because times are stored in whole seconds.
                since: Time(Timestamp::from_second(now.as_second() + 1).ok()?),
            },
            State::Revoking if is_applied => State::Settled,
            _ => return None,
        };
        Some(after)
    }

    /// Returns the state that begins a rotation to a key that the user has chosen, if that is due. A key that is only on
    /// offer is replaced, since brokers may refuse it for ever.
    pub(crate) fn towards(&self, chosen: &Key, rotation: &KeyRotation) -> Option<Self> {
        let is_due = matches!(self.state, State::Settled | State::Offering { .. })
            && self.valid().0 != chosen;
        is_due.then(|| Self {
            state: State::Offering {
                next: chosen.clone(),
            },
            ..Self::new(self.current.clone(), &rotation.trigger)
        })
    }

    /// Returns the end of the grace period, during one.
    pub(crate) fn grace_end(&self, rotation: &KeyRotation) -> Option<Timestamp> {
        let State::Grace { since, .. } = &self.state else {
            return None;
        };
        let grace = SignedDuration::from_secs(rotation.grace_seconds.into());
        since.0.checked_add(grace).ok()
    }

    /// Returns what the status says; `None` if there has never been a trigger, and no key is being replaced.
    pub(crate) fn status(&self, rotation: &KeyRotation) -> Option<KeyRotationStatus> {
        (!self.trigger.is_empty() || self.valid().1.is_some()).then(|| KeyRotationStatus {
            trigger: self.trigger.clone(),
            phase: match self.state {
                State::Settled => KeyRotationPhase::Done,
                State::Offering { .. } | State::Publishing { .. } => KeyRotationPhase::Distributing,
                State::Grace { .. } => KeyRotationPhase::Grace,
                State::Revoking => KeyRotationPhase::Revoking,
            },
            grace_ends_at: self.grace_end(rotation).map(Time),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GRACE: u32 = 5;

    /// What outlives an operator.
    struct World {
        stored: String,
        brokers: [Vec<Key>; 2],
        published: Key,
        /// Keys that the Secret had before, with the second in which they were replaced.
        replaced: Vec<(Key, i64)>,
        rotation: KeyRotation,
        second: i64,
    }

    impl World {
        fn new() -> Self {
            let first = Key("first".to_owned());
            Self {
                stored: serde_json::to_string(&UserKeys::new(first.clone(), "")).unwrap(),
                brokers: [vec![first.clone()], vec![first.clone()]],
                published: first,
                replaced: Vec::new(),
                rotation: KeyRotation {
                    trigger: String::new(),
                    grace_seconds: GRACE,
                },
                second: 0,
            }
        }

        fn keyring(&self) -> UserKeys {
            serde_json::from_str(&self.stored).unwrap()
        }

        /// Runs a new operator for one round, in which only some writes arrive.
        fn round(&mut self, [first, second, publishes, stores]: [bool; 4]) {
            self.second += 1;
            let keyring = self.keyring();
            let (new, old) = keyring.valid();
            for (broker, arrives) in self.brokers.iter_mut().zip([first, second]) {
                if arrives {
                    *broker = [new].into_iter().chain(old).cloned().collect();
                }
            }
            if publishes && self.published != keyring.current {
                let old = std::mem::replace(&mut self.published, keyring.current.clone());
                self.replaced.push((old, self.second));
            }
            let now = Timestamp::from_second(self.second).unwrap();
            let is_applied = first && second && publishes;
            let next = keyring.next(&self.rotation, is_applied, Key(now.to_string()), now);
            if let Some(next) = next.filter(|_| stores) {
                self.stored = serde_json::to_string(&next).unwrap();
            }
            self.check();
        }

        fn check(&self) {
            let status = self.keyring().status(&self.rotation);
            let is_done = status.is_some_and(|status| status.phase == KeyRotationPhase::Done);
            for broker in &self.brokers {
                assert!(broker.contains(&self.published), "U1");
                for (key, at) in &self.replaced {
                    assert!(
                        broker.contains(key) || self.second > at + i64::from(GRACE),
                        "U2"
                    );
                }
                assert!(!is_done || broker.len() == 1, "done, but the old key works");
            }
        }
    }

    proptest! {
        #[test]
        fn no_lost_write_locks_an_application_out(rounds in prop::collection::vec(
            (prop::bool::weighted(0.1), prop::array::uniform4(prop::bool::weighted(0.7))),
            0..80,
        )) {
            let mut world = World::new();
            let mut unwanted = Vec::new();
            for (triggers, writes) in rounds {
                if triggers {
                    world.rotation.trigger = world.second.to_string();
                    unwanted.push(world.published.clone());
                }
                world.round(writes);
            }
            (0..30).for_each(|_| world.round([true; 4]));
            prop_assert_eq!(world.keyring().state, State::Settled);
            prop_assert!(world.brokers.iter().flatten().all(|key| !unwanted.contains(key)));
        }
    }

    #[test]
    fn a_chosen_key_is_offered_once_and_can_be_corrected() {
        let [first, wrong, right] = ["first", "wrong", "right"].map(|text| Key(text.to_owned()));
        let (keyring, rotation) = (UserKeys::new(first.clone(), ""), KeyRotation::default());
        assert_eq!(keyring.towards(&first, &rotation), None);
        let offered = keyring.towards(&wrong, &rotation).unwrap();
        let corrected = offered.towards(&right, &rotation).unwrap();
        assert_eq!(corrected.valid(), (&right, Some(&first)));
        assert_eq!(corrected.towards(&right, &rotation), None);
    }

    #[test]
    fn a_stored_grace_period_can_be_shortened_while_brokers_are_away() {
        let stored = r#"{"current": "new-key", "trigger": "1",
            "state": {"grace": {"old": "old-key", "since": "2026-12-01T03:00:00Z"}}}"#;
        let keyring: UserKeys = serde_json::from_str(stored).unwrap();
        assert!(!format!("{keyring:?}").contains("-key"));
        let now = "2026-12-01T04:00:00Z".parse().unwrap();
        let mut rotation = KeyRotation::default();
        assert!(!keyring.is_outdated(&rotation), "a removed trigger");
        assert_eq!(keyring.next(&rotation, true, Key(String::new()), now), None);
        rotation.grace_seconds = 0;
        let after = keyring.next(&rotation, false, Key(String::new()), now);
        assert_eq!(after.unwrap().valid(), (&keyring.current, None));
    }
}

//! A small replicated key-value table, divided into namespaces. For data without a table of its own, such as the
//! dynamic broker configuration.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::command::Command;
use crate::limits::{KEY_VALUES_MAX, SUBSCRIPTION_BYTES_MAX, SUBSCRIPTIONS_MAX};
use crate::output::Reject;

/// Namespace of facts about the group itself.
pub(crate) const GROUP_NAMESPACE: &str = "group";
/// See [`crate::State::formation`].
pub(crate) const FORMATION_KEY: &str = "formation";
/// See [`crate::State::is_secret_agreed`].
pub(crate) const SECRET_KEY: &str = "secret-agreed";
/// See [`crate::State::drain`].
const DRAIN_KEY: &str = "drain";
/// Value of the key once new messages are refused. Before that, the value is the notice period in milliseconds.
const DRAIN_CLOSED: &str = "closed";

/// How far a broker name has been taken out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drain {
    /// Producers are told to send elsewhere, but their messages are still accepted.
    Announced {
        /// How long producers are given to notice. Unit: ms.
        notice_ms: u64,
    },
    /// New messages are refused.
    Closed,
}

impl Drain {
    /// Decodes a value written by [`Command::put_drain`]. An unknown value comes from a later release and counts as
    /// `Closed`.
    fn of_value(value: &str) -> Self {
        match value.parse() {
            Ok(notice_ms) => Self::Announced { notice_ms },
            Err(_) => Self::Closed,
        }
    }
}

impl Command {
    /// Sets how far a broker name is taken out of service; `None` returns it to service.
    pub fn put_drain(drain: Option<Drain>) -> Self {
        let (namespace, key) = (GROUP_NAMESPACE.to_owned(), DRAIN_KEY.to_owned());
        let value = match drain {
            None => return Self::DeleteKv { namespace, key },
            Some(Drain::Announced { notice_ms }) => notice_ms.to_string(),
            Some(Drain::Closed) => DRAIN_CLOSED.to_owned(),
        };
        Self::PutKv {
            namespace,
            key,
            value,
        }
    }

    /// Sets [`crate::State::is_secret_agreed`].
    pub fn put_secret_agreed(is_agreed: bool) -> Self {
        Self::PutKv {
            namespace: GROUP_NAMESPACE.to_owned(),
            key: SECRET_KEY.to_owned(),
            value: is_agreed.to_string(),
        }
    }

    /// Sets where the log began, see [`crate::State::formation`].
    pub fn put_formation(formation: String) -> Self {
        Self::PutKv {
            namespace: GROUP_NAMESPACE.to_owned(),
            key: FORMATION_KEY.to_owned(),
            value: formation,
        }
    }
}

/// Values by namespace, then key. No namespace is ever empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyValues {
    pub(crate) namespaces: BTreeMap<String, BTreeMap<String, String>>,
    /// The decoded value of its key, because every send reads it.
    pub(crate) drain: Option<Drain>,
    /// Size of the keys and values in [`Self::SUBSCRIPTIONS`]. Unit: bytes.
    subscription_bytes: usize,
}

impl KeyValues {
    /// Namespace of the filters of consumer groups. Their number grows with the groups.
    pub const SUBSCRIPTIONS: &str = "subscription";
    /// Feature level from which that namespace has limits of its own, and does not count for [`KEY_VALUES_MAX`].
    pub(crate) const SUBSCRIPTION_LIMITS_LEVEL: u8 = 7;

    /// Creates the table from a checkpoint.
    pub(crate) fn restored(namespaces: BTreeMap<String, BTreeMap<String, String>>) -> Self {
        let mut restored = Self {
            namespaces,
            ..Self::default()
        };
        let subscriptions = restored.iter(Self::SUBSCRIPTIONS);
        restored.subscription_bytes = subscriptions
            .map(|(key, value)| key.len() + value.len())
            .sum();
        restored.note_drain();
        restored
    }

    fn note_drain(&mut self) {
        let value = self.get(GROUP_NAMESPACE, DRAIN_KEY);
        self.drain = value.map(Drain::of_value);
    }

    /// The value of a key.
    pub fn get(&self, namespace: &str, key: &str) -> Option<&str> {
        self.namespaces.get(namespace)?.get(key).map(String::as_str)
    }

    pub(crate) fn len(&self) -> usize {
        self.namespaces.values().map(BTreeMap::len).sum()
    }

    /// The number of keys in a namespace.
    pub fn count(&self, namespace: &str) -> usize {
        self.namespaces.get(namespace).map_or(0, BTreeMap::len)
    }

    /// Whether a group at this feature level can set the key to the value.
    pub fn has_room(&self, level: u8, namespace: &str, key: &str, value: &str) -> bool {
        let known = self.get(namespace, key);
        let subscriptions = self.count(Self::SUBSCRIPTIONS);
        if level < Self::SUBSCRIPTION_LIMITS_LEVEL {
            return known.is_some() || self.len() < KEY_VALUES_MAX;
        }
        if namespace != Self::SUBSCRIPTIONS {
            return known.is_some() || self.len() - subscriptions < KEY_VALUES_MAX;
        }
        let added = match known {
            Some(known) if value.len() <= known.len() => return true,
            Some(known) => value.len() - known.len(),
            None if subscriptions >= SUBSCRIPTIONS_MAX => return false,
            None => key.len() + value.len(),
        };
        self.subscription_bytes + added <= SUBSCRIPTION_BYTES_MAX
    }

    pub(crate) fn put(
        &mut self,
        level: u8,
        namespace: String,
        key: String,
        value: String,
    ) -> Result<(), Reject> {
        if !self.has_room(level, &namespace, &key, &value) {
            return Err(Reject::LimitReached);
        }
        if namespace == Self::SUBSCRIPTIONS {
            let replaced = self
                .get(&namespace, &key)
                .map_or(0, |old| key.len() + old.len());
            self.subscription_bytes = self.subscription_bytes - replaced + key.len() + value.len();
        }
        self.namespaces
            .entry(namespace)
            .or_default()
            .insert(key, value);
        self.note_drain();
        Ok(())
    }

    pub(crate) fn delete(&mut self, namespace: &str, key: &str) {
        let Some(keys) = self.namespaces.get_mut(namespace) else {
            return;
        };
        if let Some(value) = keys.remove(key)
            && namespace == Self::SUBSCRIPTIONS
        {
            self.subscription_bytes -= key.len() + value.len();
        }
        if keys.is_empty() {
            self.namespaces.remove(namespace);
        }
        self.note_drain();
    }

    /// All (key, value) pairs of a namespace, sorted.
    pub fn iter(&self, namespace: &str) -> impl Iterator<Item = (&str, &str)> {
        self.namespaces
            .get(namespace)
            .into_iter()
            .flatten()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// The keys of a namespace that begin with `prefix`, sorted.
    pub fn keys_with_prefix<'a>(
        &'a self,
        namespace: &str,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let keys = self.namespaces.get(namespace).into_iter();
        keys.flat_map(move |keys| keys.range::<str, _>(from))
            .map(|(key, _)| key.as_str())
            .take_while(move |key| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEVEL: u8 = KeyValues::SUBSCRIPTION_LIMITS_LEVEL;
    const SUBSCRIPTIONS: &str = KeyValues::SUBSCRIPTIONS;

    /// Adds keys until the table refuses one, and returns their number in the namespace.
    fn fill(table: &mut KeyValues, level: u8, namespace: &str, value: &str) -> usize {
        loop {
            let count = table.count(namespace);
            let key = format!("{count:08}");
            if table
                .put(level, namespace.to_owned(), key, value.to_owned())
                .is_err()
            {
                return count;
            }
        }
    }

    #[test]
    fn subscriptions_have_their_own_limit_from_their_level_on() {
        let mut table = KeyValues::default();
        assert_eq!(
            fill(&mut table, LEVEL - 1, SUBSCRIPTIONS, ""),
            KEY_VALUES_MAX
        );
        assert_eq!(fill(&mut table, LEVEL - 1, "other", ""), 0);
        assert_eq!(
            fill(&mut table, LEVEL, SUBSCRIPTIONS, ""),
            SUBSCRIPTIONS_MAX
        );
        assert_eq!(fill(&mut table, LEVEL, "other", ""), KEY_VALUES_MAX);
        assert_eq!(table.keys_with_prefix("other", "0000001").count(), 10);
    }

    #[test]
    fn the_size_of_subscriptions_is_limited_and_survives_a_checkpoint() {
        let (mut table, value) = (KeyValues::default(), "v".repeat(2048 - 8));
        assert_eq!(
            fill(&mut table, LEVEL, SUBSCRIPTIONS, &value),
            SUBSCRIPTION_BYTES_MAX / 2048
        );
        let longer = format!("{value}v");
        assert!(table.has_room(LEVEL, SUBSCRIPTIONS, "00000000", &value));
        assert!(!table.has_room(LEVEL, SUBSCRIPTIONS, "00000000", &longer));
        table.delete(SUBSCRIPTIONS, "00000001");
        let replaced = table.put(
            LEVEL,
            SUBSCRIPTIONS.to_owned(),
            "00000000".to_owned(),
            longer,
        );
        assert_eq!(replaced, Ok(()));
        assert!(KeyValues::restored(table.namespaces.clone()) == table);
    }
}

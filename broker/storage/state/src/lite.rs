//! Lite topics: queues without a configuration, which come into being with their first message.
//!
//! A message of a parent topic that names a lite topic is stored once and gets two units in the consume queue: one in
//! its queue of the parent, and one in the lite topic. Groups pop a lite topic in order, with the commands for any
//! other queue, as queue 0 of the topic [`queue_name`]. Lists of topics and of consumer offsets leave these names out.

mod apply;
mod command;
mod settings;
mod subscriptions;
mod topics;

use std::{borrow::Borrow, collections::BTreeMap, ops::Bound};

pub use self::{
    command::{Lite, SubscriptionChange},
    settings::{EXPIRATION, GroupSettings, LITE, expiration_minutes, is_parent},
    subscriptions::{Subscriber, SubscriberId, Subscriptions},
    topics::{LiteTopic, LiteTopics},
};
use crate::limits::LITE_NAME_BYTES_MAX;

/// Begins every [`queue_name`]. Source: RocketMQ. No name of a topic contains a `$`.
pub(crate) const PREFIX: &str = "%LMQ%$";
/// The first text that sorts after all that begin with [`PREFIX`].
pub(crate) const PREFIX_END: &str = "%LMQ%%";

/// In a subscription, the name that stands for all lite topics of the parent.
pub const WILDCARD: &str = "";

/// The name under which a lite topic is popped.
pub fn queue_name(parent: &str, lite_topic: &str) -> String {
    [PREFIX, parent, "$", lite_topic].concat()
}

/// Splits a [`queue_name`] into parent and lite topic; `None` for any other name.
pub fn split(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(PREFIX)?.rsplit_once('$')
}

/// Whether a lite topic may have this name.
pub fn is_legal(lite_topic: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    (1..=LITE_NAME_BYTES_MAX).contains(&lite_topic.len()) && lite_topic.bytes().all(is_allowed)
}

fn is_child(name: &str, parent: &str) -> bool {
    split(name).is_some_and(|(own, _)| own == parent)
}

/// Cuts the lite topics of a parent out of a map by [`queue_name`], where they are neighbours.
pub(crate) fn take_children<K: Borrow<str> + Ord, V>(
    map: &mut BTreeMap<K, V>,
    parent: &str,
) -> BTreeMap<K, V> {
    // `%` is the character after `$`.
    let (first, end) = (queue_name(parent, WILDCARD), [PREFIX, parent, "%"].concat());
    let names = (
        Bound::Included(first.as_str()),
        Bound::Excluded(end.as_str()),
    );
    if map.range::<str, _>(names).next().is_none() {
        return BTreeMap::new();
    }
    let mut children = map.split_off::<str>(&first);
    map.append(&mut children.split_off::<str>(&end));
    children
}

//! The attributes of topics and groups that concern lite topics. Source of names and defaults: RocketMQ 5.5.

use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};

/// The `message.type` of a parent topic.
pub const LITE: &str = "LITE";
/// The attribute behind [`expiration_minutes`].
pub const EXPIRATION: &str = "lite.topic.expiration";

/// Whether a topic can have lite topics.
pub fn is_parent(topic: &TopicConfig) -> bool {
    topic
        .attributes
        .get("message.type")
        .is_some_and(|kind| kind == LITE)
}

/// How long the lite topics of a parent live after their last message; `None` for ever.
pub fn expiration_minutes(topic: &TopicConfig) -> Option<u32> {
    topic
        .attributes
        .get(EXPIRATION)?
        .parse()
        .ok()
        .filter(|minutes| *minutes > 0)
}

/// How a group consumes lite topics.
#[derive(Clone, Copy, Debug)]
pub struct GroupSettings<'a>(pub &'a SubscriptionGroupConfig);

impl<'a> GroupSettings<'a> {
    /// The topic to which the group is bound; `None` for an ordinary group.
    pub fn parent(self) -> Option<&'a str> {
        self.get("lite.bind.topic")
            .filter(|topic| !topic.is_empty())
    }

    /// Whether the group gets all lite topics of its parent.
    pub fn is_wildcard(self) -> bool {
        self.get("lite.sub.wildcard").is_some()
    }

    /// Most subscriptions of one client.
    pub fn client_quota(self) -> usize {
        let quota = self
            .get("lite.sub.client.quota")
            .and_then(|text| text.parse::<i64>().ok());
        usize::try_from(quota.unwrap_or(2_000)).unwrap_or(usize::MAX)
    }

    pub(super) fn is_exclusive(self) -> bool {
        self.get("lite.sub.model") == Some("Exclusive")
    }

    pub(super) fn rewinds_on_takeover(self) -> bool {
        self.is_true("lite.sub.reset.offset.exclusive")
    }

    pub(super) fn rewinds_on_unsubscribe(self) -> bool {
        self.is_true("lite.sub.reset.offset.unsubscribe")
    }

    /// Returns the values that an attribute can have, if `value` is none of them.
    pub fn expected_instead(key: &str, value: &str) -> Option<&'static str> {
        let (is_valid, expected) = match key {
            "lite.sub.model" => (
                matches!(value, "Shared" | "Exclusive"),
                "Shared or Exclusive",
            ),
            "lite.sub.client.quota" => (
                value.parse().is_ok_and(|quota: i64| quota >= -1),
                "a number from -1",
            ),
            "lite.sub.reset.offset.exclusive" | "lite.sub.reset.offset.unsubscribe" => (
                value.to_ascii_lowercase().parse::<bool>().is_ok(),
                "true or false",
            ),
            _ => return None,
        };
        (!is_valid).then_some(expected)
    }

    fn is_true(self, key: &str) -> bool {
        self.get(key)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn get(self, key: &str) -> Option<&'a str> {
        self.0.attributes.get(key).map(String::as_str)
    }
}

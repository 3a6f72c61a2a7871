//! The attributes of topics and groups that say how long messages stay. They change nothing in the state by themselves.

use std::collections::BTreeMap;

use raftmq_remoting::{body::SubscriptionGroupConfig, name};

use crate::{State, lite};

/// Of a topic: its messages stay this long, and no longer.
pub const TIME: &str = "retention.time";
/// Of a topic: its oldest messages go when it is larger, under each broker name.
pub const BYTES: &str = "retention.bytes";
/// Of a topic: its messages stay at least this many hours. Source: RocketMQ, where 0 and -1 mean "as all others".
pub const RESERVE_TIME: &str = "reserve.time";
/// Of a group: what it has not consumed stays up to this age.
pub const UNREAD: &str = "retention.unread";
/// Of a topic, followed by the beginning of group names: such a group keeps unconsumed messages no longer than this.
pub const UNREAD_OF: &str = "retention.unread.";

/// The age that no message reaches. Unit: ms.
pub const FOREVER: u64 = u64::MAX;
const HOUR_MS: u64 = 3_600_000;
/// A smaller limit is more likely a number without its unit. Unit: bytes.
const BYTES_MIN: u64 = 1 << 10;

/// What a topic asks for. Unit of the ages: ms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    pub time_ms: Option<u64>,
    pub bytes: Option<u64>,
    /// From `reserve.time`.
    pub at_least_ms: Option<u64>,
}

impl Retention {
    /// Reads the attributes of a topic. A value that is not valid counts as missing.
    pub fn of(attributes: &BTreeMap<String, String>) -> Self {
        let get = |key, parse: fn(&str) -> Option<u64>| parse(attributes.get(key)?);
        Self {
            time_ms: get(TIME, age_ms),
            bytes: get(BYTES, size),
            at_least_ms: get(RESERVE_TIME, hours_ms).filter(|ms| *ms > 0),
        }
    }
}

/// Returns the `retention.unread` of a group, if it has one of its own. Unit: ms.
pub fn unread_ms(group: &SubscriptionGroupConfig) -> Option<u64> {
    age_ms(group.attributes.get(UNREAD)?)
}

/// Whether this is one of the attributes of topics above.
pub fn is_of_topics(key: &str) -> bool {
    [TIME, BYTES, RESERVE_TIME].contains(&key) || limited_groups(key).is_some()
}

/// Returns the beginning of the names of the groups that an attribute [`UNREAD_OF`] is about.
fn limited_groups(key: &str) -> Option<&str> {
    let prefix = key.strip_prefix(UNREAD_OF)?;
    name::check_group(prefix).is_ok().then_some(prefix)
}

/// Returns the highest age up to which a topic with these attributes lets a group keep its backlog. Unit: ms.
pub fn unread_limit_ms(attributes: &BTreeMap<String, String>, group: &str) -> u64 {
    let limits = attributes.iter().filter_map(|(key, value)| {
        let applies = group.starts_with(limited_groups(key)?);
        age_ms(value).filter(|_| applies)
    });
    limits.min().unwrap_or(FOREVER)
}

/// Returns what the value of an attribute has to be, if it is one of those above and the value is not valid.
pub fn expected_instead(key: &str, value: &str) -> Option<&'static str> {
    let (parsed, expected) = match limited_groups(key).map_or(key, |_| UNREAD) {
        TIME | UNREAD => (
            age_ms(value),
            "a time of at least a second, such as 36h or 14d, or forever",
        ),
        BYTES => (size(value), "a size of at least 1KiB, such as 10GiB"),
        RESERVE_TIME => (hours_ms(value), "a number of hours, or -1"),
        _ => return None,
    };
    parsed.is_none().then_some(expected)
}

fn age_ms(text: &str) -> Option<u64> {
    if text == "forever" {
        return Some(FOREVER);
    }
    let age = humantime::parse_duration(text).ok()?;
    u64::try_from(age.as_millis())
        .ok()
        .filter(|ms| *ms >= 1_000)
}

fn size(text: &str) -> Option<u64> {
    parse_size::parse_size(text)
        .ok()
        .filter(|bytes| *bytes >= BYTES_MIN)
}

fn hours_ms(text: &str) -> Option<u64> {
    let hours = text.parse::<i64>().ok().filter(|hours| *hours >= -1)?;
    Some(hours.max(0).unsigned_abs().saturating_mul(HOUR_MS))
}

impl State {
    fn retention_of(&self, topic: &str) -> Option<Retention> {
        Some(Retention::of(&self.topic(topic)?.config.attributes))
    }

    /// Whether messages of a topic or lite topic may have to outlive the segments in which they were stored. `default_ms` is
    /// as for [`Self::unread_ms`].
    pub fn may_outlive_log(&self, topic: &str, default_ms: Option<u64>) -> bool {
        let parent = lite::split(topic).map_or(topic, |(parent, _)| parent);
        let Some(retention) = self.retention_of(parent) else {
            return false;
        };
        retention.time_ms.or(retention.at_least_ms).is_some()
            || name::is_dlq_topic(topic)
            || (self.offsets.groups_of_topic(topic))
                .chain(name::group_of_retry_topic(topic))
                .any(|group| self.unread_ms((group, parent), default_ms).is_some())
    }

    /// Returns up to which age a group keeps what it has not consumed of a topic. Unit: ms.
    ///
    /// `default_ms` applies unless the group has a `retention.unread`, or the topic a `retention.time`. Retries stay at least
    /// as long as any topic of the group asks for, because its offsets have passed their originals.
    pub fn unread_ms(&self, (group, topic): (&str, &str), default_ms: Option<u64>) -> Option<u64> {
        let has_time = self
            .retention_of(topic)
            .is_some_and(|one| one.time_ms.is_some());
        let own = self.group(group).and_then(|config| unread_ms(config));
        let own = own.or(default_ms.filter(|_| !has_time));
        if !name::is_retry_topic(topic) {
            return own;
        }
        let topics = self
            .offsets
            .topics_of_group(group)
            .filter_map(|topic| self.retention_of(topic));
        topics
            .map(|one| one.time_ms.max(one.at_least_ms))
            .fold(own, Option::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(attributes: &[(&str, &str)]) -> (Option<u64>, Option<u64>, Option<u64>) {
        let owned = attributes
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let found = Retention::of(&owned.collect());
        (found.time_ms, found.bytes, found.at_least_ms)
    }

    #[test]
    fn values_have_units() {
        assert_eq!(of(&[]), (None, None, None));
        let all = [(TIME, "36h"), (BYTES, "2Gi"), (RESERVE_TIME, "48")];
        assert_eq!(
            of(&all),
            (Some(36 * HOUR_MS), Some(2 << 30), Some(48 * HOUR_MS))
        );
        assert_eq!(
            of(&[(TIME, "forever"), (RESERVE_TIME, "-1")]),
            (Some(FOREVER), None, None)
        );
    }

    #[test]
    fn a_topic_limits_only_the_groups_that_it_names() {
        let attributes = [
            ("retention.unread.shop-", "2h"),
            ("retention.unread.", "1h"),
        ];
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let limits =
            ["shop-billing", "shop", "x"].map(|g| unread_limit_ms(&attributes.clone().into(), g));
        assert_eq!(limits, [2 * HOUR_MS, FOREVER, FOREVER]);
        assert!(!is_of_topics(UNREAD_OF) && !is_of_topics(UNREAD));
        assert!(expected_instead("retention.unread.shop-", "7").is_some());
    }

    #[test]
    fn a_value_that_could_be_misread_is_refused() {
        let wrong = [
            (TIME, "72"),
            (TIME, "0"),
            (TIME, "-1"),
            (TIME, "5ms"),
            (UNREAD, ""),
            (BYTES, "10"),
            (BYTES, "-1"),
            (RESERVE_TIME, "3d"),
            (RESERVE_TIME, "-2"),
        ];
        for (key, value) in wrong {
            assert!(expected_instead(key, value).is_some(), "{key}={value}");
        }
        assert_eq!(expected_instead(RESERVE_TIME, "0"), None);
        assert_eq!(expected_instead("other", ""), None);
    }
}

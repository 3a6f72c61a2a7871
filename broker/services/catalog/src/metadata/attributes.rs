//! Attributes of topics: `+key=value` sets one, `-key` removes one.

use std::collections::BTreeMap;

use raftmq_node::{
    autocreate::{MESSAGE_TYPE, PRIORITY, seconds},
    error::{Cause, Error},
};
use raftmq_produce::dedup::{self, WINDOW_SECONDS_MAX};
use raftmq_remoting::body::ACCEPT_LOSS;
use raftmq_state::{
    lite::{EXPIRATION, LITE},
    retention,
};

use crate::cluster::{PAUSE, PAUSE_SECONDS_MAX, WAIT, WAIT_SECONDS_MAX};

/// Attributes a topic may have, with their values. Source: RocketMQ `TopicAttributes`, without the
/// unsupported compaction.
const ATTRIBUTES: [(&str, &[&str]); 4] = [
    (ACCEPT_LOSS, &["true", "false"]),
    ("cleanup.policy", &["DELETE"]),
    (
        MESSAGE_TYPE,
        &[
            "UNSPECIFIED",
            "NORMAL",
            "FIFO",
            "DELAY",
            "TRANSACTION",
            PRIORITY,
            LITE,
            "MIXED",
        ],
    ),
    // Both types are stored and shown in the same way here.
    ("queue.type", &["SimpleCQ", "BatchCQ"]),
];

/// The attributes of a resize, with their highest values. Unit: seconds.
const RESIZE_TIMES: [(&str, u64); 2] = [(PAUSE, PAUSE_SECONDS_MAX), (WAIT, WAIT_SECONDS_MAX)];

/// Thirty days. Source: RocketMQ.
const EXPIRATION_MINUTES_MAX: i32 = 43_200;

/// A key with its new value, or `None` to remove it.
pub type AttributeChange = (String, Option<String>);

/// Converts one row of a table. A key may have a sign; without one its value is set.
pub(super) fn marked_change((key, value): (String, String)) -> AttributeChange {
    match key.strip_prefix('-') {
        Some(key) => (key.to_owned(), None),
        None => (
            key.strip_prefix('+').unwrap_or(&key).to_owned(),
            Some(value),
        ),
    }
}

/// Converts changes to the form used in commands, refusing unsupported keys and values.
pub(super) fn checked_changes(
    changes: Vec<AttributeChange>,
) -> Result<BTreeMap<String, String>, Error> {
    let invalid = |text: String| Error::new(Cause::InvalidArgument, text);
    for (key, value) in &changes {
        let Some(value) = value else { continue };
        if retention::is_of_topics(key) {
            match retention::expected_instead(key, value) {
                Some(expected) => {
                    return Err(invalid(format!(
                        "value of {key} must be {expected}, not '{value}'"
                    )));
                }
                None => continue,
            }
        }
        if key == EXPIRATION {
            if matches!(value.parse(), Ok(-1..=EXPIRATION_MINUTES_MAX)) {
                continue;
            }
            return Err(invalid(format!(
                "value of {key} must be -1 to {EXPIRATION_MINUTES_MAX} minutes, not '{value}'"
            )));
        }
        if key == dedup::WINDOW {
            if seconds(value).is_some_and(|time| time <= u64::from(WINDOW_SECONDS_MAX)) {
                continue;
            }
            return Err(invalid(format!(
                "value of {key} must be 0 to {WINDOW_SECONDS_MAX} seconds, such as 90s or 2m, not '{value}'"
            )));
        }
        if let Some((_, most)) = RESIZE_TIMES.iter().find(|(name, _)| name == key) {
            if seconds(value).is_some_and(|time| (1..=*most).contains(&time)) {
                continue;
            }
            return Err(invalid(format!(
                "value of {key} must be 1 to {most} seconds, such as 30s, not '{value}'"
            )));
        }
        let known = ATTRIBUTES.iter().find(|(name, _)| name == key);
        let (_, values) = known.ok_or_else(|| invalid(format!("unsupported key: {key}")))?;
        if !values.contains(&value.as_str()) {
            let wanted = values.join(", ");
            return Err(invalid(format!(
                "value of {key} must be {wanted}, not '{value}'"
            )));
        }
    }
    Ok(marked(changes))
}

/// Collects changes in a table with one signed entry per key; the last change of a key wins.
pub(super) fn marked(
    changes: impl IntoIterator<Item = AttributeChange>,
) -> BTreeMap<String, String> {
    let last: BTreeMap<String, Option<String>> = changes.into_iter().collect();
    let sign = |(key, value): (String, Option<String>)| match value {
        Some(value) => (format!("+{key}"), value),
        None => (format!("-{key}"), String::new()),
    };
    last.into_iter().map(sign).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(text: &str) -> AttributeChange {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        marked_change((key.to_owned(), value.to_owned()))
    }

    #[test]
    fn attributes_are_added_changed_and_removed() {
        let changes = ["+queue.type=SimpleCQ", "+message.type=FIFO", "-queue.type"];
        let changes = changes.map(row);
        let changed = checked_changes(changes.into()).unwrap();
        let expected = [("+message.type", "FIFO"), ("-queue.type", "")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(changed, BTreeMap::from(expected));
        let is_taken = |text: &str| checked_changes(vec![row(text)]).is_ok();
        for good in [
            "+message.type=MIXED",
            "+message.type=LITE",
            "+lite.topic.expiration=-1",
            "+message.type=PRIORITY",
            "+queue.type=BatchCQ",
            "+dedup.window=86400",
            "+dedup.window=2m",
            "+resize.wait=3600",
        ] {
            assert!(is_taken(good), "{good}");
        }
        for bad in [
            "+lite.topic.expiration=43201",
            "+dedup.window=2d",
            "+dedup.window=1500ms",
            "+dedup.window=86401",
            "+resize.pause=61",
            "+resize.wait=0",
            "+nothing=1",
            "+cleanup.policy=COMPACTION",
        ] {
            assert!(!is_taken(bad), "{bad}");
        }
    }
}

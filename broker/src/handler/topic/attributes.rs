//! Attributes of topics: `+key=value` sets one, `-key` removes one.

use std::collections::BTreeMap;

use raftmq_remoting::ResponseCode;
use raftmq_service::catalog::{MESSAGE_TYPE, PRIORITY};

use crate::handler::Refusal;

/// Attributes a topic may have, with their values. Source: RocketMQ `TopicAttributes`, without the
/// unsupported compaction and lite topics.
const ATTRIBUTES: [(&str, &[&str]); 3] = [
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
            "MIXED",
        ],
    ),
    // Both types are stored and shown in the same way here.
    ("queue.type", &["SimpleCQ", "BatchCQ"]),
];

/// A key with its new value, or `None` to remove it.
pub(in crate::handler) type Change = (String, Option<String>);

/// Parses one change as written by tools: `+key=value` or `-key`.
pub(super) fn parse_change(text: &str) -> Result<Change, Refusal> {
    if let Some(key) = text.strip_prefix('-') {
        return Ok((key.trim().to_owned(), None));
    }
    let change = text
        .strip_prefix('+')
        .and_then(|change| change.split_once('='));
    let (key, value) = change.ok_or_else(|| {
        let remark = format!("attribute '{text}' must be '+key=value' or '-key'");
        Refusal::new(ResponseCode::INVALID_PARAMETER, remark)
    })?;
    Ok((key.trim().to_owned(), Some(value.trim().to_owned())))
}

/// Converts one row of a JSON table. A key may have a sign; without one its value is set.
pub(in crate::handler) fn marked_change((key, value): (String, String)) -> Change {
    match key.strip_prefix('-') {
        Some(key) => (key.to_owned(), None),
        None => (
            key.strip_prefix('+').unwrap_or(&key).to_owned(),
            Some(value),
        ),
    }
}

/// Converts changes to the form used in commands, refusing unsupported keys and values.
pub(super) fn checked_changes(changes: Vec<Change>) -> Result<BTreeMap<String, String>, Refusal> {
    let invalid = |remark: String| Refusal::new(ResponseCode::INVALID_PARAMETER, remark);
    for (key, value) in &changes {
        let Some(value) = value else { continue };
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
pub(in crate::handler) fn marked(
    changes: impl IntoIterator<Item = Change>,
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

    #[test]
    fn attributes_are_added_changed_and_removed() {
        let changes = ["+queue.type=SimpleCQ", "+message.type=FIFO", "-queue.type"];
        let changes = changes.map(|change| parse_change(change).unwrap());
        let changed = checked_changes(changes.into()).unwrap();
        let expected = [("+message.type", "FIFO"), ("-queue.type", "")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(changed, BTreeMap::from(expected));
        let is_taken = |text: &str| checked_changes(vec![parse_change(text).unwrap()]).is_ok();
        for good in [
            "+message.type=MIXED",
            "+message.type=PRIORITY",
            "+queue.type=BatchCQ",
        ] {
            assert!(is_taken(good), "{good}");
        }
        for bad in [
            "+message.type=LITE",
            "+nothing=1",
            "+cleanup.policy=COMPACTION",
        ] {
            assert!(!is_taken(bad), "{bad}");
        }
        assert!(parse_change("message.type=FIFO").is_err());
    }
}

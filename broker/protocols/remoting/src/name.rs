//! Names of topics and groups: which are legal, which belong to the system, and derived names.

use crate::limits::{GROUP_BYTES_MAX, RETRY_TOPIC_BYTES_MAX, TOPIC_BYTES_MAX};

/// Template of automatically created topics.
pub const AUTO_CREATE_TOPIC: &str = "TBW102";
/// Where delayed messages wait; queueId = delay level - 1.
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
/// Topic of load generators.
pub const BENCHMARK_TOPIC: &str = "BenchmarkTest";
/// Where half messages wait.
pub const TRANSACTION_HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// Outcomes of half messages.
pub const TRANSACTION_OP_TOPIC: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// Half messages that were checked too often.
pub const TRANSACTION_CHECK_MAX_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
/// Message traces of clients.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
/// Topic of self tests.
pub const SELF_TEST_TOPIC: &str = "SELF_TEST_TOPIC";
/// Events of moved offsets.
pub const OFFSET_MOVED_EVENT: &str = "OFFSET_MOVED_EVENT";
/// Checkpoint topic of the proxy.
pub const CHECKPOINT_TOPIC: &str = "CHECKPOINT_TOPIC";
/// Where timer messages wait.
pub const TIMER_TOPIC: &str = "rmq_sys_wheel_timer";
/// Prefix of further system topics.
pub const SYSTEM_TOPIC_PREFIX: &str = "rmq_sys_";
/// Prefix of retry topics.
pub(crate) const RETRY_PREFIX: &str = "%RETRY%";
/// Prefix of dead-letter topics.
pub const DLQ_PREFIX: &str = "%DLQ%";
/// Prefix of the broker's own consumer groups.
pub(crate) const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";

const SYSTEM_TOPICS: [&str; 10] = [
    AUTO_CREATE_TOPIC,
    SCHEDULE_TOPIC,
    BENCHMARK_TOPIC,
    TRANSACTION_HALF_TOPIC,
    TRANSACTION_OP_TOPIC,
    TRACE_TOPIC,
    TRANSACTION_CHECK_MAX_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_EVENT,
    CHECKPOINT_TOPIC,
];

/// RocketMQ's list and [`TIMER_TOPIC`]: a message in that topic names the next one itself, which
/// could be the timer topic again, without end.
const SEND_FORBIDDEN_TOPICS: [&str; 7] = [
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    TRANSACTION_HALF_TOPIC,
    TRANSACTION_OP_TOPIC,
    TRANSACTION_CHECK_MAX_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_EVENT,
];

const SYSTEM_GROUPS: [&str; 11] = [
    "DEFAULT_CONSUMER",
    "DEFAULT_PRODUCER",
    "TOOLS_CONSUMER",
    "SCHEDULE_CONSUMER",
    "FILTERSRV_CONSUMER",
    "__MONITOR_CONSUMER",
    "CLIENT_INNER_PRODUCER",
    "SELF_TEST_C_GROUP",
    "SELF_TEST_P_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_RMQ_SYS_TRANS",
];

/// A name is refused. The error text is suitable as a remark.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name has only white space.
    #[error("the specified {what} is blank")]
    Blank {
        /// `topic` or `group`.
        what: &'static str,
    },
    /// The name is too long.
    #[error("the specified {what} is longer than {bytes_max} bytes")]
    TooLong {
        /// `topic` or `group`.
        what: &'static str,
        /// The limit. Unit: bytes.
        bytes_max: usize,
    },
    /// A character is not allowed.
    #[error("the specified {what} contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$")]
    IllegalCharacter {
        /// `topic` or `group`.
        what: &'static str,
    },
}

/// Checks that `topic` is a legal topic name. Retry and dead-letter topics may be longer.
///
/// # Errors
/// [`NameError`].
pub fn check_topic(topic: &str) -> Result<(), NameError> {
    let derived = topic.starts_with(RETRY_PREFIX) || topic.starts_with(DLQ_PREFIX);
    check(
        "topic",
        topic,
        if derived {
            RETRY_TOPIC_BYTES_MAX
        } else {
            TOPIC_BYTES_MAX
        },
    )
}

/// Checks that `group` is a legal name of a producer or consumer group.
///
/// # Errors
/// [`NameError`].
pub fn check_group(group: &str) -> Result<(), NameError> {
    check("group", group, GROUP_BYTES_MAX)
}

fn check(what: &'static str, name: &str, bytes_max: usize) -> Result<(), NameError> {
    if name.trim().is_empty() {
        return Err(NameError::Blank { what });
    }
    let legal =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'%' | b'|' | b'_' | b'-');
    if !name.bytes().all(legal) {
        return Err(NameError::IllegalCharacter { what });
    }
    if name.len() > bytes_max {
        return Err(NameError::TooLong { what, bytes_max });
    }
    Ok(())
}

/// Returns whether `topic` belongs to the system: clients cannot create or delete it.
#[must_use]
pub fn is_system_topic(topic: &str) -> bool {
    SYSTEM_TOPICS.contains(&topic) || topic.starts_with(SYSTEM_TOPIC_PREFIX)
}

/// Returns the names of the system topics that every broker has.
#[must_use]
pub fn system_topics() -> &'static [&'static str] {
    &SYSTEM_TOPICS
}

/// Returns whether clients must not send to `topic`.
#[must_use]
pub fn is_send_forbidden(topic: &str) -> bool {
    SEND_FORBIDDEN_TOPICS.contains(&topic)
}

/// Returns whether `group` belongs to the system: it needs no configuration and cannot be deleted.
#[must_use]
pub fn is_system_group(group: &str) -> bool {
    SYSTEM_GROUPS.contains(&group)
        || group.starts_with(SYSTEM_GROUP_PREFIX)
        || group.starts_with("CID_ONSAPI_")
}

/// Returns the retry topic of `group`.
#[must_use]
pub fn retry_topic(group: &str) -> String {
    format!("{RETRY_PREFIX}{group}")
}

/// Returns the dead-letter topic of `group`.
#[must_use]
pub fn dlq_topic(group: &str) -> String {
    format!("{DLQ_PREFIX}{group}")
}

/// Returns the pop retry topic of `group` for `topic` in the first naming scheme.
#[must_use]
pub fn pop_retry_topic_v1(topic: &str, group: &str) -> String {
    format!("{RETRY_PREFIX}{group}_{topic}")
}

/// Returns the pop retry topic of `group` for `topic` in the second naming scheme.
#[must_use]
pub fn pop_retry_topic_v2(topic: &str, group: &str) -> String {
    format!("{RETRY_PREFIX}{group}+{topic}")
}

/// Returns the original topic if `topic` is a pop retry topic of `group`.
#[must_use]
pub fn popped_topic<'a>(topic: &'a str, group: &str) -> Option<&'a str> {
    let rest = topic.strip_prefix(RETRY_PREFIX)?.strip_prefix(group)?;
    rest.strip_prefix(['_', '+'])
        .filter(|topic| !topic.is_empty())
}

/// Returns the topic of replies in `cluster`.
#[must_use]
pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}_REPLY_TOPIC")
}

/// Returns whether `topic` is a retry topic.
#[must_use]
pub fn is_retry_topic(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX)
}

/// Returns whether `topic` is a dead-letter topic.
#[must_use]
pub fn is_dlq_topic(topic: &str) -> bool {
    topic.starts_with(DLQ_PREFIX)
}

/// Returns the group of a retry topic, or `None` for any other topic.
#[must_use]
pub fn group_of_retry_topic(topic: &str) -> Option<&str> {
    topic
        .strip_prefix(RETRY_PREFIX)
        .filter(|group| !group.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_names_are_legal_and_lead_back_to_the_group() {
        let group = "g".repeat(GROUP_BYTES_MAX);
        assert_eq!(check_group(&group), Ok(()));
        assert_eq!(check_topic(&retry_topic(&group)), Ok(()));
        assert_eq!(check_topic(&dlq_topic(&group)), Ok(()));
        assert_eq!(
            group_of_retry_topic(&retry_topic(&group)),
            Some(group.as_str())
        );
        assert_eq!(group_of_retry_topic(&dlq_topic(&group)), None);
        assert_eq!(group_of_retry_topic(RETRY_PREFIX), None);
        for retry in [pop_retry_topic_v1("T", "g"), pop_retry_topic_v2("T", "g")] {
            assert_eq!(popped_topic(&retry, "g"), Some("T"));
            assert_eq!(popped_topic(&retry, "h"), None);
        }
        assert_eq!(popped_topic(&retry_topic("g"), "g"), None);
        assert_eq!(popped_topic("T", "g"), None);
    }

    #[test]
    fn illegal_names_are_refused_with_a_reason() {
        assert_eq!(check_topic("a%b|c_d-9"), Ok(()));
        assert_eq!(check_topic(" "), Err(NameError::Blank { what: "topic" }));
        for bad in ["a b", "a.b", "a/b", "täg", "a\n", "a+b"] {
            assert_eq!(
                check_topic(bad),
                Err(NameError::IllegalCharacter { what: "topic" })
            );
        }
        assert!(matches!(
            check_topic(&"t".repeat(128)),
            Err(NameError::TooLong { .. })
        ));
        assert!(matches!(
            check_group(&"g".repeat(121)),
            Err(NameError::TooLong { .. })
        ));
    }

    #[test]
    fn system_names_are_known() {
        assert!(is_system_topic("TBW102") && is_system_topic("rmq_sys_REVIVE_LOG_C"));
        assert!(!is_system_topic("%RETRY%g") && !is_system_topic("T"));
        for waiting in [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC] {
            assert!(is_send_forbidden(waiting), "{waiting}");
        }
        assert!(!is_send_forbidden(AUTO_CREATE_TOPIC) && !is_send_forbidden("T"));
        assert!(is_system_group("CID_RMQ_SYS_X") && !is_system_group("g"));
    }
}

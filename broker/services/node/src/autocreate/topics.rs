//! Topics that are created on demand, and what their settings mean.

use raftmq_remoting::{
    body::{PERM_INHERIT, PERM_READ, PERM_WRITE, TopicConfig},
    name,
};
use raftmq_state::{Command, State};

use crate::{Node, error::Error};

/// Permission to read and write.
pub const PERM_READ_WRITE: i32 = PERM_READ | PERM_WRITE;
/// System flag of a topic created by producers in unit mode. Source: RocketMQ `TopicSysFlag`.
const UNIT: i32 = 1;
/// System flag of the retry topic of consumers in unit mode.
const UNIT_SUBSCRIBED: i32 = 2;
/// The attribute for the type of messages in a topic.
pub const MESSAGE_TYPE: &str = "message.type";
/// Message type of topics whose messages have priorities.
pub const PRIORITY: &str = "PRIORITY";

/// Creates `topic` for a send if it is missing and auto-creation is allowed. It gets the settings
/// of `default_topic` and up to the given number of queues.
pub async fn ensure_topic_for_send(
    node: &Node,
    topic: &str,
    (default_topic, default_queue_nums): (&str, i32),
    unit_mode: bool,
) -> Result<(), Error> {
    let config = {
        let state = node.machine.state();
        if state.topic(topic).is_some() {
            return Ok(());
        }
        let auto_create = node.config().auto_create_topic;
        on_demand(
            &state,
            topic,
            default_topic,
            default_queue_nums,
            auto_create,
        )
    };
    match config {
        Some(config) => {
            let topic_sys_flag = unit_flag(topic, unit_mode);
            let config = TopicConfig {
                topic_sys_flag,
                ..config
            };
            ensure_topic(node, config).await
        }
        None => Err(Error::topic_not_found(topic)),
    }
}

/// Returns the system flag of a topic that a client creates by using it. Name servers list topics by it.
pub(crate) fn unit_flag(topic: &str, unit_mode: bool) -> i32 {
    match (unit_mode, name::group_of_retry_topic(topic)) {
        (false, _) => 0,
        (true, None) => UNIT,
        (true, Some(_)) => UNIT_SUBSCRIBED,
    }
}

/// Creates a topic unless it exists.
pub async fn ensure_topic(node: &Node, config: TopicConfig) -> Result<(), Error> {
    if node.machine.state().topic(&config.topic_name).is_some() {
        return Ok(());
    }
    node.propose(Command::PutTopic {
        config,
        only_if_absent: true,
    })
    .await
    .map(|_| ())
}

/// Whether pop consumers get messages with a higher priority first.
pub fn has_priorities(config: &TopicConfig) -> bool {
    let kind = config.attributes.get(MESSAGE_TYPE);
    kind.is_some_and(|kind| kind == PRIORITY)
}

/// Returns the configuration of a missing topic for a send; `None` if it may not be created.
fn on_demand(
    state: &State,
    topic: &str,
    default_topic: &str,
    default_queue_nums: i32,
    auto_create: bool,
) -> Option<TopicConfig> {
    if let Some(group) = name::group_of_retry_topic(topic) {
        let queues = state
            .group(group)
            .map_or(1, |group| group.retry_queue_nums.max(1));
        return Some(TopicConfig::new(
            topic,
            queues.unsigned_abs(),
            PERM_READ_WRITE,
        ));
    }
    if name::is_dlq_topic(topic) {
        return Some(TopicConfig::new(topic, 1, PERM_READ_WRITE));
    }
    if default_topic == name::AUTO_CREATE_TOPIC && !auto_create {
        return None;
    }
    let model = &state.topic(default_topic)?.config;
    if model.perm & PERM_INHERIT == 0 {
        return None;
    }
    let queues = u32::try_from(default_queue_nums)
        .unwrap_or(0)
        .min(model.write_queue_nums)
        .max(1);
    Some(TopicConfig {
        topic_filter_type: model.topic_filter_type.clone(),
        ..TopicConfig::new(topic, queues, model.perm & !PERM_INHERIT)
    })
}

/// Reads the value of an attribute that is a duration in whole seconds, with or without a unit.
pub fn seconds(text: &str) -> Option<u64> {
    let with_unit = || {
        humantime::parse_duration(text)
            .ok()
            .filter(|time| time.subsec_nanos() == 0)
    };
    text.parse().ok().or_else(|| Some(with_unit()?.as_secs()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raftmq_remoting::body::SubscriptionGroupConfig;

    use super::*;
    use crate::testing::state_with;

    fn topic(topic: &str, queues: u32, perm: i32) -> Command {
        let config = TopicConfig::new(topic, queues, perm);
        Command::PutTopic {
            config,
            only_if_absent: false,
        }
    }

    #[test]
    fn a_topic_is_created_after_its_model_only_when_allowed() {
        let state = state_with(&[topic("TBW102", 8, 7), topic("plain", 8, 6)]);
        let created = on_demand(&state, "T", "TBW102", 4, true).unwrap();
        assert_eq!(created, TopicConfig::new("T", 4, 6));
        let most = on_demand(&state, "T", "TBW102", 100, true).unwrap();
        assert_eq!(most.write_queue_nums, 8);
        assert_eq!(on_demand(&state, "T", "TBW102", 4, false), None);
        assert_eq!(on_demand(&state, "T", "plain", 4, true), None);
        assert_eq!(on_demand(&state, "T", "absent", 4, true), None);
    }

    #[test]
    fn retry_and_dead_letter_topics_need_no_model() {
        let config = SubscriptionGroupConfig {
            retry_queue_nums: 3,
            ..SubscriptionGroupConfig::new("g")
        };
        let state = state_with(&[Command::PutGroup {
            config,
            only_if_absent: false,
        }]);
        let retry = on_demand(&state, "%RETRY%g", "absent", 4, false).unwrap();
        assert_eq!(retry, TopicConfig::new("%RETRY%g", 3, 6));
        let dead = on_demand(&state, "%DLQ%g", "absent", 4, false).unwrap();
        assert_eq!(dead, TopicConfig::new("%DLQ%g", 1, 6));
    }

    #[test]
    fn topics_of_clients_in_unit_mode_are_marked() {
        assert_eq!((unit_flag("T", true), unit_flag("%RETRY%g", true)), (1, 2));
        assert_eq!(
            (unit_flag("T", false), unit_flag("%RETRY%g", false)),
            (0, 0)
        );
    }

    #[test]
    fn a_topic_has_priorities_when_its_type_says_so() {
        let of_type = |kind: &str| TopicConfig {
            attributes: BTreeMap::from([(MESSAGE_TYPE.to_owned(), kind.to_owned())]),
            ..TopicConfig::default()
        };
        assert!(has_priorities(&of_type(PRIORITY)));
        assert!(!has_priorities(&of_type("NORMAL")) && !has_priorities(&TopicConfig::default()));
    }
}

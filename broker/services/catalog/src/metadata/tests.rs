//! Tests for system topics, pages of tables, and what is deleted with a topic.

use raftmq_node::testing::state_with;
use raftmq_remoting::body::{DataVersion, SubscriptionGroupConfig, TopicConfig};
use raftmq_state::{Command, CommitMode, OffsetCommit, State};

use super::{
    Page,
    removal::{retry_topics_of, retry_topics_of_group},
    system::missing,
};

fn topic(topic: &str, queues: u32, perm: i32) -> Command {
    let config = TopicConfig::new(topic, queues, perm);
    Command::PutTopic {
        config,
        only_if_absent: false,
    }
}

#[test]
fn the_model_follows_the_configuration_and_other_topics_of_the_system_stay() {
    let state = state_with(&[topic("TBW102", 8, 7), topic("SELF_TEST_TOPIC", 2, 6)]);
    let wanted = |queues| {
        let model = TopicConfig::new("TBW102", queues, 7);
        missing(
            &state,
            vec![model, TopicConfig::new("SELF_TEST_TOPIC", 1, 6)],
        )
    };
    assert!(wanted(8).is_empty());
    assert_eq!(wanted(4), [topic("TBW102", 4, 7)]);
    assert_eq!(wanted(16), [topic("TBW102", 16, 7)]);
    let absent = missing(&State::new(), vec![TopicConfig::new("T", 1, 6)]);
    assert_eq!(absent.len(), 1);
}

#[test]
fn a_retry_topic_that_another_group_has_too_stays() {
    let group = |group: &str| Command::PutGroup {
        config: SubscriptionGroupConfig::new(group),
        only_if_absent: false,
    };
    let commit = |(group, topic): (&str, &str)| OffsetCommit {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue_id: 0,
        offset: 0,
        mode: CommitMode::Set,
    };
    let topics = ["b", "b_c", "d", "%RETRY%a_b", "%RETRY%a_b_c", "%RETRY%a_d"];
    let mut commands: Vec<Command> = topics.map(|name| topic(name, 1, 6)).into();
    commands.extend([group("a"), group("a_b")]);
    let reads = |topic| ("a", topic);
    let mut offsets: Vec<_> = topics.map(reads).into();
    offsets.push(("x", "%RETRY%a_d"));
    let commits = offsets.into_iter().map(commit).collect();
    commands.push(Command::CommitOffsets { commits });
    let state = state_with(&commands);
    assert_eq!(retry_topics_of(&state, "b_c"), ["%RETRY%a_b_c"]);
    assert_eq!(retry_topics_of(&state, "b"), [""; 0], "group a_b pulls it");
    assert_eq!(retry_topics_of(&state, "d"), [""; 0], "group x reads it");
    assert_eq!(retry_topics_of_group(&state, "a"), ["%RETRY%a_b_c"]);
}

#[test]
fn a_page_begins_anew_when_the_table_changed() {
    let version = |counter| DataVersion {
        counter,
        state_version: 0,
        timestamp: 5,
    };
    let range = |seen: Option<i64>, rows| {
        let page = Page {
            begin: 2000,
            rows,
            seen: seen.map(version),
        };
        page.range(&version(2))
    };
    assert_eq!(range(Some(2), Some(500)), 2000..2500);
    assert_eq!(range(None, Some(5000)), 2000..4000);
    assert_eq!(range(Some(1), Some(500)), 0..500);
    assert_eq!(range(Some(1), None), 0..2000);
}

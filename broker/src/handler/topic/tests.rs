//! Tests for topics created on demand, pages of the topic table, and what is deleted with a topic.

use raftmq_remoting::body::SubscriptionGroupConfig;
use raftmq_state::{CommitMode, OffsetCommit};

use super::{deletion::retry_topics_of, system::missing, *};
use crate::handler::tests::state_with;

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
    let version = DataVersion {
        counter: 2,
        state_version: 0,
        timestamp: 5,
    };
    let mut fields = ExtFields::new();
    assert_eq!(
        page(&fields, "topicSeq", "maxTopicNum", &version).unwrap(),
        None
    );
    fields.insert("topicSeq", 2000);
    fields.insert("maxTopicNum", 500);
    fields.insert(
        "dataVersion",
        r#"{"counter":2,"stateVersion":0,"timestamp":5}"#,
    );
    assert_eq!(
        page(&fields, "topicSeq", "maxTopicNum", &version).unwrap(),
        Some(2000..2500)
    );
    fields.insert(
        "dataVersion",
        r#"{"counter":1,"stateVersion":0,"timestamp":5}"#,
    );
    assert_eq!(
        page(&fields, "topicSeq", "maxTopicNum", &version).unwrap(),
        Some(0..500)
    );
    fields.insert("maxTopicNum", -1);
    assert_eq!(
        page(&fields, "topicSeq", "maxTopicNum", &version).unwrap(),
        Some(0..2000)
    );
}

//! Redrives of dead letters.

use super::*;
use crate::level::LEVEL_TRACE;
use crate::{PopPart, PopTake, Redrive, Reject, Reply};

fn first_appended(output: &Output) -> Reply {
    Reply::Appended {
        queue_offset: 0,
        physical_offset: output.appended[0].physical_offset,
    }
}

fn redrive(expected: &str, value: &str, topics: &[&str]) -> Command {
    let records = topics.iter().map(|topic| (7, record(topic, 0, "body")));
    let [key, expected, value] = ["k", expected, value].map(str::to_owned);
    Command::Redrive(Redrive::new(key, expected, value, records.collect()))
}

#[test]
fn messages_and_their_record_are_stored_together_and_once() {
    let mut replica = Replica::default();
    let first = redrive("", "1", &["R", "R"]);
    assert_eq!(
        Command::decode(&Bytes::copy_from_slice(first.encode().as_bytes())).as_ref(),
        Ok(&first)
    );
    let commands = [
        put_topic("R", 1, 1),
        first.clone(),
        Command::RaiseLevel { level: LEVEL_TRACE },
        first.clone(),
        first,
        redrive("1", "2", &["R", "missing"]),
    ];
    let output = replica.apply(1, &commands);
    let rejected = |reason| Reply::Rejected { reason };
    assert_eq!(output.replies[1], rejected(Reject::LevelTooLow));
    let expected = [
        first_appended(&output),
        rejected(Reject::StaleDelivery),
        rejected(Reject::TopicNotExist),
    ];
    assert_eq!(output.replies[3..], expected);
    assert_eq!(output.appended.len(), 2);
    let restored = State::decode(&replica.state.encode()).unwrap();
    assert_eq!(restored.key_values.get(Redrive::NAMESPACE, "k"), Some("1"));
}

#[test]
fn copies_are_stored_only_if_the_offset_passes_their_originals() {
    let moved = |topic: &str| {
        let part = PopPart {
            topic: "R".to_owned(),
            queue_id: 0,
            expected: None,
            next: 1,
            places: Vec::new(),
        };
        let pass = PopTake {
            group: "g".to_owned(),
            popped_ms: 1,
            invisible_ms: 0,
            order: None,
            parts: vec![part],
        };
        Command::Redrive(Redrive::passing(pass, vec![(7, record(topic, 0, "body"))]))
    };
    let mut replica = Replica::default();
    let before = [
        put_topic("R", 1, 1),
        put_topic("P", 1, 1),
        Command::RaiseLevel { level: LEVEL_TRACE },
        redrive("", "1", &["R"]),
        moved("missing"),
    ];
    replica.apply(1, &before);
    assert_eq!(replica.state.consumer_offset("g", "R", 0), None);
    let output = replica.apply(2, &[moved("P"), moved("P")]);
    let reason = Reject::StaleDelivery;
    assert_eq!(
        output.replies,
        [first_appended(&output), Reply::Rejected { reason }]
    );
    assert_eq!(output.appended.len(), 1);
    assert_eq!(replica.state.consumer_offset("g", "R", 0), Some(1));
}

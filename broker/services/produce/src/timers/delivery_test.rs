//! Tests of the delivery of timer messages.

use raftmq_config::BrokerConfig;
use raftmq_remoting::limits::PROPERTIES_BYTES_MAX;

use super::*;

#[test]
fn a_message_whose_properties_are_as_long_as_they_may_be_is_delivered() {
    let mut record = MessageRecord {
        topic: TIMER_TOPIC.to_owned(),
        ..MessageRecord::default()
    };
    record.properties.set(PROPERTY_REAL_TOPIC, "T");
    record.properties.set(PROPERTY_REAL_QUEUE_ID, "0");
    let left = PROPERTIES_BYTES_MAX - record.properties.as_str().len() - "x\u{1}\u{2}".len();
    record.properties.set("x", &"y".repeat(left));
    let mut batch = Batch::default();
    push(&mut batch, rolled(record.clone()), &ROLLED, |_| 7);
    push(
        &mut batch,
        delivered(&State::new(), record, 9),
        &DELIVERED,
        |_| 8,
    );
    assert_eq!(batch.lost, 0);
    let stored: Vec<_> = batch
        .records
        .iter()
        .map(|(tags_code, bytes)| (*tags_code, MessageRecord::decode(bytes).unwrap().topic))
        .collect();
    assert_eq!(stored, [(7, TIMER_TOPIC.to_owned()), (8, "T".to_owned())]);
}

#[test]
fn a_message_says_how_often_it_went_round_whatever_its_producer_has_said() {
    let times = |sent: Option<&str>| {
        let mut record = MessageRecord::default();
        if let Some(sent) = sent {
            record.properties.set(PROPERTY_TIMER_ROLL_TIMES, sent);
        }
        let rolled = rolled(record).unwrap();
        let times = rolled.properties.get(PROPERTY_TIMER_ROLL_TIMES);
        times.unwrap().to_owned()
    };
    assert_eq!(times(None), "1");
    assert_eq!(times(Some("1")), "2");
    assert_eq!(times(Some("often")), "1");
    let most = u64::MAX.to_string();
    assert_eq!(times(Some(&most)), most);
}

fn config(text: &str) -> BrokerConfig {
    BrokerConfig::parse(text, "broker.conf").unwrap().0
}

#[test]
fn a_message_is_stored_again_before_the_log_forgets_it() {
    const HOUR: u64 = 3_600_000;
    let day = 24 * HOUR;
    let until = |text: &str, due_ms| waits_until(&config(text), 1_000, 1_000 + due_ms) - 1_000;
    assert_eq!(until("", 5), 5);
    assert_eq!(until("", 3 * day), 36 * HOUR as i64, "half of 72 hours");
    assert_eq!(
        until("fileReservedTime=240\n", 30 * day),
        2 * day as i64,
        "timerRollWindowSlot"
    );
    assert_eq!(until("fileReservedTime=0\n", day), HOUR as i64);
}

/// Otherwise a drain would end while messages are still waiting.
#[test]
fn the_number_of_waiting_messages_is_unknown_before_they_are_indexed() {
    assert_eq!(Upcoming::default().count(), None);
}

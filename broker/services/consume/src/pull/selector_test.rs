//! Tests of pulls with an SQL92 selector.

use raftmq_filter::Selector;
use raftmq_groups::filter::{Filter, TagCheck};
use raftmq_remoting::{
    message::{MessageRecord, views},
    properties::Properties,
};

use super::*;

/// Returns messages with these values of `a` at offsets 10, 11 and so on; an empty value counts as missing.
fn found(values: &[&str]) -> Found {
    let mut body = BytesMut::new();
    for (offset, value) in (10..).zip(values) {
        let host = "127.0.0.1:1".parse().unwrap();
        let record = MessageRecord {
            queue_id: 0,
            flag: 0,
            queue_offset: offset,
            physical_offset: offset * 1000,
            sys_flag: 0,
            born_timestamp_ms: 0,
            born_host: host,
            store_timestamp_ms: 0,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: Bytes::from_static(b"body"),
            topic: "T".to_owned(),
            properties: Properties::parse(&format!("a\u{1}{value}\u{2}")),
        };
        record.encode(&mut body).unwrap();
    }
    Found {
        status: Status::Found,
        next: 10 + values.len() as u64,
        min: 0,
        max: 100,
        chosen: Vec::new(),
        queue: 0,
        messages: values.len(),
        offsets: (10..).take(values.len()).collect(),
        body: body.freeze(),
        last_physical_offset: 1,
    }
}

fn kept(found: &Found) -> Vec<u64> {
    let offsets = views(&found.body).map(|view| view.unwrap().queue_offset());
    offsets.collect()
}

fn above_two() -> Selection {
    let selector = Arc::new(Selector::parse("a > 2").unwrap());
    Selection::new(Filter::of_selector(selector), TagCheck::ByClient)
}

#[test]
fn a_selector_leaves_what_it_wants_and_says_where_to_go_on() {
    let wanted = above_two();
    let mut all = found(&["1", "3", "2", "4", "x", ""]);
    all.select(&wanted, 32);
    assert_eq!((kept(&all), all.next, all.messages), (vec![11, 13], 16, 2));
    assert_eq!(
        (all.status, all.last_physical_offset),
        (Status::Found, 13_000)
    );

    // Nothing after the last message that fits is skipped, whether it matches or not.
    let mut some = found(&["3", "1", "4", "5"]);
    some.select(&wanted, 2);
    assert_eq!((kept(&some), some.next), (vec![10, 12], 13));
    let mut exact = found(&["3", "1", "4"]);
    exact.select(&wanted, 2);
    assert_eq!((kept(&exact), exact.next), (vec![10, 12], 13));

    let mut none = found(&["1", ""]);
    none.select(&wanted, 32);
    assert_eq!((kept(&none), none.next), (vec![], 12));
    assert_eq!(
        (none.status, none.last_physical_offset),
        (Status::NoMatchedMessage, 0)
    );
}

#[test]
fn a_doubtful_filter_passes_no_message() {
    let doubtful = above_two().in_doubt();
    let mut some = found(&["3", "4", "1", "5"]);
    some.select(&doubtful, 32);
    assert_eq!((kept(&some), some.next), (vec![10, 11], 12));
    let mut none = found(&["1", "5"]);
    none.select(&doubtful, 32);
    assert_eq!((none.messages, none.next), (0, 10));
}

//! Which writes bring a topic or a group to its declaration.

use super::*;
use crate::crd::DeclaredStatus;
use crate::plan::declared::puts;

fn topic(queues: Option<u32>, attributes: &[(&str, &str)]) -> TopicConfig {
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    TopicConfig {
        read_queue_nums: queues,
        write_queue_nums: queues,
        attributes: attributes.iter().map(pair).collect(),
        ..TopicConfig::default()
    }
}

fn seen(present: Option<u32>, wanted: Option<u32>) -> Seen<TopicConfig> {
    Seen {
        present: present.map(|queues| topic(Some(queues), &[])),
        wanted: wanted.map(|queues| topic(Some(queues), &[])),
        ..Seen::default()
    }
}

/// The names are a, b and so on. All but `x` are in the catalog.
fn planned(wanted: &TopicConfig, all: &[(&str, Seen<TopicConfig>)]) -> Vec<Write<TopicConfig>> {
    let named = |(name, seen): &(&str, Seen<TopicConfig>)| ((*name).to_owned(), Ok(seen.clone()));
    let found = heading_for(&all.iter().map(named).collect());
    let members = found.keys().filter(|name| *name != "x").cloned().collect();
    let puts = puts(wanted, 1, &DeclaredStatus::default(), &found);
    writes(puts, &found, &members)
}

fn calls(writes: &[Write<TopicConfig>]) -> Vec<(&str, Option<u32>, usize)> {
    let mut calls = Vec::new();
    for write in writes {
        calls.push((&*write.at, write.config.write_queue_nums, write.puts.len()));
    }
    calls
}

#[test]
fn the_names_of_a_catalog_take_one_call_and_each_other_name_its_own() {
    let all = ["a", "b", "x"].map(|name| (name, seen(None, None)));
    let writes = planned(&topic(Some(4), &[]), &all);
    assert_eq!(calls(&writes), [("a", Some(4), 2), ("x", Some(4), 1)]);
    assert!(writes.iter().all(|write| write.creates));
}

#[test]
fn a_reverted_resize_is_written_although_the_queues_are_as_specified() {
    let all = ["a", "b"].map(|name| (name, seen(Some(4), Some(6))));
    let wanted = topic(Some(4), &[]);
    assert_eq!(calls(&planned(&wanted, &all)), [("a", Some(4), 2)]);
    assert!(verdict(&wanted, ("a", &all[0].1), None).is_err());
    assert_eq!(calls(&planned(&topic(Some(6), &[]), &all)), []);
}

#[test]
fn a_name_that_lacks_a_topic_gets_it_through_one_that_has_it_and_no_open_field_is_set() {
    let all = [
        ("a", seen(None, None)),
        ("b", seen(Some(3), Some(3))),
        ("c", seen(Some(5), Some(5))),
    ];
    let writes = planned(&TopicConfig::default(), &all);
    assert_eq!(calls(&writes), [("b", None, 1)]);
    assert!(!writes[0].creates);
}

#[test]
fn a_refused_change_is_tried_field_by_field_and_a_creation_is_not() {
    let (short, consent) = (("retention.time", "1s"), (ACCEPT_LOSS, "true"));
    let wanted = topic(Some(4), &[short, consent]);
    let change = planned(&wanted, &[("a", seen(Some(2), Some(2)))]);
    let expected = [topic(None, &[short, consent]), topic(Some(4), &[])];
    assert_eq!(change[0].parts(), expected);
    assert_eq!(planned(&wanted, &[("a", seen(None, None))])[0].parts(), []);
    let one_field = planned(&wanted, &[("a", seen(Some(4), Some(4)))]);
    assert_eq!(one_field[0].parts(), []);
    let with_newcomer = [("a", seen(Some(4), Some(4))), ("b", seen(None, None))];
    let parts = planned(&wanted, &with_newcomer)[0].parts();
    assert_eq!(parts.last(), Some(&TopicConfig::default()));
}

#[test]
fn queues_do_not_change_without_the_wait_of_their_resize() {
    let wait = [("resize.wait", "65")];
    let change = planned(&topic(Some(4), &wait), &[("a", seen(Some(2), Some(2)))]);
    assert_eq!(
        change[0].parts(),
        [topic(None, &wait), topic(Some(4), &wait)]
    );
}

#[test]
fn a_name_is_ready_only_when_it_has_what_is_specified() {
    let wanted = topic(Some(4), &[]);
    let judged = |seen, resizing| verdict(&wanted, ("a", &seen), resizing).err();
    assert_eq!(judged(seen(Some(4), None), None), None);
    assert_eq!(judged(seen(None, Some(4)), None).unwrap().reason, "Pending");
    let behind = judged(seen(Some(2), Some(4)), None).unwrap().message;
    assert!(behind.starts_with("a does not have readQueueNums=4, writeQueueNums=4"));
    let resizing = judged(seen(Some(4), Some(4)), Some("producers"));
    assert_eq!(resizing.unwrap().reason, "Resizing");
}

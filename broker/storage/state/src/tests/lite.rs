//! Lite topics: their queues, subscriptions and expiry.

use proptest::prelude::*;
use raftmq_remoting::properties::PROPERTY_LITE_TOPIC;

use super::*;
use crate::level::LEVEL_GRPC;
use crate::limits::LITE_QUEUE_NUMBER_MAX;
use crate::lite::{Lite, Subscriber, SubscriberId, SubscriptionChange, WILDCARD, queue_name};
use crate::{Reject, Reply};

const EXCLUSIVE: (&str, &str) = ("lite.sub.model", "Exclusive");

fn parent() -> Command {
    change_topic("T", &[("message.type", "LITE")])
}

/// "T" is a parent, and group "g" has these attributes.
fn replica(attributes: &[(&str, &str)]) -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(
        1,
        &[
            Command::RaiseLevel { level: LEVEL_GRPC },
            parent(),
            change_group("g", attributes),
            put_group("h"),
        ],
    );
    replica
}

fn send(topic: &str, lite_topics: &[&str]) -> Command {
    let record = |name: &str| {
        let mut message = message("10.0.0.1:1", topic, 0, name);
        message.properties.set(PROPERTY_LITE_TOPIC, name);
        encoded(&message)
    };
    match lite_topics {
        [name] => Command::Append {
            tags_code: 0,
            record: record(name),
        },
        names => Command::AppendBatch {
            records: names.iter().map(|name| (0, record(name))).collect(),
        },
    }
}

fn id(group: &str, client: &str) -> SubscriberId {
    SubscriberId {
        group: group.into(),
        parent: "T".into(),
        client_id: client.into(),
    }
}

fn add(subscriber: SubscriberId, name: &str, is_explicit: bool, offset: Option<u64>) -> Command {
    let (add, remove) = (vec![(name.into(), offset)], Vec::new());
    Command::Lite(Lite::Subscribe(SubscriptionChange {
        subscriber,
        is_explicit,
        add,
        remove,
    }))
}

fn remove(subscriber: SubscriberId, name: &str, is_explicit: bool) -> Command {
    let (add, remove) = (Vec::new(), vec![name.into()]);
    Command::Lite(Lite::Subscribe(SubscriptionChange {
        subscriber,
        is_explicit,
        add,
        remove,
    }))
}

fn expire(name: &str, stored_ms: u64) -> Command {
    Command::Lite(Lite::Expire(vec![(queue_name("T", name), stored_ms)]))
}

fn offset(replica: &Replica, group: &str, name: &str) -> Option<u64> {
    replica
        .state
        .consumer_offset(group, &queue_name("T", name), 0)
}

/// The commands that pop the next message, and acknowledge it.
fn consume(replica: &Replica, group: &str, name: &str) -> [Command; 2] {
    let (topic, expected) = (queue_name("T", name), offset(replica, group, name));
    let places = Places::one(expected.unwrap_or(0));
    let parts = vec![PopPart {
        topic: topic.clone(),
        queue_id: 0,
        expected,
        next: places.base + 1,
        places: vec![places],
    }];
    let take = PopTake {
        group: group.into(),
        popped_ms: 1,
        invisible_ms: 9,
        order: Some(String::new()),
        parts,
    };
    let acks = vec![PopAck {
        topic,
        queue_id: 0,
        popped_ms: 1,
        places,
    }];
    [
        Pop::Take(take),
        Pop::Ack {
            group: group.into(),
            acks,
        },
    ]
    .map(Command::Pop)
}

fn own(replica: &Replica, client: &str) -> Subscriber {
    replica
        .state
        .lite_subscriptions
        .get(&id("g", client))
        .cloned()
        .unwrap_or_default()
}

#[test]
fn only_a_parent_at_level_6_has_lite_topics() {
    let mut old = Replica::with_topics();
    let out = old.apply(
        2,
        &[
            Command::RaiseLevel { level: 5 },
            parent(),
            send("T", &["a"]),
            expire("a", 2),
        ],
    );
    assert_eq!(out.appended.len(), 1);
    assert_eq!(
        out.replies[3],
        Reply::Rejected {
            reason: Reject::LevelTooLow
        }
    );
    let mut new = replica(&[]);
    assert_eq!(
        new.apply(2, &[send("U", &["a"]), send("T", &["a$b"])])
            .appended
            .len(),
        2
    );
    let out = new.apply(2, &[send("T", &["a", "b", "a"])]);
    let (in_parent, in_lite) = out.appended.split_at(3);
    assert!(in_lite.iter().map(|unit| unit.queue_offset).eq([0, 0, 1]));
    assert!(
        in_parent
            .iter()
            .zip(in_lite)
            .all(|(one, other)| one.physical_offset == other.physical_offset)
    );
    assert!(!out.metadata_changed);
}

#[test]
fn a_batch_whose_lite_topics_do_not_fit_stores_nothing() {
    let mut replica = replica(&[]);
    replica.state.topics.next_queue_number = LITE_QUEUE_NUMBER_MAX - 1;
    let out = replica.apply(
        2,
        &[
            send("T", &["a", "b"]),
            send("T", &["a", "a"]),
            put_topic("V", 1, 1),
        ],
    );
    assert_eq!(
        out.replies[0],
        Reply::Rejected {
            reason: Reject::LimitReached
        }
    );
    assert_eq!((out.appended.len(), &out.replies[2]), (4, &Reply::Done));
}

#[test]
fn only_an_explicit_subscription_takes_an_exclusive_lite_topic() {
    let mut replica = replica(&[EXCLUSIVE, ("lite.sub.reset.offset.exclusive", "true")]);
    replica.apply(
        2,
        &[
            send("T", &["a"]),
            add(id("g", "x"), "a", true, Some(9)),
            add(id("g", "y"), "a", false, None),
        ],
    );
    assert!(own(&replica, "y").evicted.contains("a"));
    assert_eq!(offset(&replica, "g", "a"), Some(1));
    replica.apply(
        2,
        &[
            add(id("g", "y"), "a", true, None),
            add(id("g", "x"), "a", false, None),
        ],
    );
    assert!(own(&replica, "x").topics.is_empty());
    assert_eq!(offset(&replica, "g", "a"), Some(0));
    assert_eq!(
        replica.apply(2, &[send("T", &["a", "b"])]).signals,
        [id("g", "y").signal()]
    );
}

#[test]
fn a_repeated_subscription_skips_nothing_and_only_an_explicit_end_rewinds() {
    for (is_explicit, expected) in [(false, 1), (true, 0)] {
        let mut replica = replica(&[("lite.sub.reset.offset.unsubscribe", "true")]);
        for _ in 0..2 {
            replica.apply(
                2,
                &[
                    send("T", &["a"]),
                    add(id("g", "x"), "a", true, Some(u64::MAX)),
                ],
            );
        }
        replica.apply(2, &[remove(id("g", "x"), "a", is_explicit)]);
        assert_eq!(offset(&replica, "g", "a"), Some(expected));
    }
}

#[test]
fn a_lite_topic_expires_only_when_idle_and_finished_and_then_begins_anew() {
    let mut replica = replica(&[]);
    replica.apply(
        5,
        &[
            add(id("g", "x"), "a", true, None),
            send("T", &["a"]),
            expire("a", 5),
        ],
    );
    replica.apply(6, &consume(&replica, "g", "a"));
    replica.apply(7, &[expire("a", 4)]);
    assert_eq!(offset(&replica, "g", "a"), Some(1));
    assert_eq!(
        replica
            .apply(8, &[expire("a", 5), send("T", &["a"])])
            .removed_queues
            .len(),
        1
    );
    assert_eq!(
        (
            offset(&replica, "g", "a"),
            own(&replica, "x").unfinished.len()
        ),
        (None, 1)
    );
}

#[test]
fn lists_of_offsets_leave_out_lite_topics_and_nothing_else() {
    let mut replica = replica(&[]);
    replica.apply(
        2,
        &[send("T", &["a"]), add(id("g", "x"), "a", true, Some(1))],
    );
    let others = ["%DLQ%g", "%LMQ%", "%LMQ%%", "U"];
    let offsets = &mut replica.state.offsets;
    for topic in others {
        offsets.pass(("g", topic, 0), 0);
    }
    assert!(offsets.topics_of_group("g").eq(others));
    assert_eq!(
        (offsets.of_group("g").count(), offsets.after("", "").count()),
        (4, 4)
    );
    assert_eq!(
        others.map(|topic| offsets.after("g", topic).count()),
        [3, 2, 1, 0]
    );
}

#[test]
fn the_lite_topics_of_a_parent_are_told_from_those_of_similar_names() {
    let parents = ["S", "T", "T%", "T-", "TT", "T|", "U"];
    let lite = parents.map(|parent| [WILDCARD, "-", "z"].map(|name| queue_name(parent, name)));
    let others = ["%DLQ%T", "%LMQ%T", "T"].map(String::from);
    let all: BTreeMap<String, u32> = lite.into_iter().flatten().chain(others).zip(0..).collect();
    for parent in parents.into_iter().chain(["absent"]) {
        let is_child = |name: &str| crate::lite::split(name).is_some_and(|(own, _)| own == parent);
        let expected: (BTreeMap<_, _>, _) = all
            .clone()
            .into_iter()
            .partition(|(name, _)| is_child(name));
        let mut left = all.clone();
        let taken = crate::lite::take_children(&mut left, parent);
        assert_eq!((taken, left), expected);
    }
}

proptest! {
    #![proptest_config(proptest_config(100))]

    /// Decoding derives from scratch what applying keeps up to date.
    #[test]
    fn any_history_keeps_offsets_dense_owners_single_and_backlogs_exact(
        steps in proptest::collection::vec((0..16_u8, 0..2_usize, 0..3_usize, 0..2_usize, any::<bool>()), 1..60),
    ) {
        let mut replica = replica(&[EXCLUSIVE]);
        let mut ends = BTreeMap::new();
        for (kind, group, client, name, flag) in steps {
            let (group, client, name) = (["g", "h"][group], ["x", "y", ""][client], ["a", "ab"][name]);
            let (who, wanted) = (id(group, client), if client.is_empty() { WILDCARD } else { name });
            let commands = match kind {
                0..=2 => vec![send("T", &[name, "a"][..=usize::from(flag)])],
                3..=6 => vec![add(who, wanted, flag, (kind == 6).then_some(1))],
                7 => vec![remove(who, wanted, flag)],
                8..=12 => consume(&replica, group, name)[..=usize::from(kind > 8)].to_vec(),
                13 => vec![expire(name, 2)],
                14 => vec![Command::DeleteGroup { group: "h".into(), clean_offset: flag }, put_group("h")],
                _ => vec![Command::DeleteTopic { topic: "T".into() }, parent()],
            };
            let before = replica.state.lite_subscriptions.clone();
            let out = replica.apply(2, &commands);
            for unit in &out.appended {
                prop_assert_eq!(ends.insert(unit.queue, unit.queue_offset + 1).unwrap_or(0), unit.queue_offset);
            }
            let table = &replica.state.lite_subscriptions;
            for id in table.ids() {
                let had = before.get(id).cloned().unwrap_or_default().unfinished;
                prop_assert!(table.get(id).unwrap().unfinished.is_subset(&had) || out.signals.contains(&id.signal()));
            }
            prop_assert!(own(&replica, "x").topics.is_disjoint(&own(&replica, "y").topics));
            prop_assert_eq!(&State::decode(&replica.state.encode()).unwrap(), &replica.state);
        }
    }
}

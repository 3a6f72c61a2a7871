//! Tests of where topics and consumer groups are written and why, of their status, and of when their resources may go.

use k8s_openapi::jiff::SignedDuration;
use proptest::collection::btree_map;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::brokers::topics::{GroupRetryPolicy, SubscriptionGroupConfig, TopicConfig};

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn later(time: Duration) -> Timestamp {
    NOW + SignedDuration::try_from(time).unwrap()
}

/// A topic with a broker's default values.
fn new_topic() -> TopicConfig {
    TopicConfig {
        read_queue_nums: Some(8),
        write_queue_nums: Some(8),
        perm: Some(6),
        order: Some(false),
        attributes: BTreeMap::new(),
    }
}

fn with_perm(perm: i32) -> TopicConfig {
    TopicConfig {
        perm: Some(perm),
        ..TopicConfig::default()
    }
}

fn applied(name: &str, generation: i64) -> AppliedTo {
    AppliedTo {
        name: name.to_owned(),
        generation,
    }
}

#[test]
fn each_change_has_its_reason() {
    let status = DeclaredStatus {
        brokers: ["deleted", "drifted", "fine"]
            .map(|name| applied(name, 2))
            .into_iter()
            .chain([applied("older", 1)])
            .collect(),
        ..DeclaredStatus::default()
    };
    let other = Ok(Some(new_topic()));
    let away = Err(Problem::away("nobody leads"));
    let found = [
        ("adopted", other.clone()),
        ("away", away),
        ("deleted", Ok(None)),
        ("drifted", other.clone()),
        ("fine", Ok(Some(with_perm(4).or(new_topic())))),
        ("new", Ok(None)),
        ("older", other),
    ];
    let found = found.map(|(name, found)| (name.to_owned(), found)).into();
    let puts = puts(&with_perm(4), 2, &status, &found);
    let reasons: Vec<_> = puts
        .iter()
        .map(|put| (put.broker_name.as_str(), put.why))
        .collect();
    assert_eq!(
        reasons,
        [
            ("adopted", Why::Adopted),
            ("deleted", Why::Deleted),
            ("drifted", Why::Drifted),
            ("new", Why::Missing),
            ("older", Why::Specified),
        ]
    );
    let notes: Vec<String> = puts
        .iter()
        .filter_map(|put| notice("topic orders", put))
        .map(|notice| notice.note)
        .collect();
    assert_eq!(
        notes,
        [
            "topic orders existed on adopted before; changed: perm=4",
            "topic orders was deleted on deleted; created again, empty",
            "topic orders was changed on drifted; changed back: perm=4",
        ]
    );
}

#[test]
fn a_broker_name_that_comes_later_gets_what_the_others_have() {
    let grown = TopicConfig {
        read_queue_nums: Some(32),
        write_queue_nums: Some(32),
        ..new_topic()
    };
    let found = [("a", Ok(Some(grown.clone()))), ("b", Ok(None))];
    let found = found.map(|(name, found)| (name.to_owned(), found)).into();
    let puts = puts(&with_perm(6), 1, &DeclaredStatus::default(), &found);
    assert_eq!(puts.len(), 1);
    assert_eq!((&*puts[0].broker_name, &puts[0].config), ("b", &grown));
}

#[test]
fn nobody_gets_defaults_while_one_that_may_have_it_cannot_be_asked() {
    let away = || Err(Problem::away("a has no leader"));
    let left = |wanted: &TopicConfig, others: [Result<Option<TopicConfig>, Problem>; 2]| {
        let found = ["a", "c"].map(str::to_owned).into_iter().zip(others);
        let found: Found<TopicConfig> = found.chain([("b".to_owned(), Ok(None))]).collect();
        let found = without_guesses(wanted, found);
        let puts = puts(wanted, 1, &DeclaredStatus::default(), &found);
        let put = puts.into_iter().find(|put| put.broker_name == "b");
        (found["b"].clone(), put.map(|put| put.config))
    };
    let (waits, put) = left(&with_perm(6), [away(), Ok(None)]);
    let problem = waits.unwrap_err();
    assert!(problem.is_away() && put.is_none(), "{problem:?}");
    assert!(
        problem
            .message
            .starts_with("b gets it once a can be reached"),
        "{problem:?}"
    );
    // Nothing is guessed if the resource names the numbers, another broker name has them, or the broker rejects the
    // topic.
    let (_, put) = left(&new_topic(), [away(), Ok(None)]);
    assert_eq!(put, Some(new_topic()));
    let (_, put) = left(&with_perm(4), [away(), Ok(Some(new_topic()))]);
    assert_eq!(put, Some(with_perm(4).or(new_topic())));
    let refused = Err(Problem::refused("a", "no"));
    let (_, put) = left(&with_perm(4), [refused, Ok(None)]);
    assert_eq!(put, Some(with_perm(4)));
}

fn topics() -> impl Strategy<Value = TopicConfig> {
    let queues = || option::of(1..4_u32);
    let attributes = btree_map("[ab]", "[xy]", 0..3);
    let parts = (
        queues(),
        queues(),
        option::of(4..7),
        option::of(any::<bool>()),
        attributes,
    );
    parts.prop_map(|(read, write, perm, order, attributes)| TopicConfig {
        read_queue_nums: read,
        write_queue_nums: write,
        perm,
        order,
        attributes,
    })
}

fn groups() -> impl Strategy<Value = SubscriptionGroupConfig> {
    let policy = prop::collection::vec(1..3_i64, 0..3).prop_map(|customized| GroupRetryPolicy {
        customized,
        exponential: None,
    });
    let flags = option::of(any::<bool>());
    let attributes = btree_map("[ab]", "[xy]", 0..3);
    let parts = (flags, option::of(0..3), option::of(policy), attributes);
    parts.prop_map(
        |(flag, number, policy, attributes)| SubscriptionGroupConfig {
            consume_enable: flag,
            consume_broadcast_enable: flag,
            consume_message_orderly: flag,
            retry_queue_nums: number,
            retry_max_times: number,
            group_retry_policy: policy,
            attributes,
        },
    )
}

/// Checks that after the changes of a plan every broker name has the specified values, all other values are unchanged,
/// and the next plan is empty.
fn settles<C: Settings>(wanted: &C, found: Vec<Option<C>>, generations: &[i64]) {
    let status = DeclaredStatus {
        brokers: generations
            .iter()
            .enumerate()
            .map(|(number, generation)| applied(&number.to_string(), *generation))
            .collect(),
        ..DeclaredStatus::default()
    };
    let mut found: Found<C> = (0..)
        .map(|number: u32| number.to_string())
        .zip(found.into_iter().map(Ok))
        .collect();
    for put in puts(wanted, 2, &status, &found) {
        let at = found.get_mut(&put.broker_name).unwrap();
        let before = at.clone().unwrap();
        let after = put.config.or(before.clone().unwrap_or_default());
        if let Some(before) = before {
            assert_eq!(after, wanted.clone().or(before), "only what is wanted");
        }
        *at = Ok(Some(after));
    }
    for found in found.values() {
        let present = found.as_ref().unwrap().as_ref().unwrap();
        assert_eq!(wanted.unlike(present), C::default());
    }
    assert!(puts(wanted, 2, &status, &found).is_empty());
}

proptest! {
    #[test]
    fn a_plan_settles_topics(
        wanted in topics(),
        found in prop::collection::vec(option::of(topics()), 1..4),
        generations in prop::collection::vec(1..3_i64, 0..4),
    ) {
        settles(&wanted, found, &generations);
    }

    #[test]
    fn a_plan_settles_groups(
        wanted in groups(),
        found in prop::collection::vec(option::of(groups()), 1..4),
    ) {
        settles(&wanted, found, &[]);
    }
}

#[test]
fn a_status_moves_only_when_something_has_changed() {
    let asked = |results: [Result<(), Problem>; 2]| {
        let names = ["a", "b"].map(str::to_owned);
        Outcome::Asked(names.into_iter().zip(results).collect())
    };
    let (good, away) = (Ok(()), Err(Problem::away("b has no leader")));
    let half = asked([good.clone(), away]);
    let first = status("t", 1, &DeclaredStatus::default(), &half, NOW);
    assert_eq!(first.applied, "1/2");
    assert_eq!(first.brokers, [applied("a", 1)]);
    let ready = first.ready().unwrap();
    assert_eq!(
        (&*ready.status, &*ready.reason, &*ready.message),
        ("False", "BrokersUnreachable", "b has no leader")
    );
    let hour = Duration::from_hours(1);
    assert_eq!(status("t", 1, &first, &half, later(hour)), first);
    assert_eq!(again(&first, &half, NOW), Some(AWAY_AGAIN_MIN));
    assert_eq!(again(&first, &half, later(hour)), Some(AWAY_AGAIN_MAX));

    let all = asked([good.clone(), good]);
    let second = status("t", 1, &first, &all, later(hour));
    assert!(second.is_ready());
    assert_eq!(second.applied, "2/2");
    assert_eq!(again(&second, &all, later(hour)), None);

    // A later cluster of the same name has none of it.
    let gone = Outcome::Blocked(blocker("orders", None).unwrap());
    let third = status("t", 1, &second, &gone, later(hour));
    assert!(third.brokers.is_empty() && !third.is_ready());
}

#[test]
fn a_resource_goes_in_the_end_whatever_the_brokers_do() {
    let (only, oldest) = (Standing::Only, Standing::Oldest("other".to_owned()));
    let younger = Standing::Younger("other".to_owned());
    let away = Problem::away("nobody leads");
    let gone = blocker("orders", None).unwrap();
    let left = |why: &str| Deletion::Release(Some(why.to_owned()));
    let next = |standing, problem, is_patient| {
        deletion(DeletionPolicy::Delete, standing, problem, is_patient)
    };
    assert_eq!(next(&only, None, true), Deletion::AtBrokers);
    assert_eq!(next(&younger, None, true), Deletion::Release(None));
    assert_eq!(next(&oldest, None, true), left("other declares it too"));
    assert_eq!(next(&only, Some(&gone), true), left(&gone.message));
    assert_eq!(
        next(&only, Some(&away), true),
        Deletion::Retry(away.message.clone())
    );
    assert_eq!(next(&only, Some(&away), false), left("nobody leads"));
    let kept = deletion(DeletionPolicy::Retain, &only, None, true);
    assert_eq!(kept, Deletion::Release(None));
}

#[test]
fn a_cluster_wakes_its_topics_for_what_they_can_do_something_about() {
    let before = ClusterFacts {
        is_readable: true,
        is_available: true,
        broker_names: vec!["a".to_owned()],
        ..ClusterFacts::default()
    };
    let away = ClusterFacts {
        is_available: false,
        ..before.clone()
    };
    let asleep = ClusterFacts {
        hibernates: true,
        ..away.clone()
    };
    let grown = ClusterFacts {
        broker_names: vec!["a".to_owned(), "b".to_owned()],
        ..before.clone()
    };
    assert!(!wakes(None, None));
    assert!(!wakes(Some(&before), Some(&before)));
    assert!(!wakes(Some(&before), Some(&away)));
    assert!(wakes(Some(&away), Some(&before)));
    assert!(wakes(Some(&asleep), Some(&away)));
    let problem = blocker("orders", Some(&asleep)).unwrap();
    assert!(problem.is_pause(), "what was well stays so: {problem:?}");
    assert!(wakes(Some(&before), Some(&grown)));
    assert!(wakes(Some(&before), None) && wakes(None, Some(&before)));
}

#[test]
fn a_stranger_cannot_tell_a_cluster_from_none_and_a_tenant_needs_users() {
    let shop = serde_json::json!({"namespace": "shop", "prefix": "shop-"});
    let cluster = |fitness| ClusterFacts {
        is_readable: true,
        tenants: vec![serde_json::from_value(shop.clone()).unwrap()],
        fitness,
        ..ClusterFacts::default()
    };
    let access = |namespace, cluster| Access::of(namespace, ("mq", "orders"), cluster);
    let stranger = access("other", Some(cluster(Fitness::Fit)));
    assert!(stranger.has_no_cluster() && stranger.cluster == ClusterFacts::default());
    assert_eq!(stranger.blocker, access("other", None).blocker);
    for (namespace, fitness, expected) in [
        ("mq", Fitness::Unenforced, (None, None)),
        ("shop", Fitness::Fit, (None, None)),
        ("shop", Fitness::Unknown, (Some(AWAY), None)),
        ("shop", Fitness::Unenforced, (None, Some("NotEnforced"))),
        ("shop", Fitness::TooOld, (None, Some(TOO_OLD))),
    ] {
        let access = access(namespace, Some(cluster(fitness)));
        assert_eq!(access.tenant.is_some(), namespace == "shop");
        let reason = |problem: Option<Problem>| problem.map(|one| one.reason);
        assert_eq!((reason(access.blocker), reason(access.refusal)), expected);
    }
}

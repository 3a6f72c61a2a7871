//! A leader of an earlier term than the last published one.

use super::*;
use crate::observe::ClaimFacts;

/// Node 2 leads in term 2, while node 3 is published with `term`. `answers`: whether the broker of node 3 answers.
fn returned(term: u64, answers: bool) -> World {
    let mut world = world(&leader_and_followers());
    world.settled.insert("broker-a".to_owned());
    let group = world.groups.get_mut("broker-a").unwrap();
    group.slices = ["leaders-ipv4-leader", "leader-ipv4"]
        .map(|name| (format!("orders-broker-a-{name}"), "7".to_owned()))
        .into();
    let mut view = (*group.view).clone();
    view.published = Some(PublishedView {
        ip: Some(ip(0)),
        is_leader: false,
        term,
        leader: 3,
    });
    if !answers {
        let silent = BrokerView {
            ip: ip(2),
            state: BrokerState::Unreachable("no answer".to_owned()),
        };
        view.brokers.insert(pod(2), silent);
    }
    group.view = Arc::new(view);
    world
}

fn forgets(plan: &Plan) -> bool {
    let Some(Step::ForgetTerm { slice, .. }) = &plan.step else {
        return false;
    };
    assert_eq!(slice.0, "orders-broker-a-leader-ipv4");
    true
}

#[test]
fn a_later_term_is_forgotten_when_nobody_knows_it_any_more_and_not_at_once() {
    let mut world = returned(9, true);
    assert!(forgets(&pass(&settled(), &world)));
    world.settled.clear();
    let plan = pass(&settled(), &world);
    assert_eq!(plan.step, None, "another operator may have heard more");
    assert_eq!(condition(&plan.status, "Available").1, "LeaderNotPublished");
    assert_eq!(pass(&settled(), &returned(2, true)).step, None);
}

#[test]
fn who_led_in_it_is_waited_for_until_its_data_is_given_up() {
    let world = returned(9, false);
    let mut status = settled();
    let plan = pass(&status, &world);
    assert_eq!(plan.step, None);
    let (_, reason, message) = condition(&plan.status, "Available");
    assert_eq!(reason, "LaterLeaderAway");
    for words in [
        "orders-broker-a-1 leads group broker-a again",
        "`kubectl annotate pod orders-broker-a-2 raftmq.io/replace=true -n mq`",
    ] {
        assert!(message.contains(words), "{message}");
    }
    let told = |notice: &Notice| notice.warning && notice.reason == "LaterLeaderAway";
    assert!(plan.notices.iter().any(told), "{:?}", plan.notices);
    // Its pod gets a new node id.
    status.groups[0].members[2].node_id = 4;
    assert!(forgets(&pass(&status, &world)));
}

#[test]
fn its_data_is_not_given_up_without_a_person() {
    let spec = json!({"storage": {"size": "10Gi"}, "replaceLostAfterMinutes": 30});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    for (term, step) in [(2, Some("replace_member")), (9, None)] {
        let mut world = returned(term, false);
        let group = world.groups.get_mut("broker-a").unwrap();
        let lost = group.pods.get_mut(&pod(2)).unwrap();
        (lost.terminating, lost.is_overdue, lost.ready) = (true, true, false);
        lost.unready_for = Duration::from_hours(1);
        let claim = ClaimFacts {
            uid: "claim".to_owned(),
            resource_version: "1".to_owned(),
            settings: ClaimSettings::default(),
            size: None,
            capacity: None,
            terminating: false,
            owners: vec![],
        };
        group.claims.insert(pod(2), claim);
        let plan = plan(Input {
            cluster: &cluster,
            invalid: None,
            status: &settled(),
            world: &world,
            refused: &[],
            failures: &[],
            now: now(),
        });
        let taken = plan.unwrap().step.map(|step| step.name());
        assert_eq!(taken, step, "{term}");
    }
}

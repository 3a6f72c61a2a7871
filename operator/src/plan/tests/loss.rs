//! Lost members are replaced automatically only if that is requested, and not too early.

use super::lifecycle::Event;
use super::listeners::pass_over;
use super::sim::{Flaw, Sim};
use super::*;

fn with_a_lost_disk() -> Sim {
    let mut sim = Sim::settled(3);
    sim.leader = Some(1);
    sim.spec["replaceLostAfterMinutes"] = json!(30);
    sim.claims.get_mut(&1).unwrap().folder = None;
    sim
}

#[test]
fn a_lost_disk_is_replaced_by_itself_when_it_has_been_lost_for_long() {
    let mut sim = with_a_lost_disk();
    sim.unready_for = Duration::from_mins(29);
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
    assert!(sim.steps.is_empty(), "{:?}", sim.steps);
    assert_eq!(condition(&sim.status, "Degraded").1, "DiskLost");
    sim.unready_for = Duration::from_mins(30);
    sim.settle();
    let claim = format!("delete claim {}", pod(1));
    assert_eq!(
        sim.steps,
        [
            "replace 1",
            "voters [1, 3]",
            &claim,
            "delete 1",
            "learner 4",
            "voters [1, 3, 4]"
        ]
    );
}

#[test]
fn a_lost_node_is_too_and_a_pod_that_does_not_run_is_not() {
    let mut sim = Sim::settled(3);
    sim.spec["replaceLostAfterMinutes"] = json!(30);
    sim.pods.get_mut(&2).unwrap().is_lost = true;
    sim.settle();
    assert_eq!(sim.voters(), BTreeSet::from([1, 2, 4]));
    // Its data still exists, and a new member would not run either.
    sim.steps.clear();
    sim.spec["restartedAt"] = json!(Flaw::Crash.mark(0));
    for _ in 0..10 {
        sim.turn();
        sim.pass(0);
    }
    let replaced = sim.steps.iter().any(|step| step.starts_with("replace"));
    assert!(!replaced, "{:?}", sim.steps);
}

#[test]
fn a_node_that_was_deleted_with_its_volume_is_lost_too() {
    let mut sim = Sim::settled(3);
    sim.happen(Event::NodeDeleted(2));
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
    assert!(sim.steps.is_empty(), "a person decides");
    let (_, _, message) = condition(&sim.status, "Degraded");
    assert!(message.contains("raftmq.io/replace=true"), "{message}");
    sim.spec["replaceLostAfterMinutes"] = json!(30);
    sim.settle();
    assert_eq!(sim.voters(), BTreeSet::from([1, 2, 4]));
}

#[test]
fn a_scale_in_that_waits_for_a_lost_member_does_not_keep_it() {
    let mut sim = Sim::settled(5);
    sim.spec["replaceLostAfterMinutes"] = json!(30);
    sim.happen(Event::DiskLost(1));
    sim.spec["replicas"] = json!(3);
    sim.settle();
    assert_eq!(sim.voters(), BTreeSet::from([1, 3, 6]));
}

#[test]
fn nor_does_a_replacement_that_a_person_has_asked_for() {
    let mut sim = with_a_lost_disk();
    sim.happen(Event::Replace(2));
    sim.settle();
    assert_eq!(sim.voters(), BTreeSet::from([1, 4, 5]));
}

#[test]
fn the_last_copies_are_never_given_up() {
    let mut sim = with_a_lost_disk();
    sim.claims.get_mut(&2).unwrap().folder = None;
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
    assert!(sim.steps.is_empty(), "{:?}", sim.steps);
}

/// A world in which the third broker, on node `w3`, is silent.
fn with_a_silent_broker(change: fn(&mut PodFacts)) -> World {
    let mut world = world(&leader_and_followers()[..2]);
    let group = world.groups.get_mut("broker-a").unwrap();
    schedule(group);
    let facts = group.pods.get_mut(&pod(2)).unwrap();
    facts.node = Some("w3".to_owned());
    change(facts);
    world
}

#[test]
fn a_dead_node_is_named_with_what_happens_next() {
    let said = |minutes, change| {
        let (mut cluster, mut status) = (cluster(), settled());
        cluster.spec.replace_lost_after_minutes = minutes;
        pass_over(&cluster, &mut status, &mut with_a_silent_broker(change));
        condition(&status, "Degraded").2.to_owned()
    };
    assert_eq!(
        said(None, |_| {}),
        "orders-broker-a-2 does not answer on node w3"
    );
    assert!(said(Some(30), |_| {}).contains("w3; if that node is down, a new member"));
    let unready = said(None, |pod| pod.is_node_unready = true);
    assert!(
        unready.contains("(its node w3 is not ready) does not answer; if the node"),
        "{unready}"
    );
    let evicted = said(Some(30), |pod| {
        (pod.terminating, pod.is_overdue, pod.grace) = (true, true, Duration::from_secs(30));
    });
    assert!(
        evicted.contains("its node w3") && evicted.contains("takes its place 30 min after"),
        "{evicted}"
    );
}

#[test]
fn an_operator_without_the_lease_reports_a_failure_and_decides_nothing() {
    let input = Input {
        cluster: &cluster(),
        invalid: None,
        status: &settled(),
        world: &with_a_silent_broker(|pod| pod.replace = true),
        refused: &[],
        failures: &[],
        now: now(),
    };
    assert_eq!(plan(input).unwrap().status.groups[0].members[2].node_id, 4);
    let status = plan_health(input).unwrap().status;
    assert_eq!(condition(&status, "Ready").0, "False");
    let member = &status.groups[0].members[2];
    assert_eq!(
        (member.node_id, &member.given_up_claim, member.caught_up),
        (3, &None, false)
    );
}

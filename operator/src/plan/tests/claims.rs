//! Claims that are deleted with the RaftCluster, and claims that stay.

use super::lifecycle::Event;
use super::listeners::pass_over;
use super::sim::{POLICY, Sim};
use super::*;
use crate::observe::ClaimFacts;

/// Takes all steps, and returns the final owners of the claim and the number of steps.
fn owned(when_deleted: &str, owners: &[&str]) -> (Vec<String>, usize) {
    let spec = json!({"storage": {"size": "10Gi", "whenDeleted": when_deleted}});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let owners = owners
        .iter()
        .map(|uid| serde_json::from_value(json!({"uid": uid})).unwrap());
    let mut world = world(&leader_and_followers());
    let claim = ClaimFacts {
        uid: "claim".to_owned(),
        resource_version: "1".to_owned(),
        settings: ClaimSettings::default(),
        size: Some(Quantity("10Gi".to_owned())),
        capacity: Some(Quantity("10Gi".to_owned())),
        terminating: false,
        owners: owners.collect(),
    };
    let group = world.groups.get_mut("broker-a").unwrap();
    group.claims.insert(pod(0), claim);
    let mut steps = 0;
    loop {
        let plan = plan(Input {
            cluster: &cluster,
            invalid: None,
            status: &settled(),
            world: &world,
            refused: &[],
            failures: &[],
            now: now(),
        });
        let claims = &mut world.groups.get_mut("broker-a").unwrap().claims;
        let claim = claims.get_mut(&pod(0)).unwrap();
        let Some(step) = plan.unwrap().step else {
            let uids = claim.owners.iter().map(|owner| owner.uid.clone());
            return (uids.collect(), steps);
        };
        let Step::OwnClaim { owners, .. } = step else {
            panic!("{step:?}");
        };
        assert_eq!(owners.0, "1");
        claim.owners = serde_json::from_str(&owners.1).unwrap();
        assert!(claim.owners.iter().all(|owner| owner.controller.is_none()));
        steps += 1;
    }
}

#[test]
fn a_claim_belongs_to_the_cluster_only_if_it_shall_go_with_it() {
    let uids = |uids: &[&str]| uids.iter().map(|uid| (*uid).to_owned()).collect::<Vec<_>>();
    assert_eq!(owned("Retain", &["set"]), (uids(&["set"]), 0));
    assert_eq!(owned("Delete", &["set"]), (uids(&["set", "uid-1"]), 1));
    assert_eq!(owned("Delete", &["uid-1"]), (uids(&["uid-1"]), 0));
    assert_eq!(owned("Retain", &["uid-1", "set"]), (uids(&["set"]), 1));
}

#[test]
fn a_claim_that_is_not_watched_is_labelled_once_a_broker_runs_on_it() {
    for (answering, expected) in [(3, Some("label_claim")), (2, None)] {
        let mut world = world(&leader_and_followers()[..answering]);
        let group = world.groups.get_mut("broker-a").unwrap();
        schedule(group);
        group.claims.remove(&pod(2));
        let step = pass(&settled(), &world).step;
        assert_eq!(step.map(|step| step.name()), expected);
    }
}

#[test]
fn a_change_that_only_protects_volumes_applies_while_paused_and_is_confirmed_afterwards() {
    let plan_for = |when_deleted: &str, owners: Value| {
        let storage = json!({"size": "10Gi", "whenDeleted": when_deleted});
        let mut cluster = validate(&resource(json!({"storage": storage})), &defaults()).unwrap();
        let (mut world, mut status) = (world(&leader_and_followers()), settled());
        let group = world.groups.get_mut("broker-a").unwrap();
        schedule(group);
        for claim in group.claims.values_mut() {
            claim.owners = serde_json::from_value(owners.clone()).unwrap();
        }
        pass_over(&cluster, &mut status, &mut world);
        cluster.spec.paused = true;
        let step = pass_over(&cluster, &mut status, &mut world).step;
        let said = ["ConfigApplied", "Ready"].map(|kind| condition(&status, kind).1.to_owned());
        (step.map(|step| step.name()), said.join(" "))
    };
    let (owned, free) = (json!([{"uid": "uid-1"}]), json!([]));
    let said = |text: &str| text.to_owned();
    assert_eq!(
        plan_for("Retain", owned),
        (Some("own_claim"), said("Pending UpdatingClaims"))
    );
    assert_eq!(
        plan_for("Retain", free.clone()),
        (None, said("Applied AllMembersReady"))
    );
    assert_eq!(
        plan_for("Delete", free),
        (None, said("Paused UpdatingClaims"))
    );
}

#[test]
fn the_claim_of_a_former_member_is_deleted_last() {
    let mut sim = Sim::settled(3);
    sim.spec["storage"]["whenScaled"] = json!("Delete");
    sim.spec["replicas"] = json!(1);
    while sim.steps.len() < 2 {
        assert_eq!(sim.claims.len(), 3);
        sim.turn();
        sim.pass(0);
        assert_ne!(condition(&sim.status, "ConfigApplied").0, "True");
    }
    assert_eq!(sim.pods.len(), 1, "{:?}", sim.steps);
    sim.settle();
    let deleted = |ordinal| format!("delete claim {}", pod(ordinal));
    assert_eq!(sim.steps, ["voters [1]", &deleted(1), &deleted(2)]);
}

#[test]
fn claims_that_were_kept_before_stay_when_the_policy_changes() {
    let mut sim = Sim::settled(5);
    sim.spec["replicas"] = json!(3);
    sim.settle();
    sim.spec["storage"]["whenScaled"] = json!("Delete");
    sim.run(10);
    assert_eq!(sim.claims.len(), 5);
}

#[test]
fn a_stateful_set_loses_its_policy_to_delete_even_while_paused() {
    let mut sim = Sim::settled(3);
    sim.spec["storage"]["whenScaled"] = json!("Delete");
    sim.spec["paused"] = json!(true);
    sim.set_json().unwrap()["spec"][POLICY]["whenScaled"] = json!("Delete");
    sim.run(3);
    sim.happen(Event::ScaleSet(0));
    sim.run(3);
    sim.spec["paused"] = json!(false);
    sim.settle();
    assert_eq!(sim.steps, ["retain"]);
}

#[test]
fn volumes_grow_while_a_broker_cannot_join_and_without_a_leader() {
    let joining = [Event::Mistake(0, 0), Event::Scale(5)];
    for events in [joining, [Event::NodeLost(0), Event::Turn]] {
        let mut sim = Sim::settled(3);
        for event in events {
            sim.happen(event);
        }
        let is_leaderless = sim.pods[&0].is_lost;
        sim.pods.get_mut(&1).unwrap().is_lost = is_leaderless;
        sim.run(5);
        sim.happen(Event::Grow(20));
        sim.run(8);
        assert!(
            sim.claims.values().all(|claim| claim.size == "20Gi"),
            "{:?}",
            sim.steps
        );
        assert_eq!(condition(&sim.status, "ConfigApplied").0, "False");
    }
}

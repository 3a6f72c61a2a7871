//! No act of the operator costs a volume, whatever people do to claims and StatefulSets. `Sim` checks every step and write.

use super::lifecycle::{Event, event};
use super::sim::Sim;
use super::*;

/// A settled group whose claims are all deleted.
fn without_claims(mode: &str, replicas: u32) -> Sim {
    let mut sim = Sim::settled_in(mode, replicas);
    sim.told.clear();
    (0..replicas).for_each(|ordinal| sim.happen(Event::DeleteClaim(ordinal)));
    sim.run(2);
    sim
}

#[test]
fn deleted_claims_are_named_and_hold_every_change_that_would_cost_a_copy() {
    for event in [Event::Hibernate(true), Event::Restart(1), Event::Scale(1)] {
        let mut sim = without_claims("Raft", 3);
        sim.spec["storage"]["whenScaled"] = json!("Delete");
        sim.happen(event);
        sim.run(10);
        assert_eq!(
            (sim.live().len(), sim.steps.len()),
            (3, 0),
            "{:?}",
            sim.steps
        );
        assert_eq!(condition(&sim.status, "ConfigApplied").0, "False");
        let (_, reason, message) = condition(&sim.status, "Degraded");
        assert_eq!(reason, "ClaimDeleted");
        assert!(message.contains("data-orders-broker-a-0"), "{message}");
        assert_eq!(
            sim.told.iter().filter(|one| one.reason == reason).count(),
            3
        );
    }
}

#[test]
fn the_advice_saves_the_data_and_the_hibernation_follows() {
    for (mode, replicas) in [
        ("Raft", 3),
        ("Raft", 1),
        ("MasterSlave", 2),
        ("MasterSlave", 1),
    ] {
        let mut sim = without_claims(mode, replicas);
        sim.happen(Event::Hibernate(true));
        sim.happen(Event::Scale(if replicas == 1 { 3 } else { replicas }));
        (0..replicas).for_each(|ordinal| sim.happen(Event::Replace(ordinal)));
        sim.run(100);
        assert_eq!(
            condition(&sim.status, "Ready").1,
            "Hibernated",
            "{mode} {:?}",
            sim.steps
        );
        sim.happen(Event::Hibernate(false));
        sim.settle();
        assert!(sim.claims.values().all(|claim| !claim.terminating));
    }
}

#[test]
fn the_cluster_is_not_ready_until_the_last_deleted_claim_is_gone() {
    let mut sim = Sim::settled(3);
    for event in [Event::DeleteClaim(1), Event::Replace(1)] {
        sim.happen(event);
    }
    while sim.claims.get(&1).is_none_or(|claim| claim.terminating) {
        sim.run(1);
        assert!(!sim.is_ready(), "{:?}", sim.steps);
    }
}

#[test]
fn a_lasting_copy_is_not_given_up_while_the_others_are_at_risk() {
    let mut sim = Sim::settled(3);
    for event in [
        Event::DeleteClaim(0),
        Event::DeleteClaim(1),
        Event::Replace(2),
    ] {
        sim.happen(event);
    }
    sim.run(10);
    assert!(sim.steps.is_empty(), "{:?}", sim.steps);
}

fn mishap() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => (0..5_u32).prop_map(Event::DeleteClaim),
        1 => (0..5_u32).prop_map(Event::ScaleSet),
        1 => any::<bool>().prop_map(Event::Pause),
        30 => event(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, max_shrink_iters: 300, ..ProptestConfig::with_cases(64) })]

    #[test]
    fn no_member_loses_its_volume_by_the_operator(
        mode in proptest::sample::select(vec!["Raft", "MasterSlave"]),
        replicas in proptest::sample::select(vec![1_u32, 3, 5]),
        when_scaled in proptest::sample::select(vec!["Retain", "Delete"]),
        events in proptest::collection::vec(mishap(), 0..100),
    ) {
        let mut sim = Sim::settled_in(mode, replicas);
        sim.spec["storage"]["whenScaled"] = json!(when_scaled);
        for event in events {
            sim.happen(event);
        }
        sim.run(10);
    }
}

//! A hibernating cluster keeps every volume, and wakes in its former state.

use super::sim::Sim;
use super::*;

/// Returns the incarnations of the data folders by pod ordinal.
fn folders(sim: &Sim) -> Vec<(u32, String)> {
    let claims = sim.claims.iter();
    let folders = claims.filter_map(|(at, claim)| Some((*at, claim.folder.as_ref()?)));
    folders
        .map(|(at, folder)| (at, folder.incarnation.clone()))
        .collect()
}

fn pass_by(sim: &mut Sim) {
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
}

#[test]
fn volumes_are_kept_whatever_becomes_of_them_when_a_cluster_shrinks() {
    for (replicas, when_scaled) in [(3, "Retain"), (3, "Delete"), (1, "Delete")] {
        let mut sim = Sim::new(replicas);
        sim.spec["storage"]["whenScaled"] = json!(when_scaled);
        sim.settle();
        sim.steps.clear();
        let (before, voters) = (folders(&sim), sim.voters());
        sim.spec["hibernate"] = json!(true);
        pass_by(&mut sim);
        assert!(sim.pods.is_empty());
        assert_eq!(folders(&sim), before, "{when_scaled}");
        assert_eq!(sim.steps, ["withdraw"], "clients are led nowhere");
        sim.steps.clear();
        sim.spec["hibernate"] = json!(false);
        sim.settle();
        assert_eq!((folders(&sim), sim.voters()), (before, voters));
        assert!(sim.steps.is_empty(), "for a wake: {:?}", sim.steps);
    }
}

#[test]
fn a_cluster_that_hibernates_says_so_and_nothing_else() {
    let mut sim = Sim::settled(3);
    sim.spec["hibernate"] = json!(true);
    // The StatefulSet is scaled down, but its pods still exist.
    sim.pass(0);
    assert_eq!(condition(&sim.status, "Ready").1, "Hibernating");
    assert_eq!(condition(&sim.status, "Progressing").0, "True");
    assert_eq!(condition(&sim.status, "Available").0, "True");
    pass_by(&mut sim);
    for (kind, status, reason) in [
        ("Ready", "False", "Hibernated"),
        ("Available", "False", "Hibernated"),
        ("Progressing", "False", "Settled"),
        ("Degraded", "Unknown", "Hibernated"),
        ("ConfigApplied", "True", "Applied"),
        ("Paused", "False", "NotPaused"),
    ] {
        let said = condition(&sim.status, kind);
        assert_eq!((said.0, said.1), (status, reason), "{kind}: {}", said.2);
    }
    let summary = sim.status.summary.clone().unwrap();
    assert_eq!(
        (summary.leaders.as_str(), summary.members.as_str()),
        ("0/1", "0/3")
    );
}

#[test]
fn a_cluster_that_is_created_hibernating_says_what_it_waits_for() {
    let mut sim = Sim::new(3);
    sim.spec["hibernate"] = json!(true);
    sim.pass(0);
    let (_, reason, message) = condition(&sim.status, "Progressing");
    assert_eq!(reason, "Hibernating");
    assert!(
        message.ends_with("waiting for its StatefulSet to have 0 replicas"),
        "{message}"
    );
}

#[test]
fn nobody_is_warned_of_brokers_that_sleep_or_wake() {
    let mut sim = Sim::settled(3);
    sim.told.clear();
    sim.spec["hibernate"] = json!(true);
    pass_by(&mut sim);
    sim.spec["hibernate"] = json!(false);
    sim.settle();
    let reasons: Vec<&str> = sim.told.iter().map(|one| one.reason.as_str()).collect();
    assert_eq!(
        reasons,
        ["Hibernating", "Hibernated", "LeaderElected", "Ready"]
    );
    assert!(sim.told.iter().all(|one| !one.warning));
}

#[test]
fn what_is_asked_for_in_its_sleep_is_done_when_a_cluster_wakes() {
    for (before, after) in [(3, 5), (5, 3), (3, 1)] {
        let mut sim = Sim::new(before);
        sim.spec["storage"]["whenScaled"] = json!("Delete");
        sim.settle();
        sim.spec["hibernate"] = json!(true);
        pass_by(&mut sim);
        sim.spec["replicas"] = json!(after);
        sim.spec["restartedAt"] = json!("now");
        pass_by(&mut sim);
        assert!(sim.pods.is_empty());
        assert_eq!(folders(&sim).len(), usize::try_from(before).unwrap());
        sim.spec["hibernate"] = json!(false);
        sim.settle();
        assert_eq!(folders(&sim).len(), usize::try_from(after).unwrap());
    }
}

#[test]
fn a_new_cluster_may_begin_with_it() {
    let mut sim = Sim::new(3);
    sim.spec["hibernate"] = json!(true);
    pass_by(&mut sim);
    assert!(sim.pods.is_empty() && sim.claims.is_empty());
    assert_eq!(condition(&sim.status, "Ready").1, "Hibernated");
    sim.spec["hibernate"] = json!(false);
    sim.settle();
}

#[test]
fn a_paused_cluster_goes_on_until_it_is_resumed() {
    let mut sim = Sim::settled(3);
    sim.spec["paused"] = json!(true);
    sim.spec["hibernate"] = json!(true);
    pass_by(&mut sim);
    assert_eq!(sim.pods.len(), 3);
    assert_eq!(condition(&sim.status, "Available").0, "True");
    assert_eq!(condition(&sim.status, "ConfigApplied").1, "Paused");
    sim.spec["paused"] = json!(false);
    pass_by(&mut sim);
    assert!(sim.pods.is_empty());
}

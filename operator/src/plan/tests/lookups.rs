//! The leader's pod leaves the Service of the name servers, which never loses its last pod by that.

use super::*;
use crate::names::LABEL_LOOKUPS;

const IN: Option<bool> = Some(true);
const OUT: Option<bool> = Some(false);

/// Returns the label that is due, and whether the Service selects by it. Pod 1 leads; the first `ready` pods are ready.
fn planned(
    views: &[NodeView],
    labels: [Option<bool>; 3],
    ready: usize,
) -> (Option<(String, bool)>, bool) {
    let mut world = world(views);
    let group = world.groups.get_mut("broker-a").unwrap();
    for (ordinal, facts) in group.pods.values_mut().enumerate() {
        facts.takes_lookups = labels[ordinal];
        facts.ready = ordinal < ready;
    }
    let plan = pass(&settled(), &world);
    let service = plan.apply.iter().find(|one| one.name == "orders-namesrv");
    let is_narrow = service.unwrap().body["spec"]["selector"][LABEL_LOOKUPS] == "true";
    match plan.step {
        Some(Step::LabelLookups { pod, takes, .. }) => (Some((pod, takes)), is_narrow),
        _ => (None, is_narrow),
    }
}

#[test]
fn the_former_leader_returns_before_the_new_one_leaves() {
    let all = leader_and_followers();
    assert_eq!(planned(&all, [OUT, IN, IN], 3).0, Some((pod(0), true)));
    assert_eq!(planned(&all, [IN, IN, IN], 3).0, Some((pod(1), false)));
    assert_eq!(planned(&all, [IN, OUT, IN], 3), (None, true));
}

#[test]
fn a_former_leader_that_is_silent_stays_out() {
    let survivors = &leader_and_followers()[1..];
    assert_eq!(planned(survivors, [OUT, IN, IN], 3), (None, true));
}

#[test]
fn no_pod_is_left_out_while_others_are_unready_or_lack_the_label() {
    let all = leader_and_followers();
    assert_eq!(planned(&all, [IN, IN, IN], 2), (None, false));
    assert_eq!(planned(&all, [None, OUT, IN], 3), (None, false));
    assert!(!planned(&all, [OUT, IN, IN], 1).1);
}

//! What the status says about problems of brokers, stale caches, placement, Secrets and new groups.

use super::lifecycle::with_second_group;
use super::listeners::pass_over;
use super::*;
use crate::brokers::{Diagnosis, Problem};
use crate::cache::Gap;

pub(super) fn input<'a>(
    cluster: &'a ValidCluster,
    status: &'a RaftClusterStatus,
    world: &'a World,
) -> Input<'a> {
    Input {
        cluster,
        invalid: None,
        status,
        world,
        refused: &[],
        failures: &[],
        now: now(),
    }
}

fn diagnosed(world: &World, pods: &[u64], diagnosis: &Diagnosis) -> Plan {
    let diagnostics = Diagnostics {
        brokers: pods
            .iter()
            .map(|at| (pod(*at), diagnosis.clone()))
            .collect(),
        gaps: vec![],
    };
    let world = World {
        diagnostics,
        ..world.clone()
    };
    plan(input(&cluster(), &settled(), &world)).unwrap()
}

/// Returns status and reason of Ready, Available and Degraded.
fn health(status: &RaftClusterStatus) -> [String; 3] {
    ["Ready", "Available", "Degraded"].map(|kind| {
        let (truth, reason, _) = condition(status, kind);
        format!("{truth} {reason}")
    })
}

fn gap(kind: &str) -> Gap {
    Gap {
        kind: kind.to_owned(),
        message: format!("no {kind}"),
        is_lasting: true,
    }
}

#[test]
fn only_a_leader_that_refuses_sends_makes_the_cluster_unavailable() {
    let world = world(&leader_and_followers());
    for (pods, refuses_sends, available, message) in [
        (
            &[0, 1][..],
            true,
            "False NewCause",
            "group broker-a refuses sends: orders-broker-a-0, orders-broker-a-1: why",
        ),
        (
            &[0],
            true,
            "True LeadersPublished",
            "orders-broker-a-0: why",
        ),
        (
            &[1],
            false,
            "True LeadersPublished",
            "group broker-a withholds messages: orders-broker-a-1: why",
        ),
    ] {
        let problems = vec![Problem {
            reason: "NewCause".to_owned(),
            message: "why".to_owned(),
            refuses_sends,
            stops_deliveries: !refuses_sends,
        }];
        let diagnosis = Diagnosis {
            problems,
            ..Diagnosis::default()
        };
        let plan = diagnosed(&world, pods, &diagnosis);
        assert_eq!(
            health(&plan.status),
            ["False NewCause", available, "True NewCause"]
        );
        assert_eq!(condition(&plan.status, "Ready").2, message);
        assert!(
            plan.notices
                .iter()
                .any(|one| one.warning && one.note == message)
        );
    }
}

#[test]
fn a_broker_that_refuses_the_operator_is_not_called_silent() {
    let refuses = Diagnosis {
        lockout: Some("wrong secret".to_owned()),
        ..Diagnosis::default()
    };
    let all = diagnosed(&world(&[]), &[0, 1, 2], &refuses).status;
    assert_eq!(
        health(&all),
        [
            "False SignInRefused",
            "Unknown SignInRefused",
            "True SignInRefused"
        ]
    );
    let message = "the operator cannot sign in to orders-broker-a-0, orders-broker-a-1, orders-broker-a-2: wrong secret";
    assert_eq!(condition(&all, "Ready").2, message);
    let one = diagnosed(&world(&leader_and_followers()[..2]), &[2], &refuses).status;
    assert_eq!(
        health(&one),
        [
            "False SignInRefused",
            "True LeadersPublished",
            "True SignInRefused"
        ]
    );
}

#[test]
fn a_side_kind_that_is_unknown_is_not_written_and_holds_up_no_other() {
    let diagnostics = |gaps| Diagnostics {
        gaps,
        ..Diagnostics::default()
    };
    let side = diagnostics(vec![gap("PodDisruptionBudget")]);
    let world = world(&leader_and_followers());
    let plan = pass(
        &settled(),
        &World {
            diagnostics: side.clone(),
            ..world.clone()
        },
    );
    let mut others = kinds(&pass(&settled(), &world));
    others.retain(|name| !name.starts_with("PodDisruptionBudget"));
    assert_eq!(kinds(&plan), others);
    assert_eq!(
        health(&plan.status),
        [
            "False WatchFailing",
            "True LeadersPublished",
            "True WatchFailing"
        ]
    );
    assert!(!side.holds() && diagnostics(vec![gap("PersistentVolumeClaim")]).holds());
}

#[test]
fn a_cluster_with_a_stale_cache_says_so_once_and_recovers() {
    let (cluster, world) = (cluster(), world(&leader_and_followers()));
    for (is_seen, available) in [
        (true, "True LeadersPublished"),
        (false, "Unknown WatchFailing"),
    ] {
        let stale = |before: &RaftClusterStatus, now| {
            let input = Input {
                now,
                ..input(&cluster, before, &world)
            };
            let health = is_seen.then(|| plan_health(input).unwrap());
            plan_stale(&[gap("Service")], before, health, cluster.generation, now).status
        };
        let status = stale(&settled(), now());
        assert_eq!(
            health(&status),
            ["False WatchFailing", available, "True WatchFailing"]
        );
        assert_eq!(status.groups, settled().groups);
        assert_eq!(stale(&status, Timestamp::MAX), status);
        assert_eq!(health(&pass(&status, &world).status), health(&settled()));
    }
}

#[test]
fn members_on_one_node_are_named_and_the_cluster_stays_ready() {
    let placed = |before: &RaftClusterStatus, nodes: [Option<&str>; 3]| {
        let mut world = world(&leader_and_followers());
        let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
        for (pod, node) in pods.values_mut().zip(nodes) {
            pod.node = node.map(str::to_owned);
        }
        pass(before, &world).status
    };
    let shared = placed(&settled(), [Some("n1"), Some("n2"), Some("n1")]);
    let (truth, reason, message) = condition(&shared, "Spread");
    assert_eq!((truth, reason), ("False", "SharedNode"));
    assert!(
        message.starts_with("orders-broker-a-0, orders-broker-a-2 run on node n1"),
        "{message}"
    );
    assert_eq!(health(&shared), health(&settled()));
    let moving = placed(&shared, [Some("n1"), Some("n2"), None]);
    assert_eq!(condition(&moving, "Spread").0, "False");
    let apart = placed(&moving, [Some("n1"), Some("n2"), Some("n3")]);
    assert_eq!(condition(&apart, "Spread").0, "True");
}

#[test]
fn a_missing_secret_of_the_archive_is_named_and_stops_no_broker() {
    let mut world = world(&leader_and_followers());
    let group = world.groups.get_mut("broker-a").unwrap();
    schedule(group);
    group.set.as_mut().unwrap().revision = Some("r2".to_owned());
    world.secrets.of_archive.insert("bucket".to_owned(), false);
    assert!(matches!(
        pass(&settled(), &world).step,
        Some(Step::Evict { .. })
    ));
    world.secrets.of_archive.insert("bucket".to_owned(), true);
    let plan = pass(&settled(), &world);
    assert!(!matches!(plan.step, Some(Step::Evict { .. })));
    assert_eq!(
        health(&plan.status),
        [
            "False SecretMissing",
            "True LeadersPublished",
            "True SecretMissing"
        ]
    );
}

#[test]
fn a_new_group_counts_for_availability_once_it_has_served() {
    let mut world = world(&leader_and_followers());
    let (cluster, _) = with_second_group(&mut world);
    let (first, second) = (
        world.groups["broker-a"].clone(),
        world.groups["broker-b"].clone(),
    );
    let mut unpublished = second.clone();
    Arc::make_mut(&mut unpublished.view).published = None;
    let (absent, mut status) = (GroupWorld::default(), settled());
    for (at, (a, b, available)) in [
        (&first, &absent, "True"),
        (&absent, &absent, "False"),
        (&first, &absent, "True"),
        (&first, &unpublished, "True"),
        (&first, &second, "True"),
        (&first, &unpublished, "False"),
        (&first, &absent, "False"),
    ]
    .into_iter()
    .enumerate()
    {
        world.groups.insert("broker-a".to_owned(), a.clone());
        world.groups.insert("broker-b".to_owned(), b.clone());
        pass_over(&cluster, &mut status, &mut world);
        assert_eq!(condition(&status, "Available").0, available, "{at}");
        assert!(
            b == &second || condition(&status, "Ready").0 == "False",
            "{at}"
        );
    }
}

#[test]
fn a_roll_that_has_skipped_a_release_is_named_with_the_way_out() {
    use std::cmp::Ordering::{Equal, Greater, Less};
    for (releases, is_named) in [
        ([Less, Less, Greater], true),
        ([Less, Less, Equal], false),
        ([Equal, Equal, Greater], false),
    ] {
        let mut world = world(&leader_and_followers());
        for (at, release) in (0..).zip(releases) {
            let diagnosis = Diagnosis {
                release: Some(release),
                ..Diagnosis::default()
            };
            world.diagnostics.brokers.insert(pod(at), diagnosis);
        }
        let plan = pass(&settled(), &world);
        let (_, reason, message) = condition(&plan.status, "Degraded");
        assert_eq!(reason == "ReleaseTooOld", is_named, "{message}");
        assert_eq!(
            message.contains("set spec.image to 0.6.0"),
            is_named,
            "{message}"
        );
    }
}

//! Tests of the plan: the bootstrap step by step, the conditions, and safety in random worlds.

mod access;
mod archive;
mod balance;
mod claims;
mod default_modes;
mod deleted_claims;
mod diagnostics;
mod drain;
mod hibernation;
mod lifecycle;
mod listeners;
mod live;
mod lookups;
mod loss;
mod moving;
mod recovery;
mod releases;
mod removal;
mod restore;
mod script;
mod secured;
mod security;
mod sim;
mod slaves;
mod tenants;
mod terms;
mod truth;
mod worlds;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use proptest::prelude::*;
use serde_json::{Value, json};

use self::worlds::{
    cluster, condition, formed, fresh, ip, kinds, leader_and_followers, master_and_slaves, now,
    pass, pod, schedule, settled, world,
};
use super::*;
use crate::brokers::{Member, NodeView, Role};
use crate::build::ClaimSettings;
use crate::crd::MemberRole;
use crate::endpoints::{BrokerState, BrokerView, GroupView, PublishedView};
use crate::observe::{GroupWorld, Origin, PodFacts, Resize, SetFacts};
use crate::validate::tests::{defaults, resource};
use crate::validate::validate;

#[test]
fn ids_stand_in_the_status_before_any_object_names_them() {
    let first = pass(&RaftClusterStatus::default(), &World::default());
    assert_eq!(
        kinds(&first),
        [
            "ServiceAccount/orders-broker",
            "Service/orders-namesrv",
            "Service/orders-grpc",
            "Service/orders-broker-a-peers",
            "Service/orders-broker-a-leader"
        ]
    );
    let members = &first.status.groups[0].members;
    let ids: Vec<i64> = members.iter().map(|member| member.node_id).collect();
    assert_eq!(
        (ids, first.status.groups[0].next_node_id),
        (vec![1, 2, 3], Some(4))
    );
    // The status alone is not enough: brokers need the address of the leader Service.
    assert_eq!(kinds(&pass(&first.status, &World::default())).len(), 5);
    let second = pass(&first.status, &world(&[]));
    let expected = [
        "ConfigMap/orders-broker-a-nodes",
        "PodDisruptionBudget/orders-broker-a",
        "StatefulSet/orders-broker-a",
    ];
    let kinds = kinds(&second);
    assert!(
        kinds[5].starts_with("ConfigMap/orders-broker-a-config-"),
        "{kinds:?}"
    );
    assert_eq!(kinds[6..], expected);
}

#[test]
fn a_group_is_recorded_first_then_formed_from_the_record_at_its_first_member() {
    let views: Vec<NodeView> = (1..=3).map(fresh).collect();
    let recorded = pass(&RaftClusterStatus::default(), &world(&views));
    assert_eq!(
        recorded.step, None,
        "nothing is formed before the record is written"
    );
    let bootstrap = recorded.status.groups[0].bootstrap.clone().unwrap();
    assert!(!bootstrap.formed);
    let forming = pass(&recorded.status, &world(&views));
    let Some(Step::FormGroup {
        pod: asked,
        ip: address,
        incarnation,
        members,
        ..
    }) = forming.step
    else {
        panic!("no step");
    };
    assert_eq!(
        (asked, address, incarnation.as_str()),
        (pod(0), ip(0), "i1")
    );
    assert_eq!(members, bootstrap.members);
    assert_eq!(condition(&forming.status, "Progressing").1, "Forming");
    // The first broker is asked until one reports that the group is formed, even if no other broker answers.
    assert!(pass(&forming.status, &world(&views[..1])).step.is_some());
    let mut first = formed(1, Role::Follower);
    first.ready = false;
    let done = pass(&forming.status, &world(&[first]));
    assert_eq!(done.step, None);
    assert!(done.status.groups[0].bootstrap.as_ref().unwrap().formed);
}

#[test]
fn a_group_with_a_missing_broker_is_not_recorded() {
    let views = [fresh(1), fresh(3)];
    let plan = pass(&RaftClusterStatus::default(), &world(&views));
    assert_eq!(plan.status.groups[0].bootstrap, None);
    let (_, reason, message) = condition(&plan.status, "Ready");
    assert_eq!(reason, "Creating");
    assert!(message.contains("orders-broker-a-1"), "{message}");
}

#[test]
fn a_recorded_group_is_never_formed_from_another_set() {
    let mut views: Vec<NodeView> = (1..=3).map(fresh).collect();
    let recorded = pass(&RaftClusterStatus::default(), &world(&views)).status;
    views[0].incarnation = "another".to_owned();
    let plan = pass(&recorded, &world(&views));
    assert_eq!(plan.step, None);
    assert_eq!(
        plan.status.groups[0].bootstrap,
        recorded.groups[0].bootstrap
    );
    let (status, reason, message) = condition(&plan.status, "Degraded");
    assert_eq!((status, reason), ("True", "DiskLost"));
    assert!(
        message.contains("delete the RaftCluster and its claims"),
        "{message}"
    );
}

#[test]
fn a_leader_that_is_published_makes_the_cluster_ready() {
    let plan = pass(&settled(), &world(&leader_and_followers()));
    assert_eq!(condition(&plan.status, "Ready").0, "True");
    assert_eq!(condition(&plan.status, "ConfigApplied").0, "True");
    let group = &plan.status.groups[0];
    assert_eq!(
        (group.leader.as_deref(), group.term),
        (Some("orders-broker-a-1"), Some(2))
    );
    let summary = plan.status.summary.clone().unwrap();
    assert_eq!(
        (summary.leaders.as_str(), summary.members.as_str()),
        ("1/1", "3/3")
    );
    assert_eq!(plan.again, SETTLED_REQUEUE);
    // The same world again leads to the same status and no Events.
    let again = pass(&plan.status, &world(&leader_and_followers()));
    assert_eq!((again.status, again.notices), (plan.status, vec![]));
}

#[test]
fn a_leader_that_is_not_published_yet_is_not_available() {
    let mut world = world(&leader_and_followers());
    let group = world.groups.get_mut("broker-a").unwrap();
    let mut view = (*group.view).clone();
    view.published = Some(PublishedView {
        ip: Some(ip(0)),
        is_leader: false,
        term: 2,
        leader: 2,
    });
    group.view = Arc::new(view);
    let plan = pass(&settled(), &world);
    assert_eq!(condition(&plan.status, "Available").1, "LeaderNotPublished");
    assert_eq!(condition(&plan.status, "Ready").0, "False");
}

#[test]
fn a_broker_without_its_data_is_named_and_never_made_part_of_the_group() {
    let mut views = leader_and_followers();
    views[2] = NodeView {
        incarnation: "another".to_owned(),
        ..fresh(3)
    };
    let plan = pass(&settled(), &world(&views));
    assert_eq!(plan.step, None);
    let member = &plan.status.groups[0].members[2];
    assert_eq!(
        (member.role, member.caught_up, member.node_id),
        (MemberRole::DiskLost, false, 3)
    );
    let (status, reason, message) = condition(&plan.status, "Degraded");
    assert_eq!((status, reason), ("True", "DiskLost"));
    assert!(
        message.contains("orders-broker-a-2") && message.contains("node 3"),
        "{message}"
    );
    assert_eq!(
        condition(&plan.status, "Available").0,
        "True",
        "the others go on"
    );
    assert!(
        plan.notices
            .iter()
            .any(|notice| notice.warning && notice.reason == "DiskLost")
    );
}

#[test]
fn the_words_of_the_leader_outweigh_the_record() {
    // Member 3 was replaced by a later release, so the leader's log has its new directory.
    let mut views = leader_and_followers();
    views[2].incarnation = "i3-new".to_owned();
    for view in &mut views {
        view.members[2].incarnation = "i3-new".to_owned();
    }
    let plan = pass(&settled(), &world(&views));
    assert_eq!(condition(&plan.status, "Degraded").0, "False");
}

#[test]
fn brokers_that_are_a_group_already_are_taken_over_and_not_formed_again() {
    let plan = pass(
        &RaftClusterStatus::default(),
        &world(&leader_and_followers()),
    );
    let bootstrap = plan.status.groups[0].bootstrap.clone().unwrap();
    assert!(bootstrap.formed);
    let incarnations: Vec<&str> = bootstrap
        .members
        .iter()
        .map(|member| member.incarnation.as_str())
        .collect();
    assert_eq!(incarnations, ["i1", "i2", "i3"]);
    assert_eq!(plan.step, None);
    // One old and two fresh brokers without a leader: nothing is recorded or formed.
    let views = [formed(1, Role::Candidate), fresh(2), fresh(3)];
    let plan = pass(&RaftClusterStatus::default(), &world(&views));
    assert_eq!(
        (plan.step, plan.status.groups[0].bootstrap.clone()),
        (None, None)
    );
}

#[test]
fn a_broker_that_speaks_for_another_node_is_not_believed() {
    let mut world = world(&leader_and_followers());
    let group = world.groups.get_mut("broker-a").unwrap();
    let mut view = (*group.view).clone();
    let foreign = BrokerState::Live(Arc::new(formed(9, Role::Leader)));
    view.brokers.get_mut(&pod(0)).unwrap().state = foreign;
    group.view = Arc::new(view);
    let plan = pass(&settled(), &world);
    assert_eq!(
        plan.status.groups[0].leader.as_deref(),
        Some("orders-broker-a-1")
    );
    assert_eq!(
        plan.status.groups[0].members[0].role,
        MemberRole::Unreachable
    );
}

#[test]
fn an_unreachable_broker_degrades_and_the_others_go_on() {
    let views = [formed(1, Role::Follower), formed(2, Role::Leader)];
    let mut world = world(&views);
    let group = world.groups.get_mut("broker-a").unwrap();
    schedule(group);
    group.pods.get_mut(&pod(2)).unwrap().trouble = Some("CrashLoopBackOff".to_owned());
    let plan = pass(&settled(), &world);
    assert_eq!(condition(&plan.status, "Available").0, "True");
    let (status, reason, message) = condition(&plan.status, "Degraded");
    assert_eq!((status, reason), ("True", "MemberUnreachable"));
    assert_eq!(
        message,
        "orders-broker-a-2 (CrashLoopBackOff) does not answer"
    );
}

#[test]
fn a_pod_that_was_removed_from_its_group_is_not_missed_while_it_ends() {
    let (mut world, mut before) = (world(&leader_and_followers()), settled());
    let mut removed = before.groups[0].members[2].clone();
    (removed.pod, removed.node_id) = (pod(3), 4);
    before.groups[0].members.push(removed);
    let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
    let mut ending = pods[&pod(2)].clone();
    (ending.name, ending.terminating) = (pod(3), true);
    pods.insert(pod(3), ending);
    let status = pass(&before, &world).status;
    assert_eq!(condition(&status, "Degraded").1, "Healthy");
    assert_eq!(condition(&status, "Progressing").1, "ScalingIn");
}

#[test]
fn a_new_pod_of_a_growing_group_is_waited_for_and_not_behind() {
    let mut views = leader_and_followers();
    views[2].ready = false;
    let (mut world, mut before) = (world(&views), settled());
    let mut degraded = |progress: &str, age: i64| {
        let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
        pods.get_mut(&pod(2)).unwrap().created =
            Timestamp::from_second(now().as_second() - age).ok();
        let progressing = before
            .conditions
            .iter_mut()
            .find(|one| one.type_ == "Progressing");
        progress.clone_into(&mut progressing.unwrap().reason);
        let status = pass(&before, &world).status;
        assert_eq!(condition(&status, "Ready").0, "False");
        condition(&status, "Degraded").1.to_owned()
    };
    assert_eq!(degraded("Forming", 10), "Healthy");
    assert_eq!(degraded("Joining", 600), "MemberBehind");
    assert_eq!(degraded("Settled", 10), "MemberBehind");
}

#[test]
fn a_broker_is_behind_only_when_there_is_a_leader_to_be_behind() {
    let behind = |view: NodeView| NodeView {
        ready: false,
        ..view
    };
    let mut views = leader_and_followers();
    views[2] = behind(views[2].clone());
    let plan = pass(&settled(), &world(&views));
    let (status, reason, _) = condition(&plan.status, "Degraded");
    assert_eq!((status, reason), ("True", "MemberBehind"));
    let leaderless = [1, 2, 3].map(|id| behind(formed(id, Role::Follower)));
    let plan = pass(&settled(), &world(&leaderless));
    assert_eq!(condition(&plan.status, "Degraded").0, "False");
    let (status, reason, _) = condition(&plan.status, "Ready");
    assert_eq!((status, reason), ("False", "NoLeader"));
}

#[test]
fn pods_of_an_older_template_are_named() {
    let mut world = world(&leader_and_followers());
    let set = &mut world.groups.get_mut("broker-a").unwrap().set;
    set.as_mut().unwrap().revision = Some("r2".to_owned());
    let plan = pass(&settled(), &world);
    let (status, reason, message) = condition(&plan.status, "ConfigApplied");
    assert_eq!((status, reason), ("False", "Rolling"));
    assert!(
        message.contains("orders-broker-a-0, orders-broker-a-1"),
        "{message}"
    );
    // Ready is false until the whole change is applied.
    assert_eq!(condition(&plan.status, "Ready").1, "Rolling");
}

#[test]
fn objects_of_others_are_left_alone_and_named() {
    let mut world = world(&leader_and_followers());
    let key = ("Service".to_owned(), "orders-broker-a-leader".to_owned());
    let owner =
        json!({"kind": "RaftCluster", "name": "orders-broker", "uid": "u9", "controller": true});
    world
        .children
        .insert(key, json!({"metadata": {"ownerReferences": [owner]}}));
    let plan = pass(&settled(), &world);
    assert!(!kinds(&plan).contains(&"Service/orders-broker-a-leader".to_owned()));
    let (status, reason, message) = condition(&plan.status, "Ready");
    assert_eq!((status, reason), ("False", "NameTaken"));
    assert!(message.contains("RaftCluster orders-broker"), "{message}");
}

#[test]
fn what_matches_is_not_written_again() {
    let status = settled();
    let mut world = world(&leader_and_followers());
    let all = pass(&status, &world).apply;
    for object in all {
        let mut body: Value = object.body.clone();
        body["metadata"]["resourceVersion"] = json!("7");
        world
            .children
            .insert((object.resource.kind.clone(), object.name), body);
    }
    assert_eq!(pass(&status, &world).apply, vec![]);
}

#[test]
fn a_paused_cluster_is_reported_and_not_touched() {
    let spec = json!({"storage": {"size": "10Gi"}, "paused": true});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let views: Vec<NodeView> = (1..=3).map(fresh).collect();
    let status = pass(&RaftClusterStatus::default(), &world(&views)).status;
    let plan = plan(Input {
        cluster: &cluster,
        invalid: None,
        status: &status,
        world: &world(&views),
        refused: &[],
        failures: &[],
        now: now(),
    })
    .unwrap();
    assert_eq!((plan.apply, plan.step), (vec![], None));
    assert_eq!(condition(&plan.status, "Paused").0, "True");
}

#[test]
fn an_invalid_specification_is_said_and_the_rest_of_the_status_stays() {
    let before = settled();
    let invalid = Invalid {
        field: "spec.podTemplate.spec".to_owned(),
        message: "is not a pod".to_owned(),
    };
    let plan = plan_invalid(&invalid, &before, Some(4), now());
    assert_eq!(plan.status.groups, before.groups);
    let (_, reason, message) = condition(&plan.status, "Ready");
    assert_eq!(reason, "InvalidSpec");
    assert!(
        message.starts_with("spec.podTemplate.spec: is not a pod"),
        "{message}"
    );
    // The previous specification is unknown.
    assert_eq!(condition(&plan.status, "Available").0, "Unknown");
    assert!(
        plan.notices
            .iter()
            .any(|notice| notice.reason == "InvalidSpec")
    );
}

#[test]
fn times_of_conditions_change_only_with_their_status() {
    let before = settled();
    let cluster = cluster();
    let later = Timestamp::from_second(1_700_000_900).unwrap();
    let views = [formed(1, Role::Follower), formed(2, Role::Leader)];
    let after = plan(Input {
        cluster: &cluster,
        invalid: None,
        status: &before,
        world: &world(&views),
        refused: &[],
        failures: &[],
        now: later,
    })
    .unwrap()
    .status;
    let time = |status: &RaftClusterStatus, kind: &str| {
        let condition = status
            .conditions
            .iter()
            .find(|one| one.type_ == kind)
            .unwrap();
        condition.last_transition_time.0
    };
    assert_eq!(time(&after, "Available"), time(&before, "Available"));
    assert_eq!(time(&after, "Degraded"), later);
}

/// The state of one broker at some moment: silent, fresh or formed, with its own or another data directory.
fn any_view() -> impl Strategy<Value = Option<(bool, u8, bool)>> {
    proptest::option::weighted(0.8, (any::<bool>(), 0_u8..2, any::<bool>()))
}

#[test]
fn a_leader_without_a_quorum_is_not_shown_as_one() {
    let mut cut_off = formed(1, Role::Leader);
    let plan = pass(&settled(), &world(&[cut_off.clone()]));
    assert_eq!(condition(&plan.status, "Available").0, "True");
    cut_off.has_quorum = false;
    let plan = pass(&plan.status, &world(&[cut_off]));
    assert_eq!(plan.status.groups[0].leader, None);
    for kind in ["Available", "Ready"] {
        let (status, reason, message) = condition(&plan.status, kind);
        assert_eq!((status, reason), ("False", "NoQuorum"), "{kind}: {message}");
    }
}

proptest! {
    /// Whatever brokers report in whatever order, and wherever a pass is interrupted before its status is written: ids
    /// are kept and never reused, the record never changes once it is written, and a group is only formed from an
    /// earlier record.
    #[test]
    fn ids_and_the_record_are_for_ever(
        passes in proptest::collection::vec((proptest::collection::vec(any_view(), 3), any::<bool>()), 1..40)
    ) {
        let mut status = RaftClusterStatus::default();
        let mut ids: BTreeMap<String, i64> = BTreeMap::new();
        for (brokers, is_written) in passes {
            let views: Vec<NodeView> = brokers.iter().zip(1_u64..).filter_map(|(broker, id)| {
                let (is_formed, directory, leads) = (*broker)?;
                let role = if leads && id == 2 { Role::Leader } else { Role::Follower };
                let mut view = if is_formed { formed(id, role) } else { fresh(id) };
                view.incarnation = format!("i{id}-{directory}");
                for member in &mut view.members {
                    member.incarnation = format!("i{}-0", member.id);
                }
                Some(view)
            }).collect();
            let plan = pass(&status, &world(&views));
            let group = &plan.status.groups[0];
            for member in &group.members {
                let known = ids.entry(member.pod.clone()).or_insert(member.node_id);
                prop_assert_eq!(*known, member.node_id);
                prop_assert!(group.next_node_id.unwrap() > member.node_id);
            }
            prop_assert_eq!(ids.values().collect::<BTreeSet<_>>().len(), ids.len());
            let before = status.groups.first().and_then(|group| group.bootstrap.clone());
            if let Some(before) = &before {
                let after = group.bootstrap.clone().unwrap();
                prop_assert_eq!(&after.members, &before.members);
                prop_assert!(after.formed || !before.formed);
            }
            if let Some(Step::FormGroup { members, incarnation, .. }) = &plan.step {
                let before = before.unwrap();
                prop_assert!(!before.formed);
                prop_assert_eq!(members, &before.members);
                prop_assert_eq!(incarnation, &before.members[0].incarnation);
            }
            if is_written {
                status = plan.status;
            }
        }
    }
}

//! The lifecycle in a small simulated world. Whatever happens, no step takes away a quorum, and once failures stop the
//! cluster reaches its specification.

use super::listeners::pass_over;
use super::sim::{Claim, Flaw, Sim};
use super::*;
use crate::brokers::Change;
use crate::names::ANNOTATION_DESIRED;
use crate::observe::ClaimFacts;

/// Node id of a member that belongs to none of the pods.
const STRANGER: u64 = 40;

#[test]
fn a_group_grows_by_learners_that_become_voters_and_shrinks_in_one_change() {
    let mut sim = Sim::settled(3);
    sim.spec["replicas"] = json!(5);
    sim.settle();
    assert_eq!(
        sim.steps,
        ["learner 4", "learner 5", "voters [1, 2, 3, 4, 5]"]
    );
    sim.steps.clear();
    sim.leader = Some(5);
    sim.spec["replicas"] = json!(3);
    sim.settle();
    let (first, rest) = sim.steps.split_first().unwrap();
    assert!(
        first.starts_with("transfer "),
        "the leader goes last: {first}"
    );
    assert_eq!(rest, ["voters [1, 2, 3]"]);
}

fn scale(sim: &mut Sim, replicas: u32) {
    sim.spec["replicas"] = json!(replicas);
    sim.settle();
}

#[test]
fn a_broker_that_comes_back_goes_on_with_the_volume_that_was_kept() {
    for (few, many) in [(3, 5), (1, 3)] {
        let mut sim = Sim::settled(few);
        scale(&mut sim, many);
        scale(&mut sim, few);
        scale(&mut sim, many);
        let all = (1..=u64::from(many)).collect::<BTreeSet<u64>>();
        assert_eq!(sim.voters(), all, "ids belong to folders");
    }
}

#[test]
fn a_broker_whose_volume_was_deleted_has_a_new_id() {
    let mut sim = Sim::new(3);
    sim.spec["storage"]["whenScaled"] = json!("Delete");
    sim.settle();
    scale(&mut sim, 1);
    scale(&mut sim, 3);
    assert_eq!(sim.voters(), BTreeSet::from([1, 4, 5]));
}

/// Replaces the second of three members, so that node ids no longer match the pods' ordinals.
fn with_another_id(sim: &mut Sim) {
    sim.pods.get_mut(&1).unwrap().replace = true;
    sim.settle();
    assert_eq!(sim.voters(), BTreeSet::from([1, 3, 4]));
}

#[test]
fn a_group_that_was_there_before_the_resource_keeps_its_members_and_grows() {
    let mut sim = Sim::settled(3);
    with_another_id(&mut sim);
    sim.make_again(5);
    sim.settle();
    // Before its group could report, the fourth pod was given the id of the second one.
    assert_eq!(sim.voters(), BTreeSet::from([1, 3, 4, 5, 6]));
    let changes = sim.steps.iter().filter(|step| step.starts_with("voters"));
    assert_eq!(changes.count(), 1, "{:?}", sim.steps);
}

#[test]
fn a_volume_whose_node_id_was_given_to_another_pod_since_is_said() {
    let mut sim = Sim::settled(3);
    scale(&mut sim, 5);
    scale(&mut sim, 3);
    sim.make_again(3);
    sim.settle();
    // Nothing remembers the two members that have left.
    with_another_id(&mut sim);
    sim.spec["replicas"] = json!(5);
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
    let (_, reason, message) = condition(&sim.status, "Progressing");
    assert_eq!(reason, "FormerMember");
    assert!(message.contains(&pod(3)), "{message}");
    for ordinal in [3, 4] {
        sim.pods.get_mut(&ordinal).unwrap().replace = true;
    }
    sim.settle();
}

#[test]
fn volumes_of_another_group_are_given_up_by_a_person_all_at_once() {
    let mut sim = Sim::settled(3);
    scale(&mut sim, 5);
    scale(&mut sim, 3);
    for ordinal in [3, 4] {
        let folder = sim.claims.get_mut(&ordinal).unwrap().folder.as_mut();
        folder.unwrap().knows.clear();
    }
    sim.spec["replicas"] = json!(5);
    for _ in 0..5 {
        sim.turn();
        sim.pass(0);
    }
    let (_, reason, message) = condition(&sim.status, "Progressing");
    assert_eq!(reason, "FormerMember");
    assert!(message.contains("raftmq.io/replace=true"), "{message}");
    for ordinal in [3, 4] {
        sim.pods.get_mut(&ordinal).unwrap().replace = true;
    }
    sim.settle();
}

#[test]
fn pods_that_were_made_by_mistake_are_made_again_when_it_is_mended() {
    for flaw in Flaw::ALL {
        for replicas in [1, 3] {
            let mut sim = Sim::new(replicas);
            sim.spec["restartedAt"] = json!(flaw.mark(0));
            for _ in 0..10 {
                sim.turn();
                sim.pass(0);
            }
            assert!(!sim.is_ready(), "{flaw:?}");
            sim.spec["restartedAt"] = json!("mended");
            sim.settle();
            // The same in a group that has run before: its roll has stopped at the first pod.
            sim.spec["restartedAt"] = json!(flaw.mark(1));
            for _ in 0..10 {
                sim.turn();
                sim.pass(0);
            }
            let serving = sim.pods.values().filter(|pod| pod.is_up).count();
            assert!(serving + 1 >= sim.pods.len(), "{flaw:?}");
            sim.spec["restartedAt"] = json!("mended again");
            sim.settle();
        }
    }
}

#[test]
fn a_new_member_that_does_not_run_is_said_with_the_reason() {
    let mut world = world(&leader_and_followers());
    let group = world.groups.get_mut("broker-a").unwrap();
    let waiting = PodFacts {
        name: pod(3),
        ready: false,
        trouble: Some("Unschedulable: 3 Insufficient memory".to_owned()),
        ..group.pods[&pod(0)].clone()
    };
    group.pods.insert(pod(3), waiting);
    let spec = json!({"storage": {"size": "10Gi"}, "replicas": 5});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let mut status = settled();
    // Before and after its node id is recorded.
    for _ in 0..2 {
        pass_over(&cluster, &mut status, &mut world);
        let (_, reason, message) = condition(&status, "Ready");
        assert_eq!(reason, "Joining");
        assert!(message.contains("Insufficient memory"), "{message}");
    }
}

#[test]
fn a_lost_node_is_given_up_although_its_pod_never_ends() {
    let mut sim = Sim::settled(3);
    let pod = sim.pods.get_mut(&2).unwrap();
    (pod.is_lost, pod.replace) = (true, true);
    sim.settle();
    assert_eq!(sim.voters(), BTreeSet::from([1, 2, 4]));
}

#[test]
fn pods_are_replaced_one_by_one_the_leader_last() {
    let mut sim = Sim::settled(3);
    sim.leader = Some(2);
    sim.spec["restartedAt"] = json!("2026-01-31T12:00:00Z");
    sim.settle();
    assert_eq!(sim.steps, ["evict 2", "evict 0", "transfer 3", "evict 1"]);
}

#[test]
fn a_leader_whose_successor_cannot_lead_hands_over_to_another_one() {
    let (cluster, mut world) = (cluster(), world(&leader_and_followers()));
    let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
    pods.get_mut(&pod(1)).unwrap().revision = Some("r0".to_owned());
    let failure = Failure {
        group: "broker-a".to_owned(),
        step: "transfer_leader",
        refused: None,
    };
    for (failures, expected) in [(vec![], 3), (vec![failure], 0)] {
        let input = Input {
            cluster: &cluster,
            invalid: None,
            status: &settled(),
            world: &world,
            refused: &[],
            failures: &failures,
            now: now(),
        };
        let step = plan(input).unwrap().step;
        let Some(Step::Change { change, .. }) = step else {
            panic!("{step:?}");
        };
        assert_eq!(change, Change::Transfer(expected));
    }
}

/// A specification with this cpu request for the brokers.
fn with_cpu(cpu: u8) -> Value {
    let resources = json!({"requests": {"cpu": cpu.to_string()}});
    json!({"spec": {"containers": [{"name": "broker", "resources": resources}]}})
}

#[test]
fn other_resources_restart_nobody_where_nodes_can_change_them() {
    let mut sim = Sim::settled(3);
    sim.spec["podTemplate"] = with_cpu(2);
    sim.settle();
    assert_eq!(sim.steps, ["resize 0", "resize 1", "resize 2"]);
    sim.steps.clear();
    // Back to the first specification: the revision is the first one again, but the pods are not.
    sim.spec["podTemplate"] = Value::Null;
    sim.settle();
    assert_eq!(sim.steps, ["resize 0", "resize 1", "resize 2"]);
    sim.steps.clear();
    sim.refuses_resizes = true;
    sim.spec["podTemplate"] = with_cpu(4);
    sim.settle();
    let evicted = sim.steps.iter().filter(|step| step.starts_with("evict"));
    assert_eq!(evicted.count(), 3, "{:?}", sim.steps);
    let refused = sim.steps.iter().filter(|step| *step == "refused");
    assert_eq!(refused.count(), 1, "{:?}", sim.steps);
}

#[test]
fn a_node_without_room_is_told_of_and_one_that_is_too_small_is_left() {
    let next = |resize: Resize| {
        let mut world = world(&leader_and_followers());
        let group = world.groups.get_mut("broker-a").unwrap();
        group.pods.get_mut(&pod(0)).unwrap().resize = resize;
        pass(&settled(), &world)
    };
    let words = "Deferred: no cpu".to_owned();
    let plan = next(Resize::Pending(words));
    assert_eq!(plan.step, None);
    for (kind, reason) in [("Progressing", "Resizing"), ("ConfigApplied", "Rolling")] {
        assert_eq!(condition(&plan.status, kind).1, reason);
    }
    let (ready, _, message) = condition(&plan.status, "Ready");
    assert!(
        ready == "False" && message.contains("Deferred: no cpu"),
        "{message}"
    );
    let step = next(Resize::Impossible).step.unwrap();
    assert_eq!(step.name(), "evict");
    // The deletion of a pod changes its generation too, and the kubelet has not reported yet that it has seen it.
    let mut world = world(&leader_and_followers());
    let group = world.groups.get_mut("broker-a").unwrap();
    let ending = group.pods.get_mut(&pod(0)).unwrap();
    (ending.resize, ending.terminating) = (Resize::Pending(String::new()), true);
    let plan = pass(&settled(), &world);
    assert_ne!(condition(&plan.status, "ConfigApplied").1, "Rolling");
}

#[test]
fn a_roll_stops_at_the_first_pod_that_fails_and_goes_on_when_the_specification_is_mended() {
    let mut sim = Sim::settled(3);
    sim.leader = Some(1);
    sim.spec["image"] = json!({"name": "registry.example/wrong:1"});
    sim.spec["restartedAt"] = json!(Flaw::Image.mark(0));
    for _ in 0..20 {
        sim.turn();
        sim.pass(0);
    }
    assert_eq!(sim.steps, ["evict 2"]);
    let (status, reason, message) = condition(&sim.status, "ConfigApplied");
    assert_eq!((status, reason), ("False", "RollStopped"));
    assert!(
        message.contains(&pod(2)) && message.contains("ErrImagePull"),
        "{message}"
    );
    assert_eq!(condition(&sim.status, "Available").0, "True");
    sim.spec["image"] = json!({"name": "registry.example/right:1"});
    sim.spec["restartedAt"] = json!("mended");
    sim.settle();
    assert_eq!(
        sim.steps[1..],
        ["delete 2", "evict 1", "transfer 3", "evict 0"]
    );
}

#[test]
fn a_lost_disk_is_replaced_by_a_new_member() {
    let mut sim = Sim::settled(3);
    sim.leader = Some(1);
    sim.claims.get_mut(&1).unwrap().folder = None;
    sim.turn();
    sim.pass(0);
    let (_, reason, message) = condition(&sim.status, "Degraded");
    assert_eq!(reason, "DiskLost");
    assert!(
        message.contains("kubectl annotate pod orders-broker-a-1"),
        "{message}"
    );
    assert!(sim.steps.is_empty(), "a person decides");
    sim.pods.get_mut(&1).unwrap().replace = true;
    sim.settle();
    let claim = format!("delete claim {}", pod(1));
    assert_eq!(
        sim.steps,
        [
            "voters [1, 3]",
            &claim,
            "delete 1",
            "learner 4",
            "voters [1, 3, 4]"
        ]
    );
}

#[test]
fn volumes_grow_before_their_template() {
    let mut sim = Sim::settled(3);
    sim.spec["storage"]["size"] = json!("20Gi");
    sim.settle();
    let grown = |ordinal| format!("grow {}", pod(ordinal));
    assert_eq!(sim.steps, [&grown(0), &grown(1), &grown(2), "remake"]);
    assert!(sim.claims.values().all(|claim| claim.size == "20Gi"));
}

#[test]
fn a_class_that_lets_no_volume_grow_keeps_no_pod_from_being_replaced() {
    let mut sim = Sim::settled(3);
    sim.is_rigid = true;
    sim.spec["storage"]["size"] = json!("20Gi");
    sim.spec["restartedAt"] = json!("now");
    for _ in 0..40 {
        sim.turn();
        sim.pass(0);
    }
    let evicted = sim.steps.iter().filter(|step| step.starts_with("evict"));
    assert_eq!(evicted.count(), 3, "{:?}", sim.steps);
    let (status, reason, message) = condition(&sim.status, "Degraded");
    assert_eq!((status, reason), ("True", "WriteRefused"), "{message}");
    assert_eq!(sim.status.volume_size, Some(Quantity("10Gi".to_owned())));
    sim.spec["storage"]["size"] = json!("10Gi");
    sim.settle();
}

#[test]
fn a_volume_that_was_refused_is_asked_for_again_while_a_roll_has_stopped() {
    let mut sim = Sim::settled(3);
    sim.spec["storage"]["size"] = json!("20Gi");
    sim.spec["restartedAt"] = json!(Flaw::Image.mark(0));
    for is_rigid in [true, false] {
        sim.is_rigid = is_rigid;
        for _ in 0..10 {
            sim.turn();
            sim.pass(0);
        }
        let is_large = |claim: &Claim| claim.size == "20Gi";
        assert_eq!(sim.claims.values().all(is_large), !is_rigid);
        let evicted = sim.steps.iter().filter(|step| step.starts_with("evict"));
        assert_eq!(evicted.count(), 1, "{:?}", sim.steps);
    }
}

#[test]
fn a_claim_that_was_kept_from_before_grows_as_well() {
    let mut sim = Sim::settled(3);
    scale(&mut sim, 5);
    scale(&mut sim, 3);
    sim.spec["storage"]["size"] = json!("20Gi");
    sim.settle();
    scale(&mut sim, 5);
    assert!(sim.claims.values().all(|claim| claim.size == "20Gi"));
}

#[test]
fn a_stateful_set_that_would_be_refused_is_not_deleted() {
    let mut sim = Sim::settled(3);
    sim.refuses_sets = true;
    sim.spec["storage"]["size"] = json!("20Gi");
    sim.spec["restartedAt"] = json!("now");
    // First refused for a reason other than its size, and later only because it would be recreated.
    for restarted_at in ["now", "", "now"] {
        sim.spec["restartedAt"] = match restarted_at {
            "" => Value::Null,
            text => json!(text),
        };
        for _ in 0..10 {
            sim.turn();
            // `Sim::take` fails if the StatefulSet is deleted.
            sim.pass(0);
        }
    }
    sim.refuses_sets = false;
    sim.settle();
}

#[test]
fn a_stateful_set_goes_when_its_pods_could_be_made_whatever_else_is_refused() {
    let spec = json!({"storage": {"size": "20Gi"}});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let mut world = world(&leader_and_followers());
    let size = Some(Quantity("20Gi".to_owned()));
    let claim = ClaimFacts {
        uid: "claim".to_owned(),
        resource_version: "1".to_owned(),
        settings: ClaimSettings::default(),
        size: size.clone(),
        capacity: size,
        terminating: false,
        owners: vec![],
    };
    let claims = (0..3).map(|ordinal| (pod(ordinal), claim.clone()));
    world.groups.get_mut("broker-a").unwrap().claims = claims.collect();
    let mut status = settled();
    pass_over(&cluster, &mut status, &mut world);
    for (kind, name, expected) in [
        ("PodDisruptionBudget", "orders-broker-a", Some("remake_set")),
        ("ServiceAccount", "orders-broker", None),
    ] {
        let (mut status, mut world) = (status.clone(), world.clone());
        let key = (kind.to_owned(), name.to_owned());
        let refused = world.children.get_mut(&key).unwrap();
        refused["metadata"]["annotations"][ANNOTATION_DESIRED] = json!("older");
        let step = pass_over(&cluster, &mut status, &mut world).step;
        assert_eq!(step.map(|step| step.name()), expected, "{kind}");
    }
}

/// Adds a second group in the same state as the first.
pub(super) fn with_second_group(world: &mut World) -> (ValidCluster, RaftClusterStatus) {
    let renamed = |text: &str| text.replace("broker-a", "broker-b");
    let mut group = world.groups["broker-a"].clone();
    let pods = group.pods.into_values().map(|pod| {
        let name = renamed(&pod.name);
        (name.clone(), PodFacts { name, ..pod })
    });
    group.pods = pods.collect();
    let mut view = (*group.view).clone();
    let brokers = view.brokers.into_iter();
    view.brokers = brokers
        .map(|(pod, broker)| (renamed(&pod), broker))
        .collect();
    group.view = Arc::new(view);
    world.groups.insert("broker-b".to_owned(), group);
    let mut status = settled();
    let text = serde_json::to_string(&status.groups[0]).unwrap();
    status
        .groups
        .push(serde_json::from_str(&renamed(&text)).unwrap());
    let groups = json!([{"name": "broker-a"}, {"name": "broker-b"}]);
    let spec = json!({"storage": {"size": "10Gi"}, "groups": groups});
    (validate(&resource(spec), &defaults()).unwrap(), status)
}

#[test]
fn a_group_waits_for_others_only_before_it_stops_a_broker_that_serves() {
    let next = |change: fn(&mut PodFacts), only_second: fn(&mut PodFacts)| {
        let mut world = world(&leader_and_followers());
        let first = world.groups.get_mut("broker-a").unwrap();
        first.pods.values_mut().for_each(change);
        let (cluster, status) = with_second_group(&mut world);
        let second = world.groups.get_mut("broker-b").unwrap();
        second.pods.values_mut().for_each(only_second);
        let input = Input {
            cluster: &cluster,
            invalid: None,
            status: &status,
            world: &world,
            refused: &[],
            failures: &[],
            now: now(),
        };
        plan(input).unwrap().step.map(|step| step.name())
    };
    let old = |pod: &mut PodFacts| pod.revision = Some("r0".to_owned());
    assert_eq!(next(old, |_| {}), Some("evict"));
    let fails = |pod: &mut PodFacts| {
        pod.revision = Some("r1".to_owned());
        pod.ready = false;
        pod.trouble = Some("ErrImagePull".to_owned());
    };
    assert_eq!(next(old, fails), None);
    // Both groups have the same mistake, now corrected: neither is whole, and neither waits for the other.
    let unready = |pod: &mut PodFacts| {
        pod.revision = Some("r0".to_owned());
        pod.ready = false;
    };
    assert_eq!(next(unready, |_| {}), Some("delete_pod"));
}

#[test]
fn what_is_refused_is_said_in_one_order_whatever_was_tried_last() {
    let mut world = world(&leader_and_followers());
    let group = world.groups.get_mut("broker-a").unwrap();
    for facts in group.pods.values_mut() {
        facts.revision = Some("r0".to_owned());
    }
    let claim = ClaimFacts {
        uid: "claim".to_owned(),
        resource_version: "1".to_owned(),
        settings: ClaimSettings::default(),
        size: Some(Quantity("10Gi".to_owned())),
        capacity: Some(Quantity("10Gi".to_owned())),
        terminating: false,
        owners: vec![],
    };
    group.claims.insert(pod(0), claim);
    let spec = json!({"storage": {"size": "20Gi"}});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let failure = |step, words: &str| Failure {
        group: "broker-a".to_owned(),
        step,
        refused: Some(words.to_owned()),
    };
    let mut failures = [
        failure("grow_claim", "no growth"),
        failure("evict", "no eviction"),
    ];
    // The two steps take turns, and the first eviction is recorded.
    let mut status = settled();
    let [_, said @ ..] = [(); 3].map(|()| {
        failures.reverse();
        let input = Input {
            cluster: &cluster,
            invalid: None,
            status: &status,
            world: &world,
            refused: &[],
            failures: &failures,
            now: now(),
        };
        let planned = plan(input).unwrap();
        assert_eq!(planned.failures, failures);
        status.clone_from(&planned.status);
        planned.status
    });
    assert_eq!(said[0], said[1]);
    let (_, _, message) = condition(&said[0], "Degraded");
    assert_eq!(message, "no eviction; no growth");
}

/// An event in the life of a cluster.
#[derive(Debug, Clone)]
pub(super) enum Event {
    Scale(u32),
    Restart(u8),
    Grow(u8),
    PodGone(u32),
    DiskLost(u32),
    Replace(u32),
    /// A specification that does not run.
    Mistake(usize, u8),
    NodeLost(u32),
    /// A node is deleted, and with it the pod; its volume was on that node.
    NodeDeleted(u32),
    /// A foreign member is added by hand, and dies.
    Stranger,
    /// Whether the API server refuses StatefulSets, and larger volumes.
    Refuse(bool, bool),
    /// New cpu requests for the brokers, and whether nodes can apply them in place.
    Resources(u8, bool),
    Hibernate(bool),
    Pause(bool),
    /// Somebody deletes a claim, or lowers the replicas of the StatefulSet.
    DeleteClaim(u32),
    ScaleSet(u32),
    /// A person asks for a broker to become the master, possibly at the cost of lost messages.
    Promote(u32, bool),
    Elect,
    Turn,
    /// A pass that ends before its status is written (1), before its step is taken (2), or normally.
    Pass(u8),
}

pub(super) fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => proptest::sample::select(vec![1_u32, 3, 5, 7]).prop_map(Event::Scale),
        1 => any::<u8>().prop_map(Event::Restart),
        1 => (10..60_u8).prop_map(Event::Grow),
        1 => (0..5_u32).prop_map(Event::PodGone),
        1 => (0..5_u32).prop_map(Event::DiskLost),
        1 => (0..5_u32).prop_map(Event::Replace),
        1 => (0..Flaw::ALL.len(), any::<u8>()).prop_map(|(flaw, at)| Event::Mistake(flaw, at)),
        1 => (0..5_u32).prop_map(Event::NodeLost),
        1 => (0..5_u32).prop_map(Event::NodeDeleted),
        1 => Just(Event::Stranger),
        1 => any::<(bool, bool)>().prop_map(|(sets, sizes)| Event::Refuse(sets, sizes)),
        1 => (1..4_u8, any::<bool>()).prop_map(|(cpu, can)| Event::Resources(cpu, can)),
        1 => any::<bool>().prop_map(Event::Hibernate),
        1 => Just(Event::Elect),
        8 => Just(Event::Turn),
        12 => (0..4_u8).prop_map(Event::Pass),
    ]
}

impl Sim {
    pub(super) fn happen(&mut self, event: Event) {
        match event {
            Event::Scale(replicas) => self.spec["replicas"] = json!(replicas),
            Event::Restart(at) => self.spec["restartedAt"] = json!(at.to_string()),
            Event::Grow(size) => {
                let old = self.spec["storage"]["size"].as_str().unwrap();
                let old: u8 = old.strip_suffix("Gi").unwrap().parse().unwrap();
                self.spec["storage"]["size"] = json!(format!("{}Gi", size.max(old)));
            }
            Event::PodGone(ordinal) => {
                if self.pods.get(&ordinal).is_some_and(|pod| !pod.is_lost) {
                    self.pods.remove(&ordinal);
                }
            }
            Event::Mistake(flaw, at) => {
                self.spec["restartedAt"] = json!(Flaw::ALL[flaw].mark(at));
            }
            Event::NodeLost(ordinal) if self.bears_a_loss(ordinal) => {
                if let Some(pod) = self.pods.get_mut(&ordinal) {
                    pod.is_lost = true;
                }
            }
            Event::NodeDeleted(ordinal) if self.bears_a_loss(ordinal) => {
                if let Some(claim) = self.claims.get_mut(&ordinal) {
                    claim.is_stranded = true;
                    self.pods.remove(&ordinal);
                }
            }
            Event::Stranger => {
                let stranger = Member {
                    id: STRANGER,
                    address: "elsewhere:40911".to_owned(),
                    incarnation: "elsewhere".to_owned(),
                    votes: true,
                };
                let mut voters = self.voters();
                if voters.insert(STRANGER) && self.has_quorum(&voters) {
                    self.members.push(stranger);
                }
            }
            Event::Refuse(sets, sizes) => (self.refuses_sets, self.is_rigid) = (sets, sizes),
            Event::Resources(cpu, can) => {
                self.spec["podTemplate"] = with_cpu(cpu);
                self.refuses_resizes = !can;
            }
            Event::Hibernate(asked) => self.spec["hibernate"] = json!(asked),
            Event::Pause(asked) => self.spec["paused"] = json!(asked),
            Event::DeleteClaim(ordinal) => self.lose_claim(ordinal),
            Event::ScaleSet(replicas) => self.scale_set(replicas),
            // Losing more disks than the group tolerates is outside the operator's responsibility.
            Event::DiskLost(ordinal) if self.bears_a_loss(ordinal) => {
                if let Some(claim) = self.claims.get_mut(&ordinal) {
                    claim.folder = None;
                }
            }
            Event::Replace(ordinal) => {
                if let Some(pod) = self.pods.get_mut(&ordinal) {
                    pod.replace = true;
                }
            }
            Event::Promote(ordinal, accepts) => {
                let word = if accepts { "lose-after-500" } else { "true" };
                if let Some(pod) = self.pods.get_mut(&ordinal) {
                    pod.promote = Some(word.to_owned());
                }
            }
            Event::Elect => self.leader = None,
            Event::DiskLost(_) | Event::NodeLost(_) | Event::NodeDeleted(_) => {}
            Event::Turn => self.turn(),
            Event::Pass(ends_early) => self.pass(ends_early),
        }
        self.elect();
    }

    fn lose_claim(&mut self, ordinal: u32) {
        if let Some(claim) = self.claims.get_mut(&ordinal) {
            claim.terminating = true;
        }
    }

    fn scale_set(&mut self, replicas: u32) {
        if let Some(set) = self.set.as_mut().filter(|set| set.0 > replicas) {
            set.0 = replicas;
            self.set_json().unwrap()["spec"]["replicas"] = json!(replicas);
        }
    }

    /// Runs this many turns, each with a pass.
    pub(super) fn run(&mut self, turns: usize) {
        for _ in 0..turns {
            self.turn();
            self.pass(0);
        }
    }

    fn bears_a_loss(&self, ordinal: u32) -> bool {
        let is_lost = |ordinal: &u32| self.pods.get(ordinal).is_some_and(|pod| pod.is_lost);
        let folder = |ordinal: &u32| {
            let claim = self.claims.get(ordinal).filter(|_| !is_lost(ordinal));
            claim.filter(|claim| !claim.is_stranded)?.folder.as_ref()
        };
        let others = self.claims.keys().filter(|other| **other != ordinal);
        let others: BTreeSet<&String> = others
            .filter_map(folder)
            .map(|node| &node.incarnation)
            .collect();
        let voters = self.members.iter().filter(|member| member.votes);
        let left = voters
            .filter(|member| others.contains(&member.incarnation))
            .count();
        left > self.voters().len() / 2
    }

    /// Corrects mistakes and gives up what is lost, as a person would, unless that is left to the operator.
    pub(super) fn mend(&mut self) {
        self.spec["restartedAt"] = json!("mended");
        self.spec["hibernate"] = json!(false);
        self.refuses_sets = false;
        if let Some(size) = self.status.volume_size.clone().filter(|_| self.is_rigid) {
            // Only another storage class helps a volume that was kept from before the others have grown.
            let is_small = |claim: &Claim| is_smaller(&Quantity(claim.size.clone()), &size);
            self.is_rigid = !self.claims.values().any(is_small);
            self.spec["storage"]["size"] = json!(size.0);
        }
        self.members.retain(|member| member.id != STRANGER);
        let group = self.cluster().groups[0].clone();
        let mut quiet = 0;
        for _ in 0..40 {
            if self.is_settled_after_pass(&mut quiet) {
                return;
            }
            if self.members.len() == 1 {
                // The only copy is not replaced: its node has to come back.
                for pod in self.pods.values_mut() {
                    (pod.replace, pod.is_lost) = (false, false);
                }
                for claim in self.claims.values_mut() {
                    claim.is_stranded = false;
                }
            }
            if !self.spec["replaceLostAfterMinutes"].is_null() {
                continue;
            }
            let lost = self.status.groups[0].members.iter();
            let lost = lost.filter(|member| member.role == MemberRole::DiskLost);
            let lost: Vec<u32> = lost
                .filter_map(|member| group.ordinal(&member.pod))
                .collect();
            for ordinal in lost {
                self.pods.get_mut(&ordinal).unwrap().replace = true;
            }
            for (ordinal, pod) in &mut self.pods {
                let claim = self.claims.get(ordinal);
                pod.replace |= pod.is_lost || claim.is_some_and(|claim| claim.is_stranded);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, max_shrink_iters: 300, ..ProptestConfig::with_cases(64) })]

    /// `Sim::take` checks every step.
    #[test]
    fn no_step_takes_a_quorum_away_and_what_heals_becomes_what_is_asked_for(
        replicas in proptest::sample::select(vec![1_u32, 3, 5]),
        when_scaled in proptest::sample::select(vec!["Retain", "Delete"]),
        replace_after in proptest::option::of(Just(30)),
        events in proptest::collection::vec(event(), 0..80),
    ) {
        let mut sim = Sim::settled(replicas);
        sim.spec["storage"]["whenScaled"] = json!(when_scaled);
        sim.spec["replaceLostAfterMinutes"] = json!(replace_after);
        for event in events {
            sim.happen(event);
        }
        sim.mend();
        sim.settle();
    }
}

//! The status is true, whatever the observed state.

use super::*;

/// The world of three settled brokers, with a change.
fn changed(change: impl FnOnce(&mut GroupWorld)) -> World {
    let mut world = world(&leader_and_followers());
    change(world.groups.get_mut("broker-a").unwrap());
    world
}

fn planned(world: &World, invalid: Option<&Invalid>, refused: &[String]) -> RaftClusterStatus {
    let plan = plan(Input {
        cluster: &cluster(),
        invalid,
        status: &settled(),
        world,
        refused,
        failures: &[],
        now: now(),
    });
    plan.unwrap().status
}

#[test]
fn a_pod_that_ends_or_is_another_owners_does_not_count() {
    for (change, words) in [
        (
            (|pod| pod.terminating = true) as fn(&mut PodFacts),
            "is being deleted",
        ),
        (|pod| pod.is_owned = false, "belongs to another owner"),
    ] {
        let all = changed(|group| group.pods.values_mut().for_each(change));
        let status = planned(&all, None, &[]);
        assert_eq!(status.groups[0].leader, None, "its brokers still answer");
        assert_eq!(condition(&status, "Available").0, "False");
        let (ready, _, message) = condition(&status, "Ready");
        assert!(ready == "False" && message.contains(words), "{message}");
        let one = changed(|group| change(group.pods.get_mut(&pod(0)).unwrap()));
        let status = planned(&one, None, &[]);
        assert_eq!(condition(&status, "Available").0, "True");
        assert_eq!(condition(&status, "Ready").1, "MemberUnreachable");
    }
    let gone = changed(|group| _ = group.pods.remove(&pod(2)));
    let status = planned(&gone, None, &[]);
    let (_, _, message) = condition(&status, "Degraded");
    assert!(
        message.contains("orders-broker-a-2 (there is no such pod)"),
        "{message}"
    );
}

/// The report of a broker in a group with this many voters, of which the first three have pods.
fn with_voters(node_id: u64, role: Role, voters: u64) -> NodeView {
    let mut view = formed(node_id, role);
    let member = |id: u64| Member {
        id,
        address: format!("pod-{id}:40911"),
        incarnation: format!("i{id}"),
        votes: true,
    };
    view.members = (1..=voters).map(member).collect();
    view
}

#[test]
fn members_of_the_group_that_are_not_the_pods_are_said() {
    let five: Vec<NodeView> = [Role::Leader, Role::Follower, Role::Follower]
        .into_iter()
        .zip(1..)
        .map(|(role, id)| with_voters(id, role, 5))
        .collect();
    let status = planned(&world(&five), None, &[]);
    let (ready, reason, message) = condition(&status, "Ready");
    assert_eq!((ready, reason), ("False", "MembersDiffer"));
    assert!(
        message.contains("node 4 at pod-4:40911, node 5 at pod-5:40911"),
        "{message}"
    );
    // Too few to elect a leader: a majority of the actual voters is needed.
    let follower = with_voters(1, Role::Follower, 5);
    let status = planned(&world(&[follower]), None, &[]);
    let (_, _, message) = condition(&status, "Available");
    assert!(
        message.contains("1 of 5 brokers answer, 3 are needed"),
        "{message}"
    );
    let mut two = leader_and_followers();
    for view in &mut two {
        view.members.retain(|member| member.id != 3);
        view.members.push(Member {
            id: 3,
            address: "pod-3:40911".to_owned(),
            incarnation: "i3".to_owned(),
            votes: false,
        });
    }
    let status = planned(&world(&two), None, &[]);
    let (_, reason, message) = condition(&status, "Progressing");
    assert_eq!(reason, "Joining");
    assert!(message.contains("orders-broker-a-2"), "{message}");
}

#[test]
fn a_refused_write_is_said_and_the_rest_goes_on() {
    let refused = ["write StatefulSet orders-broker-a: exceeded quota".to_owned()];
    let status = planned(&changed(|_| {}), None, &refused);
    for kind in ["Ready", "Degraded", "ConfigApplied"] {
        let (_, reason, message) = condition(&status, kind);
        assert_eq!(reason, "WriteRefused", "{kind}");
        assert!(message.contains("exceeded quota"), "{message}");
    }
    assert_eq!(condition(&status, "Ready").0, "False");
    assert_eq!(condition(&status, "ConfigApplied").0, "False");
    assert_eq!(
        condition(&status, "Available").0,
        "True",
        "clients are served"
    );
}

#[test]
fn an_invalid_specification_does_not_freeze_what_is_observed() {
    let invalid = Invalid {
        field: "spec.podTemplate.spec.toleration".to_owned(),
        message: "is not a field of a pod".to_owned(),
    };
    let dead = changed(|group| group.pods.clear());
    let status = planned(&dead, Some(&invalid), &[]);
    assert_eq!(condition(&status, "Ready").1, "InvalidSpec");
    assert_eq!(condition(&status, "ConfigApplied").1, "InvalidSpec");
    assert_eq!(condition(&status, "Available").0, "False");
    assert_eq!(status.groups[0].leader, None);
    // Missing objects are created from the last valid specification.
    let kept = plan(Input {
        cluster: &cluster(),
        invalid: Some(&invalid),
        status: &settled(),
        world: &dead,
        refused: &[],
        failures: &[],
        now: now(),
    });
    assert!(!kept.unwrap().apply.is_empty());
}

#[test]
fn a_roll_does_not_go_on_under_an_invalid_specification() {
    let invalid = Invalid {
        field: "spec.podTemplate.spec.toleration".to_owned(),
        message: "is not a field of a pod".to_owned(),
    };
    let old = changed(|group| {
        group.pods.get_mut(&pod(0)).unwrap().revision = Some("r0".to_owned());
    });
    for (invalid, expected) in [(None, Some("evict")), (Some(&invalid), None)] {
        let planned = plan(Input {
            cluster: &cluster(),
            invalid,
            status: &settled(),
            world: &old,
            refused: &[],
            failures: &[],
            now: now(),
        });
        assert_eq!(planned.unwrap().step.map(|step| step.name()), expected);
    }
}

#[test]
fn a_slave_is_promoted_under_an_invalid_specification() {
    let mut sim = sim::Sim::settled_in("MasterSlave", 2);
    sim.invalid = Some(Invalid {
        field: "spec".to_owned(),
        message: "wrong".to_owned(),
    });
    sim.pods.get_mut(&1).unwrap().promote = Some("true".to_owned());
    sim.pass(0);
    assert_eq!(sim.steps, ["promote 1"]);
}

#[test]
fn a_pod_that_cannot_be_created_is_said_with_the_refusal() {
    let world = changed(|group| {
        group.pods.remove(&pod(0));
        group.set.as_mut().unwrap().refusal = Some("exceeded quota".to_owned());
    });
    let status = planned(&world, None, &[]);
    let (_, _, message) = condition(&status, "Degraded");
    assert!(message.contains("exceeded quota"), "{message}");
}

#[test]
fn a_leader_that_cannot_be_published_is_said_with_the_refusal() {
    let world = changed(|group| {
        let view = Arc::make_mut(&mut group.view);
        (view.published, view.refusal) = (None, Some("denied by a policy".to_owned()));
    });
    let status = planned(&world, None, &[]);
    let (_, reason, message) = condition(&status, "Available");
    assert_eq!(reason, "LeaderNotPublished");
    assert!(message.ends_with(": denied by a policy"), "{message}");
    let (_, reason, message) = condition(&status, "Degraded");
    assert_eq!(reason, "WriteRefused");
    assert!(message.ends_with(": denied by a policy"), "{message}");
}

#[test]
fn pods_that_do_not_run_with_the_specification_keep_it_from_being_ready() {
    let old = changed(|group| {
        group.pods.get_mut(&pod(1)).unwrap().revision = Some("r0".to_owned());
    });
    let status = planned(&old, None, &[]);
    assert_eq!(condition(&status, "ConfigApplied").0, "False");
    let (ready, reason, message) = condition(&status, "Ready");
    assert_eq!((ready, reason), ("False", "Rolling"));
    assert!(message.contains(&pod(1)), "{message}");
    let spec = json!({"storage": {"size": "10Gi"}, "paused": true});
    let paused = validate(&resource(spec), &defaults()).unwrap();
    let status = plan(Input {
        cluster: &paused,
        invalid: None,
        status: &settled(),
        world: &changed(|_| {}),
        refused: &[],
        failures: &[],
        now: now(),
    });
    let status = status.unwrap().status;
    assert_eq!(
        condition(&status, "ConfigApplied").1,
        "Paused",
        "it waits to be written"
    );
}

#[test]
fn a_specification_that_is_not_written_yet_is_not_applied() {
    // The StatefulSet waits until the node ids of its new pods are recorded.
    let spec = json!({"storage": {"size": "10Gi"}, "replicas": 5, "restartedAt": "now"});
    let grown = validate(&resource(spec), &defaults()).unwrap();
    let status = plan(Input {
        cluster: &grown,
        invalid: None,
        status: &settled(),
        world: &changed(|_| {}),
        refused: &[],
        failures: &[],
        now: now(),
    });
    let status = status.unwrap().status;
    assert_eq!(condition(&status, "ConfigApplied").0, "Unknown");
}

#[test]
fn names_are_served_by_brokers_that_are_not_ready_when_none_is() {
    let status = settled();
    let mut world = changed(|_| {});
    for object in pass(&status, &world).apply {
        let key = (object.resource.kind, object.name);
        world.children.insert(key, object.body);
    }
    let group = world.groups.get_mut("broker-a").unwrap();
    for facts in group.pods.values_mut() {
        facts.ready = false;
    }
    let dark = pass(&status, &world);
    assert_eq!(kinds(&dark), ["Service/orders-namesrv"]);
    let spec = &dark.apply[0].body["spec"];
    assert_eq!(spec["publishNotReadyAddresses"], true);
    // A paused cluster is left alone, which does not count as a pending specification.
    let spec = json!({"storage": {"size": "10Gi"}, "paused": true});
    let paused = validate(&resource(spec), &defaults()).unwrap();
    let held = plan(Input {
        cluster: &paused,
        invalid: None,
        status: &status,
        world: &world,
        refused: &[],
        failures: &[],
        now: now(),
    });
    let held = held.unwrap().status;
    assert_eq!(condition(&held, "ConfigApplied").0, "True");
}

/// A pod and its broker at one moment.
#[derive(Debug, Clone)]
struct Moment {
    exists: bool,
    terminating: bool,
    is_owned: bool,
    is_current: bool,
    /// Whether the broker answers, leads, has a quorum, and has caught up.
    answers: bool,
    leads: bool,
    has_quorum: bool,
    ready: bool,
    same_disk: bool,
    term: u64,
}

fn moment() -> impl Strategy<Value = Moment> {
    let mostly = || proptest::bool::weighted(0.85);
    let pod = (mostly(), proptest::bool::weighted(0.15), mostly(), mostly());
    let broker = (
        mostly(),
        any::<bool>(),
        mostly(),
        mostly(),
        mostly(),
        1..3u64,
    );
    (pod, broker).prop_map(|(pod, broker)| Moment {
        exists: pod.0,
        terminating: pod.1,
        is_owned: pod.2,
        is_current: pod.3,
        answers: broker.0,
        leads: broker.1,
        has_quorum: broker.2,
        ready: broker.3,
        same_disk: broker.4,
        term: broker.5,
    })
}

impl Moment {
    /// Whether the report of its broker is about a member of the group.
    fn counts(&self) -> bool {
        self.exists && self.is_owned && !self.terminating && self.answers && self.same_disk
    }

    fn view(&self, id: u64, voters: u64) -> NodeView {
        let role = if self.leads {
            Role::Leader
        } else {
            Role::Follower
        };
        let mut view = with_voters(id, role, voters);
        view.term = self.term;
        view.has_quorum = self.leads && self.has_quorum;
        view.ready = self.ready;
        if !self.same_disk {
            view.incarnation = "another".to_owned();
        }
        view
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(2_000) })]

    /// Derives independently what each statement of the status requires.
    #[test]
    fn the_status_never_says_what_is_not_so(
        moments in proptest::collection::vec(moment(), 3),
        voters in proptest::sample::select(vec![3_u64, 3, 3, 1, 5]),
        published in proptest::option::weighted(0.8, 0..3_u64),
        is_refused in proptest::bool::weighted(0.2),
        is_invalid in proptest::bool::weighted(0.2),
    ) {
        let views: Vec<NodeView> = moments
            .iter()
            .zip(1..)
            .filter(|(moment, _)| moment.answers)
            .map(|(moment, id)| moment.view(id, voters))
            .collect();
        let mut world = world(&views);
        let group = world.groups.get_mut("broker-a").unwrap();
        for (moment, ordinal) in moments.iter().zip(0..) {
            let facts = group.pods.get_mut(&pod(ordinal)).unwrap();
            facts.terminating = moment.terminating;
            facts.is_owned = moment.is_owned;
            facts.revision = Some(if moment.is_current { "r1" } else { "r0" }.to_owned());
            if !moment.exists {
                group.pods.remove(&pod(ordinal));
            }
        }
        let brokers = group.view.brokers.clone();
        group.view = Arc::new(GroupView {
            brokers,
            refusal: None,
            published: published.map(|ordinal| PublishedView {
                ip: Some(ip(ordinal)),
                is_leader: true,
                term: 2,
                leader: ordinal + 1,
            }),
        });
        let invalid = Invalid { field: "spec".to_owned(), message: "wrong".to_owned() };
        let refused = if is_refused { vec!["refused".to_owned()] } else { vec![] };
        let status = planned(&world, is_invalid.then_some(&invalid), &refused);
        let is = |kind: &str| condition(&status, kind).0 == "True";
        if let Some(leader) = &status.groups[0].leader {
            let at = (0..3).find(|ordinal| pod(*ordinal) == *leader).unwrap();
            let moment = &moments[at as usize];
            prop_assert!(moment.counts() && moment.leads && moment.has_quorum, "{leader}");
            if is("Available") {
                prop_assert_eq!(published, Some(at));
            }
        } else {
            prop_assert!(!is("Available"));
            prop_assert_eq!(&status.summary.as_ref().unwrap().leaders, "0/1");
        }
        if is("ConfigApplied") {
            prop_assert!(!is_invalid && !is_refused);
            prop_assert!(moments.iter().all(|moment| !moment.exists || moment.is_current));
        }
        if is("Ready") {
            prop_assert!(is("Available") && is("ConfigApplied") && !is("Degraded"));
            prop_assert!(moments.iter().all(|moment| moment.counts() && moment.ready));
            prop_assert_eq!(voters, 3);
        }
        let caught_up = moments.iter().filter(|moment| moment.counts() && moment.ready);
        let expected = format!("{}/3", caught_up.count());
        prop_assert_eq!(&status.summary.as_ref().unwrap().members, &expected);
    }
}

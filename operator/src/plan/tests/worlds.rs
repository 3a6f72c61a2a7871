//! Fixtures of the other tests: a cluster, the reports of its brokers, and the resulting world.

use super::*;
use crate::observe::ClaimFacts;

pub(super) fn cluster() -> ValidCluster {
    static CLUSTER: LazyLock<ValidCluster> = LazyLock::new(|| {
        validate(&resource(json!({"storage": {"size": "10Gi"}})), &defaults()).unwrap()
    });
    CLUSTER.clone()
}

pub(super) fn now() -> Timestamp {
    Timestamp::from_second(1_700_000_000).unwrap()
}

pub(super) fn ip(ordinal: u64) -> IpAddr {
    IpAddr::from([10, 0, 0, u8::try_from(ordinal).unwrap() + 1])
}

/// A broker that has just started with an empty volume.
pub(super) fn fresh(node_id: u64) -> NodeView {
    NodeView {
        cluster: "orders".to_owned(),
        group: "broker-a".to_owned(),
        node_id,
        role: Role::Follower,
        term: 0,
        last_index: 0,
        last_term: 0,
        log_start: 0,
        log_end: 0,
        purged_index: 0,
        newest_message_ms: 0,
        members: vec![],
        incarnation: format!("i{node_id}"),
        initialized: false,
        has_quorum: false,
        ready: false,
        raft_address: format!("pod-{node_id}:40911"),
        joint: false,
        config_files: vec![],
        config_problem: String::new(),
        security: None,
        drain: None,
        archive: None,
        release: String::new(),
        feature_level: 0,
        feature_level_max: 0,
    }
}

pub(super) fn formed(node_id: u64, role: Role) -> NodeView {
    let member = |id: u64| Member {
        id,
        address: format!("pod-{id}:40911"),
        incarnation: format!("i{id}"),
        votes: true,
    };
    NodeView {
        role,
        term: 2,
        last_index: 5,
        members: (1..=3).map(member).collect(),
        initialized: true,
        has_quorum: role == Role::Leader,
        ready: true,
        ..fresh(node_id)
    }
}

pub(super) fn pod(ordinal: u64) -> String {
    format!("orders-broker-a-{ordinal}")
}

/// Puts each pod of a group on a node of its own, for which it needs its claim.
pub(super) fn schedule(group: &mut GroupWorld) {
    let size = Some(Quantity("10Gi".to_owned()));
    for (ordinal, pod) in group.pods.values_mut().enumerate() {
        pod.node_address = Some(format!("192.0.2.{ordinal}"));
        let claim = ClaimFacts {
            uid: format!("claim-{ordinal}"),
            resource_version: "1".to_owned(),
            settings: ClaimSettings::default(),
            size: size.clone(),
            capacity: size.clone(),
            terminating: false,
            owners: vec![],
        };
        group.claims.insert(pod.name.clone(), claim);
    }
}

fn ready_pod(ordinal: u64) -> PodFacts {
    PodFacts {
        name: pod(ordinal),
        uid: format!("pod-{ordinal}"),
        ready: true,
        unready_for: Duration::ZERO,
        replace: false,
        promote: None,
        recover: None,
        grace: Duration::ZERO,
        is_overdue: false,
        is_stranded: false,
        is_slow: false,
        created: None,
        revision: Some("r1".to_owned()),
        origin: Origin::default(),
        resize: Resize::Done,
        terminating: false,
        is_owned: true,
        trouble: None,
        never_ran: false,
        node: None,
        is_node_unready: false,
        is_spare: false,
        takes_lookups: None,
        node_address: None,
        files: None,
    }
}

/// A world in which all objects exist and the brokers report `views`.
pub(super) fn world(views: &[NodeView]) -> World {
    let brokers = views.iter().map(|view| {
        let ordinal = view.node_id - 1;
        let broker = BrokerView {
            ip: ip(ordinal),
            state: BrokerState::Live(Arc::new(view.clone())),
        };
        (pod(ordinal), broker)
    });
    let leader = views.iter().find(|view| view.role == Role::Leader);
    let group = GroupWorld {
        pods: (0..3)
            .map(|ordinal| (pod(ordinal), ready_pod(ordinal)))
            .collect(),
        set: Some(SetFacts {
            revision: Some("r1".to_owned()),
            origin: Origin::default(),
            uid: "set".to_owned(),
            replicas: 3,
            claim_settings: ClaimSettings::default(),
            claim_size: Some(Quantity("10Gi".to_owned())),
            refusal: None,
        }),
        claims: BTreeMap::new(),
        old_configs: Vec::new(),
        evictions: Some(1),
        slices: vec![],
        archive: None,
        zones: BTreeMap::new(),
        leader_ip: "10.96.0.7".parse().ok(),
        view: Arc::new(GroupView {
            brokers: brokers.collect(),
            refusal: None,
            published: leader.map(|leader| PublishedView {
                ip: Some(ip(leader.node_id - 1)),
                is_leader: true,
                term: leader.term,
                leader: leader.node_id,
            }),
        }),
    };
    World {
        children: BTreeMap::new(),
        groups: BTreeMap::from([("broker-a".to_owned(), group)]),
        ..World::default()
    }
}

pub(super) fn pass(status: &RaftClusterStatus, world: &World) -> Plan {
    let cluster = cluster();
    plan(Input {
        cluster: &cluster,
        invalid: None,
        status,
        world,
        refused: &[],
        failures: &[],
        now: now(),
    })
    .unwrap()
}

pub(super) fn kinds(plan: &Plan) -> Vec<String> {
    let names = plan
        .apply
        .iter()
        .map(|object| (&object.resource.kind, &object.name));
    names.map(|(kind, name)| format!("{kind}/{name}")).collect()
}

pub(super) fn condition<'a>(
    status: &'a RaftClusterStatus,
    kind: &str,
) -> (&'a str, &'a str, &'a str) {
    let condition = status
        .conditions
        .iter()
        .find(|one| one.type_ == kind)
        .unwrap();
    for command in condition
        .message
        .split('`')
        .filter(|part| part.starts_with("kubectl "))
    {
        assert!(command.contains(" -n mq"), "no namespace in {command}");
    }
    (&condition.status, &condition.reason, &condition.message)
}

/// The status after the group was formed and has a leader.
pub(super) fn settled() -> RaftClusterStatus {
    // Cached, because thousands of random worlds start from it.
    static SETTLED: LazyLock<RaftClusterStatus> = LazyLock::new(|| {
        let fresh: Vec<NodeView> = (1..=3).map(fresh).collect();
        let worlds = [world(&fresh), world(&fresh), world(&leader_and_followers())];
        let first = RaftClusterStatus::default();
        worlds
            .iter()
            .fold(first, |status, world| pass(&status, world).status)
    });
    SETTLED.clone()
}

pub(super) fn leader_and_followers() -> Vec<NodeView> {
    vec![
        formed(1, Role::Follower),
        formed(2, Role::Leader),
        formed(3, Role::Follower),
    ]
}

/// Like `leader_and_followers`, in mode `MasterSlave`: the master is the only voter.
pub(super) fn master_and_slaves(master: u64) -> Vec<NodeView> {
    let view = |id: u64| {
        let is_master = id == master;
        let role = if is_master {
            Role::Leader
        } else {
            Role::Learner
        };
        let mut view = formed(id, role);
        for member in &mut view.members {
            member.votes = member.id == master;
        }
        view
    };
    (1..=3).map(view).collect()
}

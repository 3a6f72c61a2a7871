//! External listeners: what brokers and clients are told, and that nothing is left behind.

use super::*;
use crate::names::ANNOTATION_DESIRED;

fn with(listener: Value) -> ValidCluster {
    let spec = json!({"storage": {"size": "10Gi"}, "listeners": [listener]});
    validate(&resource(spec), &defaults()).unwrap()
}

fn node_port() -> ValidCluster {
    with(json!({"name": "outside", "type": "NodePort"}))
}

fn service() -> (String, String) {
    ("Service".to_owned(), "orders-broker-a-outside".to_owned())
}

/// A settled group whose pods run on different nodes.
fn on_nodes() -> World {
    let mut world = world(&leader_and_followers());
    schedule(world.groups.get_mut("broker-a").unwrap());
    world
}

/// Runs one pass. The API server accepts all objects, and assigns node ports to Services that request them.
pub(super) fn pass_over(
    cluster: &ValidCluster,
    status: &mut RaftClusterStatus,
    world: &mut World,
) -> Plan {
    let planned = plan(Input {
        cluster,
        invalid: None,
        status,
        world,
        refused: &[],
        failures: &[],
        now: now(),
    });
    let planned = planned.unwrap();
    status.clone_from(&planned.status);
    for object in &planned.apply {
        let key = (object.resource.kind.clone(), object.name.clone());
        let mut body = object.body.clone();
        body["metadata"]["uid"] = json!("u7");
        if body["spec"]["type"] == "NodePort" {
            for port in body["spec"]["ports"].as_array_mut().unwrap() {
                port["nodePort"] = json!(port["port"].as_u64().unwrap() + 20_000);
            }
        }
        world.children.insert(key, body);
    }
    planned
}

/// Returns the external listeners from the file of a pod.
fn told(world: &World, ordinal: u64) -> Option<String> {
    let key = ("ConfigMap".to_owned(), "orders-broker-a-nodes".to_owned());
    let file = format!("{}.conf", pod(ordinal));
    let file = world.children[&key]["data"][file].as_str().unwrap();
    let mut lines = file.lines();
    let line = lines.find_map(|line| line.strip_prefix("externalListeners="))?;
    Some(line.to_owned())
}

fn bootstrap(status: &RaftClusterStatus) -> Option<&str> {
    status.listeners[0].bootstrap.as_deref()
}

#[test]
fn clients_come_in_by_the_nodes_of_the_brokers() {
    let (cluster, mut status, mut world) = (node_port(), settled(), on_nodes());
    pass_over(&cluster, &mut status, &mut world);
    assert_eq!(told(&world, 0).as_deref(), Some("outside:10921"));
    assert_eq!(bootstrap(&status), None);
    let second = pass_over(&cluster, &mut status, &mut world);
    assert_eq!(kinds(&second), ["ConfigMap/orders-broker-a-nodes"]);
    assert_eq!(
        told(&world, 1).as_deref(),
        Some("outside:10921=192.0.2.1:30923,192.0.2.1:30921")
    );
    let nodes = "192.0.2.0:30922;192.0.2.1:30923;192.0.2.2:30924";
    assert_eq!(bootstrap(&status), Some(nodes));
    assert_eq!(condition(&status, "Ready").0, "True");

    // A pod that is being replaced keeps its address until it runs on another node.
    let gone = world
        .groups
        .get_mut("broker-a")
        .unwrap()
        .pods
        .remove(&pod(0));
    let third = pass_over(&cluster, &mut status, &mut world);
    assert_eq!((kinds(&third), bootstrap(&status)), (vec![], Some(nodes)));
    let moved = PodFacts {
        node_address: Some("192.0.2.9".to_owned()),
        ..gone.unwrap()
    };
    let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
    pods.insert(pod(0), moved);
    pass_over(&cluster, &mut status, &mut world);
    pass_over(&cluster, &mut status, &mut world);
    assert_eq!(
        told(&world, 0).as_deref(),
        Some("outside:10921=192.0.2.9:30922,192.0.2.9:30921")
    );
}

#[test]
fn nodes_are_told_to_bring_the_newest_files() {
    let (cluster, mut status, mut world) = (node_port(), settled(), on_nodes());
    for _ in 0..2 {
        let planned = pass_over(&cluster, &mut status, &mut world);
        assert_eq!(
            planned.step, None,
            "what they would bring is not written yet"
        );
    }
    let key = ("ConfigMap".to_owned(), "orders-broker-a-nodes".to_owned());
    let files = &world.children[&key]["metadata"]["annotations"][ANNOTATION_DESIRED];
    let files = files.as_str().unwrap().to_owned();
    for ordinal in 0..3 {
        let planned = pass_over(&cluster, &mut status, &mut world);
        let expected = Step::RefreshFiles {
            group: cluster.groups[0].clone(),
            pod: pod(ordinal),
            uid: format!("pod-{ordinal}"),
            files: files.clone(),
        };
        assert_eq!(planned.step, Some(expected));
        let pods = &mut world.groups.get_mut("broker-a").unwrap().pods;
        pods.get_mut(&pod(ordinal)).unwrap().files = Some(files.clone());
    }
    assert_eq!(pass_over(&cluster, &mut status, &mut world).step, None);
}

#[test]
fn a_load_balancer_is_waited_for_and_named() {
    let cluster = with(json!({"name": "outside", "type": "LoadBalancer"}));
    let (mut status, mut world) = (settled(), on_nodes());
    for _ in 0..2 {
        pass_over(&cluster, &mut status, &mut world);
    }
    assert_eq!(bootstrap(&status), None);
    let (ready, reason, message) = condition(&status, "Ready");
    assert_eq!((ready, reason), ("False", "ListenerPending"));
    assert!(message.contains("orders-broker-a-outside"), "{message}");
    assert_eq!(condition(&status, "Available").0, "True");

    let balancer = json!({"ingress": [{"hostname": "lb.example"}]});
    world.children.get_mut(&service()).unwrap()["status"] = json!({"loadBalancer": balancer});
    pass_over(&cluster, &mut status, &mut world);
    assert_eq!(bootstrap(&status), Some("lb.example:10921"));
    assert_eq!(
        told(&world, 2).as_deref(),
        Some("outside:10921=lb.example:10924,lb.example:10921")
    );
    assert_eq!(condition(&status, "Ready").0, "True");
}

#[test]
fn a_host_that_is_given_is_the_one_that_is_told() {
    for (host, expected) in [
        ("{group}.mq.example", "broker-a.mq.example:30921"),
        ("2001:db8::1", "[2001:db8::1]:30921"),
    ] {
        let cluster = with(json!({"name": "outside", "type": "NodePort", "host": host}));
        let (mut status, mut world) = (settled(), on_nodes());
        for _ in 0..2 {
            pass_over(&cluster, &mut status, &mut world);
        }
        assert_eq!(bootstrap(&status), Some(expected));
        assert_eq!(status.groups[0].members[0].node_address, None, "not needed");
    }
}

#[test]
fn nobody_waits_for_a_load_balancer_whose_host_is_given() {
    let cluster = with(json!({"name": "outside", "type": "LoadBalancer", "host": "mq.example"}));
    let (mut status, mut world) = (settled(), on_nodes());
    for _ in 0..2 {
        pass_over(&cluster, &mut status, &mut world);
    }
    assert_eq!(bootstrap(&status), Some("mq.example:10921"));
    assert_eq!(condition(&status, "Ready").0, "True");
}

#[test]
fn a_cluster_that_hibernates_waits_for_nothing_outside_and_leads_nobody_on() {
    let mut cluster = with(json!({"name": "outside", "type": "LoadBalancer"}));
    cluster.spec.hibernate = true;
    let (mut status, mut world) = (settled(), on_nodes());
    let slices = ["leader-ipv4", "outside-ipv4-leader"];
    let slices = slices.map(|name| (format!("orders-broker-a-{name}"), "7".to_owned()));
    let group = world.groups.get_mut("broker-a").unwrap();
    group.pods.clear();
    group.set.as_mut().unwrap().replicas = 0;
    group.slices = slices.to_vec();
    group.view = Arc::default();
    let planned = pass_over(&cluster, &mut status, &mut world);
    let expected = Step::Withdraw {
        group: cluster.groups[0].clone(),
        slices: slices.to_vec(),
    };
    assert_eq!(planned.step, Some(expected));
    assert_eq!(condition(&status, "Ready").1, "Hibernated");
    assert_eq!(condition(&status, "Progressing").0, "False");
}

#[test]
fn a_listener_that_is_taken_out_leaves_nothing() {
    let (mut status, mut world) = (settled(), on_nodes());
    for _ in 0..2 {
        pass_over(&node_port(), &mut status, &mut world);
    }
    let without = cluster();
    let planned = pass_over(&without, &mut status, &mut world);
    let expected = Step::DeleteService {
        group: without.groups[0].clone(),
        name: "orders-broker-a-outside".to_owned(),
        uid: "u7".to_owned(),
    };
    assert_eq!(planned.step, Some(expected));
    assert_eq!((told(&world, 0), status.listeners.len()), (None, 0));
    assert_eq!(status.groups[0].members[0].node_address, None);

    let owners = &mut world.children.get_mut(&service()).unwrap()["metadata"]["ownerReferences"];
    owners[0]["uid"] = json!("another");
    let planned = pass_over(&without, &mut status, &mut world);
    assert_eq!((kinds(&planned), planned.step), (vec![], None));
}

#[test]
fn a_grpc_listener_is_one_service_whose_endpoint_is_reported() {
    let listeners = json!([
        {"name": "cloud", "type": "LoadBalancer", "port": 443},
        {"name": "named", "type": "NodePort", "host": "mq.example"},
    ]);
    let of = |listeners| {
        let spec = json!({"storage": {"size": "10Gi"}, "grpcListeners": listeners});
        validate(&resource(spec), &defaults()).unwrap()
    };
    let (cluster, mut status, mut world) = (of(listeners), settled(), on_nodes());
    pass_over(&cluster, &mut status, &mut world);
    pass_over(&cluster, &mut status, &mut world);
    assert!(
        status
            .conditions
            .iter()
            .any(|one| one.reason == "ListenerPending")
    );
    let key = ("Service".to_owned(), "orders-grpc-cloud".to_owned());
    world.children.get_mut(&key).unwrap()["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "2001:db8::7"}]}});
    pass_over(&cluster, &mut status, &mut world);
    let endpoints = status.grpc_listeners.iter().flat_map(|one| &one.endpoint);
    assert_eq!(
        endpoints.collect::<Vec<_>>(),
        ["[2001:db8::7]:443", "mq.example:28081"]
    );
    let names = crate::build::security::server_names(&cluster);
    let inside = status.grpc_endpoint.as_ref().unwrap().strip_suffix(":8081");
    assert!(names.contains("mq.example") && names.contains(inside.unwrap()));
    let step = pass_over(&of(json!([])), &mut status, &mut world).step;
    assert!(matches!(step, Some(Step::DeleteService { name, .. }) if name == key.1));
}

#[test]
fn a_listener_keeps_the_port_that_grpc_would_take() {
    for port in [8081, 8082] {
        let mut cluster = with(json!({"name": "outside", "type": "NodePort", "port": port}));
        assert_eq!(crate::build::grpc::port(&cluster), None);
        cluster
            .spec
            .config
            .insert("grpcServerPort".to_owned(), "9000".to_owned());
        assert_eq!(crate::build::grpc::port(&cluster), Some(9000));
    }
}

#[test]
fn a_sidecar_keeps_the_port_that_grpc_would_take() {
    let sidecar = json!({"name": "proxy", "image": "proxy", "ports": [{"containerPort": 8081}]});
    let spec =
        json!({"storage": {"size": "10Gi"}, "podTemplate": {"spec": {"containers": [sidecar]}}});
    let cluster = validate(&resource(spec), &defaults()).unwrap();
    let (mut status, mut world) = (settled(), on_nodes());
    pass_over(&cluster, &mut status, &mut world);
    assert_eq!(status.grpc_endpoint, None);
    let mut children = world.children.values();
    assert!(children.any(|child| child["data"].to_string().contains("grpcServerPort=0")));
}

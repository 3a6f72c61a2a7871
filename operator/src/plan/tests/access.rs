//! The access port: which brokers get it, and the ports of the shared listener.

use super::*;
use crate::brokers::Diagnosis;
use crate::build;

const PORT: &str = "remotingListenPort=10980";

fn validated(mut spec: Value) -> Result<ValidCluster, Invalid> {
    spec["storage"] = json!({"size": "10Gi"});
    validate(&resource(spec), &defaults())
}

fn key(kind: &str, name: &str) -> (String, String) {
    (kind.to_owned(), name.to_owned())
}

/// A settled group, and an API server that accepts every object.
struct Scene {
    status: RaftClusterStatus,
    world: World,
    diagnostics: Diagnostics,
}

impl Scene {
    fn new(spec: &Value, knows_access_port: bool) -> Self {
        let mut scene = Self {
            status: settled(),
            world: world(&leader_and_followers()),
            diagnostics: Diagnostics::default(),
        };
        scene.pass(spec);
        (0..3).for_each(|ordinal| scene.restart(ordinal, knows_access_port));
        scene
    }

    /// Replaces a pod by one from the newest template.
    fn restart(&mut self, ordinal: u64, knows_access_port: bool) {
        let set = &self.world.children[&key("StatefulSet", "orders-broker-a")];
        let annotations = set["spec"]["template"]["metadata"]["annotations"].clone();
        let origin = Origin::of(Some(&serde_json::from_value(annotations).unwrap()));
        let pods = &mut self.world.groups.get_mut("broker-a").unwrap().pods;
        pods.get_mut(&pod(ordinal)).unwrap().origin = origin;
        let report = Diagnosis {
            knows_access_port,
            ..Diagnosis::default()
        };
        self.diagnostics.brokers.insert(pod(ordinal), report);
    }

    fn pass(&mut self, spec: &Value) -> Plan {
        let cluster = validated(spec.clone()).unwrap();
        let input = diagnostics::input(&cluster, &self.status, &self.world);
        let planned = plan_diagnosed(input, &self.diagnostics).unwrap();
        self.status.clone_from(&planned.status);
        for object in &planned.apply {
            let mut body = object.body.clone();
            body["metadata"]["uid"] = json!("u7");
            let key = key(&object.resource.kind, &object.name);
            self.world.children.insert(key, body);
        }
        planned
    }

    /// Returns the lines about the port in all files after a pass.
    fn keys(&mut self, spec: &Value) -> Vec<&str> {
        self.pass(spec);
        let maps = self.world.children.values();
        let files = maps.filter_map(|map| map["data"].as_object()).flatten();
        let lines = files.flat_map(|(_, text)| text.as_str().unwrap().lines());
        lines.filter(|line| line.starts_with("remoting")).collect()
    }
}

#[test]
fn brokers_that_know_the_port_get_it_without_a_restart_and_keep_it_while_they_are_down() {
    let spec = json!({});
    let mut scene = Scene::new(&spec, true);
    assert_eq!(
        kinds(&scene.pass(&spec)),
        ["ConfigMap/orders-broker-a-nodes"]
    );
    scene.diagnostics.brokers.clear();
    assert_eq!(scene.keys(&spec), [PORT]);
    let given = |port: &str| json!({"config": {"remotingListenPort": port}});
    assert_eq!(scene.keys(&given("8080")), ["remotingListenPort=8080"]);
    assert!(scene.keys(&given("0")).is_empty());
}

#[test]
fn earlier_brokers_get_no_key_that_would_keep_them_from_starting() {
    for (spec, is_pending) in [
        (json!({}), false),
        (json!({"config": {"remotingListenPort": "0"}}), false),
        (json!({"config": {"remotingAccessAddr": "mq"}}), true),
        (json!({"sharedListener": {"host": "mq"}}), true),
    ] {
        let mut scene = Scene::new(&spec, false);
        assert!(scene.keys(&spec).is_empty(), "{spec}");
        let (.., message) = condition(&scene.status, "Progressing");
        assert_eq!(message.contains("0.5.0 or later"), is_pending, "{message}");
    }
}

#[test]
fn another_image_gets_the_default_port_only_after_its_roll() {
    let mut scene = Scene::new(&json!({}), true);
    assert_eq!(scene.keys(&json!({})), [PORT]);
    for (image, knows) in [("older", false), ("newer", true)] {
        let spec = json!({"image": {"name": image}});
        for ordinal in 0..3 {
            assert!(scene.keys(&spec).is_empty(), "{image} {ordinal}");
            scene.restart(ordinal, knows);
        }
        assert_eq!(scene.keys(&spec) == [PORT], knows);
    }
}

#[test]
fn a_shared_listener_stays_open_while_the_image_changes() {
    let mut spec = json!({"sharedListener": {"host": "2001:db8::1"}});
    let mut scene = Scene::new(&spec, true);
    let keys = [PORT, "remotingAccessAddr=[2001:db8::1]:8080"];
    assert_eq!(scene.keys(&spec), keys);
    spec["image"] = json!({"name": "other"});
    assert_eq!(scene.keys(&spec), keys);
    // Removing the listener is the way out if that image is too old.
    assert!(scene.keys(&json!({"image": {"name": "other"}})).is_empty());
}

#[test]
fn a_load_balancer_is_waited_for_and_goes_with_its_listener() {
    let spec = json!({"sharedListener": {}});
    let mut scene = Scene::new(&spec, true);
    scene.pass(&spec);
    assert_eq!(scene.keys(&spec), [PORT]);
    let (_, reason, message) = condition(&scene.status, "Ready");
    assert_eq!(reason, "ListenerPending");
    assert!(message.contains("orders-shared"), "{message}");
    let service = key("Service", "orders-shared");
    scene.world.children.get_mut(&service).unwrap()["status"] =
        json!({"loadBalancer": {"ingress": [{"hostname": "lb"}]}});
    assert_eq!(scene.keys(&spec), [PORT, "remotingAccessAddr=lb:8080"]);
    assert_eq!(json!(scene.status.shared_listener)["address"], "lb:8080");
    assert_eq!(condition(&scene.status, "Ready").0, "True");
    let step = scene.pass(&json!({})).step;
    assert!(matches!(step, Some(Step::DeleteService { name, .. }) if name == service.1));
    assert_eq!(scene.status.shared_listener, None);
    assert_eq!(scene.keys(&json!({})), [PORT]);
}

/// The shared listener alone, from one pass to the next.
#[derive(Default)]
struct Listener {
    status: RaftClusterStatus,
    world: World,
    /// The API server refuses a Service with this port.
    taken: Option<i32>,
}

impl Listener {
    /// Returns the ports in the status after two passes. Each letter is a group, and the last `removed` ones are no longer in
    /// the specification.
    fn ports(&mut self, names: &str, removed: usize, port: u16) -> Value {
        let groups = Vec::from_iter(names.chars().map(|name| json!({"name": name})));
        let spec = json!({"groups": groups, "sharedListener": {"port": port, "host": "mq"}});
        let mut cluster = validated(spec).unwrap();
        cluster.former = cluster.groups.split_off(names.len() - removed);
        for _ in 0..2 {
            let input = diagnostics::input(&cluster, &self.status, &self.world);
            let service = crate::plan::access::service(input).unwrap();
            self.status.shared_listener = crate::plan::access::status(input);
            let mut ports = service
                .spec
                .iter()
                .flat_map(|spec| spec.ports.iter().flatten());
            if ports.all(|one| Some(one.port) != self.taken) {
                self.world
                    .children
                    .insert(key("Service", "orders-shared"), json!(service));
            }
        }
        json!(self.status.shared_listener)["ports"].clone()
    }
}

#[test]
fn a_group_keeps_its_port_until_nothing_is_left_of_it() {
    let mut listener = Listener::default();
    let mut ports = |names, removed, port| listener.ports(names, removed, port);
    assert_eq!(ports("mbc", 0, 1), json!({"m": 1, "b": 2, "c": 3}));
    assert_eq!(ports("mcb", 0, 1), json!({"m": 1, "b": 2, "c": 3}));
    assert_eq!(ports("mdcb", 1, 1), json!({"m": 1, "b": 2, "c": 3, "d": 4}));
    assert_eq!(ports("mdce", 0, 1), json!({"m": 1, "e": 2, "c": 3, "d": 4}));
    assert_eq!(ports("md", 0, 11), json!({"m": 11, "d": 14}));
    listener.world.children.clear();
    assert_eq!(listener.ports("md", 0, 11), json!({"m": 11, "d": 14}));
}

#[test]
fn a_port_that_the_service_does_not_get_is_named_nowhere() {
    let mut listener = Listener {
        taken: Some(2),
        ..Listener::default()
    };
    assert_eq!(listener.ports("m", 0, 2), Value::Null);
    assert_eq!(json!(listener.status.shared_listener), json!({}));
    for (names, port) in [("m", 1), ("mb", 1), ("m", 2)] {
        assert_eq!(
            listener.ports(names, 0, port),
            json!({"m": 1}),
            "{names} {port}"
        );
        assert_eq!(json!(listener.status.shared_listener)["address"], "mq:1");
    }
    listener.taken = None;
    assert_eq!(listener.ports("mb", 0, 1), json!({"m": 1, "b": 2}));
}

#[test]
fn no_port_goes_straight_from_one_group_to_another() {
    let mut listener = Listener::default();
    let mut ports = |names, port| listener.ports(names, 0, port);
    for port in [5, 6, 4] {
        assert_eq!(ports("mb", port), json!({"m": 5, "b": 6}), "{port}");
    }
    assert_eq!(ports("mbc", 6), json!({"m": 5, "b": 6, "c": 7}));
    assert_eq!(ports("mbc", 20), json!({"m": 20, "b": 21, "c": 22}));
    assert_eq!(ports("mbc", 6), json!({"m": 6, "b": 7, "c": 8}));
}

#[test]
fn the_default_port_gives_way_and_a_shared_listener_then_needs_another() {
    let sidecar = json!({"name": "own", "image": "own", "ports": [{"containerPort": 10_980}]});
    for mut spec in [
        json!({"podTemplate": {"spec": {"containers": [sidecar]}}}),
        json!({"listeners": [{"name": "out", "type": "NodePort", "port": 10_981}]}),
        json!({"config": {"metricsPromExporterPort": "10980"}}),
        json!({"config": {"remotingListenPort": "0"}}),
    ] {
        assert_eq!(build::access::port(&validated(spec.clone()).unwrap()), None);
        spec["sharedListener"] = json!({});
        let refused = validated(spec.clone()).unwrap_err();
        assert_eq!(refused.field, "spec.config.remotingListenPort");
        spec["config"]["remotingListenPort"] = json!("8080");
        assert_eq!(build::access::port(&validated(spec).unwrap()), Some(8080));
    }
    for wrong in ["5557", "8081", "65536", "on"] {
        let spec = json!({"config": {"remotingListenPort": wrong}});
        assert!(validated(spec).is_err(), "{wrong}");
    }
}

#[test]
fn policies_and_certificates_follow_the_shared_listener() {
    for listener in [Value::Null, json!({"host": "mq.example"})] {
        let cluster = validated(json!({"networkPolicy": {}, "sharedListener": listener})).unwrap();
        let policy = json!(build::network_policy(&cluster, &cluster.groups[0]));
        assert_eq!(policy.to_string().contains("10980"), !listener.is_null());
        let names = build::security::server_names(&cluster);
        assert_eq!(names.contains("mq.example"), !listener.is_null());
    }
}

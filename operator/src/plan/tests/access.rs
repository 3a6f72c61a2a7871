//! The access port: its keys, and the ports of the shared listener.

use super::*;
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
}

impl Scene {
    fn new(spec: &Value) -> Self {
        let mut scene = Self {
            status: settled(),
            world: world(&leader_and_followers()),
        };
        scene.pass(spec);
        scene
    }

    fn pass(&mut self, spec: &Value) -> Plan {
        let cluster = validated(spec.clone()).unwrap();
        let input = diagnostics::input(&cluster, &self.status, &self.world);
        let planned = plan(input).unwrap();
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
fn brokers_get_the_port_unless_it_is_turned_off() {
    let spec = json!({});
    let mut scene = Scene::new(&spec);
    assert_eq!(scene.keys(&spec), [PORT]);
    let given = |port: &str| json!({"config": {"remotingListenPort": port}});
    assert_eq!(scene.keys(&given("8080")), ["remotingListenPort=8080"]);
    assert!(scene.keys(&given("0")).is_empty());
}

#[test]
fn a_shared_listener_stays_open_while_the_image_changes() {
    let mut spec = json!({"sharedListener": {"host": "2001:db8::1"}});
    let mut scene = Scene::new(&spec);
    let keys = [PORT, "remotingAccessAddr=[2001:db8::1]:8080"];
    assert_eq!(scene.keys(&spec), keys);
    spec["image"] = json!({"name": "other"});
    assert_eq!(scene.keys(&spec), keys);
}

#[test]
fn a_load_balancer_is_waited_for_and_goes_with_its_listener() {
    let spec = json!({"sharedListener": {}});
    let mut scene = Scene::new(&spec);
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

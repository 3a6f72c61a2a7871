//! Invalid specifications are rejected with the field and a reason; valid ones are completed.

use serde_json::{Value, json};

use super::*;

/// A resource as an API server would return it.
pub(crate) fn resource(spec: Value) -> RaftCluster {
    serde_json::from_value(json!({
        "apiVersion": "raftmq.io/v1alpha1",
        "kind": "RaftCluster",
        "metadata": {"name": "orders", "namespace": "mq", "uid": "uid-1", "generation": 3},
        "spec": spec
    }))
    .unwrap()
}

pub(crate) fn defaults() -> Defaults {
    Defaults {
        image: "registry.example/raftmq:0.1.0".to_owned(),
        assigned_users: false,
        operator_namespace: "raftmq-system".to_owned(),
    }
}

fn with_broker(container: Value) -> RaftCluster {
    let mut container = container;
    container["name"] = json!("broker");
    resource(json!({
        "storage": {"size": "10Gi"},
        "podTemplate": {"spec": {"containers": [container]}}
    }))
}

fn problem(cluster: &RaftCluster) -> String {
    validate(cluster, &defaults()).unwrap_err().to_string()
}

#[test]
fn a_size_is_enough() {
    let valid = validate(&resource(json!({"storage": {"size": "10Gi"}})), &defaults()).unwrap();
    assert_eq!(valid.image, "registry.example/raftmq:0.1.0");
    assert_eq!(valid.groups[0].base(), "orders-broker-a");
    let pods: Vec<String> = (0..valid.spec.replicas)
        .map(|ordinal| valid.groups[0].pod(ordinal))
        .collect();
    assert_eq!(
        pods,
        [
            "orders-broker-a-0",
            "orders-broker-a-1",
            "orders-broker-a-2"
        ]
    );
    assert_eq!(valid.owner.controller, Some(true));
}

#[test]
fn a_template_that_is_no_pod_is_refused_with_the_reason() {
    let cluster = resource(json!({
        "storage": {"size": "10Gi"},
        "podTemplate": {"spec": {"hostNetwork": "yes"}}
    }));
    let problem = problem(&cluster);
    assert!(
        problem.starts_with("spec.podTemplate.spec: is not a pod: "),
        "{problem}"
    );
}

#[test]
fn a_field_that_no_pod_has_is_named() {
    for (spec, path) in [
        (json!({"toleration": []}), ".toleration"),
        (
            json!({"tolerations": [{"key": "a"}, {"operater": "Exists"}]}),
            ".tolerations[1].operater",
        ),
        (
            json!({"securityContext": {"fsGroups": 5}}),
            ".securityContext.fsGroups",
        ),
    ] {
        let cluster = resource(json!({"storage": {"size": "10Gi"}, "podTemplate": {"spec": spec}}));
        let problem = problem(&cluster);
        let expected = format!("spec.podTemplate.spec{path}: is not a field of a pod");
        assert!(problem.starts_with(&expected), "{problem}");
    }
    let known = json!({
        "tolerations": [{"key": "a", "operator": "Exists", "tolerationSeconds": null}],
        "volumes": [{"name": "x", "emptyDir": {}}],
        "nodeSelector": {"any": "label"},
        "containers": [{"name": "s", "image": "i", "ports": [{"containerPort": 80}],
            "resources": {"limits": {"cpu": 1, "memory": "1Gi"}},
            "livenessProbe": {"httpGet": {"port": "http"}}}]
    });
    let cluster = resource(json!({"storage": {"size": "10Gi"}, "podTemplate": {"spec": known}}));
    assert!(validate(&cluster, &defaults()).is_ok());
}

#[test]
fn a_field_that_is_needed_or_misspelt_cannot_be_removed() {
    let delete = json!({"$patch": "delete"});
    for (container, expected) in [
        (
            json!({"env": delete}),
            "containers[broker].env: cannot be deleted",
        ),
        (
            json!({"readinessProbe": delete}),
            "readinessProbe: cannot be deleted",
        ),
        (
            json!({"livenesProbe": null}),
            "containers[0].livenesProbe: is not a field",
        ),
        (
            json!({"resources": {"request": null}}),
            "resources.request: is not a field",
        ),
    ] {
        let problem = problem(&with_broker(container));
        assert!(problem.contains(expected), "{problem}");
    }
    let spec = json!({"storage": {"size": "1Gi"}, "podTemplate": {"spec": {"volumes": delete}}});
    assert!(problem(&resource(spec)).starts_with("spec.podTemplate.spec.volumes: cannot"));
    let requests = json!({"resources": {"requests": {"example.com/a": null}}});
    assert!(validate(&with_broker(requests), &defaults()).is_ok());
}

#[test]
fn what_makes_a_container_the_broker_cannot_be_changed() {
    for (container, word) in [
        (json!({"command": ["sh"]}), "command"),
        (json!({"args": ["-p"]}), "args"),
        (json!({"image": "other"}), "spec.image.name"),
        (
            json!({"volumeMounts": [{"name": "x", "mountPath": "/var/lib/raftmq"}]}),
            "mount",
        ),
        (
            json!({"env": [{"name": "POD_IP", "value": "1.2.3.4"}]}),
            "POD_IP",
        ),
    ] {
        let problem = problem(&with_broker(container));
        assert!(problem.contains(word), "{word}: {problem}");
    }
}

#[test]
fn nor_what_keeps_its_port_open() {
    let with = |container: Value| {
        resource(json!({
            "storage": {"size": "10Gi"},
            "podTemplate": {"spec": {"initContainers": [container]}}
        }))
    };
    let resources = json!({"limits": {"memory": "32Mi"}});
    let cluster = with(json!({"name": "port-keeper", "resources": resources}));
    assert!(validate(&cluster, &defaults()).unwrap().spec.port_keeper);
    let problem = problem(&with(json!({"name": "port-keeper", "args": ["x"]})));
    let field = "spec.podTemplate.spec.initContainers[port-keeper]: must not";
    assert!(problem.starts_with(field), "{problem}");
}

#[test]
fn pods_have_a_port_keeper_whatever_their_image_unless_it_is_turned_off() {
    let has_one = |more: Value| {
        let mut spec = json!({"storage": {"size": "10Gi"}});
        let fields = more.as_object().unwrap().clone();
        spec.as_object_mut().unwrap().extend(fields);
        validate(&resource(spec), &defaults())
            .unwrap()
            .spec
            .port_keeper
    };
    let image = json!({"name": "registry.example/raftmq:pinned"});
    assert!(has_one(json!({})));
    assert!(!has_one(json!({"portKeeper": false})));
    assert!(has_one(json!({"image": image})));
}

#[test]
fn volumes_of_the_operator_cannot_be_replaced() {
    let cluster = resource(json!({
        "storage": {"size": "10Gi"},
        "podTemplate": {"spec": {"volumes": [{"name": "data", "emptyDir": {}}]}}
    }));
    assert!(problem(&cluster).contains("'data'"));
}

#[test]
fn other_settings_of_the_broker_and_sidecars_are_taken() {
    let cluster = resource(json!({
        "storage": {"size": "10Gi"},
        "podTemplate": {
            "metadata": {"labels": {"team": "payments"}},
            "spec": {
                "nodeSelector": {"disk": "nvme"},
                "containers": [
                    {"name": "broker", "resources": {"limits": {"memory": "4Gi"}}},
                    {"name": "sidecar", "image": "busybox", "command": ["sleep", "1d"]}
                ]
            }
        }
    }));
    let valid = validate(&cluster, &defaults()).unwrap();
    let spec = valid.pod_override.spec.unwrap();
    assert_eq!(spec.containers.len(), 2);
}

#[test]
fn an_even_number_is_refused_although_the_server_should_have() {
    let spec = |mode: &str| json!({"storage": {"size": "10Gi"}, "replicas": 4, "mode": mode});
    assert!(problem(&resource(spec("Raft"))).starts_with("spec.replicas"));
    validate(&resource(spec("MasterSlave")), &defaults()).unwrap();
}

#[test]
fn nothing_may_contradict_tls_and_auth() {
    let volume = json!({"spec": {"volumes": [{"name": "raftmq-auth"}]}});
    for (mut spec, words) in [
        (
            json!({"tls": {}, "config": {"useTLS": "false"}}),
            "useTLS: is decided by spec.tls",
        ),
        (
            json!({"auth": {}, "config": {"authAuditOnly": "true"}}),
            "is decided by spec.auth",
        ),
        (json!({"config": {"aclEnable": "true"}}), "use spec.auth"),
        (
            json!({"tls": {"extraNames": ["a b"]}}),
            "neither a DNS name",
        ),
        (
            json!({"tls": {"secretName": "orders-ca"}}),
            "a Secret of the operator",
        ),
        (
            json!({"auth": {}, "podTemplate": volume}),
            "belong to the operator",
        ),
    ] {
        spec["storage"] = json!({"size": "1Gi"});
        let problem = problem(&resource(spec));
        assert!(problem.contains(words), "{problem}");
    }
    let open =
        json!({"storage": {"size": "1Gi"}, "config": {"aclEnable": "false", "useTLS": "false"}});
    assert!(validate(&resource(open), &defaults()).is_ok());
}

#[test]
fn a_backup_or_a_restore_that_cannot_work_is_refused_with_its_field() {
    let (backup, time) = (json!({"url": "s3://b/p"}), "2026-12-01T03:00:00Z");
    let volume = json!({"spec": {"volumes": [{"name": "raftmq-archive"}]}});
    for (mut spec, expected) in [
        (
            json!({"restoreFrom": {}}),
            "spec.restoreFrom.url: is needed",
        ),
        (
            json!({"backup": backup, "restoreFrom": {"time": "noon"}}),
            "spec.restoreFrom.time: must be a time",
        ),
        (
            json!({"backup": backup, "restoreFrom": {"time": time, "backupName": "b"}}),
            "spec.restoreFrom.time: must not be set together",
        ),
        (
            json!({"backup": backup, "restoreFrom": {"timelines": {"typo": "t"}}}),
            "spec.restoreFrom.timelines: typo is not",
        ),
        (
            json!({"backup": backup, "config": {"archiveUrl": "s3://other"}}),
            "spec.config.archiveUrl: is decided by spec.backup",
        ),
        (
            json!({"backup": {"url": "file:///var/lib/raftmq/archive"}}),
            "spec.backup.url: /var/lib/raftmq/archive must be on a volume that all brokers share",
        ),
        (
            json!({"backup": backup, "podTemplate": volume}),
            "spec.podTemplate.spec: the volume 'raftmq-archive'",
        ),
    ] {
        spec["storage"] = json!({"size": "10Gi"});
        let problem = problem(&resource(spec));
        assert!(problem.starts_with(expected), "{problem}");
    }
    let mut shared = with_broker(json!({"volumeMounts": [{"name": "nfs", "mountPath": "/nfs"}]}));
    shared.spec.backup = serde_json::from_value(json!({"url": "file:///nfs/mq"})).unwrap();
    assert!(validate(&shared, &defaults()).is_ok());
}

#[test]
fn broker_names_differ_and_existing_name_servers_can_be_used() {
    let existing = |listener| json!({"addresses": ["old:9876"], "listener": listener});
    for (mut spec, words) in [
        (
            json!({"groups": [{"name": "a"}, {"name": "b", "brokerName": "a"}]}),
            "two groups have the broker name a",
        ),
        (
            json!({"existingNameServers": {"addresses": ["old:70000"]}}),
            "old:70000 must be HOST:PORT",
        ),
        (
            json!({"existingNameServers": existing(Some("out"))}),
            "out is not one of spec.listeners",
        ),
        (
            json!({"existingNameServers": existing(None), "config": {"extraNamesrvAddr": "x:1"}}),
            "is decided by spec.existingNameServers",
        ),
    ] {
        spec["storage"] = json!({"size": "10Gi"});
        let problem = problem(&resource(spec));
        assert!(problem.contains(words), "{problem}");
    }
}

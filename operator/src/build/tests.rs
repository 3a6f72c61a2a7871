//! Snapshots of every built object as YAML, and the properties that must not be lost.

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;

use super::*;
use crate::observe::Origin;
use crate::validate::tests::{defaults, resource};
use crate::validate::{ValidCluster, validate};

fn cluster(spec: Value) -> ValidCluster {
    validate(&resource(spec), &defaults()).unwrap()
}

fn two_groups() -> ValidCluster {
    cluster(json!({
        "storage": {"size": "100Gi", "storageClassName": "fast"},
        "groups": [{"name": "broker-a"}, {"name": "broker-b"}],
        "config": {"fileReservedTime": "48", "autoCreateTopicEnable": "false"},
        "portKeeper": true,
        "image": {"name": "registry.example/raftmq:0.2.0", "pullPolicy": "Never", "pullSecrets": ["s"]}
    }))
}

fn input(cluster: &ValidCluster, at: usize) -> GroupInput {
    let id = cluster.groups[at].clone();
    GroupInput {
        template: None,
        members: (0..cluster.spec.replicas)
            .map(|ordinal| id.pod(ordinal))
            .zip(1..)
            .collect(),
        leader_ip: "10.96.0.7".parse().unwrap(),
        pods: cluster.spec.replicas,
        claim_size: None,
        claim_settings: None,
        external: BTreeMap::new(),
        survivor: None,
        restorer: None,
        id,
    }
}

fn yaml<T: Serialize>(value: &T) -> String {
    serde_yaml::to_string(value).unwrap()
}

#[test]
fn config_map_of_the_first_group() {
    let cluster = two_groups();
    let group = input(&cluster, 0);
    let maps = [
        yaml(&config_map(&cluster, &group)),
        yaml(&nodes_map(&cluster, &group)),
    ];
    insta::assert_snapshot!(maps.join("---\n"));
}

#[test]
fn only_the_first_group_serves_names_and_all_register_there() {
    let cluster = two_groups();
    let file = |at| {
        let map = config_map(&cluster, &input(&cluster, at));
        map.data.unwrap()["broker.conf"].clone()
    };
    assert!(file(0).contains("embeddedNamesrvPort=9876"));
    assert!(!file(1).contains("embeddedNamesrvPort"));
    let servers = |text: String| {
        text.lines()
            .find(|line| line.starts_with("namesrvAddr="))
            .unwrap()
            .to_owned()
    };
    assert_eq!(servers(file(0)), servers(file(1)));
    assert_eq!(
        servers(file(0)).matches(":9876").count(),
        9,
        "the group may grow"
    );
}

#[test]
fn stateful_set_with_its_pod() {
    let cluster = two_groups();
    let group = input(&cluster, 0);
    insta::assert_snapshot!(yaml(&stateful_set(
        &cluster,
        &group,
        &config_map(&cluster, &group)
    )));
}

#[test]
fn services() {
    let cluster = two_groups();
    let group = &cluster.groups[0];
    let all = [
        yaml(&peers_service(&cluster, group)),
        yaml(&leader_service(&cluster, group, None)),
        yaml(&namesrv_service(&cluster, group, false)),
    ];
    insta::assert_snapshot!(all.join("---\n"));
}

#[test]
fn an_external_service_leads_to_the_leader_and_each_broker_by_one_port_of_theirs() {
    let cluster = cluster(json!({
        "storage": {"size": "1Gi"},
        "listeners": [{"name": "outside", "type": "LoadBalancer", "port": 9000,
                       "annotations": {"example.org/internal": "true"},
                       "loadBalancerSourceRanges": ["192.0.2.0/24"]}]
    }));
    let listener = &cluster.spec.listeners[0];
    let service = external_service(&cluster, &cluster.groups[0], listener, 3);
    let annotations = service.metadata.annotations.unwrap();
    assert_eq!(annotations["example.org/internal"], "true");
    assert_eq!(
        service.metadata.name.as_deref(),
        Some("orders-broker-a-outside")
    );
    let spec = service.spec.unwrap();
    assert_eq!(
        (spec.type_.as_deref(), &spec.selector),
        (Some("LoadBalancer"), &None)
    );
    assert_eq!(spec.load_balancer_source_ranges.unwrap(), ["192.0.2.0/24"]);
    let ports = spec.ports.unwrap().into_iter().map(|port| {
        assert_eq!(port.target_port, Some(IntOrString::Int(9000)));
        (port.name.unwrap(), port.port)
    });
    let expected = [
        ("leader", 9000),
        ("member-0", 9001),
        ("member-1", 9002),
        ("member-2", 9003),
    ];
    let expected = expected.map(|(name, port)| (name.to_owned(), port));
    assert_eq!(ports.collect::<Vec<_>>(), expected);
}

#[test]
fn external_listeners_stand_in_the_file_that_may_change() {
    let cluster = two_groups();
    let mut group = input(&cluster, 0);
    let without = nodes_map(&cluster, &group);
    let pod = "orders-broker-a-1";
    group.external = BTreeMap::from([(pod.to_owned(), "outside:10921=a:1,b:2".to_owned())]);
    let with = nodes_map(&cluster, &group);
    let file = |map: &ConfigMap, pod: &str| map.data.as_ref().unwrap()[pod].clone();
    let name = format!("{pod}.conf");
    assert_eq!(
        file(&with, &name),
        file(&without, &name) + "externalListeners=outside:10921=a:1,b:2\n"
    );
    let other = "orders-broker-a-0.conf";
    assert_eq!(file(&with, other), file(&without, other));
    assert_eq!(
        config_map(&cluster, &group),
        config_map(&cluster, &input(&cluster, 0))
    );
}

#[test]
fn in_master_slave_mode_every_broker_is_a_slave_by_its_files() {
    let spec = json!({"storage": {"size": "1Gi"}, "mode": "MasterSlave", "replicas": 2});
    let cluster = cluster(spec);
    let group = input(&cluster, 0);
    let text = &config_map(&cluster, &group).data.unwrap()["broker.conf"];
    assert!(
        text.contains("\nbrokerRole=SLAVE\nraftPort=40911\n") && !text.contains("dLeger"),
        "{text}"
    );
    let files = nodes_map(&cluster, &group).data.unwrap();
    assert_eq!(
        files["orders-broker-a-1.conf"],
        "brokerId=2\nbrokerIP2=orders-broker-a-1.orders-broker-a-peers.mq.svc\n"
    );
    assert!(disruption_budget(&cluster, &group.id).is_some());
}

#[test]
fn whether_a_master_waits_for_slaves_changes_while_it_runs() {
    let files = |replication: &str| {
        let cluster = cluster(json!({
            "storage": {"size": "1Gi"},
            "mode": "MasterSlave",
            "replication": replication,
            "config": {"inSyncReplicas": "3", "regionId": "east"}
        }));
        let group = input(&cluster, 0);
        let mut changing = nodes_map(&cluster, &group).data.unwrap();
        let live = changing.remove("live.conf").unwrap();
        (config_map(&cluster, &group), changing, live)
    };
    let (sync, of_pods, live) = files("Sync");
    assert!(
        live.ends_with("\ninSyncReplicas=3\nregionId=east\n"),
        "{live}"
    );
    let (same, same_of_pods, live) = files("Async");
    assert_eq!((sync, of_pods), (same, same_of_pods));
    // Every key appears once: brokers warn about duplicates.
    assert!(
        live.ends_with("instead.\nregionId=east\ninSyncReplicas=1\n"),
        "{live}"
    );
}

#[test]
fn only_the_survivor_is_told_to_go_on_alone() {
    let cluster = two_groups();
    let mut group = input(&cluster, 0);
    let mut expected = nodes_map(&cluster, &group).data.unwrap();
    group.survivor = Some(("orders-broker-a-2".to_owned(), "i3".to_owned()));
    let after = nodes_map(&cluster, &group).data.unwrap();
    let survivor = expected.get_mut("orders-broker-a-2.conf").unwrap();
    survivor.push_str("raftOnlySurvivor=i3\n");
    assert_eq!(after, expected);
}

#[test]
fn budget_and_account() {
    let cluster = two_groups();
    let group = &cluster.groups[0];
    let budget = disruption_budget(&cluster, group).unwrap();
    insta::assert_snapshot!([yaml(&budget), yaml(&service_account(&cluster))].join("---\n"));
}

#[test]
fn a_group_of_one_has_no_budget_that_would_block_every_drain() {
    let cluster = cluster(json!({"storage": {"size": "1Gi"}, "replicas": 1}));
    assert_eq!(disruption_budget(&cluster, &cluster.groups[0]), None);
}

#[test]
fn a_group_that_hibernates_has_no_pods_and_keeps_its_claims() {
    let set = |hibernate: bool| {
        let cluster = cluster(json!({
            "storage": {"size": "1Gi", "whenScaled": "Delete"},
            "hibernate": hibernate
        }));
        let group = input(&cluster, 0);
        let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
        serde_json::to_value(set).unwrap()["spec"].clone()
    };
    let (awake, mut asleep) = (set(false), set(true));
    let policy = "persistentVolumeClaimRetentionPolicy";
    assert_eq!(
        (&awake["replicas"], &asleep["replicas"]),
        (&json!(3), &json!(0))
    );
    assert_eq!(awake[policy]["whenScaled"], "Retain");
    assert_eq!(asleep[policy]["whenScaled"], "Retain");
    for field in ["replicas", policy] {
        asleep[field] = awake[field].clone();
    }
    assert_eq!(asleep, awake, "nothing else is another one when it wakes");
}

/// The rules of the policy of a group: ports, and who may reach them.
fn rules(cluster: &ValidCluster, at: usize) -> Vec<(Vec<i64>, Value)> {
    let policy = network_policy(cluster, &cluster.groups[at]).unwrap();
    let policy = serde_json::to_value(policy).unwrap();
    let labels = &policy["spec"]["podSelector"]["matchLabels"];
    assert_eq!(labels["raftmq.io/group"], cluster.groups[at].group.as_str());
    let rules = policy["spec"]["ingress"].as_array().unwrap().iter();
    let rules = rules.map(|rule| {
        let ports = rule["ports"].as_array().unwrap().iter();
        let ports = ports.map(|port| port["port"].as_i64().unwrap());
        (ports.collect(), rule["from"].clone())
    });
    rules.collect()
}

#[test]
fn without_a_wish_there_is_no_network_policy() {
    let cluster = two_groups();
    assert_eq!(network_policy(&cluster, &cluster.groups[0]), None);
}

#[test]
fn an_empty_network_policy_closes_what_no_client_needs() {
    let groups = json!([{"name": "broker-a"}, {"name": "broker-b"}]);
    let spec = json!({"storage": {"size": "1Gi"}, "groups": groups, "networkPolicy": {}});
    let cluster = cluster(spec);
    let members = |group: &str| {
        json!([{"podSelector": {"matchLabels": {
            "app.kubernetes.io/name": "raftmq",
            "raftmq.io/cluster": "orders",
            "raftmq.io/group": group
        }}}])
    };
    let namespace = json!({"kubernetes.io/metadata.name": "raftmq-system"});
    let operators = json!([{"namespaceSelector": {"matchLabels": namespace}}]);
    let expected = |group: &str, clients: Vec<i64>| {
        vec![
            (vec![40911, 5557], members(group)),
            (vec![5557], operators.clone()),
            (clients, Value::Null),
        ]
    };
    let of_first = expected("broker-a", vec![10911, 10910, 10909, 9876, 8081]);
    assert_eq!(rules(&cluster, 0), of_first, "the first group serves names");
    let of_second = expected("broker-b", vec![10911, 10910, 10909, 8081]);
    assert_eq!(rules(&cluster, 1), of_second);
}

#[test]
fn clients_may_reach_the_ports_of_external_listeners() {
    let listener = json!({"name": "outside", "type": "NodePort"});
    let groups = json!([{"name": "broker-a"}, {"name": "broker-b"}]);
    let cluster = cluster(json!({
        "storage": {"size": "1Gi"},
        "groups": groups,
        "listeners": [listener],
        "networkPolicy": {}
    }));
    let ports = |at: usize| rules(&cluster, at).pop().unwrap().0;
    assert_eq!(ports(0), [10911, 10910, 10909, 9876, 8081, 10921, 10920]);
    assert_eq!(ports(1), [10911, 10910, 10909, 8081, 10921, 10920]);
}

#[test]
fn who_is_named_may_reach_the_brokers_and_these_each_other() {
    let shops = json!({"namespaceSelector": {"matchLabels": {"team": "shop"}}});
    let prometheus = json!({"ipBlock": {"cidr": "10.1.0.0/16"}});
    let cluster = cluster(json!({
        "storage": {"size": "1Gi"},
        "networkPolicy": {"clients": [shops], "http": [prometheus]}
    }));
    let rules = rules(&cluster, 0);
    assert_eq!(rules[1].1[1], prometheus);
    let clients = rules[2].1.as_array().unwrap();
    assert_eq!((clients.len(), &clients[0]), (2, &shops));
    let brokers = &clients[1]["podSelector"]["matchLabels"];
    assert_eq!(brokers["raftmq.io/cluster"], "orders");
    assert!(brokers.get("raftmq.io/group").is_none(), "of every group");
}

#[test]
fn a_lost_service_asks_for_the_address_that_clients_know() {
    let cluster = two_groups();
    let service = leader_service(&cluster, &cluster.groups[0], "10.96.0.7".parse().ok());
    assert_eq!(
        service.spec.unwrap().cluster_ip.as_deref(),
        Some("10.96.0.7")
    );
}

#[test]
fn pods_name_no_user_where_kubernetes_gives_them_one() {
    let mut cluster = two_groups();
    cluster.assigned_users = true;
    let group = input(&cluster, 0);
    let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
    let security = set.spec.template.spec.unwrap().security_context.unwrap();
    let users = [
        security.run_as_user,
        security.run_as_group,
        security.fs_group,
    ];
    assert_eq!((users, security.run_as_non_root), ([None; 3], Some(true)));
}

fn set_of(mut spec: Value) -> Value {
    spec["storage"]["size"] = json!("1Gi");
    let cluster = cluster(spec);
    let group = input(&cluster, 0);
    let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
    json!(set)["spec"].take()
}

#[test]
fn null_for_what_brokers_need_adds_nothing() {
    let spec = json!({"volumes": null, "containers": [{"name": "broker", "env": null}]});
    let with_nulls = set_of(json!({"podTemplate": {"spec": spec}}));
    assert_eq!(
        with_nulls["template"]["spec"],
        set_of(json!({}))["template"]["spec"]
    );
}

#[test]
fn null_in_a_pod_template_removes_a_field() {
    let broker = json!({
        "name": "broker",
        "livenessProbe": null,
        "startupProbe": {"httpGet": null, "tcpSocket": {"port": "http"}},
        "resources": {"requests": {"cpu": null}},
    });
    let spread = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": null});
    let spec = json!({
        "securityContext": {"runAsUser": null},
        "affinity": {"$patch": "delete"},
        "topologySpreadConstraints": [spread],
        "containers": [broker],
    });
    let set = set_of(json!({"podTemplate": {"spec": spec}}));
    let pod = &set["template"]["spec"];
    for (path, is_there) in [
        ("/securityContext/runAsUser", false),
        ("/securityContext/runAsGroup", true),
        ("/affinity", false),
        ("/topologySpreadConstraints/0/labelSelector", false),
        ("/topologySpreadConstraints/1/labelSelector", true),
        ("/containers/0/livenessProbe", false),
        ("/containers/0/readinessProbe", true),
        ("/containers/0/startupProbe/httpGet", false),
        ("/containers/0/startupProbe/tcpSocket", true),
        ("/containers/0/resources/requests/cpu", false),
        ("/containers/0/resources/requests/memory", true),
        ("/initContainers/0/resources/requests/cpu", true),
    ] {
        assert_eq!(pod.pointer(path).is_some(), is_there, "{path}");
    }
    let idle = json!({"podTemplate": {"spec": {"nodeSelector": null}}});
    assert_eq!(set_of(idle), set_of(json!({})));
}

#[test]
fn pods_and_claims_inherit_what_they_lack_and_selectors_nothing() {
    let default_container = "kubectl.kubernetes.io/default-container";
    let set = set_of(json!({
        "inheritedMetadata": {"labels": {"a": "all", "b": "all"}, "annotations": {default_container: "x"}},
        "podTemplate": {"metadata": {"labels": {"a": "pod"}}},
        "storage": {"labels": {"b": "claim"}},
    }));
    let pod = &set["template"]["metadata"];
    let claim = &set["volumeClaimTemplates"][0]["metadata"];
    let labels = |of: &Value| json!([of["labels"]["a"], of["labels"]["b"]]);
    assert_eq!(labels(pod), json!(["pod", "all"]));
    assert_eq!(labels(claim), json!(["all", "claim"]));
    assert_eq!(pod["annotations"][default_container], "broker");
    let options = &claim["annotations"]["argocd.argoproj.io/sync-options"];
    assert_eq!(options, "Prune=false,Delete=false");
    let plain = set_of(json!({}));
    assert_eq!(set["selector"], plain["selector"]);
    assert_eq!(set["template"]["spec"], plain["template"]["spec"]);
}

#[test]
fn a_pod_template_is_merged_by_name() {
    let cluster = cluster(json!({
        "storage": {"size": "1Gi"},
        "podTemplate": {
            "metadata": {"labels": {"team": "payments"}},
            "spec": {
                "priorityClassName": "messaging",
                "containers": [
                    {"name": "broker", "env": [{"name": "RAFTMQ_LOG", "value": "debug"}],
                     "resources": {"requests": {"memory": "2Gi"}}},
                    {"name": "sidecar", "image": "busybox"}
                ],
                "volumes": [{"name": "scratch", "emptyDir": {}}]
            }
        }
    }));
    let group = input(&cluster, 0);
    let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
    let template = set.spec.template;
    let labels = template.metadata.unwrap().labels.unwrap();
    assert_eq!(labels["team"], "payments");
    assert_eq!(labels["raftmq.io/group"], "broker-a");
    let pod = template.spec.unwrap();
    assert_eq!(pod.priority_class_name.as_deref(), Some("messaging"));
    assert_eq!(pod.containers.len(), 2);
    let broker = &pod.containers[0];
    let variables: Vec<&str> = broker
        .env
        .iter()
        .flatten()
        .map(|one| one.name.as_str())
        .collect();
    let own = ["POD_NAME", "POD_IP", "RAFTMQ_FOLLOW_FILES"];
    assert_eq!(variables[..3], own);
    let trust = ["RAFTMQ_TRUSTED_NETWORKS", "RAFTMQ_PORTS_PUBLISHED"];
    assert_eq!(variables[4..6], trust);
    assert_eq!(
        [variables[3], variables[6]],
        ["RAFTMQ_HOSTS_FILE", "RAFTMQ_LOG"]
    );
    assert!(
        broker
            .args
            .as_ref()
            .unwrap()
            .contains(&"brokerIP1=$(POD_IP)".to_owned())
    );
    let requests = broker
        .resources
        .as_ref()
        .unwrap()
        .requests
        .as_ref()
        .unwrap();
    assert_eq!(requests["memory"].0, "2Gi");
    assert_eq!(requests["cpu"].0, "100m");
    assert_eq!(pod.volumes.unwrap().len(), 5);
}

#[test]
fn without_a_port_keeper_a_pod_is_as_brokers_of_earlier_releases_know_it() {
    let pod = |port_keeper: bool| {
        let spec = json!({"storage": {"size": "1Gi"}, "portKeeper": port_keeper});
        let cluster = cluster(spec);
        let group = input(&cluster, 0);
        let config = config_map(&cluster, &group);
        let set = serde_json::to_string(&stateful_set(&cluster, &group, &config)).unwrap();
        set + &config.data.unwrap()["broker.conf"]
    };
    for word in ["port-keeper", "portKeeper", "leaderPort", "10910"] {
        assert!(
            pod(true).contains(word) && !pod(false).contains(word),
            "{word}"
        );
    }
}

#[test]
fn equal_inputs_have_equal_hashes_and_a_changed_configuration_changes_the_pods() {
    let desired = |spec: Value| {
        let cluster = cluster(spec);
        let group = input(&cluster, 0);
        let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
        Desired::new(&set).unwrap()
    };
    let base = json!({"storage": {"size": "1Gi"}});
    assert_eq!(desired(base.clone()), desired(base.clone()));
    let mut changed = base.clone();
    changed["config"] = json!({"flushDiskType": "SYNC_FLUSH"});
    let template = |spec: Value| desired(spec).body["spec"]["template"].clone();
    assert_ne!(template(base.clone()), template(changed));
    changed = base.clone();
    changed["restartedAt"] = json!("now");
    assert_ne!(template(base.clone()), template(changed));
    // Members, volume size and keys that take effect at runtime do not restart any broker.
    changed =
        json!({"storage": {"size": "2Gi"}, "replicas": 5, "config": {"fileReservedTime": "1"}});
    assert_eq!(template(base), template(changed));
}

#[test]
fn a_template_tells_resources_from_what_needs_another_pod() {
    let origin = |spec: Value| {
        let cluster = cluster(spec);
        let group = input(&cluster, 0);
        let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
        Origin::of(set.spec.template.metadata.unwrap().annotations.as_ref())
    };
    let with = |container: Value| {
        let template = json!({"spec": {"containers": [container]}});
        json!({"storage": {"size": "1Gi"}, "podTemplate": template})
    };
    let base = origin(json!({"storage": {"size": "1Gi"}}));
    assert_eq!(
        base.resources.as_deref(),
        Some(r#"{"broker":{"requests":{"cpu":"100m","memory":"256Mi"}}}"#)
    );
    let larger = json!({"name": "broker", "resources": {"requests": {"cpu": "2"}}});
    let larger = origin(with(larger));
    assert!(larger != base && larger.template == base.template);
    assert!(base.can_become(&larger));
    let variable = json!({"name": "broker", "env": [{"name": "RAFTMQ_LOG", "value": "debug"}]});
    assert_ne!(origin(with(variable)).template, base.template);
    let restarting = |cpu: &str| {
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
        let resources = json!({"requests": {"cpu": cpu}});
        origin(with(
            json!({"name": "broker", "resizePolicy": policy, "resources": resources}),
        ))
    };
    assert!(!restarting("1").can_become(&restarting("2")));
}

#[test]
fn a_configuration_never_changes_under_its_name() {
    let map = |spec: Value| {
        let cluster = cluster(spec);
        config_map(&cluster, &input(&cluster, 0))
    };
    let one = map(json!({"storage": {"size": "1Gi"}}));
    let cold = json!({"flushDiskType": "SYNC_FLUSH"});
    let other = map(json!({"storage": {"size": "1Gi"}, "config": cold}));
    assert_ne!(one.metadata.name, other.metadata.name);
    assert_eq!((one.immutable, other.immutable), (Some(true), Some(true)));
}

#[test]
fn a_pod_template_says_how_brokers_are_spread() {
    let zone = "topology.kubernetes.io/zone";
    let strict = json!({"topologyKey": zone, "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"});
    let cluster = cluster(json!({
        "storage": {"size": "1Gi"},
        "podTemplate": {"spec": {"topologySpreadConstraints": [strict]}}
    }));
    let group = input(&cluster, 0);
    let set = stateful_set(&cluster, &group, &config_map(&cluster, &group));
    let spread = set.spec.template.spec.unwrap().topology_spread_constraints;
    let spread = spread.into_iter().flatten().map(|one| {
        assert!(one.label_selector.is_some());
        (one.topology_key, one.when_unsatisfiable)
    });
    let expected = [
        ("kubernetes.io/hostname", "ScheduleAnyway"),
        (zone, "DoNotSchedule"),
    ];
    let expected = expected.map(|(key, rule)| (key.to_owned(), rule.to_owned()));
    assert_eq!(spread.collect::<Vec<_>>(), expected);
}

#[test]
fn names_and_label_values_stay_below_63_characters() {
    let id = GroupId {
        namespace: "mq".to_owned(),
        cluster: "c".repeat(crate::names::CLUSTER_NAME_LENGTH_MAX),
        group: "g".repeat(20),
    };
    // A pod carries its StatefulSet's name and a hash of ten characters as a label.
    for name in [
        format!("{}-0123456789", id.base()),
        id.leader(),
        id.peers(),
        id.pod(8),
        id.external(&"l".repeat(crate::crd::LISTENER_NAME_LENGTH_MAX)),
    ] {
        assert!(name.len() <= 63, "{name}");
    }
}

#[test]
fn a_restore_uses_the_bucket_and_the_secrets_of_the_backup_unless_it_names_others() {
    let cluster = cluster(json!({
        "storage": {"size": "10Gi"},
        "backup": {"url": "s3://b/p", "credentialsSecretName": "s3", "encryptionKeySecretName": "new"},
        "restoreFrom": {"encryptionKeySecretName": "old", "backupName": "b1", "timelines": {"broker-a": "t1"}}
    }));
    let mut group = input(&cluster, 0);
    let config = config_map(&cluster, &group);
    let lines = config.data.as_ref().unwrap()["broker.conf"].lines();
    let lines = lines.filter(|line| line.starts_with("archive") || line.starts_with("restore"));
    assert_eq!(
        lines.collect::<Vec<_>>(),
        [
            "archiveUrl=s3://b/p",
            "archiveCredentialsPath=/etc/raftmq-archive",
            "archiveEncryptionKeyPath=/etc/raftmq-archive-key/keys",
            "archiveRetentionHours=168",
            "restoreUrl=s3://b/p",
            "restoreCredentialsPath=/etc/raftmq-archive",
            "restoreEncryptionKeyPath=/etc/raftmq-restore-key/keys",
            "restoreTimeline=t1",
            "restoreBackup=b1",
            "archiveLabel=mq/orders",
        ]
    );
    let set = stateful_set(&cluster, &group, &config);
    let volumes = set.spec.template.spec.clone().unwrap().volumes.unwrap();
    let secrets = volumes
        .into_iter()
        .filter_map(|one| one.secret?.secret_name);
    assert_eq!(secrets.collect::<Vec<_>>(), ["s3", "new", "old"]);
    // Choosing the broker that restores restarts no other.
    group.restorer = Some(("orders-broker-a-0".to_owned(), "i1".to_owned()));
    assert_eq!(
        stateful_set(&cluster, &group, &config_map(&cluster, &group)),
        set
    );
    let mut files = nodes_map(&cluster, &group).data.unwrap();
    files.retain(|_, text| text.contains("restoreInto=i1\n"));
    assert_eq!(Vec::from_iter(files.keys()), ["orders-broker-a-0.conf"]);
}

#[test]
fn a_new_workload_identity_reaches_the_account_and_restarts_the_pods() {
    let built = |role: &str| {
        let annotations = json!({"eks.amazonaws.com/role-arn": role});
        let spec = json!({"storage": {"size": "10Gi"}, "serviceAccountAnnotations": annotations});
        let cluster = cluster(spec);
        assert_eq!(
            json!(service_account(&cluster).metadata.annotations),
            annotations
        );
        let group = input(&cluster, 0);
        stateful_set(&cluster, &group, &config_map(&cluster, &group))
            .spec
            .template
    };
    assert_ne!(built("reader"), built("writer"));
}

//! Tests of the definitions: the copies in `crds/`, their size, rules and defaults.

use kube::{CustomResourceExt as _, ResourceExt as _};
use serde_json::{Value, json};

use super::rules::OWNED_CONFIG_KEYS;
use super::{
    DeletionPolicy, RaftBackup, RaftCluster, RaftClusterSpec, RaftGroup, RaftTopic, RaftUser,
    group::RaftGroupSpec, topic::RaftTopicSpec,
};

/// Root of the repository.
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Folders with copies of the definitions.
const FOLDERS: [&str; 2] = ["crds", "charts/raftmq-operator/files"];

/// Size limit of the annotation in which `kubectl apply` stores the whole object.
const ANNOTATION_BYTES_MAX: usize = 256 * 1024;

fn read(path: &str) -> String {
    let path = format!("{REPOSITORY}/{path}");
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn the_files_are_what_the_types_generate() {
    for folder in FOLDERS {
        for (file, generated) in super::definitions().unwrap() {
            let path = format!("{REPOSITORY}/{folder}/{file}");
            assert!(
                std::fs::read_to_string(path).is_ok_and(|kept| kept == generated),
                "{folder}/{file} differs from the types; write it anew with\n  \
                 cargo run -p raftmq-operator -- crd --folder {folder}"
            );
        }
    }
}

#[test]
fn definitions_fit_into_an_annotation() {
    for (file, text) in super::definitions().unwrap() {
        assert!(text.len() < ANNOTATION_BYTES_MAX, "{file}");
    }
}

#[test]
fn the_examples_are_resources_of_these_definitions() {
    let example = read("crds/examples/raftcluster.yaml");
    let (example, application) = example.split_once("\n---\n").unwrap();
    let example: RaftCluster = serde_yaml::from_str(example).unwrap();
    let application: RaftUser = serde_yaml::from_str(application).unwrap();
    assert_eq!(application.spec.cluster_ref.name, example.name_any());
    assert!(example.metadata.name.is_some());
    assert_eq!(example.spec.replicas, 3);
    let production = read("crds/examples/production.yaml");
    let production: RaftCluster = serde_yaml::from_str(&production).unwrap();
    assert!(production.spec.tls.is_some() && production.spec.auth.is_some());
    let topic = read("crds/examples/rafttopic.yaml");
    let topic: RaftTopic = serde_yaml::from_str(&topic).unwrap();
    assert_eq!(topic.spec.cluster_ref.name, example.name_any());
    let group = read("crds/examples/raftgroup.yaml");
    let group: RaftGroup = serde_yaml::from_str(&group).unwrap();
    assert_eq!(group.spec.cluster_ref.name, example.name_any());
    let backup = read("crds/examples/raftbackup.yaml");
    let backup: RaftBackup = serde_yaml::from_str(&backup).unwrap();
    let archived = read("crds/examples/archived.yaml");
    let archived: RaftCluster = serde_yaml::from_str(&archived).unwrap();
    assert_eq!(backup.spec.cluster_ref.name, archived.name_any());
    assert!(archived.spec.backup.is_some() && archived.spec.restore_from.unwrap().if_present);
    let user: RaftUser = serde_yaml::from_str(&read("crds/examples/raftuser.yaml")).unwrap();
    assert_eq!(user.spec.permissions[0].topics, [topic.name_any()]);
}

#[test]
fn a_cluster_is_enough_for_a_topic_and_a_group() {
    let spec = json!({"clusterRef": {"name": "orders"}});
    let topic: RaftTopicSpec = serde_json::from_value(spec.clone()).unwrap();
    assert_eq!(topic.deletion_policy, DeletionPolicy::Retain);
    assert!(topic.topic_name.is_none() && topic.attributes.is_empty());
    let group: RaftGroupSpec = serde_json::from_value(spec.clone()).unwrap();
    assert_eq!(group.deletion_policy, DeletionPolicy::Retain);
    // Reading and writing a resource must not add fields that were left out.
    let mut written = serde_json::to_value(&topic).unwrap();
    written.as_object_mut().unwrap().remove("deletionPolicy");
    assert_eq!(written, spec);
}

#[test]
fn a_size_is_enough() {
    let spec: RaftClusterSpec =
        serde_json::from_value(json!({"storage": {"size": "1Gi"}})).unwrap();
    assert_eq!(spec.replicas, 3);
    assert_eq!(spec.groups[0].name, "broker-a");
    assert!(!spec.paused);
    let error = serde_json::from_value::<RaftClusterSpec>(json!({"replicas": 3})).unwrap_err();
    assert!(error.to_string().contains("storage"));
}

#[test]
fn defaults_stand_in_the_definition_so_that_they_are_seen() {
    let spec = schema_of_spec();
    for (field, default) in [
        ("/replicas", json!(3)),
        ("/groups", json!([{"name": "broker-a"}])),
        ("/mode", json!("Raft")),
        ("/paused", json!(false)),
        ("/hibernate", json!(false)),
        ("/deletionProtection", json!(false)),
        ("/storage/properties/whenDeleted", json!("Retain")),
        ("/balanceLeaders", json!(true)),
        ("/podDisruptionBudget", json!(true)),
        ("/admissionCheck", json!(true)),
        ("/nameServer", json!({"mode": "Embedded"})),
        ("/listeners/items/properties/port", json!(10_921)),
        (
            "/raft",
            json!({"heartbeatMs": 75, "electionTimeoutMinMs": 225, "electionTimeoutMaxMs": 375}),
        ),
    ] {
        assert_eq!(
            spec.pointer(&format!("{field}/default")),
            Some(&default),
            "{field}"
        );
    }
}

fn schema_of_spec() -> Value {
    let crd = serde_json::to_value(RaftCluster::crd()).unwrap();
    let path = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    crd.pointer(path).unwrap().clone()
}

fn collect_rules<'a>(schema: &'a Value, rules: &mut Vec<&'a Value>) {
    match schema {
        Value::Object(fields) => {
            for (key, value) in fields {
                if key == "x-kubernetes-validations" {
                    rules.extend(value.as_array().unwrap());
                } else {
                    collect_rules(value, rules);
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect_rules(item, rules)),
        _ => {}
    }
}

#[test]
fn every_rule_has_a_message() {
    for (crd, count) in [
        (RaftBackup::crd(), 2),
        (RaftCluster::crd(), 54),
        (RaftTopic::crd(), 9),
        (RaftGroup::crd(), 11),
        (RaftUser::crd(), 11),
    ] {
        let crd = serde_json::to_value(crd).unwrap();
        let mut rules = Vec::new();
        collect_rules(&crd, &mut rules);
        assert_eq!(rules.len(), count, "{rules:#?}");
        for rule in rules {
            let message = rule.get("message").or(rule.get("messageExpression"));
            assert!(message.is_some(), "{rule}");
        }
    }
}

#[test]
fn a_group_that_is_not_drained_is_written_as_before() {
    let group = |text: &str| serde_json::from_str::<super::Group>(text).unwrap();
    let plain = group(r#"{"name": "a"}"#);
    assert_eq!(serde_json::to_value(&plain).unwrap(), json!({"name": "a"}));
    assert!(group(r#"{"name": "a", "drain": true}"#).drain);
}

#[test]
fn owned_keys_are_sorted_and_named_once() {
    assert!(OWNED_CONFIG_KEYS.is_sorted_by(|left, right| left < right));
}

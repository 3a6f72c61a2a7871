//! The pod of a broker: one non-root container with a read-only root file system and no token, and with probes on its
//! HTTP port. The broker hands over the leadership before it stops. A small sidecar keeps the port for clients of the
//! leader open.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, ConfigMapVolumeSource, Container, ContainerPort, DownwardAPIVolumeFile,
    DownwardAPIVolumeSource, EmptyDirVolumeSource, EnvVar, EnvVarSource, ExecAction, HTTPGetAction,
    Lifecycle, LifecycleHandler, LocalObjectReference, ObjectFieldSelector, PodAffinityTerm,
    PodAntiAffinity, PodSecurityContext, PodSpec, PodTemplateSpec, Probe, ResourceRequirements,
    SeccompProfile, SecurityContext, TopologySpreadConstraint, Volume, VolumeMount,
    WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    LabelSelector, LabelSelectorRequirement, ObjectMeta,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{grpc, hash_of};
use crate::names::{
    ANNOTATION_ACCOUNT, ANNOTATION_HOSTS, ANNOTATION_LEADER_PORT, ANNOTATION_RESTARTED_AT,
    CONFIG_FILE, CONFIG_PATH, CONFIG_VOLUME, CONTAINER, DATA_PATH, DATA_VOLUME, FOLLOW_FILES,
    GRPC_PORT, GroupId, HOSTS_PATH, HOSTS_VOLUME, KEEPER_CONTAINER, KEEPER_PATH, KEEPER_SOCKET,
    KEEPER_VOLUME, LABEL_LOOKUPS, LABEL_SPARE, LABEL_ZONE, LIVE_FILE, NODES_PATH, NODES_VOLUME,
    PORT_HTTP, PORT_LEADER, PORT_NAMESRV, PORT_RAFT, PORT_REMOTING, service_account,
};
use crate::validate::ValidCluster;

/// User and group of the broker process; owns no files on the node.
const USER: i64 = 65532;

/// Longest shutdown. A leadership transfer takes milliseconds, or at worst the few seconds that the broker allows for
/// it; then buffered data is synced. After this time the pod is killed, which Raft tolerates.
const TERMINATION_GRACE_SECONDS: i64 = 45;

/// How long a broker keeps serving after it has handed over the leadership. kube-proxy updates its rules at most once a
/// second, and not before the pod is marked as terminating. Until then, connections to the leader's Service still reach
/// this pod and must not be refused.
const LINGER: &str = "2s";

/// Startup probes, one per second, before a broker that recovers its log is restarted. Recovery checks the log from its
/// last checkpoint, which takes seconds; a damaged log takes longer.
const STARTUP_TRIES: i32 = 600;

/// Label with the name of a node.
const NODE: &str = "kubernetes.io/hostname";

/// The file in [`HOSTS_VOLUME`].
const HOSTS_FILE: &str = "hosts";

/// The template of the pods of a group.
pub(super) fn template(cluster: &ValidCluster, group: &GroupId, config: String) -> PodTemplateSpec {
    let mut annotations = BTreeMap::from([(
        "kubectl.kubernetes.io/default-container".to_owned(),
        CONTAINER.to_owned(),
    )]);
    annotations.insert(ANNOTATION_HOSTS.to_owned(), String::new());
    if let Some(restarted_at) = &cluster.spec.restarted_at {
        annotations.insert(ANNOTATION_RESTARTED_AT.to_owned(), restarted_at.clone());
    }
    let of_account = &cluster.spec.service_account_annotations;
    if !of_account.is_empty() {
        let hash = hash_of(&serde_json::json!(of_account));
        annotations.insert(ANNOTATION_ACCOUNT.to_owned(), hash);
    }
    let mut volumes = vec![
        config_volume(CONFIG_VOLUME, config),
        config_volume(NODES_VOLUME, group.nodes()),
        hosts_volume(),
    ];
    if cluster.spec.port_keeper {
        annotations.insert(ANNOTATION_LEADER_PORT.to_owned(), PORT_LEADER.to_string());
        volumes.push(keeper_volume());
    }
    let mut labels = group.labels();
    if cluster.namesrv_group() == Some(group) {
        labels.insert(LABEL_LOOKUPS.to_owned(), true.to_string());
    }
    PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(labels),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            service_account_name: Some(service_account(&cluster.name)),
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            termination_grace_period_seconds: Some(TERMINATION_GRACE_SECONDS),
            security_context: Some(pod_security(cluster)),
            image_pull_secrets: pull_secrets(cluster),
            affinity: Some(apart(group)),
            topology_spread_constraints: Some(
                [NODE, LABEL_ZONE].map(|key| spread(group, key)).into(),
            ),
            init_containers: cluster
                .spec
                .port_keeper
                .then(|| vec![port_keeper(cluster, group)]),
            containers: vec![container(cluster, group)],
            volumes: Some(volumes),
            ..PodSpec::default()
        }),
    }
}

fn container(cluster: &ValidCluster, group: &GroupId) -> Container {
    let mut mounts = vec![
        VolumeMount {
            name: DATA_VOLUME.to_owned(),
            mount_path: DATA_PATH.to_owned(),
            ..VolumeMount::default()
        },
        VolumeMount {
            name: CONFIG_VOLUME.to_owned(),
            mount_path: CONFIG_PATH.to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        },
        VolumeMount {
            name: NODES_VOLUME.to_owned(),
            mount_path: NODES_PATH.to_owned(),
            read_only: Some(true),
            ..VolumeMount::default()
        },
        hosts_mount(),
    ];
    mounts.extend(cluster.spec.port_keeper.then(keeper_mount));
    Container {
        name: CONTAINER.to_owned(),
        image: Some(cluster.image.clone()),
        image_pull_policy: pull_policy(cluster),
        command: Some(vec!["raftmq".to_owned()]),
        args: Some(arguments()),
        env: Some(variables()),
        ports: Some(ports(cluster, group)),
        // The last line of the log says why a broker exited; it becomes part of the container's status.
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        startup_probe: Some(probe("/livez", 1, STARTUP_TRIES)),
        // Three failed probes take a stuck replica out of the name server's Service. The endpoint of the leader does
        // not depend on them.
        readiness_probe: Some(probe("/readyz", 2, 3)),
        liveness_probe: Some(probe("/livez", 10, 6)),
        lifecycle: Some(Lifecycle {
            pre_stop: Some(LifecycleHandler {
                exec: Some(ExecAction {
                    command: Some(
                        ["raftmq", "hand-over", "--linger", LINGER]
                            .map(str::to_owned)
                            .to_vec(),
                    ),
                }),
                ..LifecycleHandler::default()
            }),
            ..Lifecycle::default()
        }),
        resources: Some(requests()),
        security_context: Some(container_security()),
        volume_mounts: Some(mounts),
        ..Container::default()
    }
}

fn fixed(name: &str, value: &str) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        ..EnvVar::default()
    }
}

/// Gives the broker a variable. Unlike a key, that is not refused by a release that does not know it.
pub(super) fn set_variable(pod: &mut PodTemplateSpec, name: &str, value: &str) {
    let containers = &mut pod.spec.get_or_insert_default().containers;
    if let Some(broker) = containers.first_mut() {
        broker.env.get_or_insert_default().push(fixed(name, value));
    }
}

fn variables() -> Vec<EnvVar> {
    vec![
        from_field("POD_NAME", "metadata.name"),
        from_field("POD_IP", "status.podIP"),
        fixed(FOLLOW_FILES, "true"),
        hosts_variable(),
    ]
}

fn pull_policy(cluster: &ValidCluster) -> Option<String> {
    let policy = cluster.spec.image.pull_policy;
    policy.map(|policy| policy.name().to_owned())
}

/// The port keeper, a sidecar: an init container that always restarts, starts before the broker and stops after it. It
/// has no probes. If it dies, the broker keeps running, and the ports are protected again a few seconds later.
fn port_keeper(cluster: &ValidCluster, group: &GroupId) -> Container {
    let peers = group.peers_host();
    let arguments = [
        "port-keeper",
        "--socket",
        KEEPER_SOCKET,
        "--relay-to",
        &peers,
    ];
    Container {
        name: KEEPER_CONTAINER.to_owned(),
        image: Some(cluster.image.clone()),
        image_pull_policy: pull_policy(cluster),
        command: Some(vec!["raftmq".to_owned()]),
        args: Some(arguments.map(str::to_owned).to_vec()),
        restart_policy: Some("Always".to_owned()),
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        resources: Some(keeper_resources()),
        security_context: Some(container_security()),
        env: Some(vec![hosts_variable()]),
        volume_mounts: Some(vec![keeper_mount(), hosts_mount()]),
        ..Container::default()
    }
}

/// It is idle while the broker runs. The limit allows for five hundred relayed connections.
fn keeper_resources() -> ResourceRequirements {
    let amounts = |amounts: &[(&str, &str)]| {
        let amounts = amounts.iter();
        let amounts =
            amounts.map(|(name, amount)| ((*name).to_owned(), Quantity((*amount).to_owned())));
        Some(amounts.collect())
    };
    ResourceRequirements {
        requests: amounts(&[("cpu", "5m"), ("memory", "16Mi")]),
        limits: amounts(&[("memory", "64Mi")]),
        ..ResourceRequirements::default()
    }
}

fn keeper_mount() -> VolumeMount {
    VolumeMount {
        name: KEEPER_VOLUME.to_owned(),
        mount_path: KEEPER_PATH.to_owned(),
        ..VolumeMount::default()
    }
}

/// In memory, so that a full disk on the node cannot cut the broker off from its port keeper.
fn keeper_volume() -> Volume {
    Volume {
        name: KEEPER_VOLUME.to_owned(),
        empty_dir: Some(EmptyDirVolumeSource {
            medium: Some("Memory".to_owned()),
            ..EmptyDirVolumeSource::default()
        }),
        ..Volume::default()
    }
}

/// A kubelet updates the file as soon as the annotation changes.
fn hosts_volume() -> Volume {
    let file = DownwardAPIVolumeFile {
        path: HOSTS_FILE.to_owned(),
        field_ref: Some(ObjectFieldSelector {
            api_version: Some("v1".to_owned()),
            field_path: format!("metadata.annotations['{ANNOTATION_HOSTS}']"),
        }),
        ..DownwardAPIVolumeFile::default()
    };
    Volume {
        name: HOSTS_VOLUME.to_owned(),
        downward_api: Some(DownwardAPIVolumeSource {
            items: Some(vec![file]),
            ..DownwardAPIVolumeSource::default()
        }),
        ..Volume::default()
    }
}

fn hosts_mount() -> VolumeMount {
    VolumeMount {
        name: HOSTS_VOLUME.to_owned(),
        mount_path: HOSTS_PATH.to_owned(),
        read_only: Some(true),
        ..VolumeMount::default()
    }
}

/// Earlier releases ignore it, and use DNS alone.
fn hosts_variable() -> EnvVar {
    EnvVar {
        name: "RAFTMQ_HOSTS_FILE".to_owned(),
        value: Some(format!("{HOSTS_PATH}/{HOSTS_FILE}")),
        ..EnvVar::default()
    }
}

/// The broker's arguments. Later files override earlier ones, and `--set` overrides both.
fn arguments() -> Vec<String> {
    let shared = format!("{CONFIG_PATH}/{CONFIG_FILE}");
    let live = format!("{NODES_PATH}/{LIVE_FILE}");
    let own = format!("{NODES_PATH}/$(POD_NAME).conf");
    [
        "broker",
        "-c",
        &shared,
        "-c",
        &live,
        "-c",
        &own,
        "--set",
        "brokerIP1=$(POD_IP)",
    ]
    .map(str::to_owned)
    .to_vec()
}

fn from_field(name: &str, path: &str) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                api_version: Some("v1".to_owned()),
                field_path: path.to_owned(),
            }),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    }
}

fn ports(cluster: &ValidCluster, group: &GroupId) -> Vec<ContainerPort> {
    let mut ports = vec![
        ("remoting", PORT_REMOTING),
        ("raft", PORT_RAFT),
        ("http", PORT_HTTP),
    ];
    if cluster.spec.port_keeper {
        ports.push(("leader", PORT_LEADER));
    }
    if cluster.namesrv_group() == Some(group) {
        ports.push(("namesrv", PORT_NAMESRV));
    }
    ports.extend(grpc::port(cluster).map(|number| (GRPC_PORT, number)));
    let port = |(name, number): (&str, u16)| ContainerPort {
        name: Some(name.to_owned()),
        container_port: i32::from(number),
        protocol: Some("TCP".to_owned()),
        ..ContainerPort::default()
    };
    ports.into_iter().map(port).collect()
}

fn probe(path: &str, period_seconds: i32, failures: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::String("http".to_owned()),
            scheme: Some("HTTP".to_owned()),
            ..HTTPGetAction::default()
        }),
        period_seconds: Some(period_seconds),
        failure_threshold: Some(failures),
        timeout_seconds: Some(5),
        ..Probe::default()
    }
}

/// The requests of a small broker. There are no limits: a throttled broker slows down its quorum.
fn requests() -> ResourceRequirements {
    let requests = [("cpu", "100m"), ("memory", "256Mi")]
        .map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
    ResourceRequirements {
        requests: Some(requests.into()),
        ..ResourceRequirements::default()
    }
}

fn pod_security(cluster: &ValidCluster) -> PodSecurityContext {
    let user = (!cluster.assigned_users).then_some(USER);
    PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: user,
        run_as_group: user,
        fs_group: user,
        // Without this, every start would change the ownership of all files on the volume.
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".to_owned(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    }
}

fn container_security() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".to_owned()]),
            add: None,
        }),
        ..SecurityContext::default()
    }
}

/// Spreads the brokers of a group over nodes or zones, if possible: two of them in one place are better than one that
/// does not run.
fn spread(group: &GroupId, topology_key: &str) -> TopologySpreadConstraint {
    TopologySpreadConstraint {
        max_skew: 1,
        topology_key: topology_key.to_owned(),
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        label_selector: Some(lasting_pods(group)),
        ..TopologySpreadConstraint::default()
    }
}

/// Prefers different nodes even where nodes have no zone. There, the spread constraints have no effect: the scheduler
/// ignores nodes that lack one of the topology labels.
fn apart(group: &GroupId) -> Affinity {
    let preferred = WeightedPodAffinityTerm {
        pod_affinity_term: PodAffinityTerm {
            label_selector: Some(lasting_pods(group)),
            topology_key: NODE.to_owned(),
            ..PodAffinityTerm::default()
        },
        weight: 100,
    };
    Affinity {
        pod_anti_affinity: Some(PodAntiAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(vec![preferred]),
            ..PodAntiAffinity::default()
        }),
        ..Affinity::default()
    }
}

/// Selects the pods of a group without its spare. If that counted, two members might stay on one node after a move.
fn lasting_pods(group: &GroupId) -> LabelSelector {
    LabelSelector {
        match_expressions: Some(vec![LabelSelectorRequirement {
            key: LABEL_SPARE.to_owned(),
            operator: "DoesNotExist".to_owned(),
            values: None,
        }]),
        ..group.selector()
    }
}

fn pull_secrets(cluster: &ValidCluster) -> Option<Vec<LocalObjectReference>> {
    let names = &cluster.spec.image.pull_secrets;
    let secrets = names
        .iter()
        .map(|name| LocalObjectReference { name: name.clone() });
    (!names.is_empty()).then(|| secrets.collect())
}

fn config_volume(name: &str, config_map: String) -> Volume {
    Volume {
        name: name.to_owned(),
        config_map: Some(ConfigMapVolumeSource {
            name: config_map,
            ..ConfigMapVolumeSource::default()
        }),
        ..Volume::default()
    }
}

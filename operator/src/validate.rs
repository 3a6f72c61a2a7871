//! Second step: checks whether a specification is valid. Pure. The API server has already checked the rules of
//! `crd::rules`; this covers what they cannot see, above all the free-form pod template.

mod access;
mod archive;
mod inherited;
mod migration;
mod node_ports;
mod nulls;
mod security;

use k8s_openapi::{
    DeepMerge as _,
    api::core::v1::{Container, PodSpec, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use kube::Resource as _;
use serde_json::Value;
use thiserror::Error;

pub(crate) use self::{
    nulls::{is_null, without_needed_nulls},
    security::{Requests, check as check_security},
};
use crate::{
    crd::{
        DrainPhase, Mode, PodTemplate, REPLICAS_MAX, RaftCluster, RaftClusterSpec, SecurityStatus,
    },
    names::{
        CLUSTER_NAME_LENGTH_MAX, CONFIG_PATH, CONFIG_VOLUME, CONTAINER, DATA_PATH, DATA_VOLUME,
        FOLLOW_FILES, GroupId, HOSTS_PATH, HOSTS_VOLUME, KEEPER_CONTAINER, KEEPER_PATH,
        KEEPER_VOLUME, NODES_PATH, NODES_VOLUME,
    },
    plan::Filled,
};

/// The operator's values for fields that a resource leaves open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Defaults {
    /// Image of the brokers.
    pub(crate) image: String,
    /// Whether Kubernetes assigns user ids to pods.
    pub(crate) assigned_users: bool,
    pub(crate) operator_namespace: String,
}

/// A cluster with a valid specification. No later step looks at the raw resource.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ValidCluster {
    /// Namespace of the resource and of everything made from it.
    pub(crate) namespace: String,
    /// Name of the resource.
    pub(crate) name: String,
    /// Owner reference for child objects.
    pub(crate) owner: OwnerReference,
    /// Generation of the specification.
    pub(crate) generation: Option<i64>,
    /// The specification. Its `storage` includes what claims inherit.
    pub(crate) spec: RaftClusterSpec,
    /// Image of the brokers, resolved.
    pub(crate) image: String,
    /// Whether pods name no user because Kubernetes assigns one.
    pub(crate) assigned_users: bool,
    /// Namespace of the operators, which must reach every broker.
    pub(crate) operator_namespace: String,
    /// The groups in the order of the specification; at least one.
    pub(crate) groups: Vec<GroupId>,
    /// Removed groups of which something may be left.
    pub(crate) former: Vec<GroupId>,
    /// The template that is merged over the built pods.
    pub(crate) pod_override: PodTemplateSpec,
    /// The stages of TLS and authentication for which objects are built. The plan takes them from the status.
    pub(crate) security: Option<SecurityStatus>,
    pub(crate) requests: Requests,
    /// Added by [`crate::plan::fill_modes`].
    pub(crate) filled: Filled,
}

impl ValidCluster {
    /// Returns the group whose pods are the name servers.
    #[must_use]
    pub(crate) fn namesrv_group(&self) -> Option<&GroupId> {
        self.groups.first()
    }

    /// Returns the name under which clients know a group.
    #[must_use]
    pub(crate) fn broker_name<'a>(&'a self, group: &'a GroupId) -> &'a str {
        let given = self.spec.groups.iter().find(|one| one.name == group.group);
        given
            .and_then(|one| one.broker_name.as_ref())
            .unwrap_or(&group.group)
    }

    /// Whether new groups wait for `raftmq import`.
    #[must_use]
    pub(crate) fn imports(&self) -> bool {
        self.spec
            .restore_from
            .as_ref()
            .is_some_and(|from| from.import)
    }
}

/// Why a specification is invalid. Only its author can fix it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{field}: {message}")]
pub(crate) struct Invalid {
    /// Path of the field.
    pub(crate) field: String,
    /// What is wrong, and what to do.
    pub(crate) message: String,
}

pub(crate) fn invalid(field: &str, message: impl Into<String>) -> Invalid {
    Invalid {
        field: field.to_owned(),
        message: message.into(),
    }
}

/// Checks a resource and fills in what it leaves open.
///
/// # Errors
/// Fails when the specification is invalid; the error names the field.
pub(crate) fn validate(
    cluster: &RaftCluster,
    defaults: &Defaults,
) -> Result<ValidCluster, Invalid> {
    let missing = |field| {
        invalid(
            field,
            "is missing, so this is not an object of an API server",
        )
    };
    let metadata = &cluster.metadata;
    let name = metadata
        .name
        .clone()
        .ok_or_else(|| missing("metadata.name"))?;
    let namespace = metadata
        .namespace
        .clone()
        .ok_or_else(|| missing("metadata.namespace"))?;
    let owner = cluster
        .controller_owner_ref(&())
        .ok_or_else(|| missing("metadata.uid"))?;
    let mut spec = cluster.spec.clone();
    check_size(&name, &spec)?;
    check_grpc_listeners(&spec)?;
    node_ports::check(&spec)?;
    migration::check(&spec)?;
    inherited::check(&spec.inherited_metadata)?;
    inherited::pass_to_claims(&mut spec);
    let id = |group: &str| GroupId {
        namespace: namespace.clone(),
        cluster: name.clone(),
        group: group.to_owned(),
    };
    let former = removed(cluster)?.into_iter().map(id);
    let pod_override = pod_override(spec.pod_template.as_ref())?;
    check_security(&name, &spec, &pod_override)?;
    archive::check(&spec, &pod_override)?;
    let valid = ValidCluster {
        groups: spec.groups.iter().map(|group| id(&group.name)).collect(),
        former: former.collect(),
        image: spec
            .image
            .name
            .clone()
            .unwrap_or_else(|| defaults.image.clone()),
        assigned_users: defaults.assigned_users,
        operator_namespace: defaults.operator_namespace.clone(),
        pod_override,
        security: None,
        requests: Requests::of(cluster),
        filled: Filled::default(),
        generation: metadata.generation,
        owner,
        namespace,
        name,
        spec,
    };
    access::check(&valid)?;
    Ok(valid)
}

/// Checks limits that an API server with our definition has already checked, but one with the definition of another
/// release may not have.
fn check_size(name: &str, spec: &RaftClusterSpec) -> Result<(), Invalid> {
    if name.len() > CLUSTER_NAME_LENGTH_MAX {
        let message = format!("has more than {CLUSTER_NAME_LENGTH_MAX} characters");
        return Err(invalid("metadata.name", message));
    }
    let is_even = spec.replicas.is_multiple_of(2) && spec.mode == Mode::Raft;
    if is_even || !(1..=REPLICAS_MAX).contains(&spec.replicas) {
        let message = "must be 1, 3, 5, 7 or 9; in mode MasterSlave any number from 1 to 9";
        return Err(invalid("spec.replicas", message));
    }
    if spec.groups.is_empty() {
        return Err(invalid("spec.groups", "must have at least one group"));
    }
    Ok(())
}

/// The Services of a group `grpc` are named like those of gRPC listeners.
fn check_grpc_listeners(spec: &RaftClusterSpec) -> Result<(), Invalid> {
    let is_taken = |name: &str| spec.listeners.iter().any(|listener| listener.name == name);
    if spec.groups.iter().any(|group| group.name == "grpc")
        && spec
            .grpc_listeners
            .iter()
            .any(|listener| is_taken(&listener.name))
    {
        let message = "need other names than spec.listeners, because a group is named grpc";
        return Err(invalid("spec.grpcListeners", message));
    }
    Ok(())
}

/// Returns the groups that were removed from the specification. The API server only allows this for drained groups;
/// with the definition of another release it may not have checked.
fn removed(cluster: &RaftCluster) -> Result<Vec<&str>, Invalid> {
    let mut removed = Vec::new();
    for group in cluster.status.iter().flat_map(|status| &status.groups) {
        let mut wanted = cluster.spec.groups.iter();
        if wanted.any(|wanted| wanted.name == group.name) {
            continue;
        }
        if group.drain != Some(DrainPhase::Drained) {
            let message = format!(
                "must have {} until it is drained, else its messages would be lost: put it back, with \
                 drain: true",
                group.name
            );
            return Err(invalid("spec.groups", message));
        }
        removed.push(group.name.as_str());
    }
    Ok(removed)
}

/// Parses the pod template. It may extend the broker's container, but not change its command, data or configuration.
fn pod_override(template: Option<&PodTemplate>) -> Result<PodTemplateSpec, Invalid> {
    let mut pod = PodTemplateSpec::default();
    let Some(template) = template else {
        return Ok(pod);
    };
    if let Some(metadata) = &template.metadata {
        pod.metadata.merge_from(Some(ObjectMeta {
            labels: Some(metadata.labels.clone()),
            annotations: Some(metadata.annotations.clone()),
            ..ObjectMeta::default()
        }));
    }
    let Some(free_form) = &template.spec else {
        return Ok(pod);
    };
    let mut free_form = nulls::check(free_form)?;
    // `containers` is required in a pod, but not in a template that is merged over one.
    if let Some(fields) = free_form.as_object_mut() {
        fields
            .entry("containers")
            .or_insert_with(|| serde_json::json!([]));
    }
    let spec: PodSpec = serde_json::from_value(free_form.clone())
        .map_err(|error| invalid("spec.podTemplate.spec", format!("is not a pod: {error}")))?;
    let typed = serde_json::to_value(&spec).unwrap_or_default();
    if let Some(path) = unknown_field(&free_form, &typed) {
        let field = format!("spec.podTemplate.spec{path}");
        return Err(invalid(
            &field,
            "is not a field of a pod; check its spelling",
        ));
    }
    check_volumes(&spec)?;
    let own = [
        ("containers", CONTAINER, spec.containers.as_slice()),
        (
            "initContainers",
            KEEPER_CONTAINER,
            spec.init_containers.as_deref().unwrap_or_default(),
        ),
    ];
    for (list, name, containers) in own {
        for container in containers.iter().filter(|container| container.name == name) {
            let field = format!("spec.podTemplate.spec.{list}[{name}]");
            check_container(&field, container)?;
        }
    }
    pod.spec = Some(spec);
    Ok(pod)
}

/// Returns the path of the first field that does not exist in a pod, found by comparing with the parsed template.
/// Kubernetes would drop the field silently, or reject the whole pod much later.
fn unknown_field(free_form: &Value, typed: &Value) -> Option<String> {
    match (free_form, typed) {
        (Value::Object(fields), Value::Object(known)) => {
            fields
                .iter()
                .find_map(|(name, value)| match known.get(name) {
                    Some(inner) => unknown_field(value, inner).map(|path| format!(".{name}{path}")),
                    None => Some(format!(".{name}")),
                })
        }
        (Value::Array(items), Value::Array(known)) => {
            let mut pairs = items.iter().zip(known).enumerate();
            pairs.find_map(|(at, (item, known))| {
                unknown_field(item, known).map(|path| format!("[{at}]{path}"))
            })
        }
        _ => None,
    }
}

fn check_volumes(spec: &PodSpec) -> Result<(), Invalid> {
    let owned = [
        DATA_VOLUME,
        CONFIG_VOLUME,
        NODES_VOLUME,
        KEEPER_VOLUME,
        HOSTS_VOLUME,
    ];
    let taken = spec
        .volumes
        .iter()
        .flatten()
        .find(|volume| owned.contains(&volume.name.as_str()));
    match taken {
        Some(volume) => Err(invalid(
            "spec.podTemplate.spec.volumes",
            format!(
                "'{}' is the name of a volume of the operator; use another",
                volume.name
            ),
        )),
        None => Ok(()),
    }
}

fn check_container(field: &str, container: &Container) -> Result<(), Invalid> {
    if container.command.is_some() || container.args.is_some() {
        let message = "must not set command or args: use spec.config for the broker's settings";
        return Err(invalid(field, message));
    }
    if container.image.is_some() {
        return Err(invalid(field, "must not set image: use spec.image.name"));
    }
    let mut mounts = container.volume_mounts.iter().flatten();
    let owned = [DATA_PATH, CONFIG_PATH, NODES_PATH, KEEPER_PATH, HOSTS_PATH];
    if mounts.any(|mount| owned.contains(&mount.mount_path.as_str())) {
        let message = format!("must not mount at {}", owned.join(" or "));
        return Err(invalid(field, message));
    }
    let mut variables = container.env.iter().flatten();
    let owned = ["POD_NAME", "POD_IP", FOLLOW_FILES];
    if variables.any(|variable| owned.contains(&variable.name.as_str())) {
        let message = format!("must not set the variables {}", owned.join(" or "));
        return Err(invalid(field, message));
    }
    Ok(())
}

#[cfg(test)]
#[path = "validate_tests.rs"]
pub(crate) mod tests;

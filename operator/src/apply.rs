//! Fourth step: applies a plan by server-side apply with a single field manager. An object that already matches is not
//! written. Children that are no longer wanted are garbage-collected with their owner; the few that must go earlier are
//! deleted by steps (see `steps`) and, for NetworkPolicies, here.

use std::{collections::HashMap, fmt::Debug, future::Future, time::Duration};

use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::{
    Api, Client, Resource, ResourceExt as _,
    api::{DynamicObject, Patch, PatchParams},
    core::NamespaceResourceScope,
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use thiserror::Error;
use tokio::time::timeout;

use crate::{
    admission::{Admission, changes_pods},
    brokers::{BrokerError, Keyring},
    build::{Desired, hash_of},
    metrics::Metrics,
    names::{GroupId, LABEL_GROUP, MANAGER_CLUSTER},
    observe::{ChildKey, World},
    plan::{Step, other_owner},
    steps,
    validate::ValidCluster,
};

/// Longest wait for one call of the API server. It answers in milliseconds. A node that has vanished never answers, and
/// TCP alone would keep waiting for a quarter of an hour while the lease is renewed over another connection.
pub(crate) const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a plan could not be applied.
#[derive(Debug, Error)]
pub enum ApplyError {
    /// Observe again: the resource, or the state that a step was based on, has changed.
    #[error("the cluster has changed since it was observed")]
    Conflict,
    /// Plan again with this object in the world: it is not ours, so no cache has it.
    #[error("{} {} already exists and belongs to another owner", key.0, key.1)]
    NameTaken {
        /// Kind and name.
        key: ChildKey,
        found: Value,
    },
    /// Try again later: the API server rejected the request.
    #[error("write {kind} {name}: {}", words(source))]
    Api {
        /// Kind of the object.
        kind: String,
        name: String,
        /// The API server's error.
        source: Box<kube::Error>,
    },
    /// Try again later: the request may or may not have taken effect.
    #[error("write {kind} {name}: the API server does not answer within {API_TIMEOUT:?}")]
    NoAnswer {
        /// Kind of the object.
        kind: String,
        name: String,
    },
    /// Observe again: the group has changed since it was observed, or its leader refuses for now.
    #[error("change the group: {0}")]
    Declined(BrokerError),
    /// Try again later: the broker did not carry out the change.
    #[error("change the group: {0}")]
    Broker(#[from] BrokerError),
}

impl ApplyError {
    /// A one-word reason, for metrics and Events.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Conflict => "Conflict",
            Self::NameTaken { .. } => "NameTaken",
            Self::Api { .. } => "ApiError",
            Self::NoAnswer { .. } => "NoAnswer",
            Self::Declined(_) | Self::Broker(_) => "BrokerError",
        }
    }

    /// Whether observing and planning again may be all that is needed.
    #[must_use]
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict | Self::Declined(_))
    }

    /// Whether the API server refused this write or did not answer it. Other writes may still succeed.
    #[must_use]
    pub(crate) fn is_of_server(&self) -> bool {
        matches!(self, Self::Api { .. } | Self::NoAnswer { .. })
    }
}

/// The API server's own message. The text of `kube::Error` has the whole response in debug format.
fn words(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

/// Names the way out where disruption budgets are forbidden.
fn with_advice(mut error: ApplyError) -> ApplyError {
    if let ApplyError::Api { kind, source, .. } = &mut error
        && kind == "PodDisruptionBudget"
        && let kube::Error::Api(status) = &mut **source
        && status.code < 500
    {
        status.message += "; to do without budgets, set spec.podDisruptionBudget to false";
    }
    error
}

/// Writes objects and statuses.
pub(crate) struct Applier {
    client: Client,
    keyring: Keyring,
    /// Objects whose last apply changed nothing: the API server stores them in a different form than requested. They
    /// are not applied again until the request or the object changes.
    same: Mutex<HashMap<String, Settled>>,
}

impl Debug for Applier {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Applier")
    }
}

/// Kinds that pods depend on: no pod may be created without them.
const NEEDED_BY_PODS: [&str; 2] = ["ConfigMap", "ServiceAccount"];

/// Whether an object creates pods that depend on another one: one of its group, or of the whole cluster.
fn needs(object: &Desired, other: &Desired) -> bool {
    let group = |object: &Desired| object.body["metadata"]["labels"][LABEL_GROUP].clone();
    object.resource.kind == "StatefulSet"
        && NEEDED_BY_PODS.contains(&other.resource.kind.as_str())
        && (group(other).is_null() || group(other) == group(object))
}

/// The outcome of writing a plan's objects.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// An object under a needed name that belongs to another owner. Nothing was written after it.
    pub(crate) taken: Option<(ChildKey, Value)>,
    /// Errors of the writes that failed.
    pub(crate) refused: Vec<ApplyError>,
}

#[derive(PartialEq, Eq)]
struct Settled {
    asked: String,
    resource_version: Option<String>,
}

impl Applier {
    /// Writes through `client`.
    #[must_use]
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            keyring: Keyring::default(),
            same: Mutex::default(),
        }
    }

    /// Calls brokers with the keys of `keyring`.
    #[must_use]
    pub(crate) fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    /// Writes the objects that are missing or differ, in order. A write that the API server refuses does not stop the
    /// others, except for the StatefulSets whose pods need it. Running pods get no template that would not be admitted.
    ///
    /// # Errors
    /// Fails when an object cannot be written for any other reason.
    pub(crate) async fn apply_all(
        &self,
        cluster: &ValidCluster,
        objects: &[Desired],
        world: &World,
        metrics: &Metrics,
    ) -> Result<Written, ApplyError> {
        let mut written = Written::default();
        let mut silent: Vec<&str> = Vec::new();
        let mut unwritten: Vec<&Desired> = Vec::new();
        let mut templates: Vec<&Desired> = objects.iter().collect();
        templates.retain(|object| changes_pods(cluster, object, world));
        let mut is_admitted = true;
        for object in objects {
            // Not sooner, because the pods may need what comes before.
            if templates.first() == Some(&object) {
                let admission = self.admission(cluster);
                let checked = admission.of_templates(cluster, &templates, world).await;
                is_admitted = checked.is_ok();
                written.refused.extend(checked.err());
            }
            let is_held = !is_admitted && templates.contains(&object);
            let kind = object.resource.kind.as_str();
            // An admission webhook for this kind hangs, and would cost a timeout for every object.
            let is_silent = silent.contains(&kind);
            if is_silent || is_held || unwritten.iter().any(|other| needs(object, other)) {
                unwritten.push(object);
                continue;
            }
            match self.apply(cluster, object, world, metrics).await {
                Ok(()) => {}
                Err(ApplyError::NameTaken { key, found }) => {
                    written.taken = Some((key, found));
                    break;
                }
                Err(error) if error.is_of_server() => {
                    if matches!(error, ApplyError::NoAnswer { .. }) {
                        silent.push(kind);
                    }
                    written.refused.push(with_advice(error));
                    unwritten.push(object);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }

    /// Writes an object if it is missing or differs.
    ///
    /// # Errors
    /// Fails when the name belongs to another owner, or the API server refuses the write.
    pub(crate) async fn apply(
        &self,
        cluster: &ValidCluster,
        desired: &Desired,
        world: &World,
        metrics: &Metrics,
    ) -> Result<(), ApplyError> {
        let kind = &desired.resource.kind;
        let key = (kind.clone(), desired.name.clone());
        let observed = world.children.get(&key);
        let version = observed.and_then(|object| {
            object["metadata"]["resourceVersion"]
                .as_str()
                .map(str::to_owned)
        });
        let id = format!("{kind}/{}/{}", desired.namespace, desired.name);
        let settled = Settled {
            asked: hash_of(&desired.body),
            resource_version: version.clone(),
        };
        if version.is_some() && self.lock().get(&id) == Some(&settled) {
            return Ok(());
        }
        let api: Api<DynamicObject> =
            Api::namespaced_with(self.client.clone(), &desired.namespace, &desired.resource);
        if observed.is_none() {
            // An object without our labels is in no cache, and an apply would take it over.
            if let Some(found) = answered(kind, &desired.name, api.get_opt(&desired.name)).await? {
                let found = serde_json::to_value(&found).unwrap_or_default();
                if other_owner(cluster, &found).is_some() {
                    return Err(ApplyError::NameTaken { key, found });
                }
            }
        }
        let written = answered(kind, &desired.name, self.patch(&api, desired)).await?;
        metrics.written(kind);
        tracing::info!(
            kind,
            namespace = desired.namespace,
            name = desired.name,
            "applied"
        );
        if version.is_some() && written.resource_version() == version {
            self.lock().insert(id, settled);
        }
        Ok(())
    }

    async fn patch(
        &self,
        api: &Api<DynamicObject>,
        desired: &Desired,
    ) -> Result<DynamicObject, kube::Error> {
        let parameters = PatchParams::apply(MANAGER_CLUSTER).force();
        let result = api
            .patch(&desired.name, &parameters, &Patch::Apply(&desired.body))
            .await;
        let asks_for_address = desired.body["spec"]["clusterIP"] != Value::Null;
        match result {
            // The former address of a deleted Service may belong to another Service by now.
            Err(kube::Error::Api(status)) if status.is_invalid() && asks_for_address => {
                let mut body = desired.body.clone();
                if let Some(spec) = body["spec"].as_object_mut() {
                    spec.remove("clusterIP");
                }
                api.patch(&desired.name, &parameters, &Patch::Apply(&body))
                    .await
            }
            result => result,
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, HashMap<String, Settled>> {
        self.same.lock()
    }

    /// Deletes the `NetworkPolicy` of a group if it still has this uid.
    ///
    /// # Errors
    /// Fails when the API server refuses or does not answer.
    pub(crate) async fn remove_policy(
        &self,
        group: &GroupId,
        uid: &str,
        metrics: &Metrics,
    ) -> Result<(), ApplyError> {
        let (name, parameters) = (group.base(), steps::of_uid(uid));
        steps::delete::<NetworkPolicy>(&self.client, group, &name, &parameters).await?;
        metrics.written("NetworkPolicy");
        Ok(())
    }

    /// Carries out the step of a plan.
    ///
    /// # Errors
    /// Fails when a broker or the API server refuses or does not answer.
    pub(crate) async fn take(&self, step: &Step, metrics: &Metrics) -> Result<(), ApplyError> {
        steps::take(&self.client, &self.keyring, step, metrics).await
    }

    /// Like [`Self::take`], but stops no broker whose successor would not be admitted.
    pub(crate) async fn take_if_admitted(
        &self,
        cluster: &ValidCluster,
        step: &Step,
        metrics: &Metrics,
    ) -> Result<(), ApplyError> {
        self.admission(cluster).of_step(cluster, step).await?;
        self.take(step, metrics).await
    }

    fn admission<'a>(&'a self, cluster: &'a ValidCluster) -> Admission<'a> {
        Admission {
            client: &self.client,
            namespace: &cluster.namespace,
        }
    }

    /// Drops the state kept for the objects of a deleted cluster.
    pub(crate) fn forget(&self, namespace: &str, cluster: &str) {
        let start = format!("/{namespace}/{cluster}-");
        self.lock().retain(|id, _| !id.contains(&start));
    }

    /// Writes the status unless the resource has changed since it was read. The status of a cluster records node ids
    /// and how groups were formed, so an operator that has lost its lease without noticing must not overwrite a newer
    /// one.
    ///
    /// # Errors
    /// Fails when the resource has changed since, or the API server refuses the write.
    pub(crate) async fn write_status<K: Custom>(
        &self,
        resource: &K,
        status: &(impl Serialize + Sync),
        metrics: &Metrics,
    ) -> Result<(), ApplyError> {
        let (kind, name) = (K::kind(&()), resource.name_any());
        let body = json!({
            "apiVersion": K::api_version(&()),
            "kind": kind,
            "metadata": {"name": name, "resourceVersion": resource.meta().resource_version},
            "status": status,
        });
        let parameters = PatchParams::apply(MANAGER_CLUSTER).force();
        let patch = Patch::Apply(&body);
        let api = self.api_of(resource);
        let written = api.patch_status(&name, &parameters, &patch);
        let written = answered(&format!("status of {kind}"), &name, written).await;
        unless_changed(written)?;
        metrics.written(&format!("{kind}/status"));
        Ok(())
    }

    /// Sets the finalizers of a resource unless it has changed since it was read. Does nothing if the resource is gone.
    ///
    /// # Errors
    /// Fails when the resource has changed since, or the API server refuses the write.
    pub(crate) async fn set_finalizers<K: Custom>(
        &self,
        resource: &K,
        finalizers: &[String],
        metrics: &Metrics,
    ) -> Result<(), ApplyError> {
        let (kind, name) = (K::kind(&()), resource.name_any());
        let version = &resource.meta().resource_version;
        let body = json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}});
        let (parameters, patch) = (PatchParams::default(), Patch::Merge(&body));
        let api = self.api_of(resource);
        let written = api.patch_metadata(&name, &parameters, &patch);
        match answered(&kind, &name, written).await {
            Err(ApplyError::Api { source, .. }) if has_code(&source, 404) => return Ok(()),
            written => unless_changed(written)?,
        }
        metrics.written(&kind);
        Ok(())
    }

    fn api_of<K: Custom>(&self, resource: &K) -> Api<K> {
        let namespace = resource.namespace().unwrap_or_default();
        Api::namespaced(self.client.clone(), &namespace)
    }
}

/// A custom resource of this operator.
pub(crate) trait Custom:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned
{
}

impl<K> Custom for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
{
}

/// Maps a resource that was changed or deleted in the meantime to [`ApplyError::Conflict`].
pub(crate) fn unless_changed<T>(written: Result<T, ApplyError>) -> Result<(), ApplyError> {
    match written {
        Err(ApplyError::Api { source, .. }) if has_code(&source, 409) || has_code(&source, 404) => {
            Err(ApplyError::Conflict)
        }
        written => written.map(drop),
    }
}

/// Waits for a call of the API server, for at most [`API_TIMEOUT`].
pub(crate) async fn answered<T>(
    kind: &str,
    name: &str,
    call: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, ApplyError> {
    match timeout(API_TIMEOUT, call).await {
        Ok(result) => result.map_err(|source| ApplyError::Api {
            kind: kind.to_owned(),
            name: name.to_owned(),
            source: Box::new(source),
        }),
        Err(_) => Err(ApplyError::NoAnswer {
            kind: kind.to_owned(),
            name: name.to_owned(),
        }),
    }
}

fn has_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

#[cfg(test)]
#[path = "apply_tests.rs"]
mod tests;

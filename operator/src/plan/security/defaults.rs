//! What absent `spec.tls` and `spec.auth` mean. A new cluster gets users, and TLS for those who want it. One that has
//! volumes keeps its modes, which are noted on its claims because those outlive the resource. Pure.

use std::collections::BTreeMap;

use serde_json::json;

use super::finding;
use super::stages::{Stage, workloads};
use crate::crd::rules::TLS_CONFIG_KEYS;
use crate::crd::{Auth, AuthMode, RaftClusterStatus, Tls, TlsMode, TlsStage};
use crate::names;
use crate::observe::{ClaimFacts, World};
use crate::plan::Step;
use crate::plan::group::Finding;
use crate::validate::{Invalid, ValidCluster, check_security, invalid};

/// Reason while a cluster has no users although its owner has not chosen that.
pub(in crate::plan) const OPEN: &str = "Open";

/// What [`fill`] has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Filled {
    /// The annotations of claims that name the modes.
    marks: BTreeMap<&'static str, String>,
    /// Whether the cluster has no users, and no `spec.auth` that says so.
    is_open: bool,
    /// The listeners that wait for `spec.auth`.
    withheld: Vec<String>,
}

impl Filled {
    /// Says that the cluster is open, if it is.
    pub(super) fn warning(&self) -> Option<Finding> {
        let message = "whoever reaches a pod can read and delete all messages: set spec.auth.mode to Audit and then to \
                       Enforcing, or to Disabled if that is meant";
        self.is_open.then(|| finding(OPEN, message))
    }

    /// Names the listeners that are not created.
    pub(super) fn problem(&self) -> Option<Finding> {
        let message = format!(
            "{} would open a cluster without users to the outside: set spec.auth.mode first, to Disabled if that is meant",
            self.withheld.join(", ")
        );
        (!self.withheld.is_empty()).then(|| finding("AuthModeNeeded", message))
    }
}

/// Returns the cluster with the modes that its specification leaves out.
///
/// # Errors
/// Fails if only the owner can know whether the data was used with users, or if other fields contradict the modes.
pub(crate) fn fill(
    mut cluster: ValidCluster,
    status: &RaftClusterStatus,
    world: &World,
) -> Result<ValidCluster, Invalid> {
    let mut records = status.groups.iter().flat_map(|group| &group.bootstrap);
    let has_run = records.any(|record| record.formed);
    let (tls, auth) = if has_run || claims(world).next().is_some() {
        let recorded = status.security.as_ref();
        let tls = kept(recorded.map(|stages| stages.tls), world);
        let auth = kept(recorded.map(|stages| stages.auth), world);
        let auth = auth.or(has_run.then_some(AuthMode::Disabled));
        let why = "the volumes of this cluster do not say whether it had users";
        (tls.unwrap_or(TlsStage::Disabled), auth.ok_or(why))
    } else if cluster.spec.restore_from.is_some() {
        let why = "the data of spec.restoreFrom may have been used with users or without";
        (first_tls(&cluster), Err(why))
    } else {
        (first_tls(&cluster), Ok(AuthMode::Enforcing))
    };
    if cluster.spec.tls.is_none() {
        cluster.spec.tls = match tls {
            TlsStage::Disabled => None,
            TlsStage::Offered | TlsStage::Permissive => Some(Tls::of(TlsMode::Permissive)),
            TlsStage::Enforcing => Some(Tls::of(TlsMode::Enforcing)),
        };
    }
    if cluster.spec.auth.is_none() {
        let advice = |why| format!("must be Enforcing, Audit or Disabled, because {why}");
        match auth.map_err(|why| invalid("spec.auth.mode", advice(why)))? {
            AuthMode::Disabled => {
                cluster.filled.is_open = true;
                withhold_new_listeners(&mut cluster, status, world);
            }
            mode => cluster.spec.auth = Some(Auth { mode }),
        }
    }
    check_security(&cluster.name, &cluster.spec, &cluster.pod_override)?;
    cluster.filled.marks = [mark::<TlsStage>(&cluster), mark::<AuthMode>(&cluster)].into();
    Ok(cluster)
}

/// Keys for TLS in `spec.config` mean that the owner sets it up.
fn first_tls(cluster: &ValidCluster) -> TlsStage {
    let is_set = |key: &&str| cluster.spec.config.contains_key(*key);
    match TLS_CONFIG_KEYS.iter().any(is_set) {
        true => TlsStage::Disabled,
        false => TlsStage::Permissive,
    }
}

fn claims(world: &World) -> impl Iterator<Item = &ClaimFacts> {
    let groups = world.groups.values();
    let claims = groups.flat_map(|group| group.claims.values());
    claims.filter(|claim| !claim.terminating)
}

/// Returns the stage of a cluster that has volumes; `None` if nothing tells.
fn kept<S: Stage>(recorded: Option<S>, world: &World) -> Option<S> {
    let named = |text: &String| S::ALL.iter().copied().find(|one| one.name() == *text);
    let marks = claims(world).filter_map(|claim| claim.settings.annotations.get(S::MARK));
    let marked = marks.filter_map(named).max();
    let workloads = workloads(world);
    recorded.or(if workloads.is_empty() {
        marked
    } else if workloads.into_iter().any(S::is_mounted) {
        marked.filter(|one| *one != S::OFF).or(Some(S::ENFORCING))
    } else {
        Some(S::OFF)
    })
}

fn mark<S: Stage>(cluster: &ValidCluster) -> (&'static str, String) {
    (S::MARK, S::wanted(cluster).unwrap_or(S::OFF).name())
}

/// Takes the listeners out of the specification that neither have a Service nor had an address.
fn withhold_new_listeners(cluster: &mut ValidCluster, status: &RaftClusterStatus, world: &World) {
    let exists = |name: String| world.children.contains_key(&("Service".to_owned(), name));
    let (spec, withheld) = (&mut cluster.spec, &mut cluster.filled.withheld);
    let new = spec.listeners.extract_if(.., |listener| {
        let mut known = status.listeners.iter();
        let mut groups = cluster.groups.iter();
        !known.any(|one| one.name == listener.name && one.bootstrap.is_some())
            && !groups.any(|group| exists(group.external(&listener.name)))
    });
    withheld.extend(new.map(|listener| format!("listener {}", listener.name)));
    let new = spec.grpc_listeners.extract_if(.., |listener| {
        let mut known = status.grpc_listeners.iter();
        !known.any(|one| one.name == listener.name && one.endpoint.is_some())
            && !exists(names::grpc_external(&cluster.name, &listener.name))
    });
    withheld.extend(new.map(|listener| format!("gRPC listener {}", listener.name)));
    let new = spec.shared_listener.take_if(|_| {
        let mut known = status.shared_listener.iter();
        !known.any(|one| one.address.is_some()) && !exists(names::shared(&cluster.name))
    });
    withheld.extend(new.map(|_| "the shared listener".to_owned()));
}

/// Returns the step for the next claim that does not name the modes.
pub(in crate::plan) fn mark_claim(cluster: &ValidCluster, world: &World) -> Option<Step> {
    let marks = &cluster.filled.marks;
    cluster.groups.iter().find_map(|group| {
        let mut claims = world.groups.get(&group.group)?.claims.iter();
        let (pod, _) = claims.find(|(_, claim)| {
            let differs =
                |(key, mode): (&&str, _)| claim.settings.annotations.get(*key) != Some(mode);
            !claim.terminating && marks.iter().any(differs)
        })?;
        Some(Step::AnnotateClaim {
            group: group.clone(),
            pod: pod.clone(),
            patch: json!({"annotations": marks}),
        })
    })
}

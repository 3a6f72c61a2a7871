//! What a pod or a claim counts for in a ResourceQuota. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, PersistentVolumeClaim, Pod, PodAffinityTerm, PodSpec, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::drift::thousandths;

/// By the name of a resource. Unit: thousandths, so that sums are exact.
pub(super) type Amounts = BTreeMap<String, f64>;

/// One object, in that unit.
pub(super) const ONE: f64 = 1000.0;

/// Requests or limits.
type Quantities = Option<BTreeMap<String, Quantity>>;

/// The share of an object in the quotas that cover it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Usage {
    pub(super) amounts: Amounts,
    /// The scopes of quotas that it is in, each with its value. Only classes have one.
    pub(super) scopes: BTreeMap<&'static str, String>,
    pub(super) is_claim: bool,
    /// A quota that covers it by the word of the API server, whatever the scopes say.
    pub(super) covered_by: Option<String>,
}

pub(super) fn amounts(quantities: &Quantities) -> Amounts {
    let quantities = quantities.iter().flatten();
    let amounts = quantities.filter_map(|(name, one)| Some((name.clone(), thousandths(&one.0)?)));
    amounts.collect()
}

impl Usage {
    pub(super) fn of_pod(pod: &Pod) -> Self {
        let spec = pod.spec.clone().unwrap_or_default();
        let mut requests = total(&spec, |resources| &resources.requests);
        let mut limits = total(&spec, |resources| &resources.limits);
        let mut named = requests.iter().chain(&limits);
        let is_best_effort = !named
            .any(|(name, amount)| ["cpu", "memory"].contains(&name.as_str()) && *amount > 0.0);
        for (name, overhead) in amounts(&spec.overhead) {
            limits
                .entry(name.clone())
                .and_modify(|sum| *sum += overhead);
            *requests.entry(name).or_default() += overhead;
        }
        let mut all = Amounts::from([("count/pods".to_owned(), ONE)]);
        let phase = pod.status.as_ref().and_then(|one| one.phase.as_deref());
        if !matches!(phase, Some("Failed" | "Succeeded")) {
            // Extended resources count only as requests.
            let is_standard = |(name, _): &(String, f64)| !name.contains('/');
            all.insert("pods".to_owned(), ONE);
            all.extend(requests.clone().into_iter().filter(is_standard));
            let requests = requests.into_iter();
            all.extend(requests.map(|(name, sum)| (format!("requests.{name}"), sum)));
            let limits = limits.into_iter().filter(is_standard);
            all.extend(limits.map(|(name, sum)| (format!("limits.{name}"), sum)));
        }
        let is_terminating = spec.active_deadline_seconds.is_some();
        let scopes = [
            ("BestEffort", is_best_effort),
            ("NotBestEffort", !is_best_effort),
            ("Terminating", is_terminating),
            ("NotTerminating", !is_terminating),
            ("CrossNamespacePodAffinity", crosses_namespaces(&spec)),
        ];
        let scopes = scopes.into_iter().filter(|(_, is_in)| *is_in);
        let scopes = scopes.map(|(scope, _)| (scope, String::new()));
        let class = spec.priority_class_name.filter(|class| !class.is_empty());
        Self {
            amounts: all,
            scopes: scopes
                .chain(class.map(|class| ("PriorityClass", class)))
                .collect(),
            is_claim: false,
            covered_by: None,
        }
    }

    pub(super) fn of_claim(claim: &PersistentVolumeClaim) -> Self {
        let spec = claim.spec.clone().unwrap_or_default();
        let requests = amounts(&spec.resources.unwrap_or_default().requests);
        let size = requests.get("storage").copied().unwrap_or_default();
        let mut all = Amounts::from([("count/persistentvolumeclaims".to_owned(), ONE)]);
        for (name, amount) in [("persistentvolumeclaims", ONE), ("requests.storage", size)] {
            all.insert(name.to_owned(), amount);
            if let Some(class) = &spec.storage_class_name {
                all.insert(
                    format!("{class}.storageclass.storage.k8s.io/{name}"),
                    amount,
                );
            }
        }
        let class = spec.volume_attributes_class_name.into_iter();
        Self {
            amounts: all,
            scopes: class.map(|one| ("VolumeAttributesClass", one)).collect(),
            is_claim: true,
            covered_by: None,
        }
    }
}

/// Returns the most that the containers of a pod need at a time. An init container runs beside the sidecars that have
/// started before it. The pod's own amounts replace those of its containers.
fn total(spec: &PodSpec, side: fn(&ResourceRequirements) -> &Quantities) -> Amounts {
    let add = |sum: &mut Amounts, container: &Container| {
        for (name, amount) in container
            .resources
            .iter()
            .flat_map(|one| amounts(side(one)))
        {
            *sum.entry(name).or_default() += amount;
        }
    };
    let (mut running, mut phases) = (Amounts::new(), Vec::new());
    for container in spec.init_containers.iter().flatten() {
        if container.restart_policy.as_deref() == Some("Always") {
            add(&mut running, container);
        } else {
            let mut phase = running.clone();
            add(&mut phase, container);
            phases.push(phase);
        }
    }
    for container in &spec.containers {
        add(&mut running, container);
    }
    for (name, amount) in phases.into_iter().flatten() {
        let most = running.entry(name).or_default();
        *most = most.max(amount);
    }
    running.extend(spec.resources.iter().flat_map(|one| amounts(side(one))));
    running
}

fn crosses_namespaces(spec: &PodSpec) -> bool {
    let affinity = spec.affinity.clone().unwrap_or_default();
    let near = affinity.pod_affinity.unwrap_or_default();
    let apart = affinity.pod_anti_affinity.unwrap_or_default();
    let required = [
        near.required_during_scheduling_ignored_during_execution,
        apart.required_during_scheduling_ignored_during_execution,
    ];
    let preferred = [
        near.preferred_during_scheduling_ignored_during_execution,
        apart.preferred_during_scheduling_ignored_during_execution,
    ];
    let preferred = preferred.into_iter().flatten().flatten();
    let required = required.into_iter().flatten().flatten();
    let mut terms = required.chain(preferred.map(|one| one.pod_affinity_term));
    terms.any(|term: PodAffinityTerm| {
        term.namespace_selector.is_some() || term.namespaces.is_some_and(|all| !all.is_empty())
    })
}

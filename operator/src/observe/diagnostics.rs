//! The part of a [`World`] that no object has: the trouble that brokers report, and the kinds that cannot be seen.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::{ChildKey, World, observe};
use crate::build::disruption_budget;
use crate::cache::Gap;
use crate::endpoints::{Diagnoses, Views};
use crate::streams::Caches;
use crate::validate::ValidCluster;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Diagnostics {
    /// Of the brokers of all groups.
    pub(crate) brokers: Diagnoses,
    /// The kinds that the cluster needs, and of which its objects are unknown.
    pub(crate) gaps: Vec<Gap>,
}

impl Diagnostics {
    /// Whether too little is known for any decision. If a side kind stays unknown, all else goes on without it.
    pub(crate) fn holds(&self) -> bool {
        let mut gaps = self.gaps.iter();
        gaps.any(|gap| !gap.is_lasting || !gap.is_of_side_kind())
    }

    /// Whether the objects of a kind are known.
    pub(crate) fn knows(&self, kind: &str) -> bool {
        self.gaps.iter().all(|gap| gap.kind != kind)
    }

    /// Returns why the operator cannot sign in to the broker in a pod.
    pub(crate) fn lockout(&self, pod: &str) -> Option<&str> {
        self.brokers.get(pod)?.lockout.as_deref()
    }
}

impl Gap {
    /// Whether no decision about brokers depends on objects of this kind.
    pub(crate) fn is_of_side_kind(&self) -> bool {
        self.is_of::<PodDisruptionBudget>() || self.is_of::<NetworkPolicy>()
    }
}

/// Observes one cluster, and finds out how far that can be believed.
pub(crate) fn diagnose(
    cluster: &ValidCluster,
    caches: &Caches,
    views: &Views,
) -> Result<World, serde_json::Error> {
    // First, because a list may arrive in between.
    let mut gaps = caches.gaps(&cluster.namespace, &cluster.name);
    let mut world = observe(cluster, caches, views)?;
    let is_unknown = |(kind, _): &ChildKey| gaps.iter().any(|gap| gap.kind == *kind);
    let stale: Vec<_> = world
        .children
        .extract_if(.., |key, _| is_unknown(key))
        .collect();
    if gaps.iter().any(Gap::is_of::<PodDisruptionBudget>) {
        for group in world.groups.values_mut() {
            group.evictions = None;
        }
    }
    let groups = || cluster.groups.iter();
    let has_budget = || groups().any(|group| disruption_budget(cluster, group).is_some());
    gaps.retain(|gap| {
        !gap.is_of_side_kind()
            || gap.is_of::<PodDisruptionBudget>() && has_budget()
            || gap.is_of::<NetworkPolicy>() && cluster.spec.network_policy.is_some()
            // It may be left over, and cannot be deleted now.
            || stale.iter().any(|((kind, _), _)| *kind == gap.kind)
    });
    let brokers = groups().flat_map(|group| views.diagnoses(group)).collect();
    world.diagnostics = Diagnostics { brokers, gaps };
    Ok(world)
}

//! The service account of the broker pods, and their disruption budget.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{cluster_metadata, group_metadata};
use crate::names::{GroupId, service_account as service_account_name};
use crate::validate::ValidCluster;

/// Builds the service account. It has no token, because a broker never calls the API server.
#[must_use]
pub(crate) fn service_account(cluster: &ValidCluster) -> ServiceAccount {
    let annotations = &cluster.spec.service_account_annotations;
    let mut metadata = cluster_metadata(cluster, service_account_name(&cluster.name));
    metadata.annotations = (!annotations.is_empty()).then(|| annotations.clone());
    ServiceAccount {
        metadata,
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    }
}

/// Builds the budget that allows one eviction per group at a time. It covers the leader and the master too: both hand
/// over before they stop. A group of one has no budget, since one that allows nothing would block every drain forever.
#[must_use]
pub(crate) fn disruption_budget(
    cluster: &ValidCluster,
    group: &GroupId,
) -> Option<PodDisruptionBudget> {
    if cluster.spec.replicas < 2 || !cluster.spec.pod_disruption_budget {
        return None;
    }
    Some(PodDisruptionBudget {
        metadata: group_metadata(cluster, group, group.base()),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(1)),
            selector: Some(group.selector()),
            // An unready pod does not block the drain of a node as long as the others are ready. Without a quorum or a
            // master no pod is ready, and a drain must not take the remaining ones.
            unhealthy_pod_eviction_policy: Some("IfHealthyBudget".to_owned()),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    })
}

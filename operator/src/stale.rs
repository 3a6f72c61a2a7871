//! Says in the status of a cluster that a watch which it needs keeps failing. The reconciler leaves such a cluster
//! alone, and without the watch of `RaftCluster`s it may not even know of it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::{Api, ResourceExt as _};

use crate::apply::answered;
use crate::cache::Gap;
use crate::crd::{RaftCluster, RaftClusterStatus};
use crate::names::LABEL_CLUSTER;
use crate::observe::diagnose;
use crate::plan::{Input, Plan, plan_health, plan_stale};
use crate::reconcile::{CONCURRENCY, Context, ReconcileError, report};
use crate::streams::{Caches, Guarded, label};
use crate::validate::validate;

/// Interval between looks at the watches.
const INTERVAL: Duration = Duration::from_secs(3);

/// Reports until it is dropped.
pub(crate) async fn run(context: &Context) -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let clusters = stream::iter(known_clusters(&context.caches));
        let looks = clusters.for_each_concurrent(usize::from(CONCURRENCY), |key| async move {
            let (namespace, name) = key;
            if let Err(error) = look(&namespace, &name, context).await {
                tracing::debug!(%error, namespace, name, "report a failing watch");
            }
        });
        looks.await;
    }
}

/// Returns namespace and name of each cluster that has a resource or a pod in the caches.
fn known_clusters(caches: &Caches) -> BTreeSet<(String, String)> {
    let (clusters, pods) = (caches.clusters.all(), caches.pods.all());
    let of_resources = clusters
        .iter()
        .filter_map(|one| Some((one.namespace()?, one.name_any())));
    let of_pods = pods
        .iter()
        .filter_map(|pod| Some((pod.namespace()?, label(&**pod, LABEL_CLUSTER)?.to_owned())));
    of_resources.chain(of_pods).collect()
}

async fn look(namespace: &str, name: &str, context: &Context) -> Result<(), ReconcileError> {
    let all = context.caches.gaps(namespace, name);
    let gaps = all
        .iter()
        .filter(|gap| gap.is_lasting && !gap.is_of_side_kind());
    let gaps: Vec<Gap> = gaps.cloned().collect();
    if gaps.is_empty() {
        return Ok(());
    }
    let guarded = if all.iter().any(Gap::is_of::<RaftCluster>) {
        let api: Api<Guarded> = Api::namespaced(context.topics.client.clone(), namespace);
        answered("RaftCluster", name, api.get_opt(name)).await?
    } else {
        context
            .caches
            .clusters
            .get(namespace, name)
            .as_deref()
            .cloned()
    };
    let Some(guarded) = &guarded else {
        return Ok(());
    };
    let Ok(resource) = &guarded.0 else {
        return Ok(());
    };
    let before = resource.status.clone().unwrap_or_default();
    let is_ours = context.owner.may_manage(before.operator.as_deref()).await;
    if !is_ours || resource.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let now = Timestamp::now();
    let health = health(resource, &before, now, context)?;
    let mut plan = plan_stale(&gaps, &before, health, resource.metadata.generation, now);
    plan.status.operator = Some(context.owner.me().to_owned());
    report(guarded, resource, &before, &plan, context).await
}

/// Returns the leaders and the availability of a cluster, if its brokers are known.
fn health(
    resource: &RaftCluster,
    status: &RaftClusterStatus,
    now: Timestamp,
    context: &Context,
) -> Result<Option<Plan>, serde_json::Error> {
    let Ok(cluster) = validate(resource, &context.defaults) else {
        return Ok(None);
    };
    let world = diagnose(&cluster, &context.caches, &context.views)?;
    let hides_brokers = |gap: &Gap| gap.is_of::<Pod>() || gap.is_of::<StatefulSet>();
    if world.diagnostics.gaps.iter().any(hides_brokers) {
        return Ok(None);
    }
    let input = Input {
        cluster: &cluster,
        invalid: None,
        status,
        world: &world,
        refused: &[],
        failures: &[],
        now,
    };
    plan_health(input).map(Some)
}

//! Reports failed brokers while the holder of the lease is late. It may have died on the same node as they did, and
//! until its lease expires no reconciler would withdraw condition Ready. Nothing is decided or changed here.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::jiff::Timestamp;
use tokio::sync::watch;

use crate::endpoints::{BrokerState, awaits_first_reports};
use crate::names::GroupId;
use crate::observe::diagnose;
use crate::plan::{Input, plan_health};
use crate::reconcile::{CONCURRENCY, Context, ReconcileError, report};
use crate::streams::Guarded;
use crate::validate::validate;

/// Interval between looks at the clusters, for the few seconds until the lease is renewed or taken.
const INTERVAL: Duration = Duration::from_millis(500);

/// Reports whenever `late` is true, until the process ends.
pub(crate) async fn run(context: Arc<Context>, mut late: watch::Receiver<bool>) -> &'static str {
    while late.wait_for(|late| *late).await.is_ok() {
        let clusters = stream::iter(context.caches.clusters.all());
        let context = &*context;
        let looks = clusters.for_each_concurrent(usize::from(CONCURRENCY), |cluster| async move {
            if let Err(error) = look(&cluster, context).await {
                tracing::debug!(%error, "report for the holder of the lease");
            }
        });
        looks.await;
        tokio::time::sleep(INTERVAL).await;
    }
    "the standby's reporting"
}

async fn look(guarded: &Guarded, context: &Context) -> Result<(), ReconcileError> {
    let Ok(resource) = &guarded.0 else {
        return Ok(());
    };
    let (Some(status), Ok(cluster)) = (&resource.status, validate(resource, &context.defaults))
    else {
        return Ok(());
    };
    let has_failed = |group: &GroupId| {
        let view = context.views.get(group);
        view.brokers
            .values()
            .any(|broker| matches!(broker.state, BrokerState::Unreachable(_)))
    };
    if status.operator.as_deref() != Some(context.owner.me())
        || !cluster.groups.iter().any(has_failed)
    {
        return Ok(());
    }
    let (caches, views) = (&context.caches, &context.views);
    let mut world = diagnose(&cluster, caches, views)?;
    if world.diagnostics.holds()
        || awaits_first_reports(caches, views, &cluster.namespace, &cluster.name)
    {
        return Ok(());
    }
    context.secrets.note(&cluster, status, &mut world).await;
    let input = Input {
        cluster: &cluster,
        invalid: None,
        status,
        world: &world,
        refused: &[],
        failures: &[],
        now: Timestamp::now(),
    };
    let plan = plan_health(input)?;
    report(guarded, resource, status, &plan, context).await
}

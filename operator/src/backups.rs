//! Backups declared by `RaftBackup` resources. They run in the loop of [`crate::topics`] with a pass of their own;
//! `plan::backups` makes the decisions.
//!
//! They have no finalizer. Brokers delete a backup when it expires, so that the deletion of a namespace cannot take the
//! backups with it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;
use kube::runtime::controller::Action;
use tokio::sync::watch;

use crate::brokers::BrokerError;
use crate::brokers::archive::{GroupBackup, create_backup};
use crate::crd::RaftBackup;
use crate::names::GroupId;
use crate::plan::backups::{again, due, status};
use crate::plan::declared::Problem;
use crate::reconcile::Context;
use crate::streams::Signals;
use crate::topics::{PassError, Reconciled, Shared, attend_apart, problem};

impl Reconciled for RaftBackup {
    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn named_namespace(&self) -> Option<&str> {
        None
    }

    fn name_at_brokers(&self) -> String {
        self.name_any()
    }

    fn is_ready(&self) -> bool {
        let ready = self.status.as_ref().and_then(|status| status.ready());
        ready.is_some_and(|ready| ready.status == "True")
    }

    fn last_backup(&self) -> Option<Timestamp> {
        Some(self.status.as_ref()?.backups.first()?.time.0)
    }

    async fn reconcile(&self, shared: &Shared) -> Result<Action, PassError> {
        if self.metadata.deletion_timestamp.is_some() {
            return Ok(Action::await_change());
        }
        let (context, now) = (&shared.context, Timestamp::now());
        let cluster = shared.cluster(&self.namespace().unwrap_or_default(), self.cluster());
        let answers = match due(self, cluster.as_ref(), now) {
            Ok(None) => Vec::new(),
            // All at once, so that the groups are close to the same moment.
            Ok(Some(name)) => {
                let groups = cluster.unwrap_or_default().broker_names.into_iter();
                join_all(groups.map(|group| create(self, context, group, &name))).await
            }
            Err(problem) => vec![Err(problem)],
        };
        let after = status(self, &answers, now);
        if Some(&after) != self.status.as_ref() {
            let applier = &context.applier;
            applier.write_status(self, &after, &context.metrics).await?;
        }
        let again = again(&after, shared.resync(), Timestamp::now());
        Ok(Action::requeue(again))
    }
}

/// Asks the leader of a group for the backup with this name.
async fn create(
    resource: &RaftBackup,
    context: &Context,
    group: String,
    name: &str,
) -> Result<GroupBackup, Problem> {
    let group = GroupId {
        namespace: resource.namespace().unwrap_or_default(),
        cluster: resource.cluster().to_owned(),
        group,
    };
    let keep = Duration::from_hours(resource.spec.keep_hours.into());
    let made = match context.views.get(&group).leader() {
        Some(ip) => create_backup(context.keyring.target(&group, ip), name, keep).await,
        None => Err(BrokerError::NoLeader),
    };
    tracing::info!(%group, name, error = made.as_ref().err().map(tracing::field::display), "backup");
    made.map_err(|error| problem(&group.group, error))
}

/// Manages all backups until `stop` turns true, then finishes the passes in progress.
pub async fn run(context: Arc<Context>, signals: Signals, stop: watch::Receiver<bool>) {
    attend_apart::<RaftBackup>(&context, &signals, &stop).await;
}

//! Users declared by `RaftUser` resources. They run in the loop of [`crate::topics`] with a pass of their own;
//! `plan::users` and `plan::user_keys` make the decisions.

mod pass;
mod secrets;

use std::sync::Arc;

use kube::runtime::controller::Action;
use tokio::sync::watch;

use crate::crd::RaftUser;
use crate::reconcile::Context;
use crate::streams::Signals;
use crate::topics::{PassError, Reconciled, Shared, attend_apart};

impl Reconciled for RaftUser {
    fn cluster(&self) -> &str {
        &self.spec.cluster_ref.name
    }

    fn named_namespace(&self) -> Option<&str> {
        self.spec.cluster_ref.namespace.as_deref()
    }

    fn name_at_brokers(&self) -> String {
        self.username()
    }

    fn is_ready(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|status| status.declared.is_ready())
    }

    async fn reconcile(&self, shared: &Shared) -> Result<Action, PassError> {
        Box::pin(pass::reconcile(self, shared)).await
    }

    fn last_backup(&self) -> Option<k8s_openapi::jiff::Timestamp> {
        None
    }
}

/// Manages all users until `stop` turns true, then finishes the passes in progress.
pub async fn run(context: Arc<Context>, signals: Signals, stop: watch::Receiver<bool>) {
    attend_apart::<RaftUser>(&context, &signals, &stop).await;
}

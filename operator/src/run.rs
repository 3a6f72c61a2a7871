//! Composition: the parts of an operator, the order in which they start, and how they stop.
//!
//! Watches, the fast path, the lease and the HTTP port run on every replica; the reconciler runs while the lease is
//! held. If a part that should never end does end, the process exits and Kubernetes restarts it.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt as _, future, stream::FuturesUnordered};
use kube::{Client, Config};
use thiserror::Error;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

use crate::{
    apply::Applier,
    backups,
    calm::LeaderTenures,
    cli::RunArgs,
    endpoints::{Supervisor, Views},
    events::Events,
    http::{Health, serve},
    lease::LeaseLock,
    metrics::Metrics,
    owner::Owner,
    reconcile::{self, Context},
    refusals::Refusals,
    restores::Restores,
    secrets::SecretStore,
    stale, standby,
    streams::{self, Caches, Scope, Signals},
    tenants::Tenants,
    topics::{self, Topics},
    users,
    validate::Defaults,
};

/// Longest wait for the API server to accept a connection; kube's own is 30 s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the operator could not start or had to stop.
#[derive(Debug, Error)]
pub enum RunError {
    /// Neither a pod's service account nor a kubeconfig was found.
    #[error("find the API server: {0}; run in a cluster, or set KUBECONFIG")]
    Config(#[from] kube::config::InferConfigError),
    /// The client could not be created.
    #[error("prepare the client of the API server: {0}")]
    Client(#[from] kube::Error),
    /// Signals of the process cannot be received.
    #[error("listen for signals: {0}")]
    Signals(std::io::Error),
    /// The HTTP port is not served.
    #[error("serve HTTP: {0}; --listen chooses another address")]
    Http(std::io::Error),
    /// A part that should never end has ended.
    #[error("{0} has ended")]
    Ended(&'static str),
}

/// Runs the operator until SIGTERM or SIGINT.
///
/// # Errors
/// Fails when the operator cannot start, or one of its parts has ended.
pub async fn run(arguments: RunArgs) -> Result<(), RunError> {
    let mut config = Config::infer().await?;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    // Retries need a new decision first. In addition, kube would keep retrying an eviction that the budget refuses for
    // longer than a call may take.
    config.default_retry = false;
    let own_namespace = config.default_namespace.clone();
    let client = Client::try_from(config)?;
    let installation = &arguments.installation;
    let lease_namespace = installation.lease_namespace.as_ref();
    let lease_namespace = lease_namespace.unwrap_or(&own_namespace);
    let lease_name = &installation.lease_name;
    let owner = Owner::new(client.clone(), lease_namespace, lease_name);
    let me = identity(&arguments);
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        me,
        lease_namespace,
        "starting"
    );
    let lock = LeaseLock::new(client.clone(), lease_namespace, lease_name, &me);
    let mut tasks = JoinSet::new();
    let (context, signals) = start(&arguments, &client, me, owner, &mut tasks);
    tasks.spawn(standby::run(Arc::clone(&context), lock.late()));
    let health = Health {
        ready: readiness(context.caches.clone()),
        tried: lock.tried(),
        metrics: Arc::clone(&context.metrics),
    };
    let (stopper, stop) = watch::channel(false);
    let http = serve(arguments.listen, health, stop.clone());
    let reconciling = tokio::spawn(while_held(lock.held(), context, signals, stop.clone()));
    let result = tokio::select! {
        biased;
        result = told_to_stop() => result,
        ended = tasks.join_next() => Err(RunError::Ended(
            ended.and_then(Result::ok).unwrap_or("a task"),
        )),
        result = http => result.map_err(RunError::Http),
        () = lock.run(stop) => Ok(()),
    };
    tracing::info!("stopping");
    stopper.send_replace(true);
    // Passes in progress take milliseconds, unless a broker or the API server does not answer.
    if tokio::time::timeout(CONNECT_TIMEOUT, reconciling)
        .await
        .is_err()
    {
        tracing::warn!("a reconcile did not finish in time");
    }
    lock.release().await;
    result
}

/// Starts the parts that run on every replica: watches and the endpoint fast path.
fn start(
    arguments: &RunArgs,
    client: &Client,
    me: String,
    owner: Owner,
    tasks: &mut JoinSet<&'static str>,
) -> (Arc<Context>, Signals) {
    let metrics = Arc::new(Metrics::new());
    let signals = Signals::default();
    let views = Views::default();
    let scope = Scope::of(&arguments.installation.namespaces);
    let caches = streams::start(client, &scope, &signals, &metrics, tasks);
    let supervisor = Supervisor::new(
        client.clone(),
        caches.clone(),
        signals.clone(),
        views.clone(),
        Arc::clone(&metrics),
    );
    let keyring = supervisor.keyring();
    tasks.spawn(supervisor.run());
    let context = Context {
        caches,
        views,
        applier: Applier::new(client.clone()).with_keyring(keyring.clone()),
        keyring,
        secrets: SecretStore::new(client.clone()),
        refusals: Refusals::new(client.clone()),
        restores: Restores::default(),
        tenants: Tenants::default(),
        events: Events::new(client.clone(), me),
        owner,
        metrics,
        defaults: Defaults {
            image: arguments.broker_image.clone(),
            assigned_users: arguments.assigned_users,
            operator_namespace: client.default_namespace().to_owned(),
        },
        topics: Topics {
            client: client.clone(),
            resync: Duration::from_secs(arguments.resync_seconds),
            scope,
        },
        failures: parking_lot::Mutex::default(),
        buildable: parking_lot::Mutex::default(),
        failed_steps: parking_lot::Mutex::default(),
        calm: LeaderTenures::default(),
    };
    (Arc::new(context), signals)
}

/// Reconciles while the lease is held. Passes in progress are dropped if the lease is lost, and finished if the process
/// stops.
async fn while_held(
    mut held: watch::Receiver<bool>,
    context: Arc<Context>,
    signals: Signals,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            result = held.wait_for(|held| *held) => {
                if result.is_err() {
                    return;
                }
            }
        }
        context.metrics.lease(true);
        let clusters = reconcile::run(Arc::clone(&context), signals.clone(), stop.clone());
        let topics = topics::run(Arc::clone(&context), signals.clone(), stop.clone());
        let users = users::run(Arc::clone(&context), signals.clone(), stop.clone());
        let backups = backups::run(Arc::clone(&context), signals.clone(), stop.clone());
        tokio::select! {
            biased;
            _ = held.wait_for(|held| !*held) => {}
            _ = future::join4(clusters, topics, users, backups) => {}
            never = stale::run(&context) => match never {},
        }
        context.metrics.lease(false);
    }
}

/// Returns a receiver that turns true once the clusters and pods of any watched namespace are listed. A rollout thus
/// stops at an operator that can do nothing, but not for the trouble of one tenant.
fn readiness(caches: Caches) -> watch::Receiver<bool> {
    let (sender, receiver) = watch::channel(false);
    tokio::spawn(async move {
        let parts = caches.clusters.parts().iter().zip(caches.pods.parts());
        let mut lists = FuturesUnordered::new();
        for (clusters, pods) in parts {
            lists.push(async move { clusters.listed().await && pods.listed().await });
        }
        sender.send_replace(lists.next().await == Some(true));
    });
    receiver
}

async fn told_to_stop() -> Result<(), RunError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(RunError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(RunError::Signals)?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

fn identity(arguments: &RunArgs) -> String {
    arguments.identity.clone().unwrap_or_else(|| {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        format!("{}-{}", host.trim(), std::process::id())
    })
}

//! The lock that lets one operator reconcile at a time: a `Lease`, taken and renewed by compare-and-swap. Whether it
//! has expired is judged by the time that has passed *here* since it last changed, never by the timestamps in it.
//!
//! It is an optimization rather than a guarantee: an operator that was frozen may believe for a moment too long that it
//! holds the lease. What must not happen twice is guarded where it is written.
//!
//! kube has no leader election. The crates that add one each depend on one release of kube, and would hold ours back.

use std::pin::pin;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Time without a change after which another operator may take the lease.
const DURATION: Duration = Duration::from_secs(15);
/// Time since the start of the last successful renewal after which the holder stops reconciling. It leaves room for two
/// slow renewals, so that an overloaded API server does not make the holder stop and start in turn.
const RENEW_DEADLINE: Duration = Duration::from_secs(13);
/// Interval between renewals, or between looks at a lease that another operator holds.
const RETRY: Duration = Duration::from_secs(2);
/// Interval between looks at a lease whose renewal is due.
const RETRY_WHEN_DUE: Duration = Duration::from_millis(500);
/// Longest wait for the API server in one attempt. An overloaded server needs some time, and each abandoned request
/// adds to its load.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

const _: () = assert!(RENEW_DEADLINE.as_secs() < DURATION.as_secs());
const _: () = assert!(RETRY.as_secs() + 2 * ANSWER_TIMEOUT.as_secs() < RENEW_DEADLINE.as_secs());

/// A lease as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    holder: String,
    resource_version: String,
    transitions: i32,
    /// Duration that its holder asks for; a holder that stops sets it to one second.
    duration: Duration,
}

/// What to do about a lease that was just read.
#[derive(Debug, PartialEq, Eq)]
enum Move {
    /// It does not exist: create it.
    Create,
    /// We hold it: renew it.
    Renew(Seen),
    /// It has expired or is free: take it.
    Take(Seen),
    /// Another operator holds it.
    Wait,
}

/// State between two reads of the lease.
#[derive(Debug, Default)]
struct Memory {
    /// The newest version, and when it was first seen.
    last: Option<(String, Instant)>,
}

impl Memory {
    /// Returns for how long the lease has been seen without a change.
    fn age(&self) -> Duration {
        self.last
            .as_ref()
            .map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    /// Decides what to do at time `now`.
    fn decide(&mut self, seen: Option<Seen>, me: &str, now: Instant) -> Move {
        let Some(seen) = seen else {
            self.last = None;
            return Move::Create;
        };
        let since = match &self.last {
            Some((version, since)) if *version == seen.resource_version => *since,
            _ => {
                self.last = Some((seen.resource_version.clone(), now));
                now
            }
        };
        if seen.holder == me {
            return Move::Renew(seen);
        }
        if seen.holder.is_empty() || now.duration_since(since) >= seen.duration {
            return Move::Take(seen);
        }
        Move::Wait
    }
}

/// Tries to acquire and keep a lease.
pub(crate) struct LeaseLock {
    api: Api<Lease>,
    name: String,
    namespace: String,
    /// Unique name of this operator, such as that of its pod.
    me: String,
    held: watch::Sender<bool>,
    late: watch::Sender<bool>,
    /// Time of the last attempt, for the liveness probe.
    tried: watch::Sender<Instant>,
}

impl std::fmt::Debug for LeaseLock {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "LeaseLock {}/{} of {}",
            self.namespace, self.name, self.me
        )
    }
}

impl LeaseLock {
    /// Creates a lock on lease `name`, held under the name `me`.
    #[must_use]
    pub(crate) fn new(client: Client, namespace: &str, name: &str, me: &str) -> Self {
        Self {
            api: Api::namespaced(client, namespace),
            name: name.to_owned(),
            namespace: namespace.to_owned(),
            me: me.to_owned(),
            held: watch::channel(false).0,
            late: watch::channel(false).0,
            tried: watch::channel(Instant::now()).0,
        }
    }

    /// Returns a receiver of whether the lease is held.
    #[must_use]
    pub(crate) fn held(&self) -> watch::Receiver<bool> {
        self.held.subscribe()
    }

    /// Returns a receiver of whether another operator holds the lease and has missed a renewal.
    pub(crate) fn late(&self) -> watch::Receiver<bool> {
        self.late.subscribe()
    }

    /// Returns a receiver of the time of the last attempt.
    #[must_use]
    pub(crate) fn tried(&self) -> watch::Receiver<Instant> {
        self.tried.subscribe()
    }

    /// Tries to hold the lease until `stop` turns true.
    pub(crate) async fn run(&self, mut stop: watch::Receiver<bool>) {
        let mut memory = Memory::default();
        let mut renewed = Instant::now();
        loop {
            let asked = Instant::now();
            self.tried.send_replace(asked);
            let attempt = timeout(ANSWER_TIMEOUT, self.attempt(&mut memory));
            let outcome = self.counting(renewed, attempt).await;
            let is_due = matches!(outcome, Ok(Ok(false))) && memory.age() >= RETRY;
            self.late
                .send_replace(is_due && memory.age() >= RETRY + RETRY_WHEN_DUE);
            let pause = if is_due { RETRY_WHEN_DUE } else { RETRY };
            match outcome {
                Ok(Ok(true)) => {
                    // The time before the request: other operators count from the moment when it was written.
                    renewed = asked;
                    self.set_held(true);
                }
                Ok(Ok(false)) => self.set_held(false),
                Ok(Err(error)) => tracing::warn!(%error, lease = self.name, "lease"),
                Err(_) => tracing::warn!(lease = self.name, "lease: no answer"),
            }
            let stops = async {
                tokio::select! {
                    biased;
                    _ = stop.wait_for(|stop| *stop) => true,
                    () = sleep(pause) => false,
                }
            };
            if self.counting(renewed, stops).await {
                return;
            }
        }
    }

    /// Waits for `work`. Gives the lease up if the last renewal becomes too old in the meantime.
    async fn counting<T>(&self, renewed: Instant, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = sleep_until(renewed + RENEW_DEADLINE) => self.set_held(false),
        }
        work.await
    }

    /// Lets another operator take the lease at once. Must be called after reconciling has stopped.
    pub(crate) async fn release(&self) {
        if !*self.held.borrow() {
            return;
        }
        self.set_held(false);
        let freed = async {
            let seen = self.read().await?;
            let Some(seen) = seen.filter(|seen| seen.holder == self.me) else {
                return Ok(());
            };
            self.replace(&seen, "", Duration::from_secs(1))
                .await
                .map(drop)
        };
        match timeout(ANSWER_TIMEOUT, freed).await {
            Ok(Ok(())) => tracing::info!(lease = self.name, "lease released"),
            Ok(Err(error)) => tracing::warn!(%error, "release lease: it will expire"),
            Err(_) => tracing::warn!("release lease: no answer; it will expire"),
        }
    }

    fn set_held(&self, held: bool) {
        let changed = self.held.send_if_modified(|before| {
            let changed = *before != held;
            *before = held;
            changed
        });
        if changed {
            tracing::info!(lease = self.name, held, "lease");
        }
    }

    /// Reads the lease once and acts on it. Returns whether it is held afterwards.
    async fn attempt(&self, memory: &mut Memory) -> Result<bool, kube::Error> {
        let seen = self.read().await?;
        let result = match memory.decide(seen, &self.me, Instant::now()) {
            Move::Create => self.create().await,
            Move::Renew(seen) | Move::Take(seen) => self.replace(&seen, &self.me, DURATION).await,
            Move::Wait => return Ok(false),
        };
        match result {
            Ok(()) => Ok(true),
            // Another operator was faster.
            Err(kube::Error::Api(status)) if status.is_conflict() || status.is_already_exists() => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn read(&self) -> Result<Option<Seen>, kube::Error> {
        let lease = self.api.get_opt(&self.name).await?;
        Ok(lease.map(|lease| {
            let spec = lease.spec.unwrap_or_default();
            let seconds = spec
                .lease_duration_seconds
                .and_then(|seconds| seconds.try_into().ok());
            Seen {
                holder: spec.holder_identity.unwrap_or_default(),
                resource_version: lease.metadata.resource_version.unwrap_or_default(),
                transitions: spec.lease_transitions.unwrap_or_default(),
                duration: seconds.map_or(DURATION, Duration::from_secs),
            }
        }))
    }

    async fn create(&self) -> Result<(), kube::Error> {
        let lease = self.body(None, &self.me, 0, DURATION);
        self.api
            .create(&PostParams::default(), &lease)
            .await
            .map(drop)
    }

    async fn replace(
        &self,
        seen: &Seen,
        holder: &str,
        wanted: Duration,
    ) -> Result<(), kube::Error> {
        let is_new = seen.holder != holder;
        let transitions = seen.transitions.saturating_add(i32::from(is_new));
        let version = Some(seen.resource_version.clone());
        let lease = self.body(version, holder, transitions, wanted);
        self.api
            .replace(&self.name, &PostParams::default(), &lease)
            .await
            .map(drop)
    }

    fn body(
        &self,
        resource_version: Option<String>,
        holder: &str,
        transitions: i32,
        wanted: Duration,
    ) -> Lease {
        Lease {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                namespace: Some(self.namespace.clone()),
                resource_version,
                ..ObjectMeta::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(holder.to_owned()),
                lease_duration_seconds: i32::try_from(wanted.as_secs()).ok(),
                lease_transitions: Some(transitions),
                renew_time: Some(MicroTime(Timestamp::now())),
                ..LeaseSpec::default()
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::Router;

    use super::*;

    fn seen(holder: &str, version: &str) -> Option<Seen> {
        Some(Seen {
            holder: holder.to_owned(),
            resource_version: version.to_owned(),
            transitions: 0,
            duration: DURATION,
        })
    }

    #[test]
    fn a_lease_is_taken_only_after_it_did_not_change_for_its_whole_duration_here() {
        let mut memory = Memory::default();
        let start = Instant::now();
        assert_eq!(memory.decide(seen("a", "1"), "b", start), Move::Wait);
        let almost = start + DURATION - Duration::from_millis(1);
        assert_eq!(memory.decide(seen("a", "1"), "b", almost), Move::Wait);
        // A renewal restarts the time.
        assert_eq!(memory.decide(seen("a", "2"), "b", almost), Move::Wait);
        assert_eq!(
            memory.decide(seen("a", "2"), "b", start + DURATION),
            Move::Wait
        );
        let over = almost + DURATION;
        assert_eq!(
            memory.decide(seen("a", "2"), "b", over),
            Move::Take(seen("a", "2").unwrap())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_that_cannot_be_renewed_is_given_up_before_another_operator_takes_it() {
        let asked = Arc::new(AtomicUsize::new(0));
        let server: Router = Router::new().fallback(move || {
            let before = asked.fetch_add(1, Ordering::Relaxed);
            async move {
                if before > 1 {
                    std::future::pending::<()>().await;
                }
                // So late that the second attempt after it is under way when the deadline passes.
                sleep(Duration::from_millis(1_450)).await;
                r#"{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                    "metadata": {"name": "lock", "resourceVersion": "1"}, "spec": {}}"#
            }
        });
        let lock = LeaseLock::new(Client::new(server, "mq"), "mq", "lock", "a");
        let (mut held, start) = (lock.held(), Instant::now());
        let given_up = async {
            held.wait_for(|held| *held).await.unwrap();
            held.wait_for(|held| !*held).await.unwrap();
        };
        let (_stop, stopping) = watch::channel(false);
        tokio::select! {
            () = lock.run(stopping) => {}
            () = given_up => {}
        }
        assert_eq!(start.elapsed().as_secs(), RENEW_DEADLINE.as_secs());
    }

    #[test]
    fn an_own_lease_is_renewed_a_free_one_taken_and_a_missing_one_made() {
        let mut memory = Memory::default();
        let now = Instant::now();
        assert_eq!(memory.decide(None, "a", now), Move::Create);
        let own = seen("a", "1");
        assert_eq!(
            memory.decide(own.clone(), "a", now),
            Move::Renew(own.unwrap())
        );
        let free = seen("", "2");
        assert_eq!(
            memory.decide(free.clone(), "a", now),
            Move::Take(free.unwrap())
        );
    }
}

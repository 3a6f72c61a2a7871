//! Which installation of the operator manages a resource. Two installations that watch the same namespace would keep
//! undoing each other's work, and restart the brokers each time. The one that wrote the status first keeps the resource
//! for as long as its lease is renewed.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, Client};
use parking_lot::Mutex;

use crate::apply::answered;

/// Time without a renewal after which an installation counts as gone. Leases are renewed every 2 s.
const GONE_AFTER: Duration = Duration::from_mins(1);
/// Shortest interval between two reads of another installation's lease.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The lease of another installation, as last read.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    version: Option<String>,
    since: Instant,
    looked: Instant,
}

/// Decides which resources this installation manages, and watches the leases of others.
pub(crate) struct Owner {
    client: Client,
    me: String,
    others: Mutex<HashMap<String, Seen>>,
}

impl std::fmt::Debug for Owner {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Owner {}", self.me)
    }
}

impl Owner {
    /// Creates the owner for the installation whose operators share this lease.
    #[must_use]
    pub(crate) fn new(client: Client, lease_namespace: &str, lease_name: &str) -> Self {
        Self {
            client,
            me: format!("{lease_namespace}/{lease_name}"),
            others: Mutex::default(),
        }
    }

    /// Returns the namespace and name of this installation's lease, as recorded in a status.
    #[must_use]
    pub(crate) fn me(&self) -> &str {
        &self.me
    }

    /// Whether this installation may manage a resource whose status names `recorded`.
    pub(crate) async fn may_manage(&self, recorded: Option<&str>) -> bool {
        let Some(other) = recorded.filter(|recorded| *recorded != self.me) else {
            return true;
        };
        let Some((namespace, name)) = other.split_once('/') else {
            return true;
        };
        let now = Instant::now();
        let was_seen = self.others().get(other).cloned();
        if let Some(seen) = was_seen.filter(|seen| now.duration_since(seen.looked) < LOOK_EVERY) {
            return is_gone(&seen);
        }
        let leases: Api<Lease> = Api::namespaced(self.client.clone(), namespace);
        match answered("Lease", name, leases.get_opt(name)).await {
            Ok(lease) => {
                let version = lease.and_then(|lease| lease.metadata.resource_version);
                let mut others = self.others();
                let seen = see(others.get(other), version, now);
                others.insert(other.to_owned(), seen.clone());
                is_gone(&seen)
            }
            Err(error) => {
                tracing::warn!(%error, other, "cannot read another installation's lease; assuming that it works");
                false
            }
        }
    }

    fn others(&self) -> parking_lot::MutexGuard<'_, HashMap<String, Seen>> {
        self.others.lock()
    }
}

/// Records a read of the lease; `version` is `None` if it does not exist.
fn see(before: Option<&Seen>, version: Option<String>, now: Instant) -> Seen {
    let same = before.filter(|seen| seen.version == version);
    Seen {
        since: same.map_or(now, |seen| seen.since),
        looked: now,
        version,
    }
}

fn is_gone(seen: &Seen) -> bool {
    seen.looked.duration_since(seen.since) >= GONE_AFTER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_is_gone_when_nobody_renews_its_lease() {
        let start = Instant::now();
        let version = |number: u32| Some(number.to_string());
        let seen = see(None, version(1), start);
        assert!(!is_gone(&seen));
        let renewed = see(Some(&seen), version(2), start + GONE_AFTER);
        assert!(!is_gone(&renewed));
        let silent = see(Some(&renewed), version(2), start + GONE_AFTER * 2);
        assert!(is_gone(&silent));
        // The same holds for a deleted lease, which may be created again at once.
        let deleted = see(Some(&silent), None, start + GONE_AFTER * 2);
        assert!(!is_gone(&deleted));
        assert!(is_gone(&see(Some(&deleted), None, start + GONE_AFTER * 3)));
    }
}

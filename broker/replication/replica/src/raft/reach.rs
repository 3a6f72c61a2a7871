//! Which nodes this one cannot reach, and why. A group without a leader may wait for exactly that to be fixed, and
//! the other end of the connection may know nothing of it.

use std::{collections::BTreeMap, io, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use raftmq_telemetry::health::node_name;
use tokio::time::Instant;

/// How long a node may be unreachable before it is logged. A node that restarts is back earlier.
const TOLD_AFTER: Duration = Duration::from_secs(10);
/// Age after which a failure no longer counts. A needed node is dialed several times a second, and a name that does
/// not resolve is looked up again after 10 s.
const RECENT: Duration = Duration::from_secs(15);

/// The newest failure of each node, by node id.
#[derive(Debug, Default)]
pub(crate) struct Reach(Mutex<BTreeMap<u64, Failure>>);

#[derive(Debug)]
struct Failure {
    since: Instant,
    last: Instant,
    /// The node, and why it cannot be reached.
    reason: String,
    is_told: bool,
}

impl Reach {
    /// Records that node `id` could not be reached at `address`.
    pub(super) fn failed(&self, id: u64, address: &str, error: &io::Error) {
        let now = Instant::now();
        let mut failures = self.locked();
        failures.retain(|_, failure| now - failure.last < RECENT);
        let failure = failures.entry(id).or_insert_with(|| Failure {
            since: now,
            last: now,
            reason: String::new(),
            is_told: false,
        });
        failure.last = now;
        failure.reason = reason(id, address, error);
        if !failure.is_told && now - failure.since >= TOLD_AFTER {
            failure.is_told = true;
            tracing::warn!("a member of the group is unreachable: {}", failure.reason);
        }
    }

    /// Records that node `id` was reached.
    pub(super) fn reached(&self, id: u64) {
        let failure = self.locked().remove(&id);
        if failure.is_some_and(|failure| failure.is_told) {
            tracing::info!(node = id, "a member of the group is reachable again");
        }
    }

    /// Returns which nodes cannot be reached now, and why; `None` if there are none, as far as this node has tried.
    pub(super) fn reasons(&self) -> Option<String> {
        let failures = self.locked();
        let recent = failures
            .values()
            .filter(|failure| failure.last.elapsed() < RECENT);
        let reasons: Vec<&str> = recent.map(|failure| failure.reason.as_str()).collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    fn locked(&self) -> MutexGuard<'_, BTreeMap<u64, Failure>> {
        self.0.lock()
    }
}

fn reason(id: u64, address: &str, error: &io::Error) -> String {
    let text = match error.kind() {
        io::ErrorKind::TimedOut => "no answer".to_owned(),
        _ => error.to_string(),
    };
    // If the node refuses this one, the reason already names it.
    let who = format!("{} at {address}", node_name(id));
    match text.starts_with(&who) {
        true => text,
        false => format!("{who}: {text}"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_is_out_of_reach_is_named_with_the_reason_for_as_long_as_it_is() {
        let reach = Reach::default();
        assert_eq!(reach.reasons(), None);
        reach.failed(2, "b:2", &io::ErrorKind::ConnectionRefused.into());
        reach.failed(3, "c:3", &io::ErrorKind::TimedOut.into());
        reach.failed(4, "d:4", &io::Error::other("n3 at d:4 refuses: x"));
        assert_eq!(
            reach.reasons().unwrap(),
            "n1 at b:2: connection refused; n2 at c:3: no answer; n3 at d:4 refuses: x"
        );
        reach.reached(2);
        reach.reached(4);
        assert_eq!(reach.reasons().unwrap(), "n2 at c:3: no answer");
        advance(RECENT).await;
        assert_eq!(reach.reasons(), None, "nobody has tried since");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_gone_is_told_once_and_one_that_restarts_is_not() {
        let reach = Reach::default();
        let is_told = |id: u64| reach.locked().get(&id).is_some_and(|one| one.is_told);
        let fail = |id: u64| reach.failed(id, "b:2", &io::ErrorKind::TimedOut.into());
        for second in 0..30 {
            fail(2);
            assert_eq!(is_told(2), second >= TOLD_AFTER.as_secs(), "{second} s");
            if second % 5 == 0 {
                reach.reached(3);
            }
            fail(3);
            assert!(!is_told(3));
            advance(Duration::from_secs(1)).await;
        }
        // Too long ago to say anything about the time in between.
        advance(RECENT).await;
        fail(2);
        assert!(!is_told(2));
    }
}

//! Brings a request to a leader, whatever its protocol. While there is no leader the request is held, so that a failover
//! costs clients a pause instead of an error. After an unknown outcome it is repeated, if that is safe.
//!
//! A front end only says how to try once.

mod attempt;

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use raftmq_host::budget::{Budget, Holder, Shown};
use tokio::time::{Instant, timeout, timeout_at};

pub use self::attempt::Attempt;
use crate::Node;

/// Total size of requests that may wait for a leader, over all clients. Unit: bytes.
const HELD_BYTES_MAX: usize = 64 << 20;
/// What a held request takes besides its body. Unit: bytes.
const HELD_BYTES_EACH: usize = 512;
/// The pause before another try doubles from the first to the second, until the role changes.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(160);

/// What has become of one try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tried {
    /// A leader has carried the request out or refused it, and the next one would say the same.
    Answered,
    /// No leader has taken it.
    NoLeader,
    /// It may have been carried out.
    Unknown,
}

/// Whether a request is repeated after an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    Never,
    /// Carrying it out twice does no harm.
    Always,
    /// It stores messages. The own group's leader recognises it by its [`Attempt`].
    ByToken,
}

/// How a request is treated.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    deadline: Instant,
    repeat: Repeat,
    is_own_name: bool,
    may_wait: bool,
}

impl Policy {
    /// For a request to the leader of this broker's name, which waits for one until the deadline.
    pub fn new(deadline: Instant, repeat: Repeat) -> Self {
        Self {
            deadline,
            repeat,
            is_own_name: true,
            may_wait: true,
        }
    }

    #[must_use]
    pub fn to_own_name(self, is_own_name: bool) -> Self {
        Self {
            is_own_name,
            ..self
        }
    }

    /// A send that may not wait for a leader still does once it may have been stored.
    #[must_use]
    pub fn waiting(self, may_wait: bool) -> Self {
        Self { may_wait, ..self }
    }
}

/// The end of a request's way.
#[derive(Debug)]
pub struct Reached<T> {
    /// Of the last try.
    pub answer: T,
    pub tried: Tried,
    /// Whether an earlier try may have been carried out, so that a failure does not mean that nothing was done.
    pub is_in_doubt: bool,
}

/// Holds and repeats the requests of all front ends.
#[derive(Debug)]
pub struct LeaderRouter {
    node: Arc<Node>,
    budget: Arc<Budget>,
    held_bytes: AtomicUsize,
}

impl LeaderRouter {
    pub fn new(node: Arc<Node>, budget: Arc<Budget>) -> Self {
        Self {
            node,
            budget,
            held_bytes: AtomicUsize::new(0),
        }
    }

    /// Calls `try_once` until a leader has answered, or the policy allows no further try. It must pass the attempt on to the
    /// leader, if it is given one. `bytes` returns the size of the request.
    pub async fn run<T, F: Future<Output = (T, Tried)>>(
        &self,
        policy: Policy,
        bytes: impl Fn() -> usize,
        mut try_once: impl FnMut(Option<Attempt>) -> F,
    ) -> Reached<T> {
        let (mut attempt, mut hold, mut is_in_doubt) = (None, None, false);
        loop {
            if policy.repeat == Repeat::ByToken && policy.is_own_name {
                attempt = Attempt::next(attempt, &self.node);
            }
            let (answer, tried) = try_once(attempt).await;
            let goes_on = match tried {
                Tried::Answered => false,
                Tried::NoLeader => true,
                Tried::Unknown => policy.repeat == Repeat::Always || attempt.is_some(),
            };
            let must_wait = tried == Tried::Unknown && attempt.is_some();
            if goes_on && (policy.may_wait || must_wait) && hold.is_none() {
                hold = Hold::begin(self, bytes() + HELD_BYTES_EACH);
            }
            // Boxed, so that requests which are answered at once do not carry its size.
            let has_waited = match hold.as_mut().filter(|_| goes_on) {
                Some(hold) => Box::pin(hold.wait(policy)).await,
                None => false,
            };
            if !has_waited {
                return Reached {
                    answer,
                    tried,
                    is_in_doubt,
                };
            }
            if tried == Tried::Unknown {
                is_in_doubt = true;
                attempt = attempt.map(Attempt::unanswered);
            }
        }
    }
}

/// Accounts for a request that waits for a leader.
struct Hold<'a> {
    router: &'a LeaderRouter,
    bytes: usize,
    _shown: Shown,
    pause: Duration,
    /// How the wait ended, as a label of `holds_total`.
    result: &'static str,
}

impl<'a> Hold<'a> {
    /// Returns `None` if too many bytes are waiting already.
    fn begin(router: &'a LeaderRouter, bytes: usize) -> Option<Self> {
        let metrics = &router.node.metrics;
        if router.held_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > HELD_BYTES_MAX {
            router.held_bytes.fetch_sub(bytes, Ordering::Relaxed);
            metrics.limit_reached("held_bytes_max");
            metrics.requests.hold_ended("refused");
            return None;
        }
        metrics.requests.held(bytes);
        Some(Self {
            router,
            bytes,
            _shown: router.budget.show(Holder::Held, bytes),
            pause: PAUSE_MIN,
            result: "served",
        })
    }

    /// Waits until another try is worthwhile. Returns false after the deadline, or if Raft has stopped with the process.
    async fn wait(&mut self, policy: Policy) -> bool {
        let mut role = self.router.node.consensus.role();
        let has_leader = {
            let now = role.borrow_and_update();
            now.serving || now.leader.is_some()
        };
        let pause = std::mem::replace(&mut self.pause, PAUSE_MIN);
        let waiting = async {
            if policy.is_own_name && !has_leader {
                let elected = role.wait_for(|role| role.serving || role.leader.is_some());
                return elected.await.is_ok();
            }
            let changed = timeout(pause, role.changed()).await;
            if changed.is_err() {
                self.pause = PAUSE_MAX.min(2 * pause);
            }
            !matches!(changed, Ok(Err(_)))
        };
        let goes_on = timeout_at(policy.deadline, waiting).await == Ok(true)
            && Instant::now() < policy.deadline;
        if !goes_on {
            self.result = "expired";
        }
        goes_on
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let router = self.router;
        router.held_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        router.node.metrics.requests.released(self.bytes);
        router.node.metrics.requests.hold_ended(self.result);
    }
}

//! Asks a quorum whether this node still leads, for answers that must not be older than what other
//! nodes have shown: Raft's ReadIndex. Everything committed when the question came is applied before
//! the answer: followers may have applied and shown it earlier than their leader.
//!
//! Concurrent questions share a round, so that a crowd of readers cannot fill the queue by which writes reach Raft.

use std::{future::Future, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use openraft::{
    Raft,
    raft::linearizable_read::{Linearizer, LinearizerOption},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::timeout};

use super::{machine::RaftMachine, types::TypeConfig};

/// Longest wait for a quorum. A reachable one answers within milliseconds.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Longest wait until committed entries are applied here. That takes milliseconds unless the disk
/// stalls, and a leader with a stalled disk hands over after a second.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Confirms that this node leads. Concurrent calls share a round.
#[derive(Debug)]
pub(super) struct Confirmer {
    raft: Raft<TypeConfig, RaftMachine>,
    runtime: Handle,
    /// The next round, which has not begun yet.
    next: Mutex<Option<Round>>,
    /// Held by the task of a round while it waits for the quorum.
    asking: tokio::sync::Mutex<()>,
}

type Round = Shared<BoxFuture<'static, Option<u64>>>;

impl Confirmer {
    pub(super) fn new(raft: Raft<TypeConfig, RaftMachine>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            raft,
            runtime,
            next: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the term in which this node leads, if no other node led at any time between this call and the answer.
    /// This node has then also applied everything that any node had applied at the call.
    pub(super) fn confirm(self: &Arc<Self>) -> impl Future<Output = Option<u64>> + use<> {
        let mut next = self.next.lock();
        if let Some(round) = &*next {
            return round.clone();
        }
        let this = Arc::clone(self);
        let work = self.runtime.spawn(async move {
            let asking = this.asking.lock().await;
            // Later callers may know of something that the answers of this round do not cover.
            let begun = this.next.lock().take();
            drop(begun);
            let confirmed = timeout(ROUND_TIMEOUT, this.ask()).await.ok()??;
            // Released early: the next round need not wait for this node to apply.
            drop(asking);
            let term = confirmed.noop_log_id().committed_leader_id().term;
            let applied = timeout(APPLY_TIMEOUT, confirmed.await_ready(&this.raft)).await;
            applied.ok()?.ok().map(|_| term)
        });
        let round = work.map(|done| done.unwrap_or(None)).boxed().shared();
        *next = Some(round.clone());
        round
    }

    /// Waits until a quorum has answered a heartbeat that was sent after this call.
    async fn ask(&self) -> Option<Linearizer<TypeConfig>> {
        let no_lease = LinearizerOption::new(Some(Duration::ZERO), true);
        let option = no_lease.with_wait_timeout(ROUND_TIMEOUT);
        self.raft.get_read_linearizer(option).await.ok()
    }
}

//! Copies the protected messages out of the oldest segments, and tells retention when those segments may be purged.
//!
//! A purge is safe only once the copies are durable. So the broker plans the purge (`plan.rs`), has the leader commit
//! the copies as packs (`packing.rs`), waits up to 5 s (`APPLY_TIMEOUT`) to apply them, and flushes its log. What is
//! protected can change meanwhile, so the broker plans again until nothing is left to copy, at most 4 times per pass
//! (`ROUNDS_MAX`). A broker whose disk is too full to receive the packs purges once they are committed.
//!
//! A copy starts only if all of it fits. If it does not, or if it fails, the segments stay and the disk goes on filling
//! until sends are refused, or until this broker falls behind its leader. No broker leaves a backlog to the others: it
//! would still vote, lead and send snapshots, and Raft is safe only if a leader has everything that was acknowledged.

use std::{sync::Arc, time::Duration};

use raftmq_node::{Node, error::Error};
use raftmq_produce::timers::Upcoming;
use raftmq_replica::checkpoint::RollPoint;
use tokio::time::{sleep, timeout};

use super::{
    expiry::Expiry,
    headroom::Headroom,
    off_thread,
    packing::Packer,
    plan::{Pressure, plan},
};

/// How long a broker waits to apply the committed packs, and the interval at which it checks.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const APPLY_POLL: Duration = Duration::from_millis(10);
/// Most plans for one purge in one pass. The protected messages change while they are being copied.
const ROUNDS_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct Relocator {
    node: Arc<Node>,
    timers: Arc<Upcoming>,
    packer: Arc<Packer>,
    pub(super) headroom: Arc<Headroom>,
    entries_at_start: u64,
}

/// Returns how many entries the log has had.
fn entries(node: &Node) -> u64 {
    node.machine.log().last_id().map_or(0, |id| id.index + 1)
}

impl Relocator {
    pub(super) fn new(
        node: Arc<Node>,
        timers: Arc<Upcoming>,
        packer: Arc<Packer>,
        headroom: Arc<Headroom>,
    ) -> Self {
        Self {
            entries_at_start: entries(&node),
            node,
            timers,
            packer,
            headroom,
        }
    }

    /// Copies the protected messages, and returns the roll point up to which the log may now be purged; `None` if the
    /// log has to stay for now.
    pub(super) async fn evacuate(
        &self,
        rolls: &[RollPoint],
        pressure: Pressure,
    ) -> Option<RollPoint> {
        if !self.has_replayed().await {
            return None;
        }
        let evacuated = self.try_to_evacuate(rolls, pressure).await;
        evacuated.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to move the needed messages out of the oldest segment");
            None
        })
    }

    /// Waits for the entries from before the start to be applied. They may protect more messages, as a reset does. A
    /// full disk must purge without them, or it might never take the entry that commits them.
    async fn has_replayed(&self) -> bool {
        let entries = self.entries_at_start.min(entries(&self.node));
        let applied = self.node.machine.state().applied_index();
        applied >= entries || !self.node.has_room_for_message(0) || self.has_applied(entries).await
    }

    /// Plans and copies until nothing is left to copy.
    async fn try_to_evacuate(
        &self,
        mut rolls: &[RollPoint],
        pressure: Pressure,
    ) -> Result<Option<RollPoint>, Error> {
        for _ in 0..ROUNDS_MAX {
            let (expiry, timers) = (Expiry::of(&self.node).await?, Arc::clone(&self.timers));
            let ahead = rolls.to_vec();
            let Some(plan) = off_thread(move || plan(&expiry, &timers, &ahead, pressure)).await?
            else {
                return Ok(None);
            };
            if !plan.moves.is_empty() {
                let (location, is_urgent) =
                    (plan.until.physical_offset, pressure != Pressure::None);
                self.packer.check_room(plan.bytes, location).await?;
                let applied = self
                    .packer
                    .carry_out(plan.moves, location, is_urgent)
                    .await?;
                rolls = &rolls[..1];
                // A full disk may take the packs only after the purge. They are committed, so they will come.
                if self.has_applied(applied).await {
                    continue;
                } else if self.node.has_room_for_message(0) {
                    return Ok(None);
                }
            }
            if self.node.machine.state().kept.has_packs() {
                // With ASYNC_FLUSH, a power cut would take both copies.
                let log = Arc::clone(self.node.machine.log());
                off_thread(move || log.flush()).await?;
            }
            return Ok(Some(plan.until));
        }
        Ok(None)
    }

    async fn has_applied(&self, entries: u64) -> bool {
        let applying = async {
            // Sleeps once more after the state has applied the entries, because the consume queue is updated later.
            loop {
                let has_applied = self.node.machine.state().applied_index() >= entries;
                sleep(APPLY_POLL).await;
                if has_applied {
                    break;
                }
            }
        };
        timeout(APPLY_TIMEOUT, applying).await.is_ok()
    }
}

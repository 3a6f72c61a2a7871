//! Copies the protected messages out of the oldest segments, and tells retention when those segments may be purged.
//!
//! A purge is safe only once the copies are durable. So the broker plans the purge (`plan.rs`), has the leader commit
//! the copies as packs (`packing.rs`), waits up to 5 s (`APPLY_TIMEOUT`) to apply them, and flushes its log. What is
//! protected can change meanwhile, so the broker plans again until nothing is left to copy, at most 4 times per pass
//! (`ROUNDS_MAX`). A broker whose disk is too full to receive the packs purges once they are committed.
//!
//! If copying fails, the segments stay. Waiting for ever would leave a full broker refusing sends for good, but purging
//! at the first failure would turn a leader election into data loss. So the last resort, a purge with uncopied backlog,
//! requires all of the following:
//!
//! - The pressure is `Forced`, and this broker's disk has no room for a message.
//! - The cause lies with this broker, and has lasted 20 s in one Raft term, or 5 s since the previous last resort
//!   (`FAILING_MAX` and `FAILING_AGAIN_MAX` in `obstacle.rs`).
//! - Every other voter answers, and none is in a better position to save the messages (`last_copy.rs`).
//! - No message to be copied is within its topic's `retention.time`.
//!
//! An early copy (`headroom.rs`) can itself push the usage above `diskSpaceCleanForciblyRatio`, which must not cause a
//! loss. So the pressure stays `Early` until the copy is complete, even across a restart (`early_copy.rs`), unless
//! copying keeps failing for another reason than a full disk.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use raftmq_node::{
    error::{Cause, Error},
    node::Node,
};
use raftmq_produce::timers::Upcoming;
use raftmq_replica::checkpoint::RollPoint;
use raftmq_state::level::LEVEL_RETENTION;
use raftmq_store::Disk;
use tokio::time::{sleep, timeout};

use super::{
    early_copy::EarlyCopy,
    expiry::Expiry,
    headroom::Headroom,
    last_copy::{keeps_backlog, keeps_uncopied},
    obstacle::{Failures, is_own_obstacle},
    off_thread,
    packing::Packer,
    plan::{Plan, Pressure, plan},
};

/// How long a broker waits to apply the committed packs, and the interval at which it checks.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const APPLY_POLL: Duration = Duration::from_millis(10);
/// Most plans for one purge in one pass. The protected messages change while they are being copied.
const ROUNDS_MAX: usize = 4;
/// Most topics that the warning about a loss names.
const NAMED_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct Relocator {
    node: Arc<Node>,
    timers: Arc<Upcoming>,
    packer: Arc<Packer>,
    pub(super) headroom: Arc<Headroom>,
    failures: Failures,
    is_early: bool,
    early_copy: EarlyCopy,
    disk: Arc<dyn Disk>,
}

impl Relocator {
    pub(super) fn new(
        node: Arc<Node>,
        timers: Arc<Upcoming>,
        packer: Arc<Packer>,
        headroom: Arc<Headroom>,
        early_copy: EarlyCopy,
        disk: Arc<dyn Disk>,
    ) -> Self {
        Self {
            node,
            timers,
            packer,
            headroom,
            failures: Failures::default(),
            is_early: false,
            early_copy,
            disk,
        }
    }

    /// Whether the pressure is [`Pressure::Early`]. Early pressure goes on above `diskSpaceCleanForciblyRatio`, because
    /// the space that the early copies take must not cause a loss.
    pub(super) fn is_early(&mut self, is_above_watermark: bool) -> bool {
        let may_go_on = self.is_early || !is_above_watermark;
        self.is_early = self.early_copy.is_unfinished() || may_go_on && self.headroom.is_due();
        self.is_early
    }

    /// Copies the protected messages, and returns the roll point up to which the log may now be purged; `None` if the
    /// log has to stay for now. As a last resort, the log before that roll point still holds uncopied backlog.
    pub(super) async fn evacuate(
        &mut self,
        rolls: &[RollPoint],
        pressure: Pressure,
    ) -> Option<RollPoint> {
        if self.node.machine.level() < LEVEL_RETENTION {
            return rolls.last().copied();
        }
        let mut abandonable = None;
        if pressure == Pressure::Early {
            self.early_copy.set_unfinished(true).await;
        }
        let error = match self
            .try_to_evacuate(rolls, pressure, &mut abandonable)
            .await
        {
            Ok(evacuated) => {
                if evacuated.is_some() {
                    self.early_copy.set_unfinished(false).await;
                }
                self.failures = Failures::default();
                self.headroom.note_failing(false);
                return evacuated;
            }
            Err(error) => error,
        };
        tracing::warn!(%error, "failed to move the needed messages out of the oldest segment");
        let is_own = is_own_obstacle(&self.node, &error) && !keeps_uncopied(&self.node).await;
        let term = self.node.consensus.role_now().term;
        let keeps_failing = self.failures.note(is_own, term);
        let is_stuck = keeps_failing && error.cause != Cause::DiskFull;
        self.headroom.note_failing(is_stuck);
        if is_stuck {
            self.is_early = false;
            self.early_copy.set_unfinished(false).await;
        }
        let is_last_resort =
            keeps_failing && pressure == Pressure::Forced && !self.node.has_room_for_message(0);
        let plan = abandonable.filter(|_| is_last_resort)?;
        self.failures.note_given_up();
        self.note_loss(&self.left_behind(&plan));
        Some(plan.until)
    }

    /// Returns the topics that lose messages if a plan is cut short now.
    fn left_behind(&self, plan: &Plan) -> Vec<String> {
        let (state, until) = (self.node.machine.state(), plan.until.physical_offset);
        let left = plan.moves.iter().filter(|one| {
            let unpacked = state
                .kept
                .unpacked(one.queue.number, one.offsets.clone(), until);
            !unpacked.is_empty()
        });
        let topics = left.map(|one| &one.queue.topic).chain(&plan.trimmed_topics);
        topics.cloned().collect()
    }

    /// Plans and copies until nothing is left to copy. `abandonable` receives the latest plan with copies, unless that
    /// plan has promised messages, so that the caller can purge without the copies after a failure.
    async fn try_to_evacuate(
        &self,
        mut rolls: &[RollPoint],
        pressure: Pressure,
        abandonable: &mut Option<Plan>,
    ) -> Result<Option<RollPoint>, Error> {
        for _ in 0..ROUNDS_MAX {
            let (expiry, timers) = (Expiry::of(&self.node).await?, Arc::clone(&self.timers));
            let ahead = rolls.to_vec();
            let Some(plan) = off_thread(move || plan(&expiry, &timers, &ahead, pressure)).await?
            else {
                return Ok(None);
            };
            if !plan.trimmed_topics.is_empty() && keeps_backlog(&self.node, &self.disk).await? {
                return Ok(None);
            }
            if !plan.moves.is_empty() {
                *abandonable = (!plan.has_promised).then(|| plan.clone());
                let applied = self
                    .packer
                    .carry_out(
                        plan.moves,
                        plan.until.physical_offset,
                        pressure != Pressure::None,
                    )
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
            self.note_loss(&plan.trimmed_topics);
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

    fn note_loss(&self, topics: &[String]) {
        if !topics.is_empty() {
            self.node.unread_at_risk.store(true, Ordering::Relaxed);
            let topics = Vec::from_iter(BTreeSet::from_iter(topics).into_iter().take(NAMED_MAX));
            tracing::warn!(
                topics = Vec::from_iter(topics.into_iter().map(String::as_str)).join(", "),
                "the disk is full of unread messages; deleting the oldest of these topics"
            );
        }
    }
}

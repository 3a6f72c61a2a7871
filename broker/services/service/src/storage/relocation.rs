//! Moves the messages that are still needed out of the segments that retention is about to purge.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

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
use crate::{
    error::{Cause, Error},
    node::Node,
    timers::Upcoming,
};

/// How long a member waits until it has applied the packs, and the interval at which it looks.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const APPLY_POLL: Duration = Duration::from_millis(10);
/// How often the needs are checked again before one purge. They change while messages move.
const ROUNDS_MAX: usize = 4;
/// Most topics in a line of the log.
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

    /// Whether the pressure is [`Pressure::Early`]. It stays so above the watermark: the space that early copies take must not
    /// be the reason for a loss.
    pub(super) fn is_early(&mut self, is_above_watermark: bool) -> bool {
        let may_go_on = self.is_early || !is_above_watermark;
        self.is_early = self.early_copy.is_unfinished() || may_go_on && self.headroom.is_due();
        self.is_early
    }

    /// Returns one of these roll points before which nothing is needed any more; `None` if the log has to stay for now.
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

    /// `dispensable` gets the plan that has failed, if it moves nothing that is promised.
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
            // One more look, since the consume queue follows the state.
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

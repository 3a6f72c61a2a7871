//! Brings the offsets that a slave has held into the log, through its master or after its own promotion.

use std::{sync::Arc, time::Duration};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    autocreate,
    error::{Cause, Error},
};
use raftmq_state::{Command, OffsetCommit};
use raftmq_store::Disk;
use tokio::time::{Instant, sleep};

use super::{HeldOffset, OffsetService};

/// Interval between looks for a master, while offsets are held.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between writes of the file. Source: RocketMQ's `flushConsumerOffsetInterval`, 5 s.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Offsets in one request. Each may cost the master a read from its disk.
const OFFSETS_AT_A_TIME: usize = 256;
const MASTER_TIMEOUT: Duration = Duration::from_secs(3);

/// A slave asks its master to commit those of its held offsets that are still valid. It may be repeated.
#[derive(Debug)]
pub struct AdoptOffsets {
    pub offsets: Vec<HeldOffset>,
}

impl Operation for AdoptOffsets {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

impl OffsetService {
    /// Saves held offsets and hands them over, for as long as the process runs.
    pub(crate) async fn run_held(self: Arc<Self>, disk: Arc<dyn Disk>) {
        let held = &self.commits.held;
        let mut changes = held.changes();
        let mut save_at = Instant::now();
        loop {
            changes.mark_unchanged();
            if held.is_empty() {
                self.save_held(&disk).await;
                // Never fails: `self` owns the sender.
                let _ = changes.changed().await;
                continue;
            }
            self.hand_over().await;
            if Instant::now() >= save_at {
                self.save_held(&disk).await;
                save_at = Instant::now() + SAVE_INTERVAL;
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    pub async fn adopt(&self, request: Authorized<'_, AdoptOffsets>) -> Result<(), Error> {
        self.commit_held(request.into_inner().offsets).await
    }

    /// Hands over all held offsets, unless there is no master or it fails to answer.
    pub(super) async fn hand_over(&self) {
        while self.node.consensus.hears_leader() {
            let some = self.commits.held.first(OFFSETS_AT_A_TIME);
            if some.is_empty() || !self.offer(some.clone()).await {
                return;
            }
            self.commits.held.remove(&some);
        }
    }

    /// Returns whether the master, which may be this node, has decided on the offsets.
    async fn offer(&self, offsets: Vec<HeldOffset>) -> bool {
        let Ok(offsets) = self.with_proofs(offsets).await else {
            return false;
        };
        let master = self
            .node
            .consensus
            .role_now()
            .leader
            .as_ref()
            .map(|(id, _)| *id);
        let deadline = Instant::now() + MASTER_TIMEOUT;
        match master {
            Some(master) => self.peers.hand_over(master, &offsets, deadline).await,
            None => self.commit_held(offsets).await.is_ok(),
        }
    }

    async fn commit_held(&self, offsets: Vec<HeldOffset>) -> Result<(), Error> {
        let node = &self.node;
        let Some(term) = node.serving_term() else {
            return Err(Error::new(Cause::NotLeader, "this broker does not lead"));
        };
        let offered = offsets.len();
        let offsets = self.of_this_log(offsets).await?;
        let _frozen = self.commits.epochs.freeze().await;
        let mut valid = Vec::new();
        for held in offsets {
            // This comes first, so that a deleted group does not return.
            if !held.is_current(&node.machine.state()) {
                continue;
            }
            match autocreate::find_or_create_group(node, held.commit().group).await {
                Ok(_) => valid.push(held),
                Err(error) if matches!(error.cause, Cause::GroupNotFound | Cause::LimitReached) => {
                }
                Err(error) => return Err(error),
            }
        }
        // What consumers have committed here meanwhile goes first.
        if !self.commits.flush(node).await {
            return Err(Error::disk_full());
        }
        valid.retain(|held| !self.commits.contradicts_move(node, &held.commit()));
        // Checked right before the proposal, so that it is ordered with respect to deletions of topics.
        valid.retain(|held| held.is_current(&node.machine.state()));
        let commits: Vec<OffsetCommit> = valid.iter().map(|held| held.commit().into()).collect();
        if !commits.is_empty() {
            let command = Command::CommitOffsets { commits }.encode();
            node.proposer.propose_in_term(command, term).await?;
        }
        let outdated = offered - valid.len();
        tracing::info!(
            offered,
            outdated,
            "took over the offsets that a slave has held"
        );
        Ok(())
    }

    /// Adds the proofs, and drops offsets that have none.
    pub(super) async fn with_proofs(
        &self,
        offsets: Vec<HeldOffset>,
    ) -> Result<Vec<HeldOffset>, Error> {
        let index = Arc::clone(self.node.machine.index());
        let prove = move || {
            let offsets = offsets.into_iter();
            offsets.filter_map(|held| held.with_proof(&index)).collect()
        };
        Ok(self.node.cold_reads.run(prove).await?)
    }

    /// Keeps the offsets whose proof is in the log of this node.
    pub(super) async fn of_this_log(
        &self,
        mut offsets: Vec<HeldOffset>,
    ) -> Result<Vec<HeldOffset>, Error> {
        let index = Arc::clone(self.node.machine.index());
        let check = move || {
            offsets.retain(|held| held.is_proven_by(&index));
            offsets
        };
        Ok(self.node.cold_reads.run(check).await?)
    }
}

//! Where a consumer continues if not at the offset that it asks for: outside of its queue, or after a restore.

use raftmq_groups::offsets::stale::{self, GroupQueue, PullPosition};
use raftmq_node::{error::Error, leadership::purged};
use raftmq_remoting::name;
use tokio::time::sleep;

use super::{Call, Found, NO_LEADER_PAUSE, Pull, PullForwarder, Pulled, Status, Target};

/// For this long after a restore, a consumer that keeps its own offsets is sent back too. Unit: ms.
const SURVIVORS_MS: u64 = 3_600_000;

impl<F: PullForwarder> Call<'_, F> {
    /// Returns where a group that commits its offsets here continues after an invalid offset; `None` for the default.
    pub(super) fn place_of_member(&self, found: &Found) -> Option<u64> {
        let Pull { group, topic, .. } = self.pull;
        if !self.commits_offsets() {
            return None;
        }
        let state = self.parts.node.machine.state();
        match u64::try_from(self.pull.offset) {
            // Java's orderly consumers before 5.0 send a negative offset when they do not know their group's.
            Err(_) => {
                let committed = state.consumer_offset(group, topic, self.queue_id())?;
                Some(committed.max(found.min))
            }
            // The offset is from a deleted topic of the same name, so the consumer starts at the beginning. The end,
            // the default for offsets beyond it, would skip the messages sent so far.
            Ok(offset) => {
                let is_of_former = state.is_of_former_topic(group, topic, self.queue_id(), offset);
                is_of_former.then_some(found.min)
            }
        }
    }

    /// Whether the group commits its offsets to this broker.
    pub(super) fn commits_offsets(&self) -> bool {
        self.pull.commits_offsets || self.parts.sessions.commits_offsets(self.pull.group)
    }

    /// Keeps a consumer at its offset while another voter may have the messages that were purged here.
    pub(super) async fn stay_unless_gone(&self, found: &mut Found) {
        let Pull { group, topic, .. } = self.pull;
        let (node, queue_id) = (&self.parts.node, self.queue_id());
        if !node.is_serving() || !purged::consumer_may_skip(node, topic, queue_id).await {
            sleep(NO_LEADER_PAUSE).await;
            found.status = Status::MessageWasRemoving;
            found.next = u64::try_from(self.pull.offset).unwrap_or(0);
            return;
        }
        // A new group has missed nothing.
        let committed = node.machine.state().consumer_offset(group, topic, queue_id);
        if let Some(from) = committed {
            node.count_skipped((group, topic, queue_id), from..found.next)
                .await;
        }
    }

    pub(super) fn asked(&self) -> (GroupQueue<'_>, PullPosition) {
        let asked = PullPosition {
            client: self.caller.address,
            offset: u64::try_from(self.pull.offset).unwrap_or(0),
            is_forwarded: self.context.channel.is_none(),
        };
        ((self.pull.group, self.pull.topic, self.queue_id()), asked)
    }

    /// Whether the group's offsets may be from before a restore, see [`stale`].
    pub(super) fn may_be_stale(&self) -> bool {
        // Members that broadcast commit nothing, so the group's offset says nothing about theirs.
        stale::may_be_stale(&self.parts.node, self.asked().0, || self.may_commit())
            && !self.broadcasts()
    }

    /// After a failover, members pull before their heartbeat. Until then the mark in the log counts.
    fn broadcasts(&self) -> bool {
        let (group, sessions) = (self.pull.group, &self.parts.sessions);
        let is_marked = || {
            self.parts
                .node
                .machine
                .state()
                .claims
                .is_broadcasting(group)
        };
        sessions.is_broadcasting(group) || !self.commits_offsets() && is_marked()
    }

    /// Notes where the consumer of such a group continues.
    pub(super) fn note_next(&self, next: u64) {
        let (queue, asked) = self.asked();
        self.parts
            .commits
            .stale
            .record_next_offset(&self.parts.node, queue, asked.client, next);
    }

    /// Whether a group without an offset may be one that began after the moment that was restored. Its consumers pull
    /// before their next heartbeat says what kind they are, and only push consumers tell by their pulls.
    fn may_commit(&self) -> bool {
        let node = &self.parts.node;
        let is_soon = || node.was_restored() && node.may_have_branched_within(SURVIVORS_MS);
        self.commits_offsets()
            || self.pull.commit.is_some()
            || !name::is_system_group(self.pull.group) && is_soon()
    }

    /// Returns the answer for such a consumer, unless its pull can go on here.
    pub(super) async fn verify_offset(
        &self,
        target: &Target<'_>,
    ) -> Result<Option<Pulled<F::Answer>>, Error> {
        let (node, stale, (queue, asked)) =
            (&self.parts.node, &self.parts.commits.stale, self.asked());
        let Some(unverified) = stale.check_pull(node, queue, asked) else {
            return Ok(None);
        };
        // It may only have seemed so before it was read when the log branched.
        if node.branch().await?.is_none() || !self.may_be_stale() {
            return Ok(None);
        }
        let place = stale::rewind_target(node, (queue, asked.offset), unverified, false).await?;
        // The leader must see a pull, or it goes on refusing the commits.
        if let Some(answer) = self.ask_leader().await {
            stale.record_pull(node, queue, asked, place);
            return Ok(Some(answer));
        }
        if node.is_serving() || node.has_lost_master() {
            stale.record_pull(node, queue, asked, place);
        } else if place.is_some() {
            sleep(NO_LEADER_PAUSE).await;
            return Err(node.why_no_leader());
        }
        Ok(place.map(|place| self.answer(target, Found::reset(node, target.queue, place))))
    }
}

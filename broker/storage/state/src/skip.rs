//! Skips the backlog of a consumer group in a topic, including what it has popped and not acknowledged.

use raftmq_remoting::pop::PopSource;

use crate::{
    State,
    apply::Entry,
    command::{CommitMode, OffsetCommit},
    output::Reject,
};

/// The messages of a topic that a group has popped and has not finished. The group's offsets in that topic do not show
/// them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Unfinished {
    /// Messages of the topic's own queues that are popped and not acknowledged.
    pub popped: u64,
    /// Messages in the group's retry topics for this topic: those that wait, and those that are popped and not
    /// acknowledged.
    pub retries: u64,
}

impl State {
    /// Counts the pops and retries that [`crate::ClaimChange::Skip`] would discard. The messages after the group's
    /// offsets, which it skips too, are not counted.
    pub fn unfinished(&self, group: &str, topic: &str) -> Unfinished {
        let popped_in = |topic: &str| {
            let queue_ids = 0..self.topics.queue_count_of(topic);
            queue_ids
                .map(|id| self.pops.count_in(group, topic, id))
                .sum()
        };
        let mut retries = 0;
        for retry in self.pop_retry_topics(group, topic) {
            retries += popped_in(&retry);
            for (queue_id, end) in self.queue_ends(&retry) {
                let offset = self.consumer_offset(group, &retry, queue_id);
                retries += end.saturating_sub(offset.unwrap_or(0));
            }
        }
        Unfinished {
            popped: popped_in(topic),
            retries,
        }
    }

    /// Returns the topics that hold the retries of the group's pops from `topic`.
    ///
    /// A name can be ambiguous: group `a` with topic `b_c` and group `a_b` with topic `c` both give `%RETRY%a_b_c`. So a
    /// retry topic counts only if this group has an offset in it.
    fn pop_retry_topics(&self, group: &str, topic: &str) -> Vec<String> {
        let names = [PopSource::RetryV1, PopSource::RetryV2].map(|one| one.topic(topic, group));
        let is_own = |name: &String| self.offsets.in_topic(group, name).is_some();
        names.into_iter().filter(is_own).collect()
    }

    fn queue_ends(&self, topic: &str) -> Vec<(u32, u64)> {
        let queues = self.topic(topic).into_iter().flat_map(|one| &one.queues);
        (0..).zip(queues.map(|queue| queue.next_offset)).collect()
    }

    /// Sets the group's offsets to `targets`, and discards its pops, its skipped messages and its retries in the topic.
    ///
    /// Both happen in one step. If the target is 100 and a consumer has popped message 100 since the leader chose that
    /// target, the pop is discarded, but the offset goes back to 100, so the message is delivered again.
    pub(crate) fn skip_backlog(
        &mut self,
        (group, topic): (&str, &str),
        targets: Vec<(u32, u64)>,
        entry: &Entry<'_>,
    ) -> Result<(), Reject> {
        let commits = |topic: &str, offsets: Vec<(u32, u64)>| {
            Vec::from_iter(offsets.into_iter().map(|(queue_id, offset)| OffsetCommit {
                group: group.to_owned(),
                topic: topic.to_owned(),
                queue_id,
                offset,
                mode: CommitMode::Set,
            }))
        };
        self.commit_offsets(commits(topic, targets), entry)?;
        self.pops.remove_pair(group, topic);
        self.skipped.remove_pair(group, topic);
        for retry in self.pop_retry_topics(group, topic) {
            let ends = commits(&retry, self.queue_ends(&retry));
            self.pops.remove_pair(group, &retry);
            self.offsets.commit_all(&self.topics, &ends)?;
        }
        Ok(())
    }
}

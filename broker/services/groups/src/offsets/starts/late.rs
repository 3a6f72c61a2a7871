//! Rewinds a consumer group when a broker name reports, late, that the group had started there before it began here.
//!
//! That broker name may have been down, or may have refused the question. So the leader records each beginning that may
//! skip messages, and keeps the record until those messages have expired. `beginning.rs` has the record and the rules.

use std::sync::Arc;

use raftmq_node::{
    error::Error,
    names::registry::{StartList, start_list::has_shared_start},
};
use raftmq_state::MoveKind;

use super::{
    Starts,
    beginning::{self, Beginning, QueueOffsets, forget_beginning},
};
use crate::offsets::OffsetService;

impl Starts {
    /// Records that a consumer group begins at a known start, or else now. A failure is only logged, so that consumers
    /// can read from a broker whose log is full.
    pub(super) async fn note_beginning(&self, group: &str, topic: &str, start_ms: Option<u64>) {
        let node = &self.node;
        if !has_shared_start(group, topic)
            || !node.is_serving()
            || self.beginning(group, topic).is_some()
        {
            return;
        }
        let record = if let Some(start_ms) = start_ms {
            Beginning::at_start(start_ms)
        } else {
            let now_ms = node.clock.now_ms();
            Beginning::of_new_group(now_ms, self.ask_all(group, topic).await.answered)
        };
        if let Err(error) = self.put_beginning(group, topic, &record).await {
            tracing::warn!(group, topic, %error, "failed to record where a group begins");
        }
    }

    fn beginning(&self, group: &str, topic: &str) -> Option<Beginning> {
        Beginning::find(&self.node.machine.state(), group, topic)
    }

    async fn put_beginning(
        &self,
        group: &str,
        topic: &str,
        record: &Beginning,
    ) -> Result<(), Error> {
        let commands = record.put(&self.node.machine.state(), group, topic);
        self.node.propose_all(commands).await
    }

    /// A clone has skipped what its original has skipped.
    pub(in crate::offsets) async fn copy_beginning(
        &self,
        from: &str,
        to: &str,
        topic: &str,
    ) -> Result<(), Error> {
        match self.beginning(from, topic) {
            Some(record) => {
                self.put_beginning(to, topic, &record.cloned_from(from))
                    .await
            }
            None => self.spare_topic(to, topic).await,
        }
    }

    /// Keeps a consumer group from being rewound in a topic, because somebody has set its offsets there.
    pub(in crate::offsets) async fn spare_topic(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<(), Error> {
        if self.beginning(group, topic).is_some() {
            self.node.propose(forget_beginning(group, topic)).await?;
        }
        Ok(())
    }

    /// Does the same for one queue.
    pub(in crate::offsets) async fn spare_queue(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> Result<(), Error> {
        let record = self.beginning(group, topic);
        match record.and_then(|record| record.after_reset(queue_id)) {
            Some(record) => self.put_beginning(group, topic, &record).await,
            None => Ok(()),
        }
    }

    pub(super) async fn forget_old_beginnings(&self) -> Result<(), Error> {
        let node = &self.node;
        let expired_ms = node.clock.now_ms().saturating_sub(node.message_life_ms());
        let commands = beginning::forget_obsolete(&node.machine.state(), expired_ms);
        node.propose_all(commands).await
    }
}

impl OffsetService {
    /// Rewinds the consumer groups that began here after their start under a broker name, which was asked at `asked_ms`.
    pub(super) async fn honour_late_starts(
        &self,
        name: &str,
        list: &StartList,
        asked_ms: u64,
    ) -> Result<(), Error> {
        let affected = beginning::by_source(&self.node.machine.state());
        for (source, topic, age_ms) in &list.starts {
            let Some(start_ms) = age_ms.map(|age_ms| asked_ms.saturating_sub(age_ms)) else {
                continue;
            };
            let groups = affected.get(&(source.clone(), topic.clone()));
            for group in groups.into_iter().flatten() {
                // A rewind takes time, in which somebody may reset or clone the next consumer group.
                let record = self.starts.beginning(group, topic).filter(|record| {
                    record.original().unwrap_or(group) == source && record.is_after(name, start_ms)
                });
                if let Some(record) = record {
                    self.rewind(name, (group, topic), record, start_ms).await?;
                }
            }
        }
        Ok(())
    }

    async fn rewind(
        &self,
        name: &str,
        (group, topic): (&str, &str),
        record: Beginning,
        start_ms: u64,
    ) -> Result<(), Error> {
        let mut targets = self.rewind_targets(group, topic, record, start_ms).await?;
        if !targets.is_empty() {
            tracing::warn!(
                group,
                topic,
                name,
                "the group had begun under that broker name before it began here; it goes back to the messages that it has \
                 passed"
            );
            self.commits.epochs.advance(&self.node, group).await?;
            self.mover
                .put((group, topic), MoveKind::Start, &targets)
                .await?;
            self.commits.flush(&self.node).await;
            // Without an offset, a consumer is free to begin earlier still.
            targets.retain(|&(queue_id, target)| {
                let state = self.node.machine.state();
                state.consumer_offset(group, topic, queue_id) > Some(target)
            });
            self.mover.set((group, topic), &targets).await?;
        }
        let Some(record) = self.starts.beginning(group, topic) else {
            return Ok(());
        };
        let record = record.after_rewind(start_ms);
        self.starts.put_beginning(group, topic, &record).await
    }

    /// Returns the id and the new offset of each queue in which a consumer group goes back.
    async fn rewind_targets(
        &self,
        group: &str,
        topic: &str,
        record: Beginning,
        start_ms: u64,
    ) -> Result<Vec<(u32, u64)>, Error> {
        let queues: Vec<(u32, u32, Option<u64>)> = {
            let state = self.node.machine.state();
            let found = state.topic(topic);
            let all = (0..).zip(found.into_iter().flat_map(|topic| &topic.queues));
            all.map(|(id, queue)| (id, queue.number, state.consumer_offset(group, topic, id)))
                .collect()
        };
        let node = Arc::clone(&self.node);
        let find = move || -> Result<Vec<(u32, u64)>, Error> {
            let mut targets = Vec::new();
            for (queue_id, number, committed) in queues {
                let offsets = QueueOffsets {
                    at_start: node.offset_since(number, start_ms)?,
                    after_skipped: node.offset_since(number, record.skipped_until_ms())?,
                    committed,
                };
                targets.extend(record.rewind(queue_id, offsets).map(|to| (queue_id, to)));
            }
            Ok(targets)
        };
        self.node.cold_reads.run(find).await?
    }
}

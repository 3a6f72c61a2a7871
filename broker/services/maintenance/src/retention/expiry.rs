//! Finds the first message of a queue that has not reached an age.

use std::{ops::Range, sync::Arc};

use raftmq_node::{Node, error::Error};
use raftmq_replica::{
    branch::branches,
    raft::{has_ancestor, is_restored},
};
use raftmq_store::StoreError;

/// Judges ages as retention does: by no single clock, and without the time that messages have spent only in an archive.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    pub(super) node: Arc<Node>,
    /// For each restore, oldest first, the time of the last message before it and that of the restore. Unit: ms since 1970.
    pub(super) restores: Vec<(u64, u64)>,
    is_forecast: bool,
}

impl Expiry {
    pub(super) async fn of(node: &Arc<Node>) -> Result<Self, Error> {
        let mut restores = Vec::new();
        if node.branch().await?.is_some() {
            let log = Arc::clone(node.machine.log());
            let all = node.cold_reads.run(move || branches(&log)).await??;
            let restored = all
                .iter()
                .filter(|one| is_restored(&one.formation) && has_ancestor(&one.formation));
            let now_ms = node.clock.now_ms();
            restores.extend(restored.map(|one| (one.until_ms, one.since_ms.unwrap_or(now_ms))));
            restores.sort_unstable_by_key(|(_, since_ms)| *since_ms);
        }
        let node = Arc::clone(node);
        Ok(Self {
            node,
            restores,
            is_forecast: false,
        })
    }

    /// What will have expired once the clock is believed. For reports and checks; nothing is purged by it.
    pub(super) fn forecast(node: &Arc<Node>) -> Self {
        let (node, restores) = (Arc::clone(node), Vec::new());
        Self {
            node,
            restores,
            is_forecast: true,
        }
    }

    /// Returns the first offset of a queue from which on messages may be younger than `age_ms`. May wait for the disk.
    pub(super) fn first_younger(&self, queue: u32, age_ms: u64) -> Result<u64, StoreError> {
        let (index, expired_ms) = (self.node.machine.index(), self.expired_ms(age_ms));
        let first = index.bounds(queue).0;
        if expired_ms == 0 || index.offset_by_time(queue, expired_ms + 1)? <= first {
            return Ok(first);
        }
        self.node.offset_since(queue, expired_ms + 1)
    }

    /// The same with these islands of the queue, which lie before its first offset. Each expires as a whole.
    pub(super) fn first_younger_with(
        &self,
        (queue, islands): (u32, &[Range<u64>]),
        age_ms: u64,
    ) -> Result<u64, StoreError> {
        let node = &self.node;
        let stamp_ms =
            || (node.time).earliest_stamp(self.expired_ms(age_ms) + 1, node.message_life_ms());
        for island in islands {
            let last = node
                .machine
                .index()
                .read_anywhere(queue, island.end - 1, 1)?
                .pop();
            if last.is_some_and(|unit| unit.store_timestamp_ms >= stamp_ms()) {
                return Ok(island.start);
            }
        }
        self.first_younger(queue, age_ms)
    }

    /// Returns the store time up to which messages have reached `age_ms`. Unit: ms since 1970.
    pub(super) fn expired_ms(&self, age_ms: u64) -> u64 {
        let by_forecast = self.node.clock.now_ms().saturating_sub(age_ms);
        if self.is_forecast || by_forecast == 0 {
            return by_forecast;
        }
        without_time_in_archive(self.node.time.expired_ms(age_ms), &self.restores)
    }
}

fn without_time_in_archive(expired_ms: u64, restores: &[(u64, u64)]) -> u64 {
    let earlier = |expired_ms: u64, &(until_ms, since_ms): &(u64, u64)| match expired_ms < since_ms
    {
        true => expired_ms.saturating_sub(since_ms.saturating_sub(until_ms)),
        false => expired_ms,
    };
    restores.iter().rev().fold(expired_ms, earlier)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_do_not_age_between_their_backup_and_its_restore() {
        let restores = [(100, 400), (500, 900)];
        assert_eq!(without_time_in_archive(950, &restores), 950);
        assert_eq!(without_time_in_archive(850, &restores), 450);
        assert_eq!(without_time_in_archive(750, &restores), 50);
        assert_eq!(without_time_in_archive(600, &restores), 0);
    }
}

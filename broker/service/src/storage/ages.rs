//! Decides how old the segments before a roll point are. Its own time is only that of its last message, which a wrong
//! clock may have stamped.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_host::process::blocking;
use raftmq_replica::checkpoint::RollPoint;
use raftmq_store::index::IndexUnit;

use crate::node::Node;

/// What retention has found out about the log.
#[derive(Debug, Default)]
pub(super) struct Ages {
    /// The uptime at which each roll point was first seen, by its index. Unit: ms.
    seen: BTreeMap<u64, u64>,
    /// A message that has not expired, although a later roll point has.
    young: Option<IndexUnit>,
}

impl Ages {
    /// Gives each roll point a time that none of the messages before it exceeds, as far as that matters when those up
    /// to `expired_ms` have expired and it is `now_ms`. The times are checked only if `is_due`, because that may read
    /// the disk.
    pub(super) async fn date(
        &mut self,
        node: &Node,
        rolls: &mut [RollPoint],
        (expired_ms, now_ms): (u64, u64),
        is_due: bool,
    ) {
        let uptime_ms = node.uptime_ms();
        let seen = rolls.iter().map(|roll| {
            let since_ms = self.seen.get(&roll.id.index).copied();
            (roll.id.index, since_ms.unwrap_or(uptime_ms))
        });
        self.seen = seen.collect();
        let is_expired =
            |roll: &&RollPoint| (1..=expired_ms).contains(&roll.last_store_timestamp_ms);
        let last = rolls.iter().rfind(is_expired).filter(|_| is_due);
        let checked_until = match last {
            Some(last) => {
                self.expired_until(node, expired_ms, last.physical_offset)
                    .await
            }
            None => 0,
        };
        for (roll, since_ms) in rolls.iter_mut().zip(self.seen.values()) {
            // Time that has passed here needs no clock. It also ends the life of what is stamped far ahead.
            let seen_ms = now_ms.saturating_sub(uptime_ms - since_ms).max(1);
            let time_ms = &mut roll.last_store_timestamp_ms;
            if *time_ms > 0 {
                let is_checked = roll.physical_offset <= checked_until;
                *time_ms = if is_checked {
                    seen_ms.min(*time_ms)
                } else {
                    seen_ms
                };
            }
        }
    }

    /// Returns the address, `end` at most, before which every message has expired.
    async fn expired_until(&mut self, node: &Node, expired_ms: u64, end: u64) -> u64 {
        let begin = node.machine.log().min_physical();
        self.young.take_if(|young| {
            young.store_timestamp_ms <= expired_ms || young.physical_offset < begin
        });
        if self.young.is_none() && begin < end {
            let index = Arc::clone(node.machine.index());
            match blocking(move || index.first_stored_since(expired_ms + 1, end)).await {
                Ok(Ok(young)) => self.young = young,
                // A damaged consume queue is reported by itself.
                Ok(Err(_)) | Err(_) => return 0,
            }
        }
        self.young
            .map_or(end, |young| young.physical_offset.min(end))
    }
}

//! Decides how old the segments before a roll point are. Its own time is only that of its last message, which a wrong
//! clock may have stamped.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_host::process::blocking;
use raftmq_replica::checkpoint::RollPoint;

use crate::node::Node;

/// How far store times go back without a wrong clock. Unit: ms.
const SET_BACK_MAX_MS: u64 = 60_000;

/// What retention has found out about the roll points, by their indexes.
#[derive(Debug, Default)]
pub(super) struct Ages(BTreeMap<u64, Seen>);

#[derive(Clone, Copy, Debug)]
struct Seen {
    /// The uptime at which it was first seen. Unit: ms.
    since_ms: u64,
    /// A message before it has a later time, so its own says nothing. It expires with a later roll point.
    is_behind: bool,
}

impl Ages {
    /// Gives each roll point a time by which all messages before it were stored, as far as that matters when those up to
    /// `expired_ms` have expired and it is `now_ms`. Store times are used only if `is_due`, because checking them may
    /// read the disk.
    pub(super) async fn assign_times(
        &mut self,
        node: &Node,
        rolls: &mut [RollPoint],
        (expired_ms, now_ms): (u64, u64),
        is_due: bool,
    ) {
        let uptime_ms = node.uptime_ms();
        let new = Seen {
            since_ms: uptime_ms,
            is_behind: false,
        };
        let known = |roll: &RollPoint| self.0.get(&roll.id.index).copied().unwrap_or(new);
        self.0 = rolls
            .iter()
            .map(|roll| (roll.id.index, known(roll)))
            .collect();
        let mut expired_until = None;
        for (roll, seen) in rolls.iter_mut().zip(self.0.values_mut()).rev() {
            let stored_ms = roll.last_store_timestamp_ms;
            let is_candidate = is_due && !seen.is_behind && (1..=expired_ms).contains(&stored_ms);
            if is_candidate && expired_until.is_none() {
                let is_behind = is_behind(node, roll).await;
                seen.is_behind = is_behind == Some(true);
                expired_until = (is_behind == Some(false)).then_some(stored_ms);
            }
            if stored_ms > 0 {
                // Time that has passed here needs no clock.
                let seen_ms = now_ms.saturating_sub(uptime_ms - seen.since_ms).max(1);
                let own_ms = expired_until.map(|until_ms| {
                    if is_candidate {
                        stored_ms.min(until_ms)
                    } else {
                        until_ms
                    }
                });
                roll.last_store_timestamp_ms = own_ms.map_or(seen_ms, |own_ms| own_ms.min(seen_ms));
            }
        }
    }
}

/// Whether a message before a roll point has a later time; `None` if the consume queue is damaged. Times that are still
/// to come do not count: they are wrong themselves.
async fn is_behind(node: &Node, roll: &RollPoint) -> Option<bool> {
    if roll.physical_offset <= node.machine.log().min_physical() {
        return Some(false);
    }
    let later =
        roll.last_store_timestamp_ms + SET_BACK_MAX_MS..node.clock.now_ms() + SET_BACK_MAX_MS;
    let (index, end) = (Arc::clone(node.machine.index()), roll.physical_offset);
    blocking(move || index.has_stored_within(later, end))
        .await
        .ok()?
        .ok()
}

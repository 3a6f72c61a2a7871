//! Decides how old the segments before a roll point are, without trusting a single store time.
//!
//! A roll point records only the store time of its last message, and store times need not rise along the log. If a
//! clock that was days behind stamped that message, the roll point looks expired at once, and purging up to it would
//! delete every fresh message before it. So a roll point expires only in one of these ways:
//!
//! - Its store time has expired, and the consume queue shows no earlier message with a store time 60 s or more later
//!   (`SET_BACK_MAX_MS`). Store times 60 s or more in the future are ignored, because they are wrong themselves. If the
//!   consume queue cannot be read, the store time of the roll point is not trusted.
//! - A later roll point has expired in the first way.
//! - This process has known the roll point for the whole retention time, measured by the monotonic clock. So segments
//!   expire even while the wall clock cannot be trusted. A restart begins this count again.
//!
//! `Ages::assign_times` rewrites the times in retention's copy of the roll points accordingly, so that `purge.rs`
//! can compare them with the present time. `node/time.rs` decides which store times count as expired.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_host::process::blocking;
use raftmq_node::Node;
use raftmq_replica::checkpoint::RollPoint;

/// How far store times may go back along the log without a wrong clock. Unit: ms.
const SET_BACK_MAX_MS: u64 = 60_000;

/// What retention has found out about the roll points, by their indexes.
#[derive(Debug, Default)]
pub(super) struct Ages(BTreeMap<u64, Seen>);

#[derive(Clone, Copy, Debug)]
struct Seen {
    /// The uptime at which retention first saw the roll point. Unit: ms.
    since_ms: u64,
    /// Whether an earlier message has a later store time, so that the roll point's own time proves nothing.
    is_behind: bool,
}

impl Ages {
    /// Sets the time of each roll point to a time by which all messages before it were certainly stored. Store times up
    /// to `expired_ms` have expired. Store times are used only if `is_due`, because checking them may read the disk.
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
                // Time that has passed in this process does not depend on the wall clock.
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

/// Whether a message before `roll` has a later store time than `roll`; `None` if the consume queue is damaged. Store
/// times in the future do not count, because they are wrong themselves.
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

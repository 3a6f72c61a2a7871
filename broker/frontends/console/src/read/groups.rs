//! Consumer groups and their lag.

use raftmq_monitoring::queue_totals;
use raftmq_remoting::body::{QueueTotals, SubscriptionGroupConfig};
use raftmq_replica::lag;
use raftmq_store::StoreError;

use super::topics;
use crate::{access::Access, text::Time};

/// Returns the configuration of a group.
pub(crate) fn config(access: &Access, group: &str) -> Option<SubscriptionGroupConfig> {
    let state = access.machine().state();
    state.group(group).map(|config| (**config).clone())
}

/// Progress of a group in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub queue_id: u32,
    /// Offset of the oldest message that still exists.
    pub min: u64,
    /// Offset of the next message to be stored.
    pub end: u64,
    /// The group's committed offset; `None` if it has none.
    pub committed: Option<u64>,
    /// Messages before that offset that were popped and are not acknowledged.
    pub popped: u64,
    /// Store time of the oldest message that the group has not finished.
    pub(crate) waiting_since: Option<Time>,
    /// Its physical offset.
    pub(crate) waiting_at: Option<u64>,
}

impl Progress {
    /// Returns the store time and the physical offset of the oldest message that the group has not finished.
    pub(crate) fn waiting(&self) -> Option<(Time, u64)> {
        self.waiting_since.zip(self.waiting_at)
    }

    /// Returns the number of messages that the group has not consumed.
    pub(crate) fn lag(&self) -> u64 {
        lag::waiting(self.committed, self.min, self.end) + self.popped
    }
}

impl From<QueueTotals> for Progress {
    fn from(queue: QueueTotals) -> Self {
        Self {
            queue_id: queue.queue_id,
            min: queue.min,
            end: queue.end,
            committed: queue.committed,
            popped: queue.popped,
            waiting_since: queue.oldest.map(|(stored_ms, _)| Time(stored_ms)),
            waiting_at: queue.oldest.map(|(_, at)| at),
        }
    }
}

/// Target of a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The oldest message.
    Earliest,
    /// The end of the queue.
    Latest,
    /// The first message stored at this time or later. Unit: ms since 1970.
    Time(u64),
}

impl Target {
    /// Returns the timestamp for request 222; -1 means the end. Unit: ms since 1970.
    pub(crate) fn timestamp_ms(self) -> i64 {
        match self {
            Self::Earliest => 0,
            Self::Latest => -1,
            Self::Time(time_ms) => i64::try_from(time_ms).unwrap_or(i64::MAX),
        }
    }
}

/// Effect of a reset on a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Move {
    pub now: Progress,
    /// The group's offset after the reset.
    pub then: u64,
}

impl Move {
    /// Returns the number of messages that the group gets again.
    pub(crate) fn again(&self) -> u64 {
        self.from().saturating_sub(self.then)
    }

    /// Returns the number of messages that the group skips.
    pub(crate) fn skipped(&self) -> u64 {
        self.then.saturating_sub(self.from())
    }

    /// Returns where the group would continue without the reset; purged messages are gone either way.
    fn from(&self) -> u64 {
        self.now.committed.unwrap_or(self.now.min).max(self.now.min)
    }
}

/// Previews a reset, by the rules of request 222.
pub(crate) fn preview(
    access: &Access,
    group: &str,
    topic: &str,
    target: Target,
) -> Result<Vec<Move>, StoreError> {
    let numbers = topics::numbers(access, topic);
    let moved = |now: Progress| {
        let number = numbers.get(&now.queue_id).copied().unwrap_or(u32::MAX);
        let then = match target {
            Target::Earliest => now.min,
            Target::Latest => now.end,
            Target::Time(time_ms) => access.offset_since(number, time_ms)?,
        };
        Ok(Move { now, then })
    };
    queue_totals(access.machine(), topic, Some(group))?
        .into_iter()
        .map(Progress::from)
        .map(moved)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_tells_what_comes_again_and_what_never_comes() {
        let now = Progress {
            queue_id: 0,
            min: 100,
            end: 500,
            committed: Some(300),
            popped: 0,
            waiting_since: None,
            waiting_at: None,
        };
        let to = |then| {
            let moved = Move { now, then };
            (moved.again(), moved.skipped())
        };
        assert_eq!(to(100), (200, 0));
        assert_eq!(to(300), (0, 0));
        assert_eq!(to(500), (0, 200));
        // Its offset is before the oldest message, so the reset skips none of the existing ones.
        let now = Progress {
            committed: Some(7),
            ..now
        };
        let moved = Move { now, then: 100 };
        assert_eq!((now.lag(), moved.again(), moved.skipped()), (400, 0, 0));
    }
}

//! The rates of timers and of the log, over the last seconds.

use std::sync::Arc;

use raftmq_node::{
    Node,
    access::{Authorized, ViewCluster},
    error::Error,
};
use raftmq_remoting::name::TIMER_TOPIC;

use super::MonitoringService;

/// Totals at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FlowReading {
    uptime_ms: u64,
    timers_stored: u64,
    timers_delivered: u64,
    log_end: u64,
}

/// Unit of all fields: 1/s.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flows {
    pub timers_stored: f64,
    /// By this broker, as the leader.
    pub timers_delivered: f64,
    pub log_bytes: u64,
}

/// How far the timers are behind.
#[derive(Clone, Copy, Debug)]
pub struct TimerLag {
    /// Since when the next one is due. Unit: ms.
    pub overdue_ms: u64,
    /// Those that are stored, and not sorted by their time yet.
    pub unindexed: u64,
}

/// Returns the number of the timers' queue, and its end.
fn timer_queue(node: &Node) -> Option<(u32, u64)> {
    let state = node.machine.state();
    let queue = state.topic(TIMER_TOPIC)?.queue(0)?;
    Some((queue.number, queue.next_offset))
}

impl FlowReading {
    pub(super) fn now(node: &Node) -> Self {
        Self {
            uptime_ms: node.uptime_ms(),
            timers_stored: timer_queue(node).map_or(0, |(_, end)| end),
            timers_delivered: node.metrics.timers.delivered_total.get(),
            log_end: node.machine.log().max_physical(),
        }
    }

    fn since(&self, before: &Self) -> Flows {
        let ms = (self.uptime_ms - before.uptime_ms).max(1);
        let per_second = |of: fn(&Self) -> u64| of(self).saturating_sub(of(before)) * 1_000;
        Flows {
            timers_stored: per_second(|one| one.timers_stored) as f64 / ms as f64,
            timers_delivered: per_second(|one| one.timers_delivered) as f64 / ms as f64,
            log_bytes: per_second(|one| one.log_end) / ms,
        }
    }
}

impl MonitoringService {
    pub fn flows(&self, _: Authorized<'_, ViewCluster>) -> Flows {
        let before = self.history.oldest_flow();
        before.map_or_else(Flows::default, |before| {
            FlowReading::now(&self.node).since(&before)
        })
    }

    pub async fn timer_lag(
        self: &Arc<Self>,
        _: Authorized<'_, ViewCluster>,
    ) -> Result<TimerLag, Error> {
        self.read(|this| {
            let next = this.timers.first(1)?.first().map(|unit| unit.due_ms);
            let unindexed = timer_queue(&this.node)
                .map(|(queue, end)| end.saturating_sub(this.timers.oldest(queue).1));
            Ok(TimerLag {
                overdue_ms: next
                    .map_or(0, |due_ms| this.node.clock.now_ms().saturating_sub(due_ms)),
                unindexed: unindexed.unwrap_or(0),
            })
        })
        .await
    }
}

//! Samples the broker's metrics for the history.

use std::time::Duration;

use prometheus::{Histogram, core::Collector};
use raftmq_node::{Node, stats::Stats};
use tokio::time::sleep;

use super::{
    History,
    flows::FlowReading,
    report::{Election, Repair, Sample},
};

/// Cumulative histogram of send durations: upper bounds in seconds, with the number of sends up to each.
pub(super) type Buckets = Vec<(f64, u64)>;

/// Values of the counters at one time.
#[derive(Debug, Default)]
struct Counted {
    stored: u64,
    pulled: u64,
    sends: Buckets,
}

impl History {
    /// Records samples, leaders and repairs as long as the process runs.
    pub(super) async fn run(&self, node: &Node, stats: &Stats) {
        let mut role = node.consensus.role();
        let mut last = Counted::now(node, stats);
        self.put_sends(last.sends.clone());
        // Starts at 0 to include repairs made before the log was opened.
        let mut mended = 0;
        loop {
            let now_ms = node.clock.now_ms();
            let ranges = node.metrics.log.repaired_ranges_total.get();
            if ranges > mended {
                self.mended(Repair {
                    at_ms: now_ms,
                    ranges: ranges - mended,
                });
                mended = ranges;
            }
            // Slightly after the end of the interval, since timers use another clock.
            let pause = Sample::SPAN_MS - now_ms % Sample::SPAN_MS + 5;
            tokio::select! {
                biased;
                changed = role.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = sleep(Duration::from_millis(pause)) => {
                    let now = Counted::now(node, stats);
                    let at = now_ms / Sample::SPAN_MS;
                    self.put(now.since(&last, at));
                    self.put_sends(now.sends.clone());
                    self.put_flow(FlowReading::now(node));
                    last = now;
                }
            }
            let (term, leader) = {
                let role = role.borrow_and_update();
                let own = node.consensus.status().borrow().node_id;
                let other = role.leader.as_ref().map(|(leader, _)| *leader);
                (role.term, if role.serving { Some(own) } else { other })
            };
            if let Some(leader) = leader {
                let at_ms = node.clock.now_ms();
                self.elected(Election {
                    at_ms,
                    term,
                    leader,
                });
            }
        }
    }
}

impl Counted {
    fn now(node: &Node, stats: &Stats) -> Self {
        let totals = stats.summary(node.uptime_ms());
        Self {
            stored: totals.put_messages,
            pulled: totals.get_messages,
            sends: buckets(&node.metrics.requests.send_seconds),
        }
    }

    /// Returns the activity between `last` and now, as the sample of interval `at`.
    fn since(&self, last: &Self, at: u64) -> Sample {
        let took = difference(&self.sends, &last.sends);
        Sample {
            at,
            stored: self.stored - last.stored,
            pulled: self.pulled - last.pulled,
            p50_us: quantile_us(&took, 0.5),
            p99_us: quantile_us(&took, 0.99),
        }
    }
}

/// Returns the sends between two readings.
pub(super) fn difference(now: &Buckets, before: &Buckets) -> Buckets {
    let pairs = now.iter().zip(before);
    pairs
        .map(|((bound, now), (_, before))| (*bound, now - before))
        .collect()
}

/// How long the sends of the last minute took.
#[derive(Debug, Default)]
pub struct SendTimes(pub(super) Buckets);

impl SendTimes {
    /// Returns the quantile `part`. Unit: ms.
    pub fn quantile_ms(&self, part: f64) -> f64 {
        quantile_us(&self.0, part) as f64 / 1e3
    }

    /// Returns how many took at most this long, which must be the bound of a bucket.
    pub fn within(&self, seconds: f64) -> u64 {
        let bucket = self.0.iter().rfind(|(bound, _)| *bound <= seconds);
        bucket.map_or(0, |(_, count)| *count)
    }
}

fn buckets(histogram: &Histogram) -> Buckets {
    let families = histogram.collect();
    let metrics = families.iter().flat_map(|family| family.get_metric());
    let buckets = metrics.flat_map(|metric| metric.get_histogram().get_bucket());
    buckets
        .map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()))
        .collect()
}

/// Returns the quantile `part` of the send durations, interpolated linearly within its bucket.
/// Durations beyond the last bound count as that bound. Unit: µs; 0 without sends.
fn quantile_us(buckets: &Buckets, part: f64) -> u64 {
    let total = buckets.last().map_or(0, |(_, count)| *count) as f64;
    let wanted = total * part;
    let (mut lower, mut below) = (0.0, 0.0);
    for (upper, count) in buckets {
        let count = *count as f64;
        if count >= wanted && count > below {
            let seconds = lower + (upper - lower) * (wanted - below) / (count - below);
            return (seconds * 1e6).round() as u64;
        }
        (lower, below) = (*upper, count);
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_tells_what_was_done_since_the_last_one() {
        let counted = |stored, sends: [u64; 3]| Counted {
            stored,
            pulled: 2 * stored,
            sends: [0.001, 0.002, 0.010].into_iter().zip(sends).collect(),
        };
        let sample = counted(150, [50, 140, 150]).since(&counted(50, [50, 50, 50]), 7);
        assert_eq!((sample.at, sample.stored, sample.pulled), (7, 100, 200));
        // 90 of 100 took 1 to 2 ms, the rest up to 10 ms.
        assert_eq!((sample.p50_us, sample.p99_us), (1_556, 9_200));
        let idle = counted(150, [50, 140, 150]).since(&counted(150, [50, 140, 150]), 8);
        assert_eq!((idle.stored, idle.p50_us, idle.p99_us), (0, 0, 0));
    }
}

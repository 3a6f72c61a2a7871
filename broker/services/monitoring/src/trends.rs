//! The last minutes of each topic and consumer group, for charts. Only a leader keeps them.
//!
//! Memory is bounded by keeping the busiest rows of each interval, under hashes of their names: 2 MB at most.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

use raftmq_node::stats::Stats;
use raftmq_remoting::body::TrendPoint;

/// Most rows of an interval.
const ROWS_MAX: usize = 2_000;

/// A topic, and the consumer group that reads it. The row of its producers has no group.
type Key = (u64, Option<u64>);

fn hash(name: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(name)
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Row {
    /// Stored in the topic, or delivered to the group.
    messages: u64,
    lag: u64,
}

#[derive(Debug)]
struct Interval {
    at: u64,
    /// Without the rows that are zero.
    rows: Vec<(Key, Row)>,
    /// Whether other rows were left out too.
    is_cut: bool,
}

/// The intervals since this node began to lead.
#[derive(Debug, Default)]
pub(super) struct Trends {
    intervals: VecDeque<Interval>,
    /// The time of the last reading of the counters, and their values then.
    counted: Option<(u64, BTreeMap<Key, u64>)>,
}

impl Trends {
    /// Records an interval, unless the present one has been. `lags` has a group, a topic and its lag in each row.
    pub(super) fn note(&mut self, now_ms: u64, stats: &Stats, lags: &[(String, String, u64)]) {
        let at = now_ms / TrendPoint::SPAN_MS;
        if self
            .counted
            .as_ref()
            .is_some_and(|(then_ms, _)| then_ms / TrendPoint::SPAN_MS == at)
        {
            return;
        }
        let mut totals = BTreeMap::new();
        stats.stored_in_topics(|topic, [messages, _]| {
            totals.insert((hash(topic), None), messages);
        });
        stats.pulled_by_groups(|group, topic, [messages, _]| {
            totals.insert((hash(topic), Some(hash(group))), messages);
        });
        if let Some((then_ms, before)) =
            self.counted.take().filter(|(then_ms, _)| *then_ms < now_ms)
        {
            let mut rows: BTreeMap<Key, Row> = BTreeMap::new();
            for (key, total) in &totals {
                let added = total.saturating_sub(before.get(key).copied().unwrap_or(0));
                // The readings are not exactly an interval apart.
                let messages = added
                    .saturating_mul(TrendPoint::SPAN_MS)
                    .div_ceil(now_ms - then_ms);
                rows.entry(*key).or_default().messages = messages;
            }
            for (group, topic, lag) in lags {
                rows.entry((hash(topic), Some(hash(group))))
                    .or_default()
                    .lag = *lag;
            }
            self.push(at, rows);
        }
        self.counted = Some((now_ms, totals));
    }

    fn push(&mut self, at: u64, rows: BTreeMap<Key, Row>) {
        let mut rows = Vec::from_iter(rows.into_iter().filter(|(_, row)| *row != Row::default()));
        let is_cut = rows.len() > ROWS_MAX;
        rows.sort_by_key(|(_, row)| Reverse(row.messages.max(row.lag)));
        rows.truncate(ROWS_MAX);
        rows.shrink_to_fit();
        if self.intervals.len() > TrendPoint::KEPT {
            self.intervals.pop_front();
        }
        self.intervals.push_back(Interval { at, rows, is_cut });
    }

    /// Returns what was sent to a topic, and what all its groups have got and lack.
    pub(super) fn of_topic(&self, topic: &str) -> Vec<TrendPoint> {
        let wanted = hash(topic);
        self.sum(|(topic, _)| topic == wanted)
    }

    /// Returns what was sent to these topics of a group, and what it has got and lacks of them.
    pub(super) fn of_group<'a>(
        &self,
        group: &str,
        topics: impl Iterator<Item = &'a str>,
    ) -> Vec<TrendPoint> {
        let (wanted, topics) = (hash(group), BTreeSet::from_iter(topics.map(hash)));
        self.sum(|(topic, group)| {
            topics.contains(&topic) && group.is_none_or(|group| group == wanted)
        })
    }

    fn sum(&self, is_wanted: impl Fn(Key) -> bool) -> Vec<TrendPoint> {
        let point = |interval: &Interval| {
            let (mut point, mut is_known) = (TrendPoint::default(), !interval.is_cut);
            for ((_, group), row) in interval.rows.iter().filter(|(key, _)| is_wanted(*key)) {
                match group {
                    None => point.sent += row.messages,
                    Some(_) => point.delivered += row.messages,
                }
                (point.lag, is_known) = (point.lag + row.lag, true);
            }
            point.at = interval.at;
            is_known.then_some(point)
        };
        self.intervals.iter().filter_map(point).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lag(group: &str, topic: &str, lag: u64) -> (String, String, u64) {
        (group.to_owned(), topic.to_owned(), lag)
    }

    fn numbers(points: &[TrendPoint]) -> Vec<[u64; 4]> {
        points
            .iter()
            .map(|one| [one.at, one.sent, one.delivered, one.lag])
            .collect()
    }

    #[test]
    fn a_topic_sums_its_groups_and_a_group_its_topics() {
        let (stats, mut trends) = (Stats::new(0), Trends::default());
        stats.message_stored("T", 1_000, 1);
        trends.note(10_000, &stats, &[]);
        stats.message_stored("T", 10, 1);
        stats.message_stored("U", 5, 1);
        stats.messages_pulled("g", "T", 4, 1);
        stats.messages_pulled("h", "T", 10, 1);
        let lags = [lag("g", "T", 6), lag("g", "U", 5)];
        for now_ms in [15_000, 20_000, 30_000] {
            trends.note(now_ms, &stats, &lags);
        }
        assert_eq!(
            numbers(&trends.of_topic("T")),
            [[2, 10, 14, 6], [3, 0, 0, 6]]
        );
        let of_group = trends.of_group("g", ["T", "U"].into_iter());
        assert_eq!(numbers(&of_group), [[2, 15, 4, 11], [3, 0, 0, 11]]);
        assert_eq!(
            numbers(&trends.of_topic("idle")),
            [[2, 0, 0, 0], [3, 0, 0, 0]]
        );
    }

    #[test]
    fn what_has_no_room_is_unknown_and_not_zero() {
        let (stats, mut trends) = (Stats::new(0), Trends::default());
        let lags =
            Vec::from_iter((0..=ROWS_MAX as u64).map(|at| lag("g", &at.to_string(), at + 1)));
        for at in 0..40 {
            trends.note(at * TrendPoint::SPAN_MS, &stats, &lags);
        }
        assert_eq!(trends.of_topic("1").len(), TrendPoint::KEPT + 1);
        assert_eq!(trends.of_topic("0"), []);
    }
}

//! Metrics of topics and consumer groups: the only ones whose labels clients choose.
//!
//! Only a limited number of names have series of their own, and the rest is summed under [`OTHERS`], so that
//! clients cannot fill Prometheus with names. A name keeps its series as long as it exists: moving it to the
//! rest would look like traffic there.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::text::{Family, Kind, label};

/// Stands for all names without series of their own. No topic or group can have this name.
const OTHERS: &str = "(others)";

/// Values by labels, for families that share their labels.
#[derive(Debug, Clone)]
pub struct Rows<const N: usize>(Vec<(String, [f64; N])>);

impl<const N: usize> Default for Rows<N> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<const N: usize> Rows<N> {
    /// Adds the values of a topic.
    pub fn topic(&mut self, topic: &str, values: [f64; N]) {
        self.push(&[("topic", topic)], values);
    }

    /// Adds the values of a consumer group.
    pub fn group(&mut self, group: &str, values: [f64; N]) {
        self.push(&[("group", group)], values);
    }

    /// Adds the values of a consumer group in a topic.
    pub fn group_in_topic(&mut self, group: &str, topic: &str, values: [f64; N]) {
        self.push(&[("group", group), ("topic", topic)], values);
    }

    fn push(&mut self, labels: &[(&str, &str)], values: [f64; N]) {
        let length = labels
            .iter()
            .map(|(name, value)| name.len() + value.len() + 4);
        let mut text = String::with_capacity(length.sum());
        for (name, value) in labels {
            label(&mut text, name, value);
        }
        self.0.push((text, values));
    }
}

/// What a node knows of topics and groups at a scrape. No name occurs twice in a table.
#[derive(Debug, Clone, Default)]
pub struct NameReading {
    /// Maximum number of names in each table that have series of their own.
    pub most: usize,
    /// Topics: messages and bytes stored for producers.
    pub stored: Rows<2>,
    /// Groups in topics: messages and bytes handed out.
    pub pulled: Rows<2>,
    /// Groups in topics: waiting messages, and the age of the oldest. Unit: s. `None` = this node
    /// cannot tell now.
    pub lags: Option<Rows<2>>,
    /// Groups: messages stored for a retry, dead letters, members. `None`: as above.
    pub groups: Option<Rows<3>>,
}

const STORED: [Family; 2] = [
    Family {
        name: "raftmq_topic_stored_messages_total",
        kind: Kind::Counter,
        help: "Messages that this node has stored in a topic for producers.",
    },
    Family {
        name: "raftmq_topic_stored_bytes_total",
        kind: Kind::Counter,
        help: "Stored bytes of the messages that this node has stored in a topic for producers.",
    },
];

const PULLED: [Family; 2] = [
    Family {
        name: "raftmq_group_pulled_messages_total",
        kind: Kind::Counter,
        help: "Messages of a topic that this node has delivered to a consumer group.",
    },
    Family {
        name: "raftmq_group_pulled_bytes_total",
        kind: Kind::Counter,
        help: "Stored bytes of the messages of a topic delivered by this node to a consumer group.",
    },
];

const LAGS: [Family; 2] = [
    Family {
        name: "raftmq_group_lag_messages",
        kind: Kind::Gauge,
        help: "Messages of a topic that a consumer group has not consumed; set by the leader only.",
    },
    Family {
        name: "raftmq_group_lag_seconds",
        kind: Kind::Gauge,
        help: "Age of the oldest message that a consumer group has not consumed, or 0; set by the leader only.",
    },
];

const GROUPS: [Family; 3] = [
    Family {
        name: "raftmq_group_retries_total",
        kind: Kind::Counter,
        help: "Messages stored for a consumer group to retry; set by the leader only.",
    },
    Family {
        name: "raftmq_group_dead_letters_total",
        kind: Kind::Counter,
        help: "Messages that became dead letters of a consumer group; set by the leader only.",
    },
    Family {
        name: "raftmq_group_members",
        kind: Kind::Gauge,
        help: "Consumers of a group that are connected to the leader.",
    },
];

/// State that is kept between scrapes.
#[derive(Debug, Default)]
pub struct NameMetrics(Mutex<Tables>);

#[derive(Debug, Default)]
struct Tables {
    stored: Table<2>,
    pulled: Table<2>,
    lags: Table<2>,
    groups: Table<3>,
}

impl NameMetrics {
    /// Returns the reading in the Prometheus text format.
    pub fn text(&self, reading: &NameReading) -> String {
        let most = reading.most;
        let mut tables = self.0.lock();
        let mut text = String::new();
        let topic = &["topic"][..];
        let both = &["group", "topic"][..];
        tables
            .stored
            .write(&mut text, &STORED, topic, &reading.stored, most);
        tables
            .pulled
            .write(&mut text, &PULLED, both, &reading.pulled, most);
        // A missing table does not mean that its names are gone: they keep their series, and the rest its count.
        if let Some(lags) = &reading.lags {
            tables.lags.write(&mut text, &LAGS, both, lags, most);
        }
        if let Some(groups) = &reading.groups {
            let group = &["group"][..];
            tables.groups.write(&mut text, &GROUPS, group, groups, most);
        }
        text
    }
}

/// Series of families with the same labels.
#[derive(Debug)]
struct Table<const N: usize> {
    /// Labels that have series of their own.
    own: BTreeSet<String>,
    /// Sums of the others, by family.
    rest: [Rest; N],
}

/// Sum of the others, as a counter.
#[derive(Debug, Default, Clone, Copy)]
struct Rest {
    last: f64,
    total: f64,
}

impl Rest {
    /// Returns the sum as a counter: it does not decrease when a name is deleted.
    fn count(&mut self, sum: f64) -> f64 {
        self.total += (sum - self.last).max(0.0);
        self.last = sum;
        self.total
    }
}

impl<const N: usize> Default for Table<N> {
    fn default() -> Self {
        Self {
            own: BTreeSet::new(),
            rest: [Rest::default(); N],
        }
    }
}

impl<const N: usize> Table<N> {
    fn write(
        &mut self,
        text: &mut String,
        families: &[Family; N],
        labels: &[&str],
        rows: &Rows<N>,
        most: usize,
    ) {
        self.choose(rows, most);
        let (own, others): (Vec<_>, Vec<_>) =
            rows.0.iter().partition(|(name, _)| self.own.contains(name));
        let mut name_of_others = String::new();
        for name in labels {
            label(&mut name_of_others, name, OTHERS);
        }
        for (at, (family, rest)) in families.iter().zip(&mut self.rest).enumerate() {
            let value = |row: &&(String, [f64; N])| row.1.get(at).copied().unwrap_or_default();
            let sum = || others.iter().map(value).sum();
            family.begin(text);
            for row in &own {
                family.sample(text, &row.0, value(row));
            }
            let of_others = match family.kind {
                Kind::Counter => rest.count(sum()),
                // Ages are not summed: the oldest of all counts.
                Kind::Gauge if family.name.ends_with("_seconds") => {
                    others.iter().map(value).fold(0.0, f64::max)
                }
                Kind::Gauge => sum(),
            };
            if !others.is_empty() || of_others > 0.0 {
                family.sample(text, &name_of_others, of_others);
            }
        }
    }

    /// Gives the series of deleted names to others.
    fn choose(&mut self, rows: &Rows<N>, most: usize) {
        let present: BTreeSet<&String> = rows.0.iter().map(|(name, _)| name).collect();
        self.own.retain(|name| present.contains(name));
        while self.own.len() > most {
            self.own.pop_last();
        }
        let free = most - self.own.len();
        let new = present.into_iter().filter(|name| !self.own.contains(*name));
        let new: Vec<String> = new.take(free).cloned().collect();
        self.own.extend(new);
    }
}

#[cfg(test)]
pub(super) fn families() -> impl Iterator<Item = (Family, &'static [&'static str])> {
    let with = |families: &[Family], labels: &'static [&'static str]| {
        families
            .iter()
            .map(|family| (*family, labels))
            .collect::<Vec<_>>()
    };
    [
        with(&STORED, &["topic"]),
        with(&PULLED, &["group", "topic"]),
        with(&LAGS, &["group", "topic"]),
        with(&GROUPS, &["group"]),
    ]
    .into_iter()
    .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(most: usize, topics: &[(&str, f64)]) -> NameReading {
        let mut reading = NameReading {
            most,
            ..NameReading::default()
        };
        for (topic, messages) in topics {
            reading.stored.topic(topic, [*messages, 10.0 * messages]);
        }
        reading
    }

    /// Values of the first family, by topic.
    fn messages(metrics: &NameMetrics, reading: &NameReading) -> Vec<(String, f64)> {
        let text = metrics.text(reading);
        let lines = text.lines().filter_map(|line| {
            let line = line.strip_prefix("raftmq_topic_stored_messages_total{topic=\"")?;
            let (topic, value) = line.split_once("\"} ")?;
            Some((topic.to_owned(), value.parse().unwrap()))
        });
        lines.collect()
    }

    fn is(found: &[(String, f64)], expected: &[(&str, f64)]) {
        let found: Vec<(&str, f64)> = found.iter().map(|(name, v)| (name.as_str(), *v)).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn names_beyond_the_limit_are_summed() {
        let three = [("a", 1.0), ("b", 2.0), ("c", 3.0)];
        let shown = |most| messages(&NameMetrics::default(), &stored(most, &three));
        is(&shown(3), &three);
        is(&shown(1), &[("a", 1.0), (OTHERS, 5.0)]);
        is(&shown(0), &[(OTHERS, 6.0)]);
    }

    #[test]
    fn a_name_keeps_its_series_and_the_rest_never_falls() {
        let metrics = NameMetrics::default();
        let shown = |topics: &[(&str, f64)]| messages(&metrics, &stored(1, topics));
        is(
            &shown(&[("m", 100.0), ("n", 7.0)]),
            &[("m", 100.0), (OTHERS, 7.0)],
        );
        // A new name that sorts before it does not take its series.
        let found = shown(&[("a", 1.0), ("m", 100.0), ("n", 8.0)]);
        is(&found, &[("m", 100.0), (OTHERS, 9.0)]);
        // One of the others is deleted: the sum does not decrease.
        is(
            &shown(&[("a", 1.0), ("m", 100.0)]),
            &[("m", 100.0), (OTHERS, 9.0)],
        );
        // A series is free: the next name gets it, and the rest keeps its sum.
        is(&shown(&[("a", 5.0)]), &[("a", 5.0), (OTHERS, 9.0)]);
    }

    #[test]
    fn what_is_not_told_for_a_while_is_counted_once() {
        let metrics = NameMetrics::default();
        let told = |groups: &[&str]| {
            let mut rows = Rows::default();
            for group in groups {
                rows.group(group, [0.0, 7.0, 1.0]);
            }
            let reading = NameReading {
                most: 1,
                groups: Some(rows),
                ..NameReading::default()
            };
            let text = metrics.text(&reading);
            let dead = text
                .lines()
                .filter(|line| line.starts_with("raftmq_group_dead_letters_total{"));
            dead.map(str::to_owned).collect::<Vec<_>>()
        };
        told(&["m"]);
        let before = told(&["a", "b", "m"]);
        let expected = [
            "raftmq_group_dead_letters_total{group=\"m\"} 7",
            "raftmq_group_dead_letters_total{group=\"(others)\"} 14",
        ];
        assert_eq!(before, expected);
        let silent = metrics.text(&NameReading::default());
        assert!(!silent.contains("raftmq_group_dead_letters_total{"));
        assert_eq!(told(&["a", "b", "m"]), before);
    }

    #[test]
    fn of_the_others_the_longest_wait_counts_and_not_the_sum() {
        let mut lags = Rows::default();
        lags.group_in_topic("g", "a", [5.0, 40.0]);
        lags.group_in_topic("g", "b", [6.0, 60.0]);
        let reading = NameReading {
            lags: Some(lags),
            ..NameReading::default()
        };
        let text = NameMetrics::default().text(&reading);
        for line in [
            "raftmq_group_lag_messages{group=\"(others)\",topic=\"(others)\"} 11",
            "raftmq_group_lag_seconds{group=\"(others)\",topic=\"(others)\"} 60",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }
}

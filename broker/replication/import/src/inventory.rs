//! The report of a rehearsal, by topic and group.

use std::collections::BTreeMap;

use raftmq_remoting::name::is_system_group;
use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Report};

/// What an import would take over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Inventory {
    #[serde(flatten)]
    pub report: Report,
    /// Topics that have had messages, with their number in the log.
    pub messages_by_topic: BTreeMap<String, u64>,
    /// By group and topic, the number of messages from the group's offsets on.
    pub lag_by_group: BTreeMap<String, BTreeMap<String, u64>>,
    /// The warnings about something that RocketMQ has, and the new group would lack.
    pub losses: Vec<String>,
}

impl Inventory {
    /// `offsets` are by group, topic and queue id.
    pub(crate) fn of(
        mut report: Report,
        (catalog, offsets): (&Catalog, &BTreeMap<(&str, &str, u32), u64>),
        losses: Vec<String>,
    ) -> Self {
        let topics = catalog.topics.iter();
        let used = topics.filter(|(_, topic)| topic.runs.values().any(|run| run.next > 0));
        let counts = used.map(|(name, topic)| {
            let count = topic.runs.values().map(|run| run.next - run.first).sum();
            (name.clone(), count)
        });
        let mut lags = BTreeMap::<String, BTreeMap<String, u64>>::new();
        for (&(group, topic, queue_id), offset) in offsets {
            let run = catalog
                .run(topic, queue_id)
                .filter(|_| !is_system_group(group));
            if let Some(run) = run {
                let of_group = lags.entry(group.to_owned()).or_default();
                *of_group.entry(topic.to_owned()).or_default() += run.next - run.first.max(*offset);
            }
        }
        report.warnings.extend(losses.iter().cloned());
        Self {
            report,
            messages_by_topic: counts.collect(),
            lag_by_group: lags,
            losses,
        }
    }
}

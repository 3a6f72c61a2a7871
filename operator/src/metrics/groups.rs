//! The gauges of Raft groups. A group has them while it has pods, and also while a cluster should have it: a group
//! whose pods are all missing must not look like one that does not exist.

use std::collections::BTreeSet;

use parking_lot::{Mutex, MutexGuard};
use prometheus::{IntGaugeVec, Registry};

use super::{gauge_value, gauges};
use crate::{
    endpoints::{BrokerState, GroupView},
    names::GroupId,
};

#[derive(Debug)]
pub(super) struct GroupMetrics {
    leader: IntGaugeVec,
    term: IntGaugeVec,
    brokers: IntGaugeVec,
    /// Locked while the gauges change.
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    with_pods: BTreeSet<GroupId>,
    expected: BTreeSet<GroupId>,
}

impl GroupMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let labels = &["namespace", "cluster", "raftmq_cluster", "group"];
        let gauges = |name, help| gauges(registry, name, help, labels);
        Self {
            leader: gauges(
                "group_leader_published",
                "1 when the published address is the leader's, 0 for a stand-in or nothing.",
            ),
            term: gauges("group_term", "Newest Raft term seen in the group."),
            brokers: gauges(
                "group_brokers_connected",
                "Brokers whose status stream is open.",
            ),
            known: Mutex::default(),
        }
    }

    /// Shows a group that has pods.
    pub(super) fn show(&self, group: &GroupId, view: &GroupView) {
        let live = view
            .brokers
            .values()
            .filter_map(|broker| match &broker.state {
                BrokerState::Live(view) => Some(view),
                _ => None,
            });
        let term = live.clone().map(|view| view.term).max().unwrap_or(0);
        let published = view.published.as_ref();
        let is_leader = published.is_some_and(|published| published.is_leader);
        let mut known = self.known();
        known.with_pods.insert(group.clone());
        for (gauges, value) in [
            (&self.leader, i64::from(is_leader)),
            (&self.term, gauge_value(term)),
            (&self.brokers, gauge_value(live.count() as u64)),
        ] {
            gauges.with_label_values(&labels(group)).set(value);
        }
    }

    /// Records that a group has no pods left.
    pub(super) fn lost_pods(&self, group: &GroupId) {
        let mut known = self.known();
        known.with_pods.remove(group);
        self.show_without_pods(&known, group);
    }

    /// Replaces those of the expected groups that `is_replaced` selects.
    pub(super) fn expect(&self, is_replaced: impl Fn(&GroupId) -> bool, groups: &[GroupId]) {
        let mut known = self.known();
        let before = known.expected.extract_if(.., is_replaced);
        let before: Vec<GroupId> = before.collect();
        known.expected.extend(groups.iter().cloned());
        for group in before.iter().chain(groups) {
            if !known.with_pods.contains(group) {
                self.show_without_pods(&known, group);
            }
        }
    }

    fn show_without_pods(&self, known: &Known, group: &GroupId) {
        let labels = labels(group);
        // An error only means that there is nothing to remove. No broker tells the term.
        let _ = self.term.remove_label_values(&labels);
        for gauges in [&self.leader, &self.brokers] {
            if known.expected.contains(group) {
                gauges.with_label_values(&labels).set(0);
            } else {
                let _ = gauges.remove_label_values(&labels);
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }
}

fn labels(group: &GroupId) -> [&str; 4] {
    [
        &group.namespace,
        &group.cluster,
        &group.cluster,
        &group.group,
    ]
}

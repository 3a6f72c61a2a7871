//! Metrics of Raft: role, term, progress and elections.

use std::sync::atomic::{AtomicU8, Ordering};

use prometheus::{
    HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
};

use super::{counter, counter_by, gauge, gauge_value, labelled_gauge, register};
use crate::status::{RaftRole, RaftStatus};

/// Why a node stands for election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionReason {
    /// It has heard from no leader for the election timeout.
    Timeout,
    /// The leader's process is dead.
    DeadLeader,
    /// The leader has handed over to it.
    HandOver,
}

impl ElectionReason {
    const ALL: [Self; 3] = [Self::Timeout, Self::DeadLeader, Self::HandOver];

    fn name(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::DeadLeader => "dead_leader",
            Self::HandOver => "hand_over",
        }
    }
}

/// Raft role, term, progress and elections. The gauges are set from the node's status whenever
/// `/metrics` is read; an index that does not exist reads 0.
#[derive(Debug)]
pub struct RaftMetrics {
    elections_total: IntCounterVec,
    /// Index in [`ElectionReason::ALL`] of the reason for the next election.
    next_election: AtomicU8,
    /// Number of times this node saw a new leader.
    pub leader_changes_total: IntCounter,
    /// Snapshots (checkpoints) this node has received and installed.
    pub snapshots_installed_total: IntCounter,
    /// Connections refused because the peer returned with another disk.
    pub refused_peers_total: IntCounter,
    /// Frames and relayed calls from other brokers that had changed on their way.
    pub checksum_mismatches_total: IntCounter,
    /// 1 while this node casts no vote, because entries it may have acknowledged were lost.
    pub votes_withheld: IntGauge,
    /// How long tasks have held Raft's thread in one go, by task, from a millisecond on.
    pub long_poll_seconds: HistogramVec,
    node: IntGaugeVec,
    role: IntGaugeVec,
    term: IntGauge,
    leader: IntGauge,
    voters: IntGauge,
    learners: IntGauge,
    ready: IntGauge,
    has_quorum: IntGauge,
    feature_level: IntGauge,
    last_index: IntGauge,
    committed_index: IntGauge,
    applied_index: IntGauge,
    purged_index: IntGauge,
    peer_lag: IntGaugeVec,
    peer_answers: IntGaugeVec,
}

const ROLE_HELP: &str = "1 for the role of this node, else 0.";

impl RaftMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name, help| counter(registry, name, help);
        let gauge = |name, help| gauge(registry, name, help);
        let labelled = |name, help, labels| labelled_gauge(registry, name, help, labels);
        Self {
            elections_total: counter_by(
                registry,
                "raft_elections_total",
                "Elections started by this node, by reason: timeout, dead_leader, hand_over.",
                "reason",
                &ElectionReason::ALL.map(ElectionReason::name),
            ),
            next_election: AtomicU8::new(0),
            leader_changes_total: counter(
                "raft_leader_changes_total",
                "Leader changes seen by this node.",
            ),
            snapshots_installed_total: counter(
                "raft_snapshots_installed_total",
                "Snapshots received and installed.",
            ),
            refused_peers_total: counter(
                "raft_refused_peers_total",
                "Connections refused because the node returned with another disk.",
            ),
            checksum_mismatches_total: counter(
                "raft_checksum_mismatches_total",
                "Frames and relayed calls from other brokers that did not match their checksum, and were dropped.",
            ),
            votes_withheld: gauge(
                "raft_votes_withheld",
                "1 while this node does not vote because it lost a part of its log, else 0.",
            ),
            long_poll_seconds: long_poll_seconds(registry),
            node: labelled(
                "node_info",
                "Names of this node; always 1.",
                &["cluster", "group", "node"],
            ),
            role: labelled("raft_role", ROLE_HELP, &["role"]),
            term: gauge("raft_term", "Current term."),
            leader: gauge("raft_leader_id", "Node id of the leader; 0 while unknown."),
            voters: gauge("raft_voters", "Voting members."),
            learners: gauge("raft_learners", "Non-voting members."),
            ready: gauge("ready", "1 when the readiness probe succeeds, else 0."),
            has_quorum: gauge(
                "raft_has_quorum",
                "1 while this node leads and a quorum answers it, else 0.",
            ),
            feature_level: gauge(
                "raft_feature_level",
                "Feature level of the group: what its members may write.",
            ),
            last_index: gauge("raft_last_index", "Newest entry in the log."),
            committed_index: gauge("raft_committed_index", "Newest committed entry."),
            applied_index: gauge("raft_applied_index", "Newest applied entry."),
            purged_index: gauge("raft_purged_index", "Newest entry removed by retention."),
            peer_lag: labelled(
                "raft_peer_lag_entries",
                "Entries that a peer has not confirmed yet; set by the leader only.",
                &["peer"],
            ),
            peer_answers: labelled(
                "raft_peer_answers",
                "1 while a peer answers the leader, 0 after two seconds of silence; set by the leader only.",
                &["peer"],
            ),
        }
    }

    /// Sets the reason for the next election of this node; the default is the timeout.
    pub fn next_election(&self, reason: ElectionReason) {
        self.next_election.store(reason as u8, Ordering::Relaxed);
    }

    /// Counts an election that this node has begun.
    pub fn election_begun(&self) {
        let reason = self.next_election.swap(0, Ordering::Relaxed);
        let reason = ElectionReason::ALL.get(usize::from(reason));
        let reason = reason.copied().unwrap_or(ElectionReason::Timeout);
        self.elections_total
            .with_label_values(&[reason.name()])
            .inc();
    }

    pub(super) fn observe(&self, status: &RaftStatus) {
        let node_id = status.node_id.to_string();
        // Names may change with the configuration, and peers come and go: start from scratch.
        self.node.reset();
        self.node
            .with_label_values(&[status.cluster.as_str(), status.group.as_str(), &node_id])
            .set(1);
        self.peer_lag.reset();
        self.peer_answers.reset();
        for peer in &status.peers {
            let id = peer.id.to_string();
            self.peer_lag
                .with_label_values(&[&id])
                .set(gauge_value(peer.lag_entries));
            self.peer_answers
                .with_label_values(&[&id])
                .set(i64::from(peer.answers));
        }
        for role in RaftRole::ALL {
            self.role
                .with_label_values(&[role.name()])
                .set(i64::from(role == status.role));
        }
        self.term.set(gauge_value(status.term));
        self.leader.set(gauge_value(status.leader_id.unwrap_or(0)));
        self.voters.set(gauge_value(status.voters.len() as u64));
        self.learners.set(gauge_value(status.learners.len() as u64));
        self.ready.set(i64::from(status.ready));
        self.has_quorum.set(i64::from(status.has_quorum));
        self.feature_level.set(i64::from(status.feature_level));
        for (gauge, index) in [
            (&self.last_index, status.last_index),
            (&self.committed_index, status.committed_index),
            (&self.applied_index, status.applied_index),
            (&self.purged_index, status.purged_index),
        ] {
            gauge.set(gauge_value(index.unwrap_or(0)));
        }
    }
}

fn long_poll_seconds(registry: &Registry) -> HistogramVec {
    let help =
        "Times a task blocked Raft's thread for a millisecond or longer; heartbeats wait for it.";
    let buckets = [0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0];
    let options = HistogramOpts::new("raft_long_poll_seconds", help).buckets(buckets.to_vec());
    register(registry, HistogramVec::new(options, &["task"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_told_for_one_election() {
        let metrics = RaftMetrics::register(&Registry::new());
        metrics.next_election(ElectionReason::HandOver);
        metrics.election_begun();
        metrics.election_begun();
        for (place, reason) in ElectionReason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, place);
            let counted = metrics.elections_total.with_label_values(&[reason.name()]);
            let expected = u64::from(reason != ElectionReason::DeadLeader);
            assert_eq!(counted.get(), expected, "{reason:?}");
        }
    }
}

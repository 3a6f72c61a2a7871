//! Metrics with which alerts find what `raftmq health` finds.

use prometheus::{IntGauge, IntGaugeVec, Registry};

use super::{gauge, labelled_gauge};

#[derive(Debug)]
pub struct HealthMetrics {
    setting_digests: IntGaugeVec,
    pub(super) skipped_messages: IntGaugeVec,
    pub(super) paused_groups: IntGaugeVec,
    pub(super) forgotten_lanes: IntGaugeVec,
    pub(super) hanging_transactions: IntGaugeVec,
    pub(super) backlog_bytes: IntGaugeVec,
    pub(super) backlog_left: IntGaugeVec,
    in_force_digests: IntGaugeVec,
    /// Set by the leader only.
    pub copies_missing: IntGauge,
    /// Of the last look at the name servers, which the leader repeats.
    pub routes_missing: IntGauge,
}

impl HealthMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            setting_digests: labelled_gauge(
                registry,
                "setting_digest",
                "A digest of a setting that the brokers of a name must share; 0 if it has no value.",
                &["key"],
            ),
            skipped_messages: labelled_gauge(
                registry,
                "group_skipped_messages",
                "Messages that a member of a consumer group has passed while another subscribed to them, until they are delivered or replayed; set by the leader only.",
                &["group", "topic"],
            ),
            paused_groups: labelled_gauge(
                registry,
                "group_paused",
                "1 for each consumer group that is paused; set by the leader only.",
                &["group"],
            ),
            forgotten_lanes: labelled_gauge(
                registry,
                "lane_forgotten_messages",
                "Messages that have waited for two minutes in a lane without a consumer for them; set by the leader only.",
                &["group"],
            ),
            hanging_transactions: labelled_gauge(
                registry,
                "transactions_hanging",
                "Undecided transactions that are open beyond the usual time of their checks, or were given up in the last hour; set by the leader only.",
                &["producer_group", "topic"],
            ),
            backlog_bytes: labelled_gauge(
                registry,
                "backlog_bytes",
                "Size of a backlog for which sends are refused, or will be; set by the leader only.",
                &["group", "topic"],
            ),
            backlog_left: labelled_gauge(
                registry,
                "backlog_remaining_seconds",
                "About how long sends go on until they are refused for such a backlog; 0 while they are. Set by the leader only.",
                &["group", "topic"],
            ),
            in_force_digests: labelled_gauge(
                registry,
                "setting_in_force_digest",
                "A digest of the value in force of such a setting, however it is spelled.",
                &["key"],
            ),
            copies_missing: gauge(
                registry,
                "copies_missing",
                "Brokers in sync that a SYNC_MASTER lacks for inSyncReplicas.",
            ),
            routes_missing: gauge(
                registry,
                "routes_missing",
                "Name servers of this broker that lack a leader which another one lists.",
            ),
        }
    }

    /// Records the digest of a setting, which is hexadecimal or empty.
    pub fn set_setting_digest(&self, key: &str, digest: &str) {
        set_digest(&self.setting_digests, key, digest);
    }

    /// The same for the digest of its value in force.
    pub fn set_in_force_digest(&self, key: &str, digest: &str) {
        set_digest(&self.in_force_digests, key, digest);
    }
}

fn set_digest(gauges: &IntGaugeVec, key: &str, digest: &str) {
    // Prometheus keeps 53 bits of a number.
    let number = digest
        .get(..12)
        .and_then(|digits| i64::from_str_radix(digits, 16).ok());
    gauges.with_label_values(&[key]).set(number.unwrap_or(0));
}

//! Every metric of the process, with help text and unit, in one place.
//!
//! The owner of a value sets it here, and `/metrics` reads it. Nothing else reads a metric: no decision of the
//! process depends on one. Names follow the Prometheus conventions (base units, `_total` for counters) and start with
//! `raftmq_`. No label takes a value that a client chooses, except those of `names` and `auth`, which are bounded.
//! `docs/metrics.md` lists all metrics; a test compares it.

mod archive;
mod auth;
mod dedup;
mod exposition;
mod grpc;
mod health;
mod log;
mod memory;
mod names;
mod peer_tls;
mod pops;
mod process;
mod quotas;
mod raft;
mod text;
mod timers;
mod tls;
mod transactions;

use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{
    Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder, core::Collector,
};

pub use self::{
    archive::ArchiveMetrics,
    auth::AuthMetrics,
    dedup::DedupMetrics,
    exposition::{Bounds, Exposition},
    grpc::GrpcMetrics,
    health::HealthMetrics,
    log::{LogMetrics, LogReading},
    memory::MemoryMetrics,
    names::{NameMetrics, NameReading, Rows},
    peer_tls::PeerTlsMetrics,
    pops::PopMetrics,
    process::ProcessReading,
    quotas::QuotaMetrics,
    raft::{ElectionReason, RaftMetrics},
    timers::TimerMetrics,
    tls::TlsMetrics,
    transactions::TransactionMetrics,
};
use crate::{
    problem::{Problem, Reason},
    status::RaftStatus,
};

/// Prefix of every metric name.
const PREFIX: &str = "raftmq";

/// Upper bounds of latencies. Unit: seconds. From a flush on a fast disk to a request that was
/// held through an election.
const LATENCY_BUCKETS: [f64; 15] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 3.0,
    10.0,
];

/// [`LATENCY_BUCKETS`], and the bounds by which RocketMQ reports sends. Unit: s.
const SEND_BUCKETS: [f64; 19] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.2, 0.25, 0.5, 1.0,
    2.0, 3.0, 4.0, 5.0, 10.0,
];

/// Upper bounds of counts in a batch: powers of two.
const COUNT_BUCKETS: [f64; 11] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0,
];

/// Upper bounds of sizes. Unit: bytes; 1 KiB to 16 MiB.
const BYTES_BUCKETS: [f64; 8] = [
    1024.0,
    4096.0,
    16384.0,
    65536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
];

/// All metrics and the registry they are gathered from.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// Held while the gauges of the status are set and gathered, so that concurrent scrapes never
    /// see half-set gauges. Never held across an await.
    scrape: Mutex<()>,
    /// Requests of clients and their answers.
    pub requests: RequestMetrics,
    pub auth: AuthMetrics,
    /// Connections by listener.
    pub connections: ConnectionMetrics,
    /// Raft role, term, progress and elections.
    pub raft: RaftMetrics,
    /// TLS on the Raft port.
    pub peer_tls: PeerTlsMetrics,
    /// Proposals, flushes, and the log on disk.
    pub log: LogMetrics,
    /// The archive in object storage.
    pub archive: ArchiveMetrics,
    /// Half messages.
    pub transactions: TransactionMetrics,
    pub dedup: DedupMetrics,
    /// Clients that were held back.
    pub quotas: QuotaMetrics,
    pub grpc: GrpcMetrics,
    /// Timer messages.
    pub timers: TimerMetrics,
    /// Certificates and TLS connections.
    pub tls: TlsMetrics,
    /// Popped messages.
    pub pops: PopMetrics,
    /// The memory that clients hold.
    pub memory: MemoryMetrics,
    /// Topics and consumer groups.
    pub names: NameMetrics,
    problems: IntGaugeVec,
    pub health: HealthMetrics,
    other_broker_names: IntGaugeVec,
    catalog_waits: IntGaugeVec,
    divided_groups: IntGaugeVec,
    lost_messages: IntCounterVec,
    last_losses: IntGaugeVec,
    log_lines_dropped_total: IntCounter,
}

impl Metrics {
    /// Registers all metrics in a registry of its own.
    pub fn new() -> Self {
        let registry = Registry::new_custom(Some(PREFIX.to_owned()), None)
            .expect("the prefix is a constant and not empty");
        let build = labelled_gauge(&registry, "build_info", "Version; always 1.", &["version"]);
        build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
        Self {
            requests: RequestMetrics::register(&registry),
            auth: AuthMetrics::register(&registry),
            connections: ConnectionMetrics::register(&registry),
            raft: RaftMetrics::register(&registry),
            peer_tls: PeerTlsMetrics::register(&registry),
            log: LogMetrics::register(&registry),
            archive: ArchiveMetrics::register(&registry),
            memory: MemoryMetrics::register(&registry),
            transactions: TransactionMetrics::register(&registry),
            dedup: DedupMetrics::register(&registry),
            quotas: QuotaMetrics::register(&registry),
            grpc: GrpcMetrics::register(&registry),
            timers: TimerMetrics::register(&registry),
            tls: TlsMetrics::register(&registry),
            pops: PopMetrics::register(&registry),
            names: NameMetrics::default(),
            problems: labelled_gauge(
                &registry,
                "problem",
                "1 while the broker has this problem, else 0.",
                &["reason"],
            ),
            health: HealthMetrics::register(&registry),
            other_broker_names: labelled_gauge(
                &registry,
                "other_broker_names",
                "Other broker names that the leader finds down, or with other users or rules than its own.",
                &["state"],
            ),
            catalog_waits: labelled_gauge(
                &registry,
                "catalog_waits",
                "At the leader: 1 while it cannot keep up with the catalog, and the topics that it is resizing.",
                &["what"],
            ),
            divided_groups: labelled_gauge(
                &registry,
                "group_subscriptions_differ",
                "1 for each consumer group whose members at this node have different subscriptions.",
                &["group"],
            ),
            lost_messages: labelled_counter(
                &registry,
                "group_lost_messages_total",
                "Messages of a topic that were deleted before a consumer group had read them; set by the leader only.",
                &["group", "topic"],
            ),
            last_losses: labelled_gauge(
                &registry,
                "group_last_loss_timestamp_seconds",
                "When a consumer group last lost messages of a topic, since 1970; set by the leader only.",
                &["group", "topic"],
            ),
            log_lines_dropped_total: counter(
                &registry,
                "log_lines_dropped_total",
                "Lines of the log output that standard error did not take in time.",
            ),
            scrape: Mutex::new(()),
            registry,
        }
    }

    /// Counts an answered request; the names are those of the request and response code tables.
    pub fn request_answered(&self, code: &str, result: &str) {
        self.requests.total.with_label_values(&[code, result]).inc();
    }

    /// Counts that a limit was reached; `limit` is the name of its constant in lower case.
    pub fn limit_reached(&self, limit: &str) {
        self.requests
            .limit_reached_total
            .with_label_values(&[limit])
            .inc();
    }

    /// Records one proposal of `commands` commands and `bytes` bytes.
    pub fn proposer_batch(&self, commands: u32, bytes: usize) {
        self.log.proposal_commands.observe(f64::from(commands));
        self.log.proposal_bytes.observe(bytes as f64);
    }

    /// Records one write and sync of `bytes` bytes that took `duration`.
    pub fn flushed(&self, bytes: u64, duration: Duration) {
        self.log.flush_bytes.observe(bytes as f64);
        self.log.flush_seconds.observe(duration.as_secs_f64());
    }

    /// Records how many other broker names are down, and how many have other users.
    pub fn set_other_broker_names(&self, down: usize, other_users: usize) {
        for (state, count) in [("down", down), ("other_users", other_users)] {
            self.other_broker_names
                .with_label_values(&[state])
                .set(gauge_value(count as u64));
        }
    }

    /// Records whether this broker name cannot keep up with the catalog, and how many topics it is resizing.
    pub fn set_catalog_waits(&self, is_behind: bool, resizes: usize) {
        for (what, count) in [("changes", usize::from(is_behind)), ("resizes", resizes)] {
            self.catalog_waits
                .with_label_values(&[what])
                .set(gauge_value(count as u64));
        }
    }

    /// Records the consumer groups whose members have different subscriptions.
    pub fn set_divided_groups(&self, groups: &[String]) {
        let _guard = self.scrape.lock();
        self.divided_groups.reset();
        for group in groups {
            self.divided_groups.with_label_values(&[group]).set(1);
        }
    }

    /// Records, for a group and a topic each, the skipped messages that a replay may bring.
    pub fn set_skips<'a>(&self, skips: impl Iterator<Item = ([&'a str; 2], u64)>) {
        let _guard = self.scrape.lock();
        self.health.skipped_messages.reset();
        for (labels, messages) in skips {
            let gauge = self.health.skipped_messages.with_label_values(&labels);
            gauge.set(gauge_value(messages));
        }
    }

    /// Records the consumer groups that are paused.
    pub fn set_paused_groups(&self, groups: &[String]) {
        let _guard = self.scrape.lock();
        self.health.paused_groups.reset();
        for group in groups {
            self.health.paused_groups.with_label_values(&[group]).set(1);
        }
    }

    /// Records the lanes whose messages reach nobody.
    pub fn set_forgotten_lanes(&self, troubles: &[crate::health::GroupTrouble]) {
        let _guard = self.scrape.lock();
        let lanes = &self.health.forgotten_lanes;
        lanes.reset();
        for one in troubles {
            let messages = i64::try_from(one.messages).unwrap_or(i64::MAX);
            lanes.with_label_values(&[&one.group]).add(messages);
        }
    }

    /// Records the backlogs that fill the disks.
    pub fn set_backlogs(&self, troubles: &[crate::health::BacklogTrouble]) {
        let _guard = self.scrape.lock();
        let (bytes, left) = (&self.health.backlog_bytes, &self.health.backlog_left);
        bytes.reset();
        left.reset();
        for one in troubles {
            let labels = [&one.group, &one.topic];
            bytes.with_label_values(&labels).set(gauge_value(one.bytes));
            left.with_label_values(&labels)
                .set(gauge_value(one.seconds_left));
        }
    }

    /// Records the transactions that hang.
    pub fn set_hanging_transactions(&self, troubles: &[crate::health::TransactionTrouble]) {
        let _guard = self.scrape.lock();
        let gauges = &self.health.hanging_transactions;
        gauges.reset();
        for one in troubles {
            let gauge = gauges.with_label_values(&[&one.producer_group, &one.topic]);
            gauge.set(gauge_value(one.open + one.given_up));
        }
    }

    /// Records, for a group and a topic each, the messages that it has lost, and when it last did. Unit: s since 1970.
    pub fn set_losses<'a>(&self, losses: impl Iterator<Item = ([&'a str; 2], u64, u64)>) {
        let _guard = self.scrape.lock();
        self.lost_messages.reset();
        self.last_losses.reset();
        for (labels, messages, time) in losses {
            self.lost_messages
                .with_label_values(&labels)
                .inc_by(messages);
            self.last_losses
                .with_label_values(&labels)
                .set(gauge_value(time));
        }
    }

    /// Records the present problems of a broker.
    pub fn set_problems(&self, problems: &[Problem]) {
        for reason in Reason::ALL.map(Reason::name) {
            let is_present = problems.iter().any(|problem| problem.reason == reason);
            self.problems
                .with_label_values(&[reason])
                .set(is_present.into());
        }
    }

    /// Records how many lines of its log output the process has dropped since its start.
    pub fn set_log_lines_dropped(&self, total: u64) {
        let _guard = self.scrape.lock();
        let counter = &self.log_lines_dropped_total;
        counter.inc_by(total.saturating_sub(counter.get()));
    }

    /// Returns all metrics in the Prometheus text format, version 0.0.4. The gauges of Raft and of
    /// the log show `node`, which is `None` in a process without Raft.
    pub fn scrape(
        &self,
        node: Option<(&RaftStatus, LogReading)>,
        names_clients: bool,
    ) -> Result<String, prometheus::Error> {
        let _guard = self.scrape.lock();
        if let Some((status, log)) = node {
            self.raft.observe(status);
            self.log.observe(log);
            let pending = gauge_value(log.pending_transactions);
            self.transactions.pending.set(pending);
            self.timers.delayed.set(gauge_value(log.delayed_messages));
            self.pops.in_flight.set(gauge_value(log.popped_messages));
        }
        let mut families = self.registry.gather();
        if !names_clients {
            self.auth.leave_out_clients(&mut families);
        }
        TextEncoder::new().encode_to_string(&families)
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Requests of clients and their answers.
#[derive(Debug)]
pub struct RequestMetrics {
    /// Requests answered; `code` is the name of the request code, `result` of the response code.
    pub total: IntCounterVec,
    /// Times a limit was reached; `limit` is the name of its constant in lower case.
    pub(crate) limit_reached_total: IntCounterVec,
    /// From a send request's last byte read to its answer handed to the socket.
    pub send_seconds: Histogram,
    /// Messages acknowledged to producers.
    pub messages_stored_total: IntCounter,
    /// Bytes of the stored records of those messages.
    pub messages_stored_bytes_total: IntCounter,
    /// Messages handed to consumers.
    pub messages_pulled_total: IntCounter,
    /// Bytes of the stored records of those messages.
    pub messages_pulled_bytes_total: IntCounter,
    /// Pulls that wait for a message.
    pub parked_pulls: IntGauge,
    /// Requests passed on to the leader, by `result` (`answered`, `failed`).
    pub forwards_total: IntCounterVec,
    held_requests: IntGauge,
    held_bytes: IntGauge,
    holds_total: IntCounterVec,
    /// Sends refused because the disk is too full.
    pub disk_full_total: IntCounter,
    registrations_total: IntCounterVec,
}

impl RequestMetrics {
    fn register(registry: &Registry) -> Self {
        let counter = |name, help| counter(registry, name, help);
        let by = |name, help, label, values| counter_by(registry, name, help, label, values);
        let gauge = |name, help| gauge(registry, name, help);
        Self {
            total: labelled_counter(
                registry,
                "requests_total",
                "Requests answered, by request code and response code.",
                &["code", "result"],
            ),
            limit_reached_total: by(
                "limit_reached_total",
                "Times a limit was reached.",
                "limit",
                &[
                    "connections_max",
                    "held_bytes_max",
                    "memory_budget",
                    "pop_polling_size",
                    "popped_messages",
                    "searches_max",
                ],
            ),
            send_seconds: histogram(
                registry,
                "send_seconds",
                "Time from reading a send request to its answer.",
                &SEND_BUCKETS,
            ),
            messages_stored_total: counter("messages_stored_total", "Messages acknowledged."),
            messages_stored_bytes_total: counter(
                "messages_stored_bytes_total",
                "Stored bytes of the acknowledged messages.",
            ),
            messages_pulled_total: counter("messages_pulled_total", "Messages delivered."),
            messages_pulled_bytes_total: counter(
                "messages_pulled_bytes_total",
                "Stored bytes of the messages delivered.",
            ),
            parked_pulls: gauge("parked_pulls", "Pull requests waiting for a message."),
            forwards_total: by(
                "forwards_total",
                "Requests forwarded to the leader, by result.",
                "result",
                &["answered", "failed"],
            ),
            held_requests: gauge("held_requests", "Requests waiting for a leader."),
            held_bytes: gauge("held_bytes", "Bytes of requests waiting for a leader."),
            holds_total: by(
                "holds_total",
                "Requests whose wait for a leader ended, by result: served, expired, refused.",
                "result",
                &["served", "expired", "refused"],
            ),
            disk_full_total: counter(
                "sends_refused_disk_full_total",
                "Sends refused because the disk is too full.",
            ),
            registrations_total: by(
                "registrations_total",
                "Registrations at name servers, by result.",
                "result",
                &["ok", "failed"],
            ),
        }
    }
}

impl RequestMetrics {
    /// Counts a request of `bytes` bytes that begins to wait for a leader.
    pub fn held(&self, bytes: usize) {
        self.held_requests.inc();
        self.held_bytes.add(gauge_value(bytes as u64));
    }

    /// Counts that such a request no longer waits.
    pub fn released(&self, bytes: usize) {
        self.held_requests.dec();
        self.held_bytes.sub(gauge_value(bytes as u64));
    }

    /// Counts how the wait of a request ended: `served`, `expired` or `refused`.
    pub fn hold_ended(&self, result: &str) {
        self.holds_total.with_label_values(&[result]).inc();
    }

    /// Counts an attempt to register at a name server.
    pub fn registration(&self, succeeded: bool) {
        let result = if succeeded { "ok" } else { "failed" };
        self.registrations_total.with_label_values(&[result]).inc();
    }
}

/// Connections by `listener` (`remoting`, `raft`, `http`).
#[derive(Debug)]
pub struct ConnectionMetrics {
    /// Connections open now.
    pub open: IntGaugeVec,
    /// Connections accepted.
    pub(crate) accepted_total: IntCounterVec,
    /// Connections closed at once because their listener was full.
    pub(crate) refused_total: IntCounterVec,
}

impl ConnectionMetrics {
    fn register(registry: &Registry) -> Self {
        let labels = &["listener"];
        Self {
            open: labelled_gauge(registry, "connections", "Connections open now.", labels),
            accepted_total: labelled_counter(
                registry,
                "connections_accepted_total",
                "Connections accepted.",
                labels,
            ),
            refused_total: labelled_counter(
                registry,
                "connections_refused_total",
                "Connections closed at once because their listener was full.",
                labels,
            ),
        }
    }
}

/// Counts an open connection until it is dropped.
#[derive(Debug)]
pub struct OpenConnection(IntGauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl ConnectionMetrics {
    /// Counts a connection that `listener` has accepted. It counts as open until the result is dropped.
    pub fn accepted(&self, listener: &str) -> OpenConnection {
        self.accepted_total.with_label_values(&[listener]).inc();
        let open = self.open.with_label_values(&[listener]);
        open.inc();
        OpenConnection(open)
    }

    /// Counts a connection that was closed at once because `listener` was full.
    pub fn refused(&self, listener: &str) {
        self.refused_total.with_label_values(&[listener]).inc();
    }
}

/// Converts to the signed value of a Prometheus gauge; values beyond 2^63 become the largest one.
fn gauge_value(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn counter(registry: &Registry, name: &str, help: &str) -> IntCounter {
    register(registry, IntCounter::new(name, help))
}

fn labelled_counter(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    register(registry, IntCounterVec::new(Opts::new(name, help), labels))
}

/// Registers a counter for each value of a label. All exist from the start: if a counter appeared with its
/// first event, Prometheus would never see that event.
fn counter_by(
    registry: &Registry,
    name: &str,
    help: &str,
    label: &str,
    values: &[&str],
) -> IntCounterVec {
    let counter = labelled_counter(registry, name, help, &[label]);
    for value in values {
        let _ = counter.with_label_values(&[value]);
    }
    counter
}

fn gauge(registry: &Registry, name: &str, help: &str) -> IntGauge {
    register(registry, IntGauge::new(name, help))
}

fn float_gauge(registry: &Registry, name: &str, help: &str) -> Gauge {
    register(registry, Gauge::new(name, help))
}

fn labelled_gauge(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    register(registry, IntGaugeVec::new(Opts::new(name, help), labels))
}

fn histogram(registry: &Registry, name: &str, help: &str, buckets: &[f64]) -> Histogram {
    let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
    register(registry, Histogram::with_opts(options))
}

/// Both steps fail only for a malformed or repeated name. All names are constants of this file and
/// a test registers every one of them.
fn register<M: Collector + Clone + 'static>(
    registry: &Registry,
    metric: Result<M, prometheus::Error>,
) -> M {
    let metric = metric.expect("metric names and labels are constants that a test registers");
    #[cfg(test)]
    documents::note(&metric);
    registry
        .register(Box::new(metric.clone()))
        .expect("metric names are constants that a test registers");
    metric
}

#[cfg(test)]
mod documents;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::sample;

    fn scrape(metrics: &Metrics, status: &RaftStatus) -> String {
        let log = LogReading {
            first_physical: 100,
            end_physical: 350,
            preallocated_bytes: 64,
            waiting_bytes: 7,
            oldest_unflushed: Duration::from_millis(250),
            disk_used_percent: 91,
            disk_full: true,
            damaged_places: 2,
            delayed_messages: 8,
            pending_transactions: 5,
            popped_messages: 6,
        };
        metrics.scrape(Some((status, log)), true).unwrap()
    }

    #[test]
    fn a_scrape_shows_the_status_and_what_was_counted() {
        let metrics = Metrics::new();
        metrics.request_answered("SEND_MESSAGE_V2", "SUCCESS");
        metrics.proposer_batch(3, 5000);
        metrics.flushed(5064, Duration::from_micros(300));
        let text = scrape(&metrics, &sample::leader());
        for line in [
            "raftmq_node_info{cluster=\"DefaultCluster\",group=\"broker-a\",node=\"1\"} 1",
            "raftmq_raft_role{role=\"LEADER\"} 1",
            "raftmq_raft_role{role=\"FOLLOWER\"} 0",
            "raftmq_raft_term 7",
            "raftmq_raft_committed_index 119",
            "raftmq_raft_feature_level 1",
            "raftmq_raft_peer_lag_entries{peer=\"2\"} 3",
            "raftmq_requests_total{code=\"SEND_MESSAGE_V2\",result=\"SUCCESS\"} 1",
            "raftmq_send_seconds_count 0",
            "raftmq_proposal_commands_bucket{le=\"4\"} 1",
            "raftmq_flush_seconds_bucket{le=\"0.00025\"} 0",
            "raftmq_flush_seconds_bucket{le=\"0.0005\"} 1",
            "raftmq_log_first_physical_offset 100",
            "raftmq_log_end_physical_offset 350",
            "raftmq_log_bytes 250",
            "raftmq_log_preallocated_bytes 64",
            "raftmq_proposer_waiting_bytes 7",
            "raftmq_flush_oldest_seconds 0.25",
            "raftmq_disk_used_ratio 0.91",
            "raftmq_disk_full 1",
            "raftmq_transactions_pending 5",
            "raftmq_log_damaged_places 2",
            "raftmq_delayed_messages 8",
            "raftmq_raft_peer_answers{peer=\"2\"} 1",
            "raftmq_pops_in_flight 6",
            "raftmq_transactions_ended_total{result=\"given_up\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn a_removed_peer_leaves_the_scrape() {
        let metrics = Metrics::new();
        let mut status = sample::leader();
        let before = scrape(&metrics, &status);
        assert!(before.contains("peer_lag_entries{"));
        status.peers.clear();
        let after = scrape(&metrics, &status);
        assert!(!after.contains("peer_lag_entries{"));
    }

    #[test]
    fn buckets_rise() {
        for buckets in [&LATENCY_BUCKETS[..], &COUNT_BUCKETS, &BYTES_BUCKETS] {
            assert!(buckets.is_sorted_by(|lower, upper| lower < upper));
        }
    }
}

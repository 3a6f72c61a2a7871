//! Metrics of proposals, flushes, and the log on disk.

use std::time::Duration;

use prometheus::{Gauge, Histogram, IntCounter, IntGauge, IntGaugeVec, Registry};

use super::{
    BYTES_BUCKETS, COUNT_BUCKETS, LATENCY_BUCKETS, counter, float_gauge, gauge, gauge_value,
    histogram, labelled_gauge,
};

/// Values for the gauges of the log, taken at each scrape.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogReading {
    /// Oldest physical offset that can be read.
    pub first_physical: u64,
    /// End of the log as a physical offset.
    pub end_physical: u64,
    /// Preallocated bytes after the end of the log.
    pub preallocated_bytes: u64,
    /// Bytes of commands that wait for their entry, or for its outcome.
    pub waiting_bytes: u64,
    /// Age of the oldest write that is not synced yet; zero when nothing waits.
    pub oldest_unflushed: Duration,
    /// Usage of the fullest file system of the broker. Unit: percent.
    pub disk_used_percent: u8,
    /// Whether sends are refused because the disk is full.
    pub disk_full: bool,
    /// Known damaged places that are not repaired yet.
    pub damaged_places: u64,
    /// Messages that wait in delay levels.
    pub delayed_messages: u64,
    /// Half messages that are neither committed nor rolled back.
    pub pending_transactions: u64,
    /// Messages that are popped and not acknowledged.
    pub popped_messages: u64,
}

/// Proposals, flushes, and the log on disk.
#[derive(Debug)]
pub struct LogMetrics {
    /// Number of commands in each proposal.
    pub(crate) proposal_commands: Histogram,
    /// Payload of each proposal. Unit: bytes.
    pub(crate) proposal_bytes: Histogram,
    /// Duration of each write and sync by the flush thread.
    pub(crate) flush_seconds: Histogram,
    /// Bytes that each flush wrote.
    pub(crate) flush_bytes: Histogram,
    /// Segments removed by retention.
    pub segments_removed_total: IntCounter,
    /// Messages that were deleted before their consumer group or their transaction came to them.
    pub messages_skipped_total: IntCounter,
    /// Bytes of sealed segments that the scrub has found intact.
    pub scrubbed_bytes_total: IntCounter,
    /// Damaged places found in the log, at the start or later.
    pub damages_total: IntCounter,
    /// Damaged ranges repaired with bytes from peers.
    pub repaired_ranges_total: IntCounter,
    /// Bytes of these ranges.
    pub repaired_bytes_total: IntCounter,
    waiting_bytes: IntGauge,
    flush_oldest_seconds: Gauge,
    bytes: IntGauge,
    first_physical_offset: IntGauge,
    end_physical_offset: IntGauge,
    preallocated_bytes: IntGauge,
    damaged_places: IntGauge,
    disk: DiskMetrics,
}

/// The file systems that the broker writes to.
#[derive(Debug)]
struct DiskMetrics {
    used_ratio: Gauge,
    full: IntGauge,
    size_bytes: IntGaugeVec,
    free_bytes: IntGaugeVec,
}

impl DiskMetrics {
    fn register(registry: &Registry) -> Self {
        let of_folder = |name, help| labelled_gauge(registry, name, help, &["folder"]);
        Self {
            used_ratio: float_gauge(
                registry,
                "disk_used_ratio",
                "Used fraction of the broker's fullest file system, 0 to 1.",
            ),
            full: gauge(
                registry,
                "disk_full",
                "1 while sends are refused because the disk is full, else 0.",
            ),
            size_bytes: of_folder(
                "disk_size_bytes",
                "Size of the file system of a folder: commitlog, store.",
            ),
            free_bytes: of_folder(
                "disk_free_bytes",
                "Bytes available to the broker in the file system of a folder: commitlog, store.",
            ),
        }
    }
}

impl LogMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let histogram = |name, help, buckets| histogram(registry, name, help, buckets);
        let gauge = |name, help| gauge(registry, name, help);
        let float = |name, help| float_gauge(registry, name, help);
        let counter = |name, help| counter(registry, name, help);
        Self {
            proposal_commands: histogram(
                "proposal_commands",
                "Commands in one proposal.",
                &COUNT_BUCKETS,
            ),
            proposal_bytes: histogram("proposal_bytes", "Bytes in one proposal.", &BYTES_BUCKETS),
            flush_seconds: histogram(
                "flush_seconds",
                "Duration of one write and sync of the log.",
                &LATENCY_BUCKETS,
            ),
            flush_bytes: histogram("flush_bytes", "Bytes in one flush.", &BYTES_BUCKETS),
            messages_skipped_total: counter(
                "messages_skipped_total",
                "Messages that were deleted before their consumer group or their transaction came to them.",
            ),
            scrubbed_bytes_total: counter(
                "log_scrubbed_bytes_total",
                "Bytes of sealed segments checked and found intact.",
            ),
            damages_total: counter("log_damages_total", "Damaged places found in the log."),
            repaired_ranges_total: counter(
                "log_repaired_ranges_total",
                "Damaged ranges of the log repaired from peers.",
            ),
            repaired_bytes_total: counter(
                "log_repaired_bytes_total",
                "Bytes of the log repaired from peers.",
            ),
            segments_removed_total: counter(
                "log_segments_removed_total",
                "Segments removed by retention.",
            ),
            waiting_bytes: gauge(
                "proposer_waiting_bytes",
                "Bytes of commands waiting to be replicated and applied.",
            ),
            flush_oldest_seconds: float(
                "flush_oldest_seconds",
                "Age of the oldest write that is not yet synced.",
            ),
            bytes: gauge("log_bytes", "Bytes of the entries in the log."),
            first_physical_offset: gauge(
                "log_first_physical_offset",
                "Oldest physical offset that can be read.",
            ),
            end_physical_offset: gauge(
                "log_end_physical_offset",
                "End of the log as a physical offset.",
            ),
            preallocated_bytes: gauge(
                "log_preallocated_bytes",
                "Preallocated bytes after the end of the log.",
            ),
            damaged_places: gauge(
                "log_damaged_places",
                "Known damaged places of the log and the consume queue that are not repaired yet.",
            ),
            disk: DiskMetrics::register(registry),
        }
    }

    /// Records the size of the file system that `folder` is on, and its free space. Unit: bytes.
    pub fn disk_seen(&self, folder: &str, size: u64, free: u64) {
        for (gauge, bytes) in [(&self.disk.size_bytes, size), (&self.disk.free_bytes, free)] {
            gauge.with_label_values(&[folder]).set(gauge_value(bytes));
        }
    }

    /// Sets the gauges to the values in `log`.
    pub(super) fn observe(&self, log: LogReading) {
        let bytes = log.end_physical.saturating_sub(log.first_physical);
        for (gauge, value) in [
            (&self.bytes, bytes),
            (&self.first_physical_offset, log.first_physical),
            (&self.end_physical_offset, log.end_physical),
            (&self.preallocated_bytes, log.preallocated_bytes),
            (&self.waiting_bytes, log.waiting_bytes),
            (&self.damaged_places, log.damaged_places),
        ] {
            gauge.set(gauge_value(value));
        }
        self.flush_oldest_seconds
            .set(log.oldest_unflushed.as_secs_f64());
        self.disk
            .used_ratio
            .set(f64::from(log.disk_used_percent) / 100.0);
        self.disk.full.set(i64::from(log.disk_full));
    }
}

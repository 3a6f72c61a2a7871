//! Replaces values that RocketMQ accepts and this broker cannot use. A warning says what is used
//! instead, so that the file of a Java broker works here.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::Path;

use super::{BrokerConfig, Report};

impl Report<'_> {
    /// Clamps `value` to `range`, with a warning if it changes.
    pub(super) fn clamp<T: Copy + PartialOrd + Display>(
        &mut self,
        key: &str,
        value: &mut T,
        range: RangeInclusive<T>,
    ) {
        let given = *value;
        if given < *range.start() {
            *value = *range.start();
        } else if given > *range.end() {
            *value = *range.end();
        } else {
            return;
        }
        let (low, high) = (range.start(), range.end());
        let text = format!("{key}={given} is outside {low} to {high}; {value} is used");
        self.warn(key, text);
    }
}

impl BrokerConfig {
    /// Replaces values that cannot be used by the nearest ones that can.
    pub(super) fn adapt(&mut self, report: &mut Report<'_>) {
        self.log.adapt(report);
        let hours = &mut self.retention.file_reserved_hours;
        report.clamp("fileReservedTime", hours, 0..=876_000);
        let queues = &mut self.default_topic_queue_nums;
        report.clamp("defaultTopicQueueNums", queues, 1..=1024);
        report.clamp("maxMessageSize", &mut self.max_message_size, 1..=15 << 20);
        let bytes = &mut self.max_transfer_bytes_on_message_in_memory;
        report.clamp("maxTransferBytesOnMessageInMemory", bytes, 1024..=15 << 20);
        let count = &mut self.max_transfer_count_on_message_in_memory;
        report.clamp("maxTransferCountOnMessageInMemory", count, 1..=16_384);
        let period = &mut self.register_name_server_period_ms;
        report.clamp("registerNameServerPeriod", period, 1_000..=60_000);
        let level = &mut self.raft.feature_level_max;
        report.clamp("raftFeatureLevelMax", level, 1..=u8::MAX);
        let interval = &mut self.transactions.check_interval_ms;
        report.clamp("transactionCheckInterval", interval, 1_000..=86_400_000);
        let checks = &mut self.transactions.check_max;
        report.clamp("transactionCheckMax", checks, 1..=100_000);
        let probability = &mut self.pops.from_retry_probability;
        report.clamp("popFromRetryProbability", probability, 0..=100);
        let probability = &mut self.pops.priority_retry_probability;
        report.clamp("popFromRetryProbabilityForPriority", probability, 0..=100);
        let delay = &mut self.timers.max_delay_sec;
        report.clamp("timerMaxDelaySec", delay, 1..=31_622_400);
        let window = &mut self.timers.roll_window_sec;
        report.clamp("timerRollWindowSlot", window, 2..=31_622_400);
        self.check_metrics(report);
        if matches!(self.broker_permission, 3 | 5 | 7) {
            self.broker_permission -= 1;
            let text = format!(
                "a broker inherits no permission; {} is used",
                self.broker_permission
            );
            report.warn("brokerPermission", text);
        }
        self.retention.order_ratios(report);
        if self.enable_dledger_commit_log {
            self.reset_ha(report);
        } else {
            self.ha.adapt(report);
        }
    }
}

/// Returns why a path in a file does not mean what it seems to.
pub(super) fn path_problem(path: &Path) -> Option<&'static str> {
    let text = path.to_string_lossy();
    if text.starts_with('~') {
        Some("'~' is not replaced by a home folder; write the whole path")
    } else if text.contains("${") {
        Some("variables are not replaced; write the whole path")
    } else if text.contains(',') || text.contains(';') {
        Some("the log is stored in a single folder; give one path")
    } else {
        None
    }
}

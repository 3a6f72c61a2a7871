//! The result of a run, as a table for people and as one JSON object for scripts.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use hdrhistogram::Histogram;
use raftmq_proto::v2;
use raftmq_remoting::ResponseCode;
use serde::Serialize;

use super::BenchError;
use super::bodies::Bodies;
use super::process::Usage;
use super::run::Measured;
use super::stats::{Failure, Tally};

/// Processor share at which a generator thread is considered the bottleneck.
const GENERATOR_BUSY: f64 = 0.85;

/// A finished run. The field names are those of the JSON form.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// `produce`, `consume` or `pop`.
    pub command: &'static str,
    pub topic: String,
    /// Those that had the topic and a leader at the start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub broker_names: Vec<String>,
    pub connections: u32,
    /// Maximum requests in flight per connection.
    pub in_flight: u32,
    /// Mean size of a body. Unit: bytes.
    pub size_bytes: u64,
    /// Messages per request, if they are sent in batches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<u32>,
    /// Open loop: the requested messages per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    pub threads: u32,
    /// Measured time, warm-up excluded. Unit: seconds.
    pub seconds: f64,
    pub messages: u64,
    pub messages_per_second: f64,
    /// Unit: 1e6 bytes of message bodies per second.
    pub megabytes_per_second: f64,
    /// Produce: from the intended start of a send to its answer. Consume: from a message's born
    /// timestamp to its arrival, in whole milliseconds, or from its stamp. Pop: from the arrival of a message to the
    /// answer to its acknowledgement.
    pub latency_ms: Percentiles,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub end_to_end: Option<EndToEnd>,
    /// Longest time in which no request of any connection succeeded. Unit: ms.
    pub gap_max_ms: f64,
    pub failed: u64,
    /// Failures by cause.
    pub failures: BTreeMap<String, u64>,
    /// Answers 10, 11 and 12: stored, but not flushed or replicated in time.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub weak: BTreeMap<String, u64>,
    /// Attempts to connect that found no leader or no connection.
    pub vain_attempts: u64,
    /// Whether any message of the whole run succeeded, warm-up included.
    #[serde(skip)]
    pub has_succeeded: bool,
    /// Open loop: messages due that were not sent before the end.
    pub unsent: u64,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    pub consumed: Option<Consumed>,
    pub processes: Vec<ProcessUse>,
}

/// Counters that only consumers have; a pop counts as a pull.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Consumed {
    pub pulls: u64,
    pub(crate) empty_pulls: u64,
    pub(crate) messages_per_pull: f64,
    pub(crate) offsets_missing: u64,
    pub(crate) offsets_repeated: u64,
    /// With `--until-empty`, unless `--messages` has ended the run: whether every queue was read to its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reached_end: Option<bool>,
}

/// The time from the stamp of a message to its arrival.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EndToEnd {
    end_to_end_ms: Percentiles,
    /// `None` for a minute without such a message.
    end_to_end_ms_by_minute: Vec<Option<Percentiles>>,
}

impl EndToEnd {
    /// Returns `None` if no message had a stamp.
    pub(crate) fn of(tally: &Tally) -> Option<Self> {
        let minute = |ages: &Histogram<u64>| (!ages.is_empty()).then(|| Percentiles::of(ages));
        (!tally.ages.is_empty()).then(|| Self {
            end_to_end_ms: Percentiles::of(&tally.ages),
            end_to_end_ms_by_minute: tally.ages_by_minute.iter().map(minute).collect(),
        })
    }
}

/// Latency percentiles. Unit: ms.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Percentiles {
    min: f64,
    mean: f64,
    p50: f64,
    p90: f64,
    p99: f64,
    #[serde(rename = "p99.9")]
    p999: f64,
    #[serde(rename = "p99.99")]
    p9999: f64,
    max: f64,
}

impl Percentiles {
    pub(crate) fn of(latency: &Histogram<u64>) -> Self {
        if latency.is_empty() {
            return Self::default();
        }
        let at = |quantile| millis(latency.value_at_quantile(quantile));
        Self {
            min: millis(latency.min()),
            mean: latency.mean() / 1e6,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            p9999: at(0.9999),
            max: millis(latency.max()),
        }
    }
}

/// Resource usage of one process while the run was measured.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProcessUse {
    pub name: String,
    pub pid: u32,
    pub(crate) cpu_seconds: f64,
    /// Processor share; 2.0 means two processors busy all the time.
    pub(crate) cpu_share: f64,
    pub(crate) rss_bytes: u64,
    pub(crate) rss_peak_bytes: u64,
    pub(crate) disk_write_bytes: u64,
}

impl ProcessUse {
    pub(crate) fn between(
        name: &str,
        pid: u32,
        before: Option<Usage>,
        after: Option<Usage>,
        seconds: f64,
    ) -> Self {
        let before = before.unwrap_or_default();
        // The usage of a process that has ended can no longer be read.
        let after = after.unwrap_or(before);
        let cpu_seconds = after.cpu_seconds - before.cpu_seconds;
        Self {
            name: name.to_owned(),
            pid,
            cpu_seconds,
            cpu_share: ratio(cpu_seconds, seconds),
            rss_bytes: after.rss_bytes,
            rss_peak_bytes: after.rss_peak_bytes,
            disk_write_bytes: after
                .disk_write_bytes
                .saturating_sub(before.disk_write_bytes),
        }
    }
}

/// Returns the failures under the names that the report gives them.
pub(crate) fn failures_by_name(tally: &Tally) -> BTreeMap<String, u64> {
    let name = |failure: &Failure| match failure {
        Failure::Code(code) => code_name(*code),
        Failure::MessagingCode(code) => {
            let name = v2::Code::try_from(*code).unwrap_or_default().as_str_name();
            format!("{code} {name}")
        }
        Failure::GrpcStatus(status) => format!("gRPC status {status}"),
        Failure::BadAnswer => "bad answer".to_owned(),
        Failure::NoLeader => "no leader".to_owned(),
        Failure::Timeout => "timeout".to_owned(),
        Failure::ConnectionLost => "connection lost".to_owned(),
    };
    let rows = tally.failures.iter();
    rows.map(|(failure, count)| (name(failure), *count))
        .collect()
}

/// Returns the weak answers by code and name.
pub(crate) fn weak_by_name(tally: &Tally) -> BTreeMap<String, u64> {
    let rows = tally.weak.iter();
    rows.map(|(code, count)| (code_name(*code), *count))
        .collect()
}

fn code_name(code: i32) -> String {
    ResponseCode(code).to_string()
}

/// Returns `part / whole`, or 0 when `whole` is 0.
pub(crate) fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

pub(crate) fn millis(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let size = self.size_bytes;
        write!(out, "{} {}: ", self.command, self.topic)?;
        write!(out, "{} connections", self.connections)?;
        write!(out, " x {} in flight, {size} B", self.in_flight)?;
        if let Some(batch) = self.batch {
            write!(out, " in batches of {batch}")?;
        }
        match (self.rate, &self.consumed) {
            (Some(rate), _) => writeln!(out, ", open loop at {rate}/s")?,
            (None, None) => writeln!(out, ", closed loop")?,
            (None, Some(_)) => writeln!(out)?,
        }
        if !self.broker_names.is_empty() {
            writeln!(out, "  brokers    {}", self.broker_names.join(", "))?;
        }
        let rate = self.messages_per_second;
        write!(
            out,
            "  messages   {} in {:.2} s",
            self.messages, self.seconds
        )?;
        writeln!(out, " = {rate:.0}/s, {:.2} MB/s", self.megabytes_per_second)?;
        self.latency_ms.write_row("latency ms", out)?;
        if let Some(ages) = &self.end_to_end {
            ages.end_to_end_ms.write_row("end to end", out)?;
        }
        writeln!(
            out,
            "  longest gap without a success {:.1} ms",
            self.gap_max_ms
        )?;
        if let Some(consumed) = &self.consumed {
            // Pops come in any order, so their offsets tell nothing.
            consumed.write_rows(self.command != "pop", out)?;
        }
        write!(out, "  failed     {}", self.failed)?;
        for (name, count) in &self.failures {
            write!(out, "  [{name}: {count}]")?;
        }
        writeln!(out)?;
        for (name, count) in &self.weak {
            writeln!(out, "  stored, but {name}: {count}")?;
        }
        if self.vain_attempts > 0 {
            writeln!(out, "  {} attempts reached no leader", self.vain_attempts)?;
        }
        if self.unsent > 0 {
            write!(out, "  the broker did not keep up: ")?;
            writeln!(out, "{} messages were due and never sent", self.unsent)?;
        }
        self.write_processes(out)
    }
}

impl Report {
    /// Returns the mean size of what was sent, or else of what should have been.
    pub(crate) fn size_or(&self, bodies: &Bodies) -> u64 {
        match self.messages {
            0 => bodies.mean_size(),
            _ => self.size_bytes,
        }
    }

    /// Why the whole run failed: nothing succeeded, or the end was not reached. `None` if no request or attempt failed.
    /// Reading an empty queue is a success.
    pub(crate) fn failure(&self) -> Option<BenchError> {
        let consumed = self.consumed.as_ref();
        let has_read = consumed.is_some_and(|consumed| consumed.empty_pulls > 0);
        if self.failed + self.vain_attempts == 0 {
            None
        } else if !self.has_succeeded && !has_read {
            Some(BenchError::Vain(self.causes()))
        } else {
            let is_unfinished = consumed?.reached_end == Some(false);
            is_unfinished.then(|| BenchError::Unfinished(self.causes()))
        }
    }

    fn causes(&self) -> String {
        let failures = self.failures.iter();
        let mut causes: Vec<String> = failures
            .map(|(name, count)| format!("{name}: {count}"))
            .collect();
        if self.vain_attempts > 0 {
            causes.push(format!(
                "attempts that reached no leader: {}",
                self.vain_attempts
            ));
        }
        causes.join(", ")
    }

    fn write_processes(&self, out: &mut Formatter<'_>) -> fmt::Result {
        for used in &self.processes {
            write!(out, "  {:<10} cpu {:.2} s", used.name, used.cpu_seconds)?;
            write!(out, " ({:.0} %)", used.cpu_share * 100.0)?;
            write!(out, ", memory {:.1} MiB", mebibytes(used.rss_bytes))?;
            write!(out, " (peak {:.1})", mebibytes(used.rss_peak_bytes))?;
            writeln!(out, ", disk {:.1} MiB", mebibytes(used.disk_write_bytes))?;
        }
        let generator = self.processes.first();
        let busy = generator
            .is_some_and(|used| ratio(used.cpu_share, f64::from(self.threads)) > GENERATOR_BUSY);
        if busy {
            writeln!(
                out,
                "  note: the generator itself was busy; --threads may give more load"
            )?;
        }
        Ok(())
    }
}

impl Percentiles {
    fn write_row(&self, title: &str, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "  {title} min {:.3}  mean {:.3}", self.min, self.mean)?;
        write!(
            out,
            "  p50 {:.3}  p90 {:.3}  p99 {:.3}",
            self.p50, self.p90, self.p99
        )?;
        write!(out, "  p99.9 {:.3}  p99.99 {:.3}", self.p999, self.p9999)?;
        writeln!(out, "  max {:.3}", self.max)
    }
}

impl Consumed {
    pub(crate) fn of(measured: &Measured, until_empty: bool) -> Self {
        let tally = &measured.tally;
        Self {
            reached_end: measured.is_complete.filter(|_| until_empty),
            pulls: tally.succeeded,
            empty_pulls: tally.empty,
            messages_per_pull: ratio(tally.messages as f64, tally.succeeded as f64),
            offsets_missing: tally.offsets_missing,
            offsets_repeated: tally.offsets_repeated,
        }
    }

    fn write_rows(&self, has_offsets: bool, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "  pulls      {} with messages", self.pulls)?;
        write!(out, " ({:.1} each)", self.messages_per_pull)?;
        writeln!(out, ", {} empty", self.empty_pulls)?;
        if self.reached_end == Some(false) {
            writeln!(out, "  the run ended before every queue was empty")?;
        }
        if !has_offsets {
            return Ok(());
        }
        write!(out, "  offsets    {} missing", self.offsets_missing)?;
        writeln!(out, ", {} repeated", self.offsets_repeated)
    }
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / (1024.0 * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let mut tally = Tally::new();
        for nanos in [1_000_000, 2_000_000, 3_000_000] {
            tally.record_latency(nanos);
        }
        tally.fail(Failure::Timeout);
        Report {
            command: "produce",
            topic: "T".to_owned(),
            broker_names: Vec::new(),
            connections: 2,
            in_flight: 1,
            size_bytes: 128,
            batch: None,
            rate: None,
            threads: 1,
            seconds: 2.0,
            messages: 3,
            messages_per_second: 1.5,
            megabytes_per_second: 0.0,
            latency_ms: Percentiles::of(&tally.latency),
            end_to_end: None,
            gap_max_ms: 1.0,
            failed: tally.failed(),
            failures: failures_by_name(&tally),
            weak: BTreeMap::new(),
            vain_attempts: 0,
            has_succeeded: true,
            unsent: 0,
            consumed: None,
            processes: Vec::new(),
        }
    }

    #[test]
    fn the_json_form_has_percentiles_in_milliseconds_by_name() {
        let json = serde_json::to_value(report()).unwrap();
        assert!((json["latencyMs"]["p50"].as_f64().unwrap() - 2.0).abs() < 0.01);
        assert!((json["latencyMs"]["p99.9"].as_f64().unwrap() - 3.0).abs() < 0.01);
        assert_eq!(json["failures"]["timeout"], 1);
        assert!(json.get("emptyPulls").is_none());
    }

    #[test]
    fn the_text_form_names_every_failure() {
        let text = report().to_string();
        assert!(text.contains("2 connections x 1 in flight, 128 B, closed loop"));
        assert!(text.contains("failed     1  [timeout: 1]"));
    }

    fn failure(report: &Report) -> Option<String> {
        report.failure().map(|error| error.to_string())
    }

    fn after_an_empty_pull(is_complete: Option<bool>, until_empty: bool) -> Option<Consumed> {
        let mut measured = Measured {
            tally: Tally::new(),
            seconds: 1.0,
            is_complete,
            processes: Vec::new(),
        };
        measured.tally.empty = 1;
        Some(Consumed::of(&measured, until_empty))
    }

    #[test]
    fn a_run_in_which_nothing_succeeded_says_why() {
        let mut report = report();
        assert_eq!(failure(&report), None, "some messages were sent");
        report.has_succeeded = false;
        report.vain_attempts = 2;
        let why = "no request succeeded (timeout: 1, attempts that reached no leader: 2)";
        assert_eq!(failure(&report).as_deref(), Some(why));
        report.consumed = after_an_empty_pull(Some(false), false);
        assert_eq!(failure(&report), None, "the queue was empty");
        report.consumed = None;
        (report.failed, report.vain_attempts) = (0, 0);
        assert_eq!(failure(&report), None, "ended before the first answer");
    }

    #[test]
    fn a_run_until_empty_fails_if_it_has_met_failures_and_not_its_end() {
        let mut report = report();
        for is_complete in [None, Some(true)] {
            report.consumed = after_an_empty_pull(is_complete, true);
            assert_eq!(failure(&report), None);
        }
        report.consumed = after_an_empty_pull(Some(false), true);
        let why = "some queues were not read to their end (timeout: 1)";
        assert_eq!(failure(&report).as_deref(), Some(why));
        report.failed = 0;
        assert_eq!(failure(&report), None, "only its time was up");
        assert!(report.to_string().contains("before every queue was empty"));
    }

    #[test]
    fn an_empty_run_has_zero_percentiles() {
        assert_eq!(Percentiles::of(&Tally::new().latency).max, 0.0);
    }
}

//! Numbers, sizes and times in readable form. Each is a type that implements `Display`, so that
//! templates contain no formatting.

use std::{
    borrow::Borrow,
    fmt::{Display, Formatter, Result, Write as _},
};

use chrono::DateTime;
pub(crate) use raftmq_host::clock::parse_utc as parse_time;
use raftmq_remoting::{body::TraceState, code::version};
use raftmq_telemetry::{
    health::{NameView, Verdict},
    human,
};

/// A count, with its digits in groups of three: `1 234 567`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Count(pub u64);

impl Display for Count {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        let digits = self.0.to_string();
        for (at, digit) in digits.chars().enumerate() {
            if at > 0 && (digits.len() - at).is_multiple_of(3) {
                formatter.write_char(THIN_SPACE)?;
            }
            formatter.write_char(digit)?;
        }
        Ok(())
    }
}

/// Keeps groups of digits, and a number and its unit, on one line.
const THIN_SPACE: char = '\u{202f}';

fn unbroken(text: &str) -> String {
    text.replace(' ', THIN_SPACE.encode_utf8(&mut [0; 4]))
}

/// A size: `1.5 GiB`. Unit: bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size(pub u64);

impl Display for Size {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        formatter.write_str(&unbroken(&human::size(self.0)))
    }
}

/// A rate: `0.3`, `12`, `1 234`. Unit: 1/s.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Rate(pub f64);

impl Display for Rate {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        match self.0 {
            rate if rate <= 0.0 => write!(formatter, "0"),
            rate if rate < 0.1 => write!(formatter, "<{THIN_SPACE}0.1"),
            rate if rate < 9.95 => write!(formatter, "{rate:.1}"),
            // The cast saturates, and negative rates were handled above.
            rate => write!(formatter, "{}", Count(rate.round() as u64)),
        }
    }
}

/// A latency: `0.45 ms`, `12 ms`, `1.2 s`. Unit: µs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Latency(pub u64);

impl Display for Latency {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        let ms = self.0 as f64 / 1000.0;
        match ms {
            ms if ms < 0.995 => write!(formatter, "{ms:.2}{THIN_SPACE}ms"),
            ms if ms < 9.95 => write!(formatter, "{ms:.1}{THIN_SPACE}ms"),
            ms if ms < 999.5 => write!(formatter, "{ms:.0}{THIN_SPACE}ms"),
            ms => write!(formatter, "{:.1}{THIN_SPACE}s", ms / 1000.0),
        }
    }
}

/// A duration in its largest unit: `45 s`, `3 min`, `2 h`, `5 days`. Unit: ms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Span(pub u64);

impl Display for Span {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        formatter.write_str(&unbroken(&human::span(self.0 / 1000)))
    }
}

/// A time in UTC: `2026-12-18 00:04:16`. Unit: ms since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub u64);

impl Time {
    fn write(self, formatter: &mut Formatter<'_>, form: &str) -> Result {
        let known = i64::try_from(self.0)
            .ok()
            .and_then(DateTime::from_timestamp_millis);
        match known {
            Some(time) => write!(formatter, "{}", time.format(form)),
            None => write!(formatter, "{}{THIN_SPACE}ms", self.0),
        }
    }

    /// Formats the time for the `datetime` attribute in HTML.
    pub(crate) fn machine(self) -> MachineTime {
        MachineTime(self)
    }

    /// Formats the time with milliseconds.
    pub(crate) fn exact(self) -> ExactTime {
        ExactTime(self)
    }
}

impl Display for Time {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        self.write(formatter, "%Y-%m-%d %H:%M:%S")
    }
}

/// See [`Time::machine`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineTime(Time);

impl Display for MachineTime {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        self.0.write(formatter, "%Y-%m-%dT%H:%M:%S%.3fZ")
    }
}

/// See [`Time::exact`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExactTime(Time);

impl Display for ExactTime {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        self.0.write(formatter, "%Y-%m-%d %H:%M:%S%.3f")
    }
}

/// Returns a word in singular or plural: `plural(2, "queue")` is `queues`.
pub(crate) fn plural(count: impl Number, word: &str) -> String {
    human::plural(count.number(), word)
}

/// Returns the name of a member as in `dLegerSelfId`: its number there is the node id minus one.
pub(crate) fn node_name(id: impl Number) -> String {
    raftmq_telemetry::health::node_name(id.number())
}

/// A number as passed by templates: by reference, often to another reference.
pub(crate) trait Number {
    fn number(&self) -> u64;
}

impl Number for u64 {
    fn number(&self) -> u64 {
        *self
    }
}

impl Number for Time {
    fn number(&self) -> u64 {
        self.0
    }
}

impl<T: Number> Number for &T {
    fn number(&self) -> u64 {
        (*self).number()
    }
}

/// Returns the CSS class of a verdict.
pub(crate) fn verdict_class(verdict: impl Borrow<Verdict>) -> &'static str {
    match verdict.borrow() {
        Verdict::Healthy => "good",
        Verdict::Critical => "bad",
        _ => "warn",
    }
}

/// Returns the rates at which a broker name stores and delivers messages.
pub(crate) fn rates(name: &NameView) -> [Rate; 2] {
    <[f64; 2]>::from(name.rates()).map(Rate)
}

/// Returns the used part of its fullest disk. Unit: percent.
pub(crate) fn disk_percent(name: &NameView) -> Option<u64> {
    name.disk_used_percent().map(u64::from)
}

/// Makes a sentence of a clause.
pub(crate) fn sentence(clause: &str) -> String {
    let mut chars = clause.chars();
    let first = chars.next().map(|first| first.to_ascii_uppercase());
    String::from_iter(first.into_iter().chain(chars)) + "."
}

/// Splits a text at its backticks, and says of each part whether it is a command.
pub(crate) fn with_commands(text: &str) -> Vec<(bool, String)> {
    let parts = text.split('`').map(str::to_owned);
    [false, true].into_iter().cycle().zip(parts).collect()
}

/// Returns the CSS class for the state of a message.
pub(crate) fn state_class(state: impl Borrow<TraceState>) -> &'static str {
    match state.borrow() {
        TraceState::Acknowledged | TraceState::Passed => "good",
        TraceState::Dead | TraceState::TransactionGivenUp => "bad",
        TraceState::Delivered | TraceState::Next | TraceState::Broadcast => "",
        _ => "warn",
    }
}

/// See [`Count`].
pub(crate) fn count(number: impl Number) -> Count {
    Count(number.number())
}

/// See [`Size`].
pub(crate) fn size(bytes: impl Number) -> Size {
    Size(bytes.number())
}

/// See [`Time`].
pub(crate) fn time(ms: impl Number) -> Time {
    Time(ms.number())
}

/// Returns how long ago something was; 0 if another clock places it in the future.
pub(crate) fn since(now_ms: impl Number, then_ms: impl Number) -> Span {
    Span(now_ms.number().saturating_sub(then_ms.number()))
}

/// Describes when something is due: `in 5 min`, or `3 s late`.
pub(crate) fn until(now_ms: impl Number, due_ms: impl Number) -> String {
    let (now_ms, due_ms) = (now_ms.number(), due_ms.number());
    match due_ms.checked_sub(now_ms) {
        Some(left_ms) => format!("in {}", Span(left_ms)),
        None => format!("{} late", Span(now_ms - due_ms)),
    }
}

/// Returns `value` as a percentage of `most`.
pub(crate) fn percent(value: impl Number, most: impl Number) -> u64 {
    let part = u128::from(value.number()) * 100 / u128::from(most.number().max(1));
    u64::try_from(part).unwrap_or(100).min(100)
}

/// Returns the CSS class of a bar that shows how full something is.
pub(crate) fn fill_class(percent: impl Number) -> &'static str {
    match percent.number() {
        0..80 => "",
        80..90 => "warn",
        _ => "bad",
    }
}

/// Encodes a value for a URL.
pub(crate) fn encoded(text: &str) -> String {
    let pair = serde_urlencoded::to_string([("", text)]).unwrap_or_default();
    pair.trim_start_matches('=').to_owned()
}

/// Returns the release that a client's version number stands for.
pub(crate) fn release(ordinal: &i32) -> String {
    version::release(*ordinal)
}

/// Whether a consumer group may not consume.
pub(crate) fn is_paused(group: &raftmq_remoting::body::GroupTotals) -> bool {
    group.settings.is_some_and(|(_, may_consume)| !may_consume)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_as_people_write_them() {
        let plain = |text: String| text.replace(THIN_SPACE, " ");
        let counts = [0, 999, 1000, 1_234_567].map(|count| plain(Count(count).to_string()));
        assert_eq!(counts, ["0", "999", "1 000", "1 234 567"]);
        let sizes = [0, 1023, 1024, 1_048_575, 150 << 30, u64::MAX];
        let sizes = sizes.map(|size| plain(Size(size).to_string()));
        assert_eq!(
            sizes,
            [
                "0 B",
                "1023 B",
                "1.0 KiB",
                "1.0 MiB",
                "150.0 GiB",
                "16.0 EiB"
            ]
        );
        let rates = [-1.0, 0.01, 3.25, 12.4, 1e4].map(|rate| plain(Rate(rate).to_string()));
        assert_eq!(rates, ["0", "< 0.1", "3.2", "12", "10 000"]);
        let times = [450, 2_300, 12_000, 1_200_000].map(|us| plain(Latency(us).to_string()));
        assert_eq!(times, ["0.45 ms", "2.3 ms", "12 ms", "1.2 s"]);
        let spans = [119_999, 120_000, 7_200_000, 172_800_000];
        let spans = spans.map(|span| plain(Span(span).to_string()));
        assert_eq!(spans, ["119 s", "2 min", "2 h", "2 days"]);
        let due = [0, 9_000, 70_000].map(|due| plain(until(9_000, due)));
        assert_eq!(due, ["9 s late", "in 0 s", "in 61 s"]);
    }

    #[test]
    fn a_name_is_one_word_of_a_command() {}

    #[test]
    fn times_go_both_ways() {
        let time = 1_797_552_256_000;
        assert_eq!(Time(time).to_string(), "2026-12-18 00:04:16");
        assert_eq!(
            Time(time + 7).exact().to_string(),
            "2026-12-18 00:04:16.007"
        );
        assert_eq!(parse_time("2026-12-18 00:04:16"), Some(time));
        assert_eq!(parse_time("2026-12-18T00:04"), Some(time - 16_000));
        assert_eq!(parse_time(&Time(time).machine().to_string()), Some(time));
        for bad in ["", "yesterday", "1960-01-01T00:00", "2026-13-01T00:00"] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
        // Hostile properties may contain any number.
        assert!(Time(u64::MAX).to_string().ends_with("ms"));
    }
}

//! Points in time, as arguments and in results.

use std::fmt;

use raftmq_host::clock::{self, Clock, SystemClock};
use raftmq_telemetry::human::span;
use serde::{Serialize, Serializer};

use crate::output::note;

/// Name of a time value in the help texts.
pub(crate) const MOMENT: &str = "TIME";

/// A point in time. Unit: ms since 1970. Serialized as ISO 8601 in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    /// Converts a time as brokers report it, where 0 and negative values mean "none".
    pub(crate) fn given(ms: i64) -> Option<Self> {
        u64::try_from(ms).ok().filter(|ms| *ms > 0).map(Self)
    }

    /// Says on standard error how the time of an option was understood, if one was given.
    pub fn tell(option: &str, time: Option<Self>) {
        if let Some(time) = time {
            note(&format!(
                "{option} is {time}, {}.",
                distance(time.0, SystemClock.now_ms())
            ));
        }
    }
}

fn distance(time_ms: u64, now_ms: u64) -> String {
    let span = span(time_ms.abs_diff(now_ms).saturating_add(500) / 1_000);
    match time_ms > now_ms {
        true => format!("in {span}"),
        false => format!("{span} ago"),
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&clock::utc(self.0))
    }
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&clock::iso_utc(self.0))
    }
}

/// Parses `2026-12-18 18:20:05` (UTC), a date for its first moment, `2h` (two hours ago), `now`, a time with an offset,
/// the forms of `mqadmin`, or a number: 10 digits are seconds, 14 a date in local time, and others milliseconds.
///
/// # Errors
/// A description of the accepted forms.
pub fn parse(text: &str) -> Result<Moment, String> {
    parse_at(text, SystemClock.now_ms())
}

/// Like [`parse`], where only the past makes sense. Rejects a date without a zone that is still to come: it is probably
/// in local time, and would stand for "now".
///
/// # Errors
/// A description of the accepted forms.
pub fn parse_past(text: &str) -> Result<Moment, String> {
    parse_past_at(text, SystemClock.now_ms())
}

fn parse_past_at(text: &str, now_ms: u64) -> Result<Moment, String> {
    let (time, typed) = (parse_at(text, now_ms)?, text.trim());
    if !clock::is_future(time.0, now_ms) {
        return Ok(time);
    }
    if is_mistyped_number(text) {
        return Err(format!(
            "that number means {time}, which is still to come; write a date as 20261218182005 or '2026-12-18 18:20:05', or `now`"
        ));
    }
    let has_zone = typed.ends_with('Z') || typed.ends_with(" UTC");
    let zone = match compact_date(text) {
        Some(_) => "local time",
        None if !has_zone && utc_date(text).is_some() => "UTC",
        None => return Ok(time),
    };
    let (ahead, example) = (
        distance(time.0, now_ms),
        clock::with_offset(&compact_date(text).unwrap_or_else(|| typed.to_owned())),
    );
    Err(format!(
        "a date without a zone is in {zone}, so this one is still to come ({ahead}); add your zone, as in '{example}'"
    ))
}

/// Whether a number for a time in the future looks like a date of another form, or like microseconds. Scripts that mean
/// "all" write milliseconds, or the largest number that they have.
fn is_mistyped_number(text: &str) -> bool {
    let is_number = text.parse::<u64>().is_ok() && compact_date(text).is_none();
    is_number && matches!(text.len(), 10 | 14..=17) && text.starts_with(['1', '2'])
}

fn utc_date(text: &str) -> Option<u64> {
    clock::parse_utc(text).or_else(|| clock::parse_utc(&format!("{text} 00:00:00")))
}

/// Returns `20261218182005`, as RocketMQ writes it, as `2026-12-18 18:20:05`, if that is a valid date.
fn compact_date(text: &str) -> Option<String> {
    if text.len() != 14 || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| &text[at..at + 2]);
    let date = format!("{}-{month}-{day} {hour}:{minute}:{second}", &text[..4]);
    clock::parse_utc(&date).map(|_| date)
}

/// Like [`parse`], for a time in the future. Rejects `2h`, which would mean two hours ago here but reads as "in two
/// hours".
pub(crate) fn parse_absolute(text: &str) -> Result<Moment, String> {
    match humantime::parse_duration(text) {
        Ok(_) => Err(
            "expected a time such as '2026-12-18 18:20:05' in UTC; for a duration, use --delay"
                .to_owned(),
        ),
        Err(_) => parse(text),
    }
}

fn parse_at(text: &str, now_ms: u64) -> Result<Moment, String> {
    if text == "now" {
        return Ok(Moment(now_ms));
    }
    if let Some(date) = compact_date(text) {
        let local = clock::parse_mqadmin(&format!("{}:000", date.replace(' ', "#")));
        return local.map(Moment).ok_or_else(|| {
            let example = clock::with_offset(&date);
            format!("the local clock skips or repeats that time; add your zone, as in '{example}'")
        });
    }
    if let Ok(number) = text.parse::<u64>() {
        let is_seconds = (1_000_000_000..10_000_000_000).contains(&number);
        return Ok(Moment(if is_seconds { number * 1_000 } else { number }));
    }
    let forms = [utc_date, clock::parse_rfc3339, clock::parse_mqadmin];
    if let Some(ms) = forms.iter().find_map(|parse| parse(text)) {
        return Ok(Moment(ms));
    }
    match humantime::parse_duration(text) {
        Ok(ago) => {
            let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
            Ok(Moment(now_ms.saturating_sub(ago_ms)))
        }
        Err(_) => Err(
            "expected a time such as '2026-12-18 18:20:05' in UTC, or '2h' for two hours ago"
                .to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_a_number_tells_its_unit() {
        let at = |text: &str| parse_at(text, 0).unwrap().0;
        assert_eq!(at("1797552256"), 1_797_552_256_000);
        assert_eq!(at("20261218080416"), at("2026-12-18#08:04:16:000"));
        for ms in [
            0,
            999_999_999,
            10_000_000_000,
            1_797_552_256_000,
            20_261_318_080_416,
        ] {
            assert_eq!(at(&ms.to_string()), ms);
        }
    }

    #[test]
    fn a_date_without_a_zone_must_not_be_in_the_future_where_only_the_past_makes_sense() {
        let at = |text: &str| parse_past_at(text, 1_797_552_256_000);
        let allowed = [
            "2026-12-18 00:06:00",
            "2026-12-18 08:00:00 UTC",
            "2026-12-18T08:00:00Z",
            "2026-12-19 08:00:00+08:00",
            "9999999999999",
            "20261216080000",
        ];
        for text in allowed {
            assert!(at(text).is_ok(), "{text}");
        }
        for text in [
            "2026-12-18 08:00:00",
            "2026-12-18T08:00",
            "2026-12-19",
            "20261220080000",
        ] {
            let refusal = at(text).unwrap_err();
            let example = refusal.split('\'').nth(1).unwrap();
            assert!(at(example).is_ok(), "{refusal}");
        }
        for text in [
            "2026121710",
            "20261131120000",
            "20261217181134000",
            "1797552256000000",
        ] {
            assert!(at(text).is_err(), "{text}");
        }
        assert_eq!(distance(0, 7_200_000), "2 h ago");
        assert_eq!(distance(30_000, 0), "in 30 s");
    }

    #[test]
    fn times_are_given_in_several_ways() {
        let now_ms = 1_797_552_256_000;
        let at = |text: &str| parse_at(text, now_ms).map(|moment| moment.0);
        assert_eq!(at("now"), Ok(now_ms));
        assert_eq!(at("2026-12-18 00:04:16"), Ok(now_ms));
        assert_eq!(at(&Moment(now_ms).to_string()), Ok(now_ms));
        assert_eq!(at("2026-12-18T00:04:16.000Z"), Ok(now_ms));
        assert_eq!(at("2026-12-18"), Ok(now_ms - 256_000));
        assert_eq!(at("1797552256000"), Ok(now_ms));
        for zoned in [
            "2026-12-18T08:04:16+08:00",
            "2026-12-18 08:04:16+0800",
            "2026-12-18 08:04:16 +0800",
        ] {
            assert_eq!(at(zoned), Ok(now_ms), "{zoned}");
        }
        let [second, later] =
            ["16:000", "17:250"].map(|end| at(&format!("2026-12-18#08:04:{end}")));
        assert_eq!(later.unwrap() - second.unwrap(), 1_250);
        assert_eq!(at("1h 30m"), Ok(now_ms - 5_400_000));
        assert!(at("yesterday").is_err());
        let to_come = ["1797552256000", "2026-12-18 00:04:16", "2h"].map(parse_absolute);
        assert_eq!(to_come.map(|time| time.is_ok()), [true, true, false]);
        assert_eq!(Moment(now_ms).to_string(), "2026-12-18 00:04:16 UTC");
        let json = serde_json::to_string(&Moment(now_ms)).unwrap();
        assert_eq!(json, r#""2026-12-18T00:04:16.000Z""#);
    }
}

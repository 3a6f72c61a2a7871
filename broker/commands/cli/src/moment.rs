//! Points in time, as arguments and in results.

use std::fmt;

use raftmq_host::clock::{self, Clock, SystemClock};
use serde::{Serialize, Serializer};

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
/// or the forms of `mqadmin`.
///
/// # Errors
/// A description of the accepted forms.
pub fn parse(text: &str) -> Result<Moment, String> {
    parse_at(text, SystemClock.now_ms())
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
    if let Ok(ms) = text.parse() {
        return Ok(Moment(ms));
    }
    let midnight = || clock::parse_utc(&format!("{text} 00:00:00"));
    let forms = [clock::parse_utc, clock::parse_rfc3339, clock::parse_mqadmin];
    if let Some(ms) = forms.iter().find_map(|parse| parse(text)).or_else(midnight) {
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

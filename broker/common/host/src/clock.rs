//! The wall clock: the only file that names `SystemTime`.
//!
//! Durations and timeouts use the monotonic clock of the runtime; this one is for timestamps that
//! other processes see (store timestamps, data versions, expiry of registrations).

#![expect(clippy::disallowed_types, reason = "this is the real clock")]

use std::fmt::Debug;
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Datelike, NaiveDateTime};

/// A wall clock; a simulation provides its own.
pub trait Clock: Send + Sync + Debug {
    /// Returns the milliseconds since 1970-01-01 UTC. May step backwards when the machine's clock is set.
    fn now_ms(&self) -> u64;

    /// Returns the offset to add to UTC to get local time. Unit: ms, not negative and below one
    /// day. Hours in the configuration (`deleteWhen`) are local.
    fn local_offset_ms(&self) -> u64;
}

/// Returns the day of the month, from 1, of a local time in ms since 1970.
#[must_use]
pub(crate) fn day_of_month(local_ms: u64) -> u32 {
    let date = i64::try_from(local_ms)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    date.map_or(1, |date| date.day())
}

/// Formats a time in ms since 1970 for people: `2026-12-18 18:20:05 UTC`.
#[must_use]
pub fn utc(ms: u64) -> String {
    let date = i64::try_from(ms)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    let form = "%Y-%m-%d %H:%M:%S UTC";
    date.map_or_else(|| format!("{ms} ms"), |date| date.format(form).to_string())
}

/// Formats a time in ms since 1970 for programs: `2026-12-18T18:20:05.000Z`.
#[must_use]
pub fn iso_utc(ms: u64) -> String {
    let date = i64::try_from(ms)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    let form = "%Y-%m-%dT%H:%M:%S%.3fZ";
    date.map_or_else(|| format!("{ms} ms"), |date| date.format(form).to_string())
}

/// Parses a time in UTC, with or without seconds, as entered in a browser or by a person, or
/// written by [`utc`]. Unit: ms since 1970.
#[must_use]
pub fn parse_utc(text: &str) -> Option<u64> {
    let text = text.trim().trim_end_matches(" UTC").trim_end_matches('Z');
    let text = text.replace(' ', "T");
    let forms = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M"];
    let parse = |form| NaiveDateTime::parse_from_str(&text, form).ok();
    let time = forms.into_iter().find_map(parse)?;
    u64::try_from(time.and_utc().timestamp_millis()).ok()
}

/// Parses a time with its offset, such as `2026-12-18T19:20:05+01:00` or `2026-12-18 19:20:05 +0100`. Unit: ms since
/// 1970.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let loose =
        || DateTime::parse_from_str(&text.replace('T', " "), "%Y-%m-%d %H:%M:%S%.f %#z").ok();
    let time = DateTime::parse_from_rfc3339(text).ok().or_else(loose)?;
    u64::try_from(time.timestamp_millis()).ok()
}

/// Parses `2026-12-18#19:20:05:000`, which is in the machine's time zone, as for `mqadmin`. Unit: ms since 1970.
#[must_use]
pub fn parse_mqadmin(text: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(text, "%Y-%m-%d#%H:%M:%S:%3f").ok()?;
    let time = time.and_local_timezone(chrono::Local).single()?;
    u64::try_from(time.timestamp_millis()).ok()
}

/// Whether a time is further ahead than a clock that is a little off can explain. Unit: ms since 1970.
#[must_use]
pub fn is_future(time_ms: u64, now_ms: u64) -> bool {
    const CLOCK_ERROR_MAX_MS: u64 = 300_000;
    time_ms > now_ms.saturating_add(CLOCK_ERROR_MAX_MS)
}

/// Spells a date that has no zone with this machine's offset, for an example. In UTC it takes that of China.
#[must_use]
pub fn with_offset(date: &str) -> String {
    let ms = parse_utc(date).or_else(|| parse_utc(&format!("{date} 00:00:00")));
    let offset = chrono::Local::now().format("%:z").to_string();
    let offset = offset.replace("+00:00", "+08:00");
    utc(ms.unwrap_or(0)).replace(" UTC", &offset)
}

/// The clock of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Returns the microseconds since 1970-01-01 UTC.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        // A clock set to before 1970 reads as 1970.
        let elapsed = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
    }
}

impl Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        self.now_us() / 1000
    }

    fn local_offset_ms(&self) -> u64 {
        let seconds = chrono::Local::now().offset().local_minus_utc();
        let day: i32 = 86_400;
        u64::try_from(seconds.rem_euclid(day)).unwrap_or(0) * 1000
    }
}

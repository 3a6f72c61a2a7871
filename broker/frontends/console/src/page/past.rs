//! Reads a time from a form in which only the past makes sense.

use raftmq_host::clock::{Clock as _, SystemClock, is_future};
use raftmq_telemetry::human::span;

use super::Problem;
use crate::text::{Time, parse_time};

/// Returns the time in ms since 1970. One that is still to come was probably typed in local time, and is refused.
pub(super) fn parse(text: &str) -> Result<u64, Problem> {
    let wrong = || Problem::bad("A time looks like 2026-12-18 00:04:16, in UTC.");
    let (time_ms, now_ms) = (parse_time(text).ok_or_else(wrong)?, SystemClock.now_ms());
    if is_future(time_ms, now_ms) {
        return Err(Problem::bad(format!(
            "{} UTC is still to come. Times are in UTC here, where it is {} now.",
            Time(time_ms),
            Time(now_ms)
        )));
    }
    Ok(time_ms)
}

/// Says which moment was understood, and how long ago that is.
pub(super) fn describe(time_ms: u64) -> String {
    let seconds = SystemClock.now_ms().saturating_sub(time_ms) / 1_000;
    format!("{} UTC was {} ago.", Time(time_ms), span(seconds))
}

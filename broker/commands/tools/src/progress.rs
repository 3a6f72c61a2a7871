//! Progress of reading a log, shown on a terminal.

use std::{ops::Range, time::Instant};

use raftmq_host::terminal;

/// A progress bar, with speed and remaining time.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: terminal::Progress,
    /// Where reading began. Unit: physical offset.
    from: u64,
    to: u64,
    begun: Instant,
}

impl Progress {
    /// Covers this stretch of a log. `is_wanted` is false when the output itself goes to the terminal.
    pub(crate) fn new(stretch: Range<u64>, is_wanted: bool) -> Self {
        Self {
            bar: terminal::Progress::new(is_wanted),
            from: stretch.start,
            to: stretch.end,
            begun: Instant::now(),
        }
    }

    pub(crate) fn show(&mut self, physical: u64) {
        let done = physical.saturating_sub(self.from);
        let all = self.to.saturating_sub(self.from).max(1);
        let seconds = self.begun.elapsed().as_secs_f64();
        let part = done as f64 / all as f64;
        self.bar.show(part, || text(done, part, seconds));
    }
}

/// Formats the progress as `512 MiB, 256 MiB/s, 6 s left`.
fn text(done: u64, part: f64, seconds: f64) -> String {
    let mebibytes = done as f64 / f64::from(1 << 20);
    let left = if part > 0.0 {
        (seconds / part - seconds).max(0.0)
    } else {
        0.0
    };
    let rate = mebibytes / seconds.max(0.001);
    format!("{mebibytes:.0} MiB, {rate:.0} MiB/s, {left:.0} s left")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_takes_as_long_as_what_was_read() {
        let done = 512 << 20;
        assert_eq!(text(done, 0.25, 2.0), "512 MiB, 256 MiB/s, 6 s left");
        assert_eq!(text(0, 0.0, 0.0), "0 MiB, 0 MiB/s, 0 s left");
        // The log may have grown beyond the initial size of its files.
        assert_eq!(text(done, 1.5, 2.0), "512 MiB, 256 MiB/s, 0 s left");
    }
}

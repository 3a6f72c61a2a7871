//! Progress of long work on a terminal: one line, for which `indicatif` would be a dependency of
//! all commands.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use rustix::termios::tcgetwinsize;

use super::{SIZE_DEFAULT, supports_escapes};

/// Shortest time between two updates.
const PAUSE: Duration = Duration::from_millis(200);

/// Width of the bar. Unit: characters.
const CELLS: usize = 30;

/// A line with a progress bar on standard error. Shown only on a terminal: files and programs do
/// not get it.
#[derive(Debug)]
pub struct Progress {
    is_possible: bool,
    shown: Option<Instant>,
}

impl Progress {
    /// Creates a line that is not visible yet. `is_wanted` is false when the output itself fills
    /// the terminal, for example.
    #[must_use]
    pub fn new(is_wanted: bool) -> Self {
        Self {
            is_possible: is_wanted && io::stderr().is_terminal() && supports_escapes(),
            shown: None,
        }
    }

    /// Returns whether there is a terminal for the line.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.is_possible
    }

    /// Shows that `part` of the work is done, from 0 to 1, followed by `text`. Cheap to call often.
    pub fn show(&mut self, part: f64, text: impl FnOnce() -> String) {
        let is_early = self.shown.is_some_and(|shown| shown.elapsed() < PAUSE);
        if !self.is_possible || is_early {
            return;
        }
        self.shown = Some(Instant::now());
        let columns = match tcgetwinsize(io::stderr()) {
            Ok(size) if size.ws_col > 0 => size.ws_col.into(),
            _ => SIZE_DEFAULT.0,
        };
        // A line that wraps into the next row could not be cleared.
        let line: String = line(part, &text()).chars().take(columns - 1).collect();
        // Work goes on when its progress cannot be shown.
        let _ = write!(io::stderr(), "\r\x1b[K{line}");
    }

    /// Clears the line, for example before other output.
    pub fn clear(&mut self) {
        if self.shown.take().is_some() {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn line(part: f64, text: &str) -> String {
    let part = part.clamp(0.0, 1.0);
    let full = (part * CELLS as f64) as usize;
    let (done, left) = ("#".repeat(full), "-".repeat(CELLS - full));
    // Rounded down, so that 100 % means that nothing is left.
    let percent = (part * 100.0) as u32;
    format!("[{done}{left}] {percent:>3} %  {text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_fills_up() {
        let bar = |part| line(part, "x");
        assert_eq!(bar(0.0), format!("[{}]   0 %  x", "-".repeat(30)));
        let half = format!("[{}{}]  50 %  x", "#".repeat(15), "-".repeat(15));
        assert_eq!(bar(0.509), half);
        for whole in [1.0, 7.0] {
            assert_eq!(bar(whole), format!("[{}] 100 %  x", "#".repeat(30)));
        }
        assert_eq!(bar(f64::NAN), bar(0.0));
    }

    #[test]
    fn nothing_is_made_where_nobody_looks() {
        let mut progress = Progress::new(false);
        progress.show(0.5, || unreachable!());
        assert!(!progress.is_possible());
    }
}

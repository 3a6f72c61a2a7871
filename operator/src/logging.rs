//! The log of a running operator. One thread writes to standard error, and nothing waits for it: when its reader is
//! stuck, lines are dropped and counted.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::{self, IsTerminal as _, Write},
    mem::take,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing_subscriber::EnvFilter;

use crate::cli::LogFormat;

/// Most text that waits to be written. Unit: bytes.
const WAITING_MAX: usize = 1 << 20;
/// Longest wait for the last lines when the process ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: Queue = Queue::new();

/// Starts the log with a filter such as `info`. From now on a panic is logged, and aborts the process.
///
/// # Errors
/// Fails when the filter is invalid, or no thread can be started.
pub fn start(filter: &str, format: LogFormat) -> Result<(), String> {
    let filter = EnvFilter::try_new(filter).map_err(|error| format!("--log {filter}: {error}"))?;
    let writer = thread::Builder::new().name("log".to_owned()).spawn(|| {
        loop {
            let lines = QUEUE.write_next(&mut io::stderr());
            if lines > 0 {
                tracing::warn!(lines, "dropped log lines: standard error was blocked");
            }
        }
    });
    writer.map_err(|error| format!("start the thread of the log: {error}"))?;
    let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| &QUEUE)
        .with_ansi(io::stderr().is_terminal() && !is_plain)
        // Internal errors would be printed to standard error directly.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().init(),
    }
    // The default hook would wait for standard error, and leave a process that neither works nor ends.
    std::panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        match trace.status() {
            BacktraceStatus::Captured => finish(&format!("{panic}\n{trace}\n")),
            _ => finish(&format!("{panic}\n")),
        }
        std::process::abort();
    }));
    Ok(())
}

/// Adds `last_words` to the log, and waits a moment for all of it to be written.
pub fn finish(last_words: &str) {
    QUEUE.finish(last_words, FLUSH_TIMEOUT);
}

/// Returns the number of lines that were dropped.
pub(crate) fn dropped() -> u64 {
    QUEUE.lock().dropped
}

struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    waiting: Vec<u8>,
    is_writing: bool,
    dropped: u64,
    /// How many of the dropped lines the log has mentioned.
    mentioned: u64,
}

impl Queue {
    const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                waiting: Vec::new(),
                is_writing: false,
                dropped: 0,
                mentioned: 0,
            }),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits for text and writes it. Returns the number of lines that were dropped since the last call.
    fn write_next(&self, output: &mut impl Write) -> u64 {
        let text = {
            let mut state = self.lock();
            self.changed
                .wait_while(&mut state, |state| state.waiting.is_empty());
            state.is_writing = true;
            take(&mut state.waiting)
        };
        // There is nowhere to report a failure.
        let _ = output.write_all(&text);
        let mut state = self.lock();
        state.is_writing = false;
        self.changed.notify_all();
        let lines = state.dropped - state.mentioned;
        state.mentioned = state.dropped;
        lines
    }

    fn finish(&self, last_words: &str, limit: Duration) {
        let mut state = self.lock();
        state.waiting.extend_from_slice(last_words.as_bytes());
        self.changed.notify_all();
        let is_busy = |state: &mut State| state.is_writing || !state.waiting.is_empty();
        self.changed.wait_while_for(&mut state, is_busy, limit);
    }
}

/// The subscriber writes each line with one call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.waiting.len() + line.len() > WAITING_MAX {
            state.dropped += 1;
        } else {
            state.waiting.extend_from_slice(line);
            self.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_full_pipe_costs_whole_lines_and_stops_nobody() {
        let (queue, (mut reader, mut pipe)) = (Queue::new(), io::pipe().unwrap());
        let line = format!("{}\n", "x".repeat(1023));
        let fitting = WAITING_MAX / line.len();
        let log = |count| (0..count).for_each(|_| (&queue).write_all(line.as_bytes()).unwrap());
        log(fitting);
        let mut text = vec![0];
        thread::scope(|scope| {
            let queue = &queue;
            let writer = scope.spawn(move || [(); 2].map(|()| queue.write_next(&mut pipe)));
            // The writer has taken the first lines, which are more than the pipe holds.
            reader.read_exact(&mut text).unwrap();
            log(fitting + 7);
            queue.finish("last words\n", Duration::ZERO);
            reader.read_to_end(&mut text).unwrap();
            assert_eq!(writer.join().unwrap(), [7, 0]);
        });
        assert!(text == format!("{}last words\n", line.repeat(2 * fitting)).as_bytes());
    }
}

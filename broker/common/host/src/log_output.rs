//! Standard error as a server writes its log to it. A pipe that nobody reads blocks its writer, so a thread of its own
//! writes, and lines that do not fit into its queue are dropped and counted.

use std::{
    io::{self, Write},
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Size of the lines that may wait: the audit lines of ten busy seconds. Unit: bytes.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long a process that ends waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: Queue = Queue::new();

#[derive(Debug)]
struct Queue {
    lines: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Debug)]
struct Lines {
    waiting: Vec<u8>,
    is_writing: bool,
    dropped: u64,
    /// How many of the dropped lines the log itself has mentioned.
    mentioned: u64,
    /// The process has said why it ends. Tasks that still run must not bury that line.
    has_ended: bool,
}

impl Queue {
    const fn new() -> Self {
        Self {
            lines: Mutex::new(Lines {
                waiting: Vec::new(),
                is_writing: false,
                dropped: 0,
                mentioned: 0,
                has_ended: false,
            }),
            changed: Condvar::new(),
        }
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock()
    }

    fn push(&self, line: &[u8]) {
        let mut lines = self.lines();
        if lines.has_ended || lines.waiting.len() + line.len() > QUEUE_BYTES_MAX {
            lines.dropped += 1;
        } else {
            lines.waiting.extend_from_slice(line);
        }
        self.changed.notify_all();
    }

    fn push_last(&self, line: &[u8]) {
        let mut lines = self.lines();
        lines.waiting.extend_from_slice(line);
        lines.has_ended = true;
        self.changed.notify_all();
    }

    /// Waits for lines, and writes them. Returns how many were dropped and not mentioned yet.
    fn write_some(&self, to: &mut impl Write) -> u64 {
        let mut lines = self.lines();
        self.changed
            .wait_while(&mut lines, |lines| lines.waiting.is_empty());
        let text = std::mem::take(&mut lines.waiting);
        lines.is_writing = true;
        drop(lines);
        // One at a time, so that the lines of processes that share a pipe do not mix.
        let each = text.split_inclusive(|byte| *byte == b'\n');
        let failed = each.filter(|line| to.write_all(line).is_err()).count();
        let mut lines = self.lines();
        lines.is_writing = false;
        lines.dropped += failed as u64;
        self.changed.notify_all();
        if failed > 0 {
            // The mention would fail too, and be mentioned in turn.
            return 0;
        }
        let dropped = lines.dropped;
        dropped - std::mem::replace(&mut lines.mentioned, dropped)
    }

    fn flush(&self) {
        let is_busy = |lines: &mut Lines| lines.is_writing || !lines.waiting.is_empty();
        self.changed
            .wait_while_for(&mut self.lines(), is_busy, FLUSH_TIMEOUT);
    }
}

/// Takes whole lines, and never waits or fails.
#[derive(Debug, Clone, Copy)]
pub struct LogOutput;

impl LogOutput {
    /// Starts the thread that writes. Call it once.
    ///
    /// # Errors
    /// When there can be no more threads.
    pub fn start() -> io::Result<Self> {
        let write = || {
            loop {
                let lines = QUEUE.write_some(&mut io::stderr());
                if lines > 0 {
                    tracing::warn!(lines, "dropped log lines that standard error did not take");
                }
            }
        };
        thread::Builder::new().name("log".into()).spawn(write)?;
        Ok(Self)
    }
}

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        QUEUE.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Waits, but only briefly, until all lines are written. For a process that is about to end.
pub fn flush() {
    QUEUE.flush();
}

/// Writes why the process ends, even if the queue is full, and then waits as [`flush`] does. Whatever is logged
/// afterwards is dropped, so the reason is the end of the log.
pub fn end_with(reason: &str) {
    QUEUE.push_last(reason.as_bytes());
    QUEUE.flush();
}

/// Returns the number of lines that were dropped since the process started.
pub fn dropped_lines() -> u64 {
    QUEUE.lines().dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_nobody_takes_are_dropped_and_mentioned_once() {
        let (queue, mut line) = (Queue::new(), vec![b'x'; QUEUE_BYTES_MAX / 4 - 1]);
        line.push(b'\n');
        for _ in 0..7 {
            queue.push(&line);
        }
        let mut written = Vec::new();
        assert_eq!(queue.write_some(&mut written), 3);
        assert_eq!(written.len(), 4 * line.len());
        queue.push(b"a\nb\n");
        let mut full: &mut [u8] = &mut [];
        assert_eq!(queue.write_some(&mut full), 0);
        queue.push(b"c\n");
        assert_eq!(queue.write_some(&mut written), 2);
        assert!(written.ends_with(b"x\nc\n"));
        assert_eq!(queue.lines().dropped, 5);
    }

    #[test]
    fn the_reason_for_the_end_is_the_last_line_of_a_full_queue() {
        let queue = Queue::new();
        queue.push(&vec![b'\n'; QUEUE_BYTES_MAX]);
        queue.push_last(b"the reason\n");
        let mut written = Vec::new();
        queue.write_some(&mut written);
        assert!(written.ends_with(b"\nthe reason\n"));
        queue.push(b"a task has stopped\n");
        assert!(queue.lines().waiting.is_empty());
    }
}

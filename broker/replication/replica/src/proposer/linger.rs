//! Decides when the waiting commands leave as an entry. No clock, no I/O: times are arguments.
//!
//! An entry costs the group a sync on each node and a dozen wake-ups, however few commands it has. So unless it is
//! full, or the node is nearly idle, it waits for two things, each for at most [`WAIT_MAX`]:
//!
//! - **The entries before it.** The disks are busy with those anyway. A large one counts until the worker that
//!   answers it has nothing else to do, so entries grow when the processor is short.
//! - **The clients that were just answered**, if they send one message after another. They come back one by one, and
//!   an entry that leaves with the first makes the others wait for two syncs. Clients that send at their own pace
//!   would only be delayed. They give themselves away by coming late, or without having been answered.

use std::time::Duration;

use tokio::time::Instant;

use super::ENTRY_BYTES;

/// How long an entry waits for clients: this much, and [`WAIT_EACH`] for each command. Entries in flight get half
/// of that, or of the time that the last one took. The timer of the runtime may add a millisecond.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Time for one response and the next request on a slow machine.
const WAIT_EACH: Duration = Duration::from_micros(75);
/// The longest wait of either kind.
const WAIT_MAX: Duration = Duration::from_millis(4);
/// With fewer commands under way there is little to save, so an entry does not wait.
const COMMANDS_MIN: usize = 4;
/// Size from which an entry is waited for until its worker has caught up. Finding that out costs a wake-up.
pub(super) const COMMANDS_LARGE: usize = 16;
/// An entry with this many commands counts as full: its own cost is small beside theirs.
const COMMANDS_FULL: usize = 256;
/// One in this many commands may come unexpectedly, such as consumer offsets among sends.
const UNEXPECTED_SHARE: usize = 8;
/// The credit that a useless wait for clients costs. A useful one earns 1.
const MISS_COST: u8 = 4;
/// The credit after a pause.
const CREDIT_MIN: u8 = 3 * MISS_COST;
/// The highest credit: on a busy machine even nearby clients are late now and then.
const CREDIT_MAX: u8 = 8 * MISS_COST;
/// The first pause in waiting for clients, in which they are counted. A short burst ends within it. Unit: entries.
const PAUSE_MIN: u32 = 8;
/// The longest pause. Each is four times as long as the one before. Unit: entries.
const PAUSE_MAX: u32 = 2048;
/// Time without entries after which nothing is known about the clients.
const IDLE: Duration = Duration::from_millis(100);

/// Counts the commands that wait, are in flight, or are expected.
#[derive(Debug, Default)]
pub(super) struct Linger {
    commands: usize,
    bytes: usize,
    in_flight: usize,
    /// Commands of large entries whose worker has not caught up.
    answering: usize,
    /// When the last entry left.
    left_at: Option<Instant>,
    /// How long the last entry took, from its proposal to its outcome.
    commit_time: Duration,
    clients: Clients,
}

/// What is known about the senders of the commands.
#[derive(Debug)]
struct Clients {
    /// Commands that were answered and have not been followed by new ones.
    missing: usize,
    /// When the next entry began to wait for them.
    since: Option<Instant>,
    /// Commands that the last entry has waited for in vain.
    late: usize,
    /// Commands that arrived since the last entry while none was missing.
    unexpected: usize,
    credit: u8,
    /// Length of the last pause, and what is left of it. Unit: entries.
    pause: u32,
    pause_left: u32,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            missing: 0,
            since: None,
            late: 0,
            unexpected: 0,
            credit: CREDIT_MIN,
            pause: PAUSE_MIN,
            pause_left: PAUSE_MIN,
        }
    }
}

impl Clients {
    /// Learns from an entry of a busy node whether waiting for them is of use.
    fn judge(&mut self, commands: usize, is_full: bool) {
        if self.pause_left > 0 {
            if self.pause_left > PAUSE_MIN {
                self.missing = 0;
            }
            self.pause_left -= 1;
            return;
        }
        let were_expected = self.unexpected <= self.late + commands / UNEXPECTED_SHARE;
        self.late = if is_full { 0 } else { self.missing };
        self.missing -= self.late;
        if is_full || (were_expected && self.late == 0) {
            self.credit = CREDIT_MAX.min(self.credit + 1);
            if self.credit == CREDIT_MAX {
                self.pause = PAUSE_MIN;
            }
        } else if self.credit > MISS_COST {
            self.credit -= MISS_COST;
        } else {
            self.credit = CREDIT_MIN;
            self.pause = PAUSE_MAX.min(4 * self.pause);
            self.pause_left = self.pause;
        }
    }
}

impl Linger {
    /// Records new commands of this total size.
    pub(super) fn arrived(&mut self, commands: usize, bytes: usize) {
        self.commands += commands;
        self.bytes += bytes;
        let expected = commands.min(self.clients.missing);
        self.clients.missing -= expected;
        self.clients.unexpected += commands - expected;
    }

    /// Records that waiting commands of this total size were given up.
    pub(super) fn withdrawn(&mut self, commands: usize, bytes: usize) {
        self.commands -= commands;
        self.bytes -= bytes;
    }

    /// Records that waiting commands leave as an entry.
    pub(super) fn left(&mut self, commands: usize, bytes: usize, now: Instant) {
        if self.left_at.is_some_and(|last| now >= last + IDLE) {
            self.clients = Clients::default();
        } else if self.under_way() >= COMMANDS_MIN {
            let is_full = self.is_full();
            self.clients.judge(commands, is_full);
        }
        self.clients.unexpected = 0;
        self.clients.since = (self.clients.missing > 0).then_some(now);
        self.commands -= commands;
        self.bytes -= bytes;
        self.in_flight += commands;
        self.left_at = Some(now);
    }

    /// Records that the commands of an entry are being answered, `commit_time` after it left.
    pub(super) fn answered(&mut self, commands: usize, commit_time: Duration, now: Instant) {
        self.commit_time = commit_time;
        self.in_flight -= commands;
        self.clients.missing += commands;
        // The wait of a command that has arrived does not begin again.
        if self.commands == 0 || self.clients.since.is_none() {
            self.clients.since = Some(now);
        }
    }

    /// Records that a worker is given the answers of a large entry.
    pub(super) fn worker_began(&mut self, commands: usize) {
        self.answering += commands;
    }

    /// Records that it has caught up.
    pub(super) fn worker_caught_up(&mut self, commands: usize) {
        self.answering -= commands;
    }

    /// Returns until when the next entry waits; `None` if it may leave now.
    pub(super) fn until(&self, now: Instant) -> Option<Instant> {
        if self.under_way() < COMMANDS_MIN || self.is_full() {
            return None;
        }
        let (since, wait) = if self.clients.missing > 0 && self.clients.pause_left == 0 {
            (self.clients.since?, time_for(self.under_way()))
        } else if self.in_flight + self.answering > 0 {
            // Two at a time keep a disk busy.
            let time = time_for(self.in_flight + self.answering).max(self.commit_time);
            (self.left_at?, time / 2)
        } else {
            return None;
        };
        Some(since + wait.min(WAIT_MAX)).filter(|until| now < *until)
    }

    /// Returns whether the waiting commands fill an entry.
    pub(super) fn is_full(&self) -> bool {
        self.commands >= COMMANDS_FULL || self.bytes >= ENTRY_BYTES
    }

    fn under_way(&self) -> usize {
        self.commands + self.in_flight + self.clients.missing
    }
}

fn time_for(commands: usize) -> Duration {
    WAIT_MIN + WAIT_EACH * u32::try_from(commands).unwrap_or(u32::MAX)
}

#[cfg(test)]
#[path = "linger_test.rs"]
mod tests;

//! Decides when the waiting commands are proposed as one log entry. No clock, no I/O: times are arguments.
//!
//! An entry costs a sync, two packets and several wake-ups on each broker, however few commands it has. If the leader
//! proposed each command at once, commands would share entries only when the processors are full. A fixed delay would
//! make them share, but it would slow every client that waits for an answer before it sends again. Such a client is *in
//! lockstep* (`pace.rs`).
//!
//! The rule: **while commands arrive before earlier ones are answered, the leader leaves 2 ms ([`SPACING`]) between
//! entries, unless a waiting command is urgent.** A command is urgent if its source is [`Source::Urgent`], or if its client
//! is in lockstep and sends nothing more until it is answered. A deferred command waits up to 10 ms ([`DEFERRAL`]) for
//! another command whose entry it can share.
//!
//! An entry that is not full also waits up to 4 ms ([`WAIT_MAX`]) for the following:
//!
//! - **Clients in lockstep that were just answered**, if they sent at least 7 of 8 recent commands. Their next commands
//!   arrive one by one. If the entry left with the first of them, the others would wait for two syncs. Among other
//!   traffic, clients fall in and out of lockstep, and waiting for those that have fallen out would slow the rest.
//! - **The entries in flight**, because the disks are busy with those anyway. An entry of 16 commands or more counts as in
//!   flight until the worker that answers it has nothing else to do, so entries grow when processor time is short.
//! - **Commands for which a place is reserved**, such as the pop that takes a message of this entry. The entry does not
//!   wait for them if one of its commands is urgent.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{
    ENTRY_BYTES,
    pace::{ClientId, Pace, Paces},
};

/// The least time between two entries while commands overlap and none is urgent. The runtime's timer adds up to 1 ms.
/// At 1,000 messages a second it saves two fifths of the CPU time; 3 ms saves no more, and adds 2 ms to a delivery.
const SPACING: Duration = Duration::from_millis(2);
/// How long deferred commands wait for a command that is not deferred. At 100 sends a second or more, one comes in time.
const DEFERRAL: Duration = Duration::from_millis(10);
/// An entry waits this long for clients in lockstep, plus [`WAIT_EACH`] for each command under way. For entries in
/// flight, it waits half of such a sum, or half of the last entry's commit time if that is longer.
const WAIT_MIN: Duration = Duration::from_millis(1);
/// Time for one response and the next request on a slow machine.
const WAIT_EACH: Duration = Duration::from_micros(75);
/// The longest wait for clients or for other entries.
const WAIT_MAX: Duration = Duration::from_millis(4);
/// With fewer commands under way, an entry waits neither for clients nor for other entries: there is little to save.
const COMMANDS_MIN: usize = 4;
/// An entry with this many commands counts as in flight until its worker has caught up. Smaller entries do not, because
/// asking the worker costs a wake-up.
pub(super) const COMMANDS_LARGE: usize = 16;
/// An entry with this many commands counts as full: the fixed cost of an entry is then small beside that of its commands.
/// 128 gains nothing, and 64 or fewer lower the rate.
const COMMANDS_FULL: usize = 256;

/// An entry waits for clients in lockstep only if at most one in this many recent commands has another source, such as
/// a commit of consumer offsets.
const OTHERS_SHARE: usize = 8;

/// Who waits for a command, which decides whether it may be delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The broker itself, or a client that must not be delayed, such as an ordered consumer.
    Urgent(Option<ClientId>),
    /// A client, which may be in lockstep.
    Client(ClientId),
    /// The command fills a reserved place, and shares the entry of the command that has prompted it.
    Reserved,
    /// A client whose further work does not depend on the answer, so the command may wait for [`DEFERRAL`].
    Deferred,
}

/// Counts the commands that wait, are in flight, or are expected. A command that answers 5 requests counts as 5.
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
    /// Whether a command arrived while another was under way: `[0]` for the last entry, `[1]` for the next one.
    overlaps: [bool; 2],
    /// Whether a waiting command is urgent.
    is_urgent: bool,
    paces: Paces,
    /// The number of recent commands, and how many of them came from clients in lockstep. Each entry halves both.
    recent: usize,
    recent_in_lockstep: usize,
    returning: Returning,
    /// The reserved places of the next entry that are still empty, and when the first was reserved.
    reserved: Option<(usize, Instant)>,
    /// The waiting commands that are deferred, and when the first arrived.
    deferred: Option<(usize, Instant)>,
}

/// The commands that clients in lockstep are about to send.
#[derive(Debug, Default)]
struct Returning {
    by_client: BTreeMap<ClientId, usize>,
    commands: usize,
    /// When the next entry began to wait for them.
    since: Option<Instant>,
}

impl Returning {
    fn arrived(&mut self, client: ClientId, commands: usize) {
        if let Some(expected) = self.by_client.get_mut(&client) {
            let commands = commands.min(*expected);
            *expected -= commands;
            self.commands -= commands;
            if *expected == 0 {
                self.by_client.remove(&client);
            }
        }
    }
}

impl Linger {
    /// Records new commands of this total size.
    pub(super) fn arrived(&mut self, source: Source, commands: usize, bytes: usize, now: Instant) {
        match source {
            Source::Urgent(client) => {
                self.is_urgent = true;
                // The client's next commands may depend on this one, so the entry does not wait for them.
                if let Some(client) = client {
                    self.paces.sent(client, commands, self.soon(), now);
                    self.returning.arrived(client, usize::MAX);
                }
            }
            Source::Client(client) => {
                let pace = self.paces.sent(client, commands, self.soon(), now);
                self.is_urgent |= pace == Pace::Waiting;
                self.recent_in_lockstep += if pace == Pace::Own { 0 } else { commands };
                self.returning.arrived(client, commands);
            }
            Source::Reserved => {}
            Source::Deferred => self.deferred.get_or_insert((0, now)).0 += commands,
        }
        if !matches!(source, Source::Reserved | Source::Deferred) {
            let deferred = self.deferred.map_or(0, |(commands, _)| commands);
            self.overlaps[1] |= self.commands > deferred || self.in_flight > 0;
        }
        self.recent += commands;
        self.commands += commands;
        self.bytes += bytes;
    }

    /// Records that waiting commands of this total size were given up.
    pub(super) fn withdrawn(&mut self, commands: usize, bytes: usize) {
        self.commands -= commands;
        self.bytes -= bytes;
    }

    /// Reserves a place in the next entry.
    pub(super) fn reserve(&mut self, now: Instant) {
        self.reserved.get_or_insert((0, now)).0 += 1;
    }

    /// Records that a reserved place of the next entry is filled or given up.
    pub(super) fn release(&mut self) {
        if let Some((places, _)) = &mut self.reserved {
            *places -= 1;
        }
    }

    /// Records that waiting commands leave as an entry.
    pub(super) fn left(&mut self, commands: usize, bytes: usize, now: Instant) {
        if self.returns_by().is_some_and(|due| due <= now) {
            self.returning = Returning::default();
        }
        self.paces.sweep(now);
        self.recent /= 2;
        self.recent_in_lockstep /= 2;
        self.commands -= commands;
        self.bytes -= bytes;
        self.in_flight += commands;
        self.left_at = Some(now);
        self.overlaps = [self.overlaps[1], false];
        // The commands that did not fit into this entry have waited already, so they are urgent.
        self.is_urgent = self.commands > 0;
        (self.reserved, self.deferred) = (None, None);
    }

    /// Records that the commands of an entry are being answered, `commit_time` after it left.
    pub(super) fn answered(
        &mut self,
        sources: &[(Source, usize)],
        commit_time: Duration,
        now: Instant,
    ) {
        let (soon, awaited) = (self.soon(), time_for(self.under_way()));
        // If commands are already waiting for returning clients, these answers do not restart that wait.
        if self.commands == 0 || self.returning.commands == 0 {
            self.returning.since = Some(now);
        }
        self.commit_time = commit_time;
        for &(source, commands) in sources {
            self.in_flight -= commands;
            if let Source::Client(client) | Source::Urgent(Some(client)) = source
                && self.paces.answered(client, commands, soon, now) <= awaited
                && source == Source::Client(client)
            {
                *self.returning.by_client.entry(client).or_default() += commands;
                self.returning.commands += commands;
            }
        }
    }

    /// Records that a worker is given the answers of a large entry.
    pub(super) fn worker_began(&mut self, commands: usize) {
        self.answering += commands;
    }

    /// Records that the worker has caught up with the answers of a large entry.
    pub(super) fn worker_caught_up(&mut self, commands: usize) {
        self.answering -= commands;
    }

    /// Returns until when the next entry waits; `None` if it may leave now.
    pub(super) fn until(&self, now: Instant) -> Option<Instant> {
        if self.is_full() {
            return None;
        }
        let is_spaced = !self.is_urgent && self.overlaps.contains(&true);
        let spaced = self.left_at.filter(|_| is_spaced).map(|at| at + SPACING);
        let reserved = self
            .reserved
            .filter(|(places, _)| *places > 0 && !self.is_urgent);
        let reserved = reserved.map(|(_, since)| since + WAIT_MIN);
        let is_in_lockstep = self.recent - self.recent_in_lockstep <= self.recent / OTHERS_SHARE;
        let returned = self.returns_by().filter(|_| is_in_lockstep);
        let busy = match self.under_way() >= COMMANDS_MIN {
            true => returned.or_else(|| self.half_done_by()),
            false => None,
        };
        let deferred = self
            .deferred
            .filter(|(commands, _)| *commands == self.commands);
        let deferred = deferred.map(|(_, since)| since + DEFERRAL);
        let until = spaced.max(reserved).max(busy).max(deferred);
        until.filter(|until| now < *until)
    }

    /// Returns whether the waiting commands fill an entry.
    pub(super) fn is_full(&self) -> bool {
        self.commands >= COMMANDS_FULL || self.bytes >= ENTRY_BYTES
    }

    /// Returns when the clients in lockstep should all be back, if any is missing.
    fn returns_by(&self) -> Option<Instant> {
        let since = self.returning.since?;
        (self.returning.commands > 0).then(|| since + time_for(self.under_way()))
    }

    /// Returns when the entries in flight should be half done, if there are any. Two at a time keep a disk busy.
    fn half_done_by(&self) -> Option<Instant> {
        let commands = self.in_flight + self.answering;
        let time = round_trips(commands).max(self.commit_time) / 2;
        (commands > 0).then_some(self.left_at? + time.min(WAIT_MAX))
    }

    /// Returns how soon after its answers a client must send again to count as in lockstep.
    fn soon(&self) -> Duration {
        time_for(self.under_way()).max(SPACING)
    }

    fn under_way(&self) -> usize {
        self.commands + self.in_flight + self.returning.commands
    }
}

/// Returns how long it takes to answer this many commands and to read as many new ones.
fn round_trips(commands: usize) -> Duration {
    WAIT_MIN + WAIT_EACH * u32::try_from(commands).unwrap_or(u32::MAX)
}

/// Returns how long an entry waits for the round trips of this many commands: at most [`WAIT_MAX`].
fn time_for(commands: usize) -> Duration {
    round_trips(commands).min(WAIT_MAX)
}

#[cfg(test)]
#[path = "linger_test.rs"]
mod tests;

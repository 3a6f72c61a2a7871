//! Tells clients that wait for each answer from those that send at their own pace. No clock: times are arguments.
//!
//! Delaying a command lowers the rate of the first kind, and not that of the second. One client of each kind can share
//! an entry, so counts over all clients cannot tell them apart.
//!
//! A client is **in lockstep** if, two of the last three times, it has soon followed its answers with exactly as many
//! commands. That covers one thread and many threads on one connection. A client with its own pace comes late, or sends a
//! command that no answer has prompted. A wrong verdict costs a log entry or a few milliseconds, and never a message.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::time::Instant;

/// A client that has had no command and no answer for this long is forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_millis(100);

/// A connection of a client. Two of them may share an id, and then count as one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientId(u64);

impl From<SocketAddr> for ClientId {
    fn from(address: SocketAddr) -> Self {
        let host = match address.ip() {
            IpAddr::V4(host) => u64::from(host.to_bits()),
            IpAddr::V6(host) => (host.to_bits() ^ host.to_bits() >> 64) as u64,
        };
        Self(host.rotate_left(16) ^ u64::from(address.port()))
    }
}

/// What a new command shows of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Own,
    /// It is in lockstep, and has yet to follow further answers.
    Sending,
    /// It is in lockstep, and sends no more until it is answered.
    Waiting,
}

#[derive(Debug)]
struct Client {
    /// Answers that no command has followed yet.
    answers: usize,
    /// When the first of those was given.
    answered_at: Instant,
    /// How long it took to follow all its answers, the last three times.
    delays: [Duration; 3],
}

impl Client {
    fn new(now: Instant) -> Self {
        Self {
            answers: 0,
            answered_at: now,
            delays: [Duration::MAX; 3],
        }
    }

    fn followed_after(&mut self, delay: Duration) {
        self.delays = [self.delays[1], self.delays[2], delay];
        self.answers = 0;
    }

    /// Returns the median, because any client is late now and then.
    fn delay(&self) -> Duration {
        let mut delays = self.delays;
        delays.sort_unstable();
        delays[1]
    }
}

/// The clients that were answered lately.
#[derive(Debug, Default)]
pub(super) struct Paces {
    clients: BTreeMap<ClientId, Client>,
    swept_at: Option<Instant>,
}

impl Paces {
    /// Records commands of a client. It is in lockstep if it follows its answers within `soon`.
    pub(super) fn sent(
        &mut self,
        id: ClientId,
        commands: usize,
        soon: Duration,
        now: Instant,
    ) -> Pace {
        let Some(client) = self.clients.get_mut(&id) else {
            return Pace::Own;
        };
        match client.answers.checked_sub(commands) {
            None => *client = Client::new(now),
            Some(0) => client.followed_after(now - client.answered_at),
            Some(answers) => client.answers = answers,
        }
        match client.answers {
            _ if client.delay() > soon => Pace::Own,
            0 => Pace::Waiting,
            _ => Pace::Sending,
        }
    }

    /// Records answers to a client. Returns how long it takes to follow its answers.
    pub(super) fn answered(
        &mut self,
        id: ClientId,
        answers: usize,
        soon: Duration,
        now: Instant,
    ) -> Duration {
        let client = self.clients.entry(id).or_insert(Client::new(now));
        if client.answers > 0 && now > client.answered_at + soon {
            client.followed_after(Duration::MAX);
        }
        if client.answers == 0 {
            client.answered_at = now;
        }
        client.answers += answers;
        client.delay()
    }

    /// Forgets the clients that have fallen silent.
    pub(super) fn sweep(&mut self, now: Instant) {
        let is_recent = |at: Instant| now < at + FORGOTTEN_AFTER;
        if !self.swept_at.is_some_and(is_recent) {
            self.clients
                .retain(|_, client| is_recent(client.answered_at));
            self.swept_at = Some(now);
        }
    }

    #[cfg(test)]
    pub(super) fn known(&self) -> usize {
        self.clients.len()
    }
}

//! Quotas on connections, and on the rates at which clients send and receive.
//!
//! Each broker counts for itself, in memory. The limits are read from the configuration at each use. A send or a pull
//! to which none applies takes no lock and reads no clock.

mod buckets;
mod rates;
mod receive;
mod seats;
mod streaks;

use std::{fmt::Display, net::IpAddr, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::framing::frame_io::Refusals;
use raftmq_telemetry::health::QuotaTrouble;
use tokio::time::Instant;

pub use self::{rates::Amount, receive::Allowance, seats::Seat};
use self::{
    rates::{Limits, Rates},
    seats::Seats,
    streaks::Streaks,
};
use crate::{
    Node,
    access::Caller,
    error::{Cause, Error},
};

/// Longest pause of a client that sends one-way. Its heartbeats wait too.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Decides whether clients are within their quotas.
#[derive(Debug)]
pub struct QuotaService {
    node: Arc<Node>,
    addresses: Arc<Seats<IpAddr>>,
    users: Arc<Seats<String>>,
    sent: Mutex<Rates>,
    received: Mutex<Rates>,
    logged: Mutex<Refusals>,
    streaks: Mutex<Streaks>,
}

impl QuotaService {
    pub fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            addresses: Arc::default(),
            users: Arc::default(),
            sent: Mutex::default(),
            received: Mutex::default(),
            logged: Mutex::default(),
            streaks: Mutex::default(),
        }
    }

    /// Counts a connection from an address. At the limit, `make_room` may close another one and return true.
    pub fn connect(
        &self,
        address: IpAddr,
        make_room: impl FnOnce() -> bool,
    ) -> Result<Seat<IpAddr>, Error> {
        let address = address.to_canonical();
        let (seat, taken) = self.addresses.take(address);
        match self
            .node
            .config()
            .quotas
            .connections_per_address
            .of(&address)
        {
            Some(limit) if taken > limit && !make_room() => Err(self.refuse(
                Cause::Overloaded,
                "quotaConnectionsPerAddress",
                &address,
                limit,
            )),
            _ => Ok(seat),
        }
    }

    /// Counts a connection of a user. The user that brokers sign with has no limit: they must always reach each other.
    pub fn sign_in(&self, user: &str) -> Result<Seat<String>, Error> {
        let config = self.node.config();
        let is_broker = || {
            config
                .auth
                .credentials()
                .is_some_and(|own| own.access_key == user)
        };
        let (seat, taken) = self.users.take(user.to_owned());
        match config.quotas.connections_per_user.of(user) {
            Some(limit) if taken > limit && !is_broker() => {
                Err(self.refuse(Cause::Overloaded, "quotaConnectionsPerUser", &user, limit))
            }
            _ => Ok(seat),
        }
    }

    /// Counts a send, or refuses it if it `may_fail` and a quota is used up.
    pub fn send(
        &self,
        caller: &Caller,
        topic: &str,
        amount: Amount,
        may_fail: bool,
    ) -> Result<(), Error> {
        let Some(limits) = Limits::to_send(&self.node.config(), caller.user(), topic) else {
            return Ok(());
        };
        let patience = if may_fail {
            Duration::ZERO
        } else {
            Duration::MAX
        };
        let taken = lock(&self.sent).take(&limits, amount, patience);
        match taken {
            Ok(_) => Ok(()),
            Err(limit) => Err(self.refuse(Cause::Overloaded, limit.key, &limit.name, limit.rate)),
        }
    }

    /// Counts `amount`, and returns how long a sender that cannot be refused has to pause.
    pub fn pause(&self, caller: &Caller, topic: &str, amount: Amount) -> Option<Duration> {
        let limits = Limits::to_send(&self.node.config(), caller.user(), topic)?;
        let (wait, limit) = lock(&self.sent)
            .take(&limits, amount, Duration::MAX)
            .ok()??;
        self.note("delayed", limit.key, &limit.name);
        Some(wait.min(PAUSE_MAX))
    }

    /// Returns what a consumer may receive, or `None` if it has no limit.
    pub fn allowance<'a>(
        &'a self,
        caller: &'a Caller,
        topic: &'a str,
    ) -> Option<Box<Allowance<'a>>> {
        let limits = Limits::to_receive(&self.node.config(), caller.user(), topic)?;
        Some(Box::new(Allowance::new(self, limits)))
    }

    /// Returns the quotas that keep refusing clients.
    pub fn troubles(&self) -> Vec<QuotaTrouble> {
        lock(&self.streaks).lasting(Instant::now())
    }

    fn refuse(&self, cause: Cause, key: &str, name: &dyn Display, limit: u64) -> Error {
        self.note("refused", key, name);
        lock(&self.streaks).note(key, name.to_string(), Instant::now());
        Error::new(
            cause,
            format!("[QUOTA]flow control: {name} has reached {key}={limit}"),
        )
    }

    fn note(&self, result: &str, key: &str, name: &dyn Display) {
        self.node.metrics.quotas.exceeded(key, result);
        let due = lock(&self.logged).count(Instant::now());
        if let Some(count) = due {
            tracing::warn!(
                quota = key,
                name = name.to_string(),
                result,
                count,
                "quota exceeded"
            );
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

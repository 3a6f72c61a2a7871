//! What the calls of one connection share: its place in the lobby and the quotas, its memory, and its sessions.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, Bytes};
use h2::{Ping, PingPong};
use parking_lot::Mutex;
use raftmq_config::Port;
use raftmq_host::{
    budget::{Account, Holder, NoRoom, Permit},
    limits::CONNECTION_IDLE_TIMEOUT,
    lobby::Pass,
};
use raftmq_node::{access::Caller, error::Error, quotas::Seat};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Successes;
use crate::{gateway::Gateway, session::Sessions};

/// Users that a connection remembers. A client has one; a proxy may pass on the calls of many.
const USERS_MAX: usize = 64;
/// Memory of a stream whose answer is not written yet, besides that answer. Unit: bytes.
const ANSWER_COST_BYTES: usize = 1 << 10;
/// Silence after which a client is pinged, and the time for its answer. A frozen one would keep its messages.
const PING_TIME: Duration = Duration::from_secs(45);

pub(super) struct Connection {
    pub(super) gateway: Arc<Gateway>,
    pub(super) successes: Successes,
    pub(super) peer: SocketAddr,
    pub(super) port: Port,
    pub(super) account: Arc<Account>,
    /// `None` at a broker without authentication.
    pub(super) pass: Option<Arc<Pass>>,
    pub(super) sessions: Arc<Sessions>,
    users: Mutex<Vec<(String, Seat<String>)>>,
    /// Whether the client has read anything since the last check.
    has_read: AtomicBool,
    /// When the client last began a call or answered a ping.
    heard: Mutex<Instant>,
    _seat: Seat<IpAddr>,
}

impl Connection {
    /// Returns `None` if the address has too many connections.
    pub(super) fn admit(
        gateway: &Arc<Gateway>,
        successes: Successes,
        (peer, port): (SocketAddr, Port),
    ) -> Option<Arc<Self>> {
        let broker = &gateway.broker;
        let pass = broker
            .services
            .auth
            .is_on()
            .then(|| broker.lobby.enter(peer.ip()));
        let make_room = || pass.as_ref().is_some_and(|pass| pass.displace(peer.ip()));
        Some(Arc::new(Self {
            _seat: broker.services.quotas.connect(peer.ip(), make_room).ok()?,
            gateway: Arc::clone(gateway),
            successes,
            peer,
            port,
            account: broker.budget.account(),
            pass,
            sessions: Sessions::new(Arc::clone(gateway)),
            users: Mutex::default(),
            has_read: AtomicBool::new(false),
            heard: Mutex::new(Instant::now()),
        }))
    }

    /// Notes the user that has signed a call. Fails if it has too many other connections.
    pub(super) fn sign_in(&self, caller: &Caller) -> Result<(), Error> {
        let (Some(user), Some(pass)) = (caller.user(), &self.pass) else {
            return Ok(());
        };
        let mut users = self.users.lock();
        if !users.iter().any(|(known, _)| known == user) {
            let seat = self.gateway.broker.services.quotas.sign_in(user)?;
            users.truncate(USERS_MAX - 1);
            users.push((user.to_owned(), seat));
            pass.sign_in();
        }
        Ok(())
    }

    /// Takes memory for a request, and waits a short time for it if necessary.
    pub(super) async fn take(&self, bytes: usize) -> Result<Permit, Error> {
        let guest = self.pass.as_ref().filter(|pass| pass.is_guest());
        if guest.is_none()
            && let Some(permit) = self.account.try_take(Holder::Received, bytes)
        {
            return Ok(permit);
        }
        // Boxed, so that calls that need not wait do not carry its size.
        let taken = Box::pin(async {
            if let Some(pass) = guest {
                pass.reserve(self.account.held_bytes() + bytes).await?;
            }
            self.account.wait_to_take(Holder::Received, bytes).await
        });
        taken.await.map_err(|reason| {
            if reason == NoRoom::Busy {
                self.gateway.broker.metrics.limit_reached("memory_budget");
            }
            reason.into()
        })
    }

    /// Charges a part of an answer until it has been written.
    pub(super) fn charged(self: &Arc<Self>, bytes: Bytes) -> Unsent {
        let permit = self
            .account
            .take(Holder::Answers, bytes.len() + ANSWER_COST_BYTES);
        Unsent {
            bytes,
            connection: Arc::clone(self),
            _permit: permit,
        }
    }

    /// Waits until the client has long made no call, or has long read none of its answers.
    pub(super) async fn until_useless(&self) {
        loop {
            let had_unsent = self.account.unsent_bytes() > 0;
            sleep(CONNECTION_IDLE_TIMEOUT).await;
            let is_stalled = had_unsent && self.account.unsent_bytes() > 0;
            if !self.has_read.swap(false, Ordering::Relaxed)
                && (is_stalled || self.account.held_bytes() == 0)
            {
                return;
            }
        }
    }

    pub(super) fn hear(&self, now: Instant) {
        *self.heard.lock() = now;
    }

    /// Waits until a silent client fails to answer a ping.
    pub(super) async fn until_frozen(&self, mut pings: PingPong) {
        loop {
            let due = *self.heard.lock() + PING_TIME;
            if Instant::now() < due {
                sleep_until(due).await;
            } else if let Ok(Ok(_)) = timeout(PING_TIME, pings.ping(Ping::opaque())).await {
                self.hear(Instant::now());
            } else {
                return;
            }
        }
    }

    /// `is_orderly`: its other end has closed it without an error.
    pub(super) fn close(&self, is_orderly: bool) {
        self.account.close();
        self.sessions.close(is_orderly);
    }
}

pub(super) struct Unsent {
    bytes: Bytes,
    connection: Arc<Connection>,
    _permit: Permit,
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.connection.has_read.store(true, Ordering::Relaxed);
    }
}

//! Ends connections whose clients should connect to another broker (`misplaced.rs`), at a moment when no
//! request is pending.
//!
//! Java clients from 5.3.2 on get a `GO_AWAY` response, and repeat the request on a new connection. Other
//! clients do not know this response. For them, all responses are held back for a moment. Once every request
//! has one, no client thread can send another, and the responses are written together with the end of the
//! connection.
//!
//! Go consumers pull again the moment they have a result, and do not notice that the connection has ended with that
//! pull unanswered: they wait 30 s for it, and then pause for 3 s. So their last pulls are refused, also when the broker
//! stops. That leaves only the pause, after which they connect again.
//!
//! A Java consumer can miss the end of a connection too, if one of its threads replaces the connection while another has just
//! sent a pull on it. That pull then waits 30 s. A stopping broker provokes this, because it answers all waiting pulls at once.
//! So where the address leads on to another member, it first answers the next pulls with `GO_AWAY`.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use raftmq_remoting::{LanguageCode, RemotingCommand, RequestCode, ResponseCode, code::version};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::Connection;

/// Older clients send a heartbeat every 30 s, but not when they connect. Their connections end shortly before
/// a heartbeat, so that the leader does not serve them for long without knowing their subscriptions.
const BEFORE_HEARTBEAT: Duration = Duration::from_secs(28);
/// Minimum time to hold responses back. A client thread that has just received one sends its next request in
/// that time, and then waits too. Longer than a round trip to another region.
const HOLD_MIN: Duration = Duration::from_millis(50);
/// Maximum time to hold responses back. A forwarded send takes a few milliseconds.
const HOLD_MAX: Duration = Duration::from_millis(100);
/// Interval at which the unanswered requests are checked meanwhile.
const CHECK_PAUSE: Duration = Duration::from_millis(1);
/// Back-off after such an attempt has failed. A client that sends without waiting for responses has no quiet
/// moment, and stays.
const TRY_AGAIN: Duration = Duration::from_secs(10);

/// Silence after which a client that was told to go is considered gone.
const SILENCE: Duration = Duration::from_secs(1);
/// Maximum number of checks for this silence.
const SILENCES_MAX: u32 = 5;

/// How often a stopping broker looks, every [`HOLD_MIN`], whether a consumer has gone.
const LOOKS_BEFORE_STOP: u32 = 10;

/// State of a connection that is about to end.
#[derive(Debug, Default)]
pub(super) struct Farewell {
    /// The client should go. Its long polls are answered at once.
    begun: AtomicBool,
    told: Notify,
    /// Responses are held back.
    holds: AtomicBool,
    /// The client understands `GO_AWAY`.
    understands: AtomicBool,
    /// The client is a Go consumer.
    pulls_blindly: AtomicBool,
    /// The client has pulled.
    pulls: AtomicBool,
    /// The client has used an address that follows the leader.
    seeks_leader: AtomicBool,
    /// Number of requests answered with `GO_AWAY`.
    sent_away: AtomicUsize,
    /// The connection was relayed by a port keeper.
    relayed: AtomicBool,
    heartbeat: Mutex<Option<Instant>>,
}

impl Farewell {
    /// Records what a request reveals about its client. Returns the response if the client should send the
    /// request elsewhere.
    pub(super) fn hear(&self, command: &RemotingCommand) -> Option<RemotingCommand> {
        let is_java = command.language == LanguageCode::JAVA;
        let understands = is_java && command.version > version::V5_3_1;
        self.understands.store(understands, Ordering::Relaxed);
        if understands && self.is_begun() && !command.is_oneway() {
            self.sent_away.fetch_add(1, Ordering::Relaxed);
            let response = RemotingCommand::response_to(command, ResponseCode::GO_AWAY);
            return Some(response.with_remark("another broker leads: connect again"));
        }
        if command.code == RequestCode::PULL_MESSAGE.0 {
            self.pulls.store(true, Ordering::Relaxed);
            if command.language == LanguageCode::GO {
                self.pulls_blindly.store(true, Ordering::Relaxed);
            }
        }
        if RequestCode(command.code) == RequestCode::HEART_BEAT {
            let mut heartbeat = self.heartbeat.lock();
            *heartbeat = Some(Instant::now());
        }
        None
    }

    /// Returns the refusal that replaces a response after which the client would send into the ending connection.
    pub(super) fn instead_of(
        &self,
        code: RequestCode,
        response: &RemotingCommand,
    ) -> Option<RemotingCommand> {
        let is_last_pull = code == RequestCode::PULL_MESSAGE
            && self.pulls_blindly.load(Ordering::Relaxed)
            && self.is_begun();
        // The news of a reset is told only once, and the client pauses after it anyway.
        (is_last_pull && response.code != ResponseCode::PULL_OFFSET_MOVED.0).then(|| {
            RemotingCommand::response_to(response, ResponseCode::SERVICE_NOT_AVAILABLE)
                .with_remark("this connection ends: connect again")
        })
    }

    /// Records that the client has used an address that follows the leader.
    pub(super) fn note_leader_address(&self) {
        self.seeks_leader.store(true, Ordering::Relaxed);
    }

    /// Records that the connection was relayed by a port keeper.
    pub(super) fn note_relay(&self) {
        self.relayed.store(true, Ordering::Relaxed);
    }

    /// Whether the connection was relayed by a port keeper.
    pub(super) fn is_relayed(&self) -> bool {
        self.relayed.load(Ordering::Relaxed)
    }

    pub(super) fn is_begun(&self) -> bool {
        self.begun.load(Ordering::SeqCst)
    }

    /// Waits until the client should go.
    pub(super) async fn begun(&self) {
        // Created before the check, so that it also sees a notification in between.
        let told = self.told.notified();
        if !self.is_begun() {
            told.await;
        }
    }

    fn begin(&self, begun: bool) {
        self.begun.store(begun, Ordering::SeqCst);
        self.told.notify_waiters();
    }

    /// Whether responses are held back.
    pub(super) fn holds(&self) -> bool {
        self.holds.load(Ordering::SeqCst)
    }

    pub(super) fn has_heard_heartbeat(&self) -> bool {
        self.heartbeat.lock().is_some()
    }

    /// Returns the time until shortly before the client's next heartbeat, or `None` if that is now or no
    /// heartbeat was received.
    fn until_heartbeat(&self) -> Option<Duration> {
        let heartbeat = self.heartbeat.lock();
        let left = BEFORE_HEARTBEAT.checked_sub((*heartbeat)?.elapsed());
        left.filter(|left| !left.is_zero())
    }
}

/// Returns when a stopping broker may stop reading: a pull that is on its way must still get its refusal or its `GO_AWAY`, and
/// what a quota has held back must be read.
pub(super) async fn before_stop(connection: &Connection) {
    let farewell = &connection.farewell;
    let is_set = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
    let can_move = is_set(&farewell.understands) && is_set(&farewell.seeks_leader);
    if can_move && is_set(&farewell.pulls) {
        farewell.begin(true);
        let mut told = 0;
        for _ in 0..LOOKS_BEFORE_STOP {
            sleep(HOLD_MIN).await;
            let before = std::mem::replace(&mut told, farewell.sent_away.load(Ordering::Relaxed));
            if told > 0 && told == before && connection.is_quiet() {
                break;
            }
        }
    } else if connection.throttle.is_paused() || is_set(&farewell.pulls_blindly) {
        farewell.begin(true);
        sleep(HOLD_MAX).await;
    }
}

/// Waits for a moment when no request on the connection is pending. All requests that have arrived by then
/// were read. The caller must end the connection before it polls the reader again.
///
/// A broker that `is_cut_off` has no such moment, because requests wait there until they fail. It does not wait for one.
pub(super) async fn quiet_moment(connection: &Connection, is_cut_off: impl Fn() -> bool) {
    let farewell = &connection.farewell;
    loop {
        if farewell.understands.load(Ordering::Relaxed) {
            farewell.begin(true);
            return gone(connection).await;
        }
        if is_cut_off() {
            return farewell.begin(true);
        }
        if let Some(left) = farewell.until_heartbeat() {
            sleep(left).await;
        } else if all_answered(connection).await {
            return;
        } else {
            sleep(TRY_AGAIN).await;
        }
    }
}

/// Waits until a client that was told to go has gone. Its next request may be a heartbeat, half a minute
/// later.
async fn gone(connection: &Connection) {
    let farewell = &connection.farewell;
    let mut looks = 0;
    while looks < SILENCES_MAX {
        let before = farewell.sent_away.load(Ordering::Relaxed);
        sleep(SILENCE).await;
        let was_silent = before == farewell.sent_away.load(Ordering::Relaxed);
        if before > 0 && was_silent && connection.is_quiet() {
            return;
        }
        looks += u32::from(before > 0);
    }
}

/// Holds responses back until every request has one. If that takes too long, they are written and the
/// connection continues as before. Returns whether it succeeded.
async fn all_answered(connection: &Connection) -> bool {
    let farewell = &connection.farewell;
    farewell.holds.store(true, Ordering::SeqCst);
    farewell.begin(true);
    let begun = Instant::now();
    while begun.elapsed() < HOLD_MAX {
        sleep(CHECK_PAUSE).await;
        if begun.elapsed() >= HOLD_MIN && connection.is_quiet() {
            return true;
        }
    }
    farewell.begin(false);
    farewell.holds.store(false, Ordering::SeqCst);
    connection.wake();
    false
}

#[cfg(test)]
#[path = "farewell_test.rs"]
mod tests;

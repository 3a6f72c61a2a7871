//! Limits the memory that clients hold in this process, with one budget for all purposes.
//!
//! Each connection has an [`Account`]. Memory up to its share, [`SHARE_BYTES`], is always granted,
//! so other connections cannot starve it. Beyond that it draws on a common pool, under one rule: no
//! account may draw more than remains free for all. A single greedy connection therefore gets half
//! of the pool, and N of them leave one part in N + 1 free for new ones.
//!
//! Memory is held by a [`Permit`] and released when that is dropped. This module only counts:
//! `framing/intake.rs` defines the cost of a request, and the code that builds a response its cost.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use prometheus::{IntGauge, IntGaugeVec, Opts};
use raftmq_remoting::frame::FRAME_BYTES_MAX;
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, timeout_at},
};

use crate::process::memory_bytes;

/// Memory that every connection may hold, whatever the others do. Unit: bytes. Enough for some requests of a few KiB,
/// or for one response to an ordinary pull; 10,000 connections together hold 320 MiB.
pub const SHARE_BYTES: usize = 32 << 10;

/// Smallest budget that may be configured: the largest frame, which is charged twice, must fit into
/// half of it. Unit: bytes.
pub const BUDGET_BYTES_MIN: u64 = 64 << 20;
/// Largest budget that may be configured, more than any machine has. Unit: bytes.
pub const BUDGET_BYTES_MAX: u64 = 1 << 40;

/// Largest default budget: 2,000 requests of 256 KiB, far more than are ever in flight while
/// clients read. The rest of the memory serves the page cache.
const DEFAULT_BUDGET_BYTES_MAX: u64 = 1 << 30;
/// The default budget is the machine's memory divided by this. The rest is for the tail of the log,
/// the consume queue, connections, and what the allocator keeps.
const DEFAULT_BUDGET_PART: u64 = 4;

/// Bytes of unwritten responses that one connection may have; a single response may be larger.
/// Eight full pulls keep the network busy, and many slow readers still cost little.
pub const UNSENT_BYTES_MAX: usize = 2 << 20;

/// How long a request waits for memory before it is refused. RocketMQ clients give up a send after
/// 3 s, and the refusal should arrive before that, because it makes them try another broker.
pub(crate) const ROOM_TIMEOUT: Duration = Duration::from_secs(2);

const _: () = assert!(BUDGET_BYTES_MIN as usize >= 2 * 2 * FRAME_BYTES_MAX);

/// Returns the size of a process's budget: as configured, or the default. Unit: bytes.
#[must_use]
pub fn bytes_of(configured: Option<u64>) -> u64 {
    configured.unwrap_or_else(|| default_bytes(memory_bytes()))
}

/// Returns the default budget for a process that may use `memory_bytes`.
#[must_use]
pub fn default_bytes(memory_bytes: u64) -> u64 {
    (memory_bytes / DEFAULT_BUDGET_PART).clamp(BUDGET_BYTES_MIN, DEFAULT_BUDGET_BYTES_MAX)
}

/// What memory is held for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Frames that are being received, and requests that are being handled.
    Received,
    /// Sends that wait in the proposer or for their outcome.
    Proposer,
    /// Requests that wait for a leader.
    Held,
    /// Pulls that wait for a message.
    Parked,
    /// Responses that are being built or are not written yet.
    Answers,
    /// The groups and subscriptions of connected clients.
    Sessions,
}

impl Holder {
    const ALL: [Self; 6] = [
        Self::Received,
        Self::Proposer,
        Self::Held,
        Self::Parked,
        Self::Answers,
        Self::Sessions,
    ];

    /// Returns the value of the label in metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Received => "received",
            Self::Proposer => "proposer",
            Self::Held => "held",
            Self::Parked => "parked",
            Self::Answers => "answers",
            Self::Sessions => "sessions",
        }
    }
}

/// Memory was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRoom {
    /// Too much memory is held, and none was released in time.
    Busy,
    /// The connection is closed.
    Closed,
}

/// The memory budget of a process.
#[derive(Debug)]
pub struct Budget {
    bytes: usize,
    /// Memory that all accounts hold beyond their shares. May exceed the budget by responses whose
    /// size was not known in advance.
    drawn: AtomicUsize,
    waiting: Waiting,
    holders: [IntGauge; Holder::ALL.len()],
}

impl Budget {
    /// Creates a budget that reports its size in `size` and the held memory in `held`, by the label `holder`.
    #[must_use]
    pub fn new(bytes: u64, size: &IntGauge, held: &IntGaugeVec) -> Arc<Self> {
        size.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        Arc::new(Self {
            bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
            drawn: AtomicUsize::new(0),
            waiting: Waiting::default(),
            holders: Holder::ALL.map(|holder| held.with_label_values(&[holder.name()])),
        })
    }

    /// Creates a budget without visible metrics.
    ///
    /// # Panics
    /// Never: the names of the gauges are valid.
    #[must_use]
    pub fn unseen(bytes: u64) -> Arc<Self> {
        let held = IntGaugeVec::new(Opts::new("held_bytes", "By holder."), &["holder"]);
        let size = IntGauge::new("budget_bytes", "Together.");
        Self::new(
            bytes,
            &size.expect("a valid name"),
            &held.expect("valid names"),
        )
    }

    /// Creates an account for a connection.
    pub fn account(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account {
            budget: Arc::clone(self),
            held: AtomicUsize::new(0),
            unsent: AtomicUsize::new(0),
            receiving: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            turn: Mutex::new(()),
            waiting: Waiting::default(),
        })
    }

    /// Reports `bytes` that were received as held for `holder` until the guard is dropped.
    pub fn show(self: &Arc<Self>, holder: Holder, bytes: usize) -> Shown {
        self.moved(Holder::Received, holder, bytes);
        Shown {
            budget: Arc::clone(self),
            holder,
            bytes,
        }
    }

    fn moved(&self, from: Holder, to: Holder, bytes: usize) {
        self.gauge(from).sub(signed(bytes));
        self.gauge(to).add(signed(bytes));
    }

    fn gauge(&self, holder: Holder) -> &IntGauge {
        &self.holders[holder as usize]
    }

    /// Draws `bytes` from the pool if the account, which then has drawn `together`, may do so.
    fn try_draw(&self, bytes: usize, together: usize) -> bool {
        let draw = |drawn: usize| {
            let then = drawn.saturating_add(bytes);
            (together <= self.bytes.saturating_sub(then)).then_some(then)
        };
        self.drawn
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, draw)
            .is_ok()
    }
}

/// Converts a size for a gauge, which is signed; nothing in memory has 2^63 bytes.
fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Returns how much an account that holds `held` bytes has drawn from the pool.
fn beyond_share(held: usize) -> usize {
    held.saturating_sub(SHARE_BYTES)
}

/// Tasks that wait until memory is released. Without any, a notification costs only a load.
#[derive(Debug, Default)]
struct Waiting {
    tasks: AtomicUsize,
    told: Notify,
}

impl Waiting {
    /// Wakes all of them to check again. What they check must have been written before, with SeqCst.
    fn tell(&self) {
        if self.tasks.load(Ordering::SeqCst) > 0 {
            self.told.notify_waiters();
        }
    }

    fn begin(&self) -> WaitingTask<'_> {
        self.tasks.fetch_add(1, Ordering::SeqCst);
        WaitingTask(self)
    }
}

/// Counts a waiting task until it is dropped.
struct WaitingTask<'a>(&'a Waiting);

impl Drop for WaitingTask<'_> {
    fn drop(&mut self) {
        self.0.tasks.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The memory that one connection holds.
#[derive(Debug)]
pub struct Account {
    budget: Arc<Budget>,
    held: AtomicUsize,
    /// The part of `held` that is for responses.
    unsent: AtomicUsize,
    /// Whether a frame has arrived in part, or waits for memory.
    receiving: AtomicBool,
    closed: AtomicBool,
    /// Responses wait for room one at a time, in order. Otherwise all responses to a slow client
    /// would be woken whenever it reads a few bytes.
    turn: Mutex<()>,
    /// Tasks that wait for a change of this account.
    waiting: Waiting,
}

impl Account {
    /// Returns how many bytes the connection holds.
    pub fn held_bytes(&self) -> usize {
        self.held.load(Ordering::SeqCst)
    }

    /// Returns how many of these bytes are for responses.
    pub fn unsent_bytes(&self) -> usize {
        self.unsent.load(Ordering::SeqCst)
    }

    /// Returns whether a frame has begun to arrive and is not decoded yet.
    pub fn is_receiving(&self) -> bool {
        self.receiving.load(Ordering::SeqCst)
    }

    pub(crate) fn set_receiving(&self, receiving: bool) {
        self.receiving.store(receiving, Ordering::Release);
    }

    /// Closes the account: tasks that wait for memory give up.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.waiting.tell();
    }

    /// Returns whether the account is closed.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Takes `bytes` if the budget allows it.
    pub fn try_take(self: &Arc<Self>, holder: Holder, bytes: usize) -> Option<Permit> {
        let before = self.held.fetch_add(bytes, Ordering::SeqCst);
        let (held, share) = (beyond_share(before + bytes), beyond_share(before));
        if held > share && !self.budget.try_draw(held - share, held) {
            // Other tasks may have moved the bound between share and pool meanwhile.
            let now = self.held.fetch_sub(bytes, Ordering::SeqCst);
            let given_back = beyond_share(now) - beyond_share(now - bytes);
            let difference = (held - share).wrapping_sub(given_back);
            // Wraps around to a subtraction when more is given back.
            self.budget.drawn.fetch_add(difference, Ordering::SeqCst);
            return None;
        }
        Some(self.permit(holder, bytes))
    }

    /// Takes `bytes` regardless of the budget.
    pub fn take(self: &Arc<Self>, holder: Holder, bytes: usize) -> Permit {
        self.charge(bytes);
        self.permit(holder, bytes)
    }

    fn charge(&self, bytes: usize) {
        let before = self.held.fetch_add(bytes, Ordering::SeqCst);
        let drawn = beyond_share(before + bytes) - beyond_share(before);
        if drawn > 0 {
            self.budget.drawn.fetch_add(drawn, Ordering::SeqCst);
        }
    }

    /// Creates the permit for bytes that are already charged.
    fn permit(self: &Arc<Self>, holder: Holder, bytes: usize) -> Permit {
        let mut permit = Permit {
            account: Arc::clone(self),
            holder,
            bytes: 0,
        };
        permit.count(bytes);
        permit
    }

    fn give_back(&self, bytes: usize) {
        let before = self.held.fetch_sub(bytes, Ordering::SeqCst);
        let drawn = beyond_share(before) - beyond_share(before - bytes);
        if drawn > 0 {
            self.budget.drawn.fetch_sub(drawn, Ordering::SeqCst);
            self.budget.waiting.tell();
        }
        self.waiting.tell();
    }

    /// Takes `bytes`, waiting a short time for them if necessary.
    pub async fn wait_to_take(
        self: &Arc<Self>,
        holder: Holder,
        bytes: usize,
    ) -> Result<Permit, NoRoom> {
        self.take_until(holder, bytes, Instant::now() + ROOM_TIMEOUT)
            .await
    }

    async fn take_until(
        self: &Arc<Self>,
        holder: Holder,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Permit, NoRoom> {
        if let Some(permit) = self.try_take(holder, bytes) {
            return Ok(permit);
        }
        let (_own, _all) = (self.waiting.begin(), self.budget.waiting.begin());
        let taken = async {
            loop {
                // Created before the check, so that a notification between the two is not lost.
                let own = self.waiting.told.notified();
                let all = self.budget.waiting.told.notified();
                if self.is_closed() {
                    return Err(NoRoom::Closed);
                }
                if let Some(permit) = self.try_take(holder, bytes) {
                    return Ok(permit);
                }
                tokio::select! {
                    biased;
                    () = own => {}
                    () = all => {}
                }
            }
        };
        timeout_at(deadline, taken)
            .await
            .unwrap_or(Err(NoRoom::Busy))
    }

    /// Takes `bytes` for a response. Waits until the client has read most of its earlier responses,
    /// which the write timeouts of the connection limit, and then a short time for the budget.
    pub async fn room(self: &Arc<Self>, bytes: usize) -> Result<Permit, NoRoom> {
        let deadline = Instant::now() + ROOM_TIMEOUT;
        let _turn = self.turn.lock().await;
        let fits = || {
            let unsent = self.unsent_bytes();
            unsent == 0 || unsent + bytes <= UNSENT_BYTES_MAX
        };
        self.until(fits).await?;
        self.take_until(Holder::Answers, bytes, deadline).await
    }

    /// Waits until `is_met`, which is checked whenever the account releases memory.
    pub async fn until(&self, is_met: impl Fn() -> bool) -> Result<(), NoRoom> {
        if is_met() && !self.is_closed() {
            return Ok(());
        }
        let _waiting = self.waiting.begin();
        loop {
            // Created before the check, so that a notification between the two is not lost.
            let told = self.waiting.told.notified();
            if self.is_closed() {
                return Err(NoRoom::Closed);
            }
            if is_met() {
                return Ok(());
            }
            told.await;
        }
    }
}

/// Memory that a connection holds until this is dropped.
#[derive(Debug)]
pub struct Permit {
    account: Arc<Account>,
    holder: Holder,
    bytes: usize,
}

impl Permit {
    /// Takes `bytes` more regardless of the budget.
    pub fn grow(&mut self, bytes: usize) {
        self.account.charge(bytes);
        self.count(bytes);
    }

    /// Releases everything.
    pub fn clear(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        if bytes == 0 {
            return;
        }
        if self.holder == Holder::Answers {
            self.account.unsent.fetch_sub(bytes, Ordering::SeqCst);
        }
        self.account.budget.gauge(self.holder).sub(signed(bytes));
        self.account.give_back(bytes);
    }

    /// Changes what the memory is held for. Not for [`Holder::Answers`], which is counted separately.
    pub fn becomes(&mut self, holder: Holder) {
        debug_assert!(self.holder != Holder::Answers && holder != Holder::Answers);
        self.account.budget.moved(self.holder, holder, self.bytes);
        self.holder = holder;
    }

    /// Counts bytes that are already charged.
    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.account.budget.gauge(self.holder).add(signed(bytes));
        if self.holder == Holder::Answers {
            self.account.unsent.fetch_add(bytes, Ordering::SeqCst);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Reports bytes under another holder until this is dropped; see [`Budget::show`].
#[derive(Debug)]
pub struct Shown {
    budget: Arc<Budget>,
    holder: Holder,
    bytes: usize,
}

impl Drop for Shown {
    fn drop(&mut self) {
        self.budget.moved(self.holder, Holder::Received, self.bytes);
    }
}

#[cfg(test)]
#[path = "budget_test.rs"]
mod tests;

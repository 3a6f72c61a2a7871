//! Slows consumers down. A pull or pop that has found messages books them, and waits until the bookings before it are
//! paid for. So consumers take turns, and see an error only if their turn would come after they have given up.

use std::time::Duration;

use raftmq_replica::long_poll::LongPoll;
use tokio::time::{Instant, sleep_until};

use super::{
    QuotaService, lock,
    rates::{Amount, Limits, Unit},
};
use crate::{
    context::Context,
    error::{Cause, Error},
};

/// One result has at most this part of a second's quota, so that many queues get a turn within one long poll.
const TURNS_PER_SECOND: u64 = 10;
/// How long a call may be held beyond the time that it has asked for. A refusal is held as long, because Java
/// consumers repeat a pull 20 ms after it.
const HOLD: Duration = Duration::from_millis(400);
/// Interval at which a waiting call checks whether its client or this broker is leaving.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The quotas of one pull or pop. What it has booked and not delivered is given back when it is dropped.
#[derive(Debug)]
pub struct Allowance<'a> {
    service: &'a QuotaService,
    limits: Limits<'a>,
    booked: Amount,
    delivered: Amount,
}

impl<'a> Allowance<'a> {
    pub(super) fn new(service: &'a QuotaService, limits: Limits<'a>) -> Self {
        Self {
            service,
            limits,
            booked: Amount::default(),
            delivered: Amount::default(),
        }
    }

    /// Lowers the limits of a result to those of one turn.
    pub fn cap(&self, messages_max: &mut usize, bytes_max: &mut usize) {
        for (unit, most) in [(Unit::Messages, messages_max), (Unit::Bytes, bytes_max)] {
            if let Some(rate) = self.limits.lowest_rate(unit) {
                let turn = usize::try_from(rate.div_ceil(TURNS_PER_SECOND));
                *most = turn.unwrap_or(usize::MAX).min(*most);
            }
        }
    }

    /// Books `expected`, unless the call has had its turn, and waits. Returns whether that took any time.
    ///
    /// # Errors
    /// [`Cause::Throttled`] if the turn would come after `deadline`, or the call cannot wait for it.
    pub async fn await_turn(
        &mut self,
        expected: Amount,
        deadline: Instant,
        context: &Context,
        long_poll: &LongPoll,
    ) -> Result<bool, Error> {
        if self.booked != Amount::default() {
            return Ok(false);
        }
        let (service, now) = (self.service, Instant::now());
        let patience = deadline.saturating_duration_since(now).max(HOLD);
        let taken = lock(&service.received).take(&self.limits, expected, patience);
        if taken.is_ok() {
            self.booked = expected;
        }
        let (wait, limit) = match taken {
            Ok(None) => return Ok(false),
            Ok(Some(turn)) => turn,
            Err(limit) => (HOLD, limit),
        };
        let is_over = || context.is_abandoned() || context.is_leaving() || long_poll.is_closed();
        let turn = now + wait;
        while Instant::now() < turn && !is_over() {
            sleep_until(turn.min(Instant::now() + RECHECK_INTERVAL)).await;
        }
        if taken.is_err() || Instant::now() < turn {
            return Err(service.refuse(Cause::Throttled, limit.key, &limit.name, limit.rate));
        }
        service.note("delayed", limit.key, &limit.name);
        Ok(true)
    }

    /// Notes what the consumer gets.
    pub fn deliver(&mut self, amount: Amount) {
        self.delivered = amount;
    }
}

impl Drop for Allowance<'_> {
    fn drop(&mut self) {
        if self.booked != self.delivered {
            lock(&self.service.received).correct(&self.limits, self.booked, self.delivered);
        }
    }
}

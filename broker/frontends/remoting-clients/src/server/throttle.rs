//! What quotas and access control leave behind on a connection: a pause in reading, and the memory of a refusal.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use raftmq_node::error::{Cause, Error};
use raftmq_peers::refusal::may_follow_a_refusal;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::{Instant, timeout};

use super::farewell::Farewell;

/// How long a refused query for an offset is remembered. Consumers ask again after 20 s.
const REFUSAL_KEPT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// Only the reader uses it. Unit: microseconds.
    pause: AtomicU64,
    refused: Mutex<Option<(Instant, Error)>>,
    first_held: OnceLock<Instant>,
}

impl Throttle {
    /// Delays the next request. The client notices, once its socket is full.
    pub(super) fn pause(&self, pause: Duration) {
        self.pause.store(
            u64::try_from(pause.as_micros()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pause.load(Ordering::Relaxed) > 0
    }

    /// Waits until the next request may be read. A connection that ends is read at once, so that it loses no request.
    pub(super) async fn resume(&self, farewell: &Farewell) {
        if self.is_paused() {
            let _ = timeout(
                Duration::from_micros(self.pause.load(Ordering::Relaxed)),
                farewell.begun(),
            )
            .await;
            self.pause(Duration::ZERO);
        }
    }

    /// Returns when a request first had to wait for the broker to catch up.
    pub(super) fn first_held(&self) -> Instant {
        *self.first_held.get_or_init(Instant::now)
    }

    /// Remembers a query for an offset that access control has refused; see [`Self::judge`].
    pub(super) fn note_answer(&self, request: &RemotingCommand, response: &RemotingCommand) {
        if request.code == RequestCode::QUERY_CONSUMER_OFFSET.0
            && response.code == ResponseCode::NO_PERMISSION.0
        {
            let error = Error::new(
                Cause::PermissionDenied,
                response.remark.clone().unwrap_or_default(),
            );
            *self.refused.lock() = Some((Instant::now(), error));
        }
    }

    /// Passes on the verdict on a request. A consumer that was refused its offset is also refused the end of the
    /// queue, even if it may have that: it would skip messages.
    pub(super) fn judge(
        &self,
        request: &RemotingCommand,
        verdict: Result<(), Error>,
    ) -> Result<(), Error> {
        let refused = || self.refused.lock();
        if let Err(error) = &verdict
            && RequestCode(request.code) == RequestCode::QUERY_CONSUMER_OFFSET
        {
            *refused() = Some((Instant::now(), error.clone()));
        }
        if may_follow_a_refusal(request)
            && let Some((since, error)) = &*refused()
            && since.elapsed() < REFUSAL_KEPT
        {
            return Err(error.clone());
        }
        verdict
    }
}

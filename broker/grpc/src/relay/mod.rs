//! Brings a call to the leader of its broker name, and holds it while there is none.
//!
//! ```text
//!   own name:     entry ── Raft port ──► leader
//!   other name:   entry ── client port ──► any member of that name ── Raft port ──► its leader
//! ```
//!
//! Only the entry holds and repeats a call, so none goes in circles.

mod link;
mod member;
pub(crate) mod wire;

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use raftmq_proto::v2::Code;
use raftmq_remoting::RemotingCommand;
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) use self::link::Links;
use crate::{
    call::Call,
    directory::Freshness,
    gateway::Gateway,
    status::{Failure, Outcome},
};

/// The pause before a call is repeated doubles from the first to the second, until the role changes.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(160);
/// A call is given up this long before its deadline, so that the client learns why.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// A request that only the leader of a broker name can carry out. Each has a line in `relayed.rs`.
pub(crate) trait LeaderCall: prost::Message + Default {
    type Response: prost::Message + Default;

    const METHOD: &'static str;
    /// Whether it is repeated after an unknown outcome.
    const IS_REPEATABLE: bool;
    /// Whether it may wait for many seconds. The owner then drops it when the entry does.
    const WAITS: bool = false;
    /// The status if its broker name does not exist.
    const UNKNOWN_NAME: Code = Code::BadRequest;

    /// Runs at the owner.
    fn serve(
        &self,
        gateway: &Arc<Gateway>,
        call: &Call,
    ) -> impl Future<Output = Result<Self::Response, Failure>> + Send;
}

impl Gateway {
    /// Has the leader of `broker_name` serve a request. Waits for one until shortly before the deadline.
    pub(crate) async fn at_leader<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
    ) -> Result<R::Response, Failure> {
        let (mut pause, mut is_unknown) = (PAUSE_MIN, false);
        loop {
            let failure = match self.attempt(broker_name, call, request).await {
                Err(failure) if failure.outcome == Outcome::NoLeader => failure,
                Err(failure) if failure.outcome == Outcome::Unknown && R::IS_REPEATABLE => failure,
                result => return result,
            };
            is_unknown |= failure.outcome == Outcome::Unknown;
            let is_late = Instant::now() + pause + ANSWER_TIME >= call.deadline;
            if is_late || Box::pin(self.pause(&mut pause)).await.is_none() {
                return Err(if is_unknown {
                    Failure::leader_gone()
                } else {
                    failure
                });
            }
        }
    }

    /// Waits for `pause` or a new role, and sets the next pause. Returns `None` if Raft has ended with the process.
    async fn pause(&self, pause: &mut Duration) -> Option<()> {
        let mut role = self.broker.consensus().role();
        role.mark_unchanged();
        role.has_changed().ok()?;
        *pause = match timeout(*pause, role.changed()).await {
            Ok(_) => PAUSE_MIN,
            Err(_) => PAUSE_MAX.min(*pause * 2),
        };
        Some(())
    }

    /// Like [`Self::at_leader`], but tries only once.
    pub(crate) async fn attempt<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
    ) -> Result<R::Response, Failure> {
        if broker_name == self.name && self.broker.is_serving() {
            return self.serve_here(call, request).await;
        }
        // Boxed, so that calls which stay here do not carry its size.
        let response = {
            let command = wire::encode_call(broker_name, call, request)?;
            match broker_name == self.name {
                true => self
                    .ask_own_leader(call.caller.address, command, call.deadline)
                    .boxed(),
                false => self
                    .ask_other_name(broker_name, R::UNKNOWN_NAME, command, call.deadline)
                    .boxed(),
            }
        };
        wire::decode_answer(broker_name, response.await?)
    }

    pub(crate) async fn serve_here<R: LeaderCall>(
        self: &Arc<Self>,
        call: &Call,
        request: &R,
    ) -> Result<R::Response, Failure> {
        match request.serve(self, call).await {
            Err(failure) => Err(self.confirmed(call, failure).await),
            served => served,
        }
    }

    /// A leader that was replaced without noticing must not say that something does not exist: clients would give it
    /// up. Successes need no such check, as they pass through the log.
    pub(crate) async fn confirmed(&self, call: &Call, failure: Failure) -> Failure {
        let is_absence = matches!(
            failure.code,
            Code::TopicNotFound
                | Code::ConsumerGroupNotFound
                | Code::InvalidReceiptHandle
                | Code::InvalidTransactionId
        );
        match is_absence {
            true => self.confirm(call).await.err().unwrap_or(failure),
            false => failure,
        }
    }

    /// Fails unless a quorum confirms that this member leads, while the client still waits.
    pub(crate) async fn confirm(&self, call: &Call) -> Result<(), Failure> {
        let left = call.deadline.saturating_duration_since(Instant::now());
        let limit = left - ANSWER_TIME.min(left / 2);
        match Box::pin(timeout(limit, self.broker.node.is_confirmed_leader())).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(self.broker.node.why_no_leader().into()),
        }
    }

    async fn ask_other_name(
        &self,
        broker_name: &str,
        unknown: Code,
        command: RemotingCommand,
        deadline: Instant,
    ) -> Result<RemotingCommand, Failure> {
        let mut failure = Failure::new(
            unknown,
            format!("no name server knows the broker {broker_name:.127}"),
        );
        for freshness in [Freshness::Cached, Freshness::Current] {
            let Some(addresses) = self.directory.addresses(broker_name, freshness).await else {
                continue;
            };
            if let Some(link) = self.links.to_any(&self.broker, &addresses) {
                return timeout_at(deadline, link.ask(command))
                    .await
                    .map_err(|_| Failure::leader_gone())?;
            }
            failure = Failure::no_leader(format!(
                "{broker_name} has no leader that this broker can reach"
            ));
        }
        Err(failure)
    }
}

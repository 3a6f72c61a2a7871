//! Brings a call to the leader of its broker name.
//!
//! ```text
//!   own name:     entry ── Raft port ──► leader
//!   other name:   entry ── client port ──► any member of that name ── Raft port ──► its leader
//! ```
//!
//! Only the entry has a call held and repeated, by [`raftmq_node::leadership::router`], so none goes in circles.

mod bundle;
mod link;
mod member;
pub(crate) mod wire;

use std::{future::pending, sync::Arc, time::Duration};

use futures::FutureExt as _;
use prost::Message as _;
use raftmq_node::leadership::router::{Attempt, Policy, Repeat, Tried};
use raftmq_peers::grpc_relay::set_attempt;
use raftmq_proto::v2::Code;
use raftmq_remoting::RemotingCommand;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

pub(crate) use self::{bundle::Bundles, link::Links};
use crate::{
    call::Call,
    directory::Freshness,
    gateway::Gateway,
    status::{Failure, Outcome},
};

/// A call is given up this long before its deadline, so that the client learns why.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// How long a call to a broker name that is down takes at least. Its client asks again at once.
const DOWN_PAUSE: Duration = Duration::from_millis(250);

/// A request that only the leader of a broker name can carry out. Each has a line in `relayed.rs`.
pub(crate) trait LeaderCall: prost::Message + Default {
    type Response: prost::Message + Default;

    const METHOD: &'static str;
    const REPEAT: Repeat;
    /// Whether it may wait for many seconds. The owner then drops it when the entry does.
    const WAITS: bool = false;
    /// Whether it stops waiting when the entry stops, or its client leaves. An answer that is on its way is still passed on.
    const ENDS_AT_STOP: bool = false;
    /// Whether a client makes many at a time, which are then relayed together. Their answers must be short.
    const MAY_BUNDLE: bool = false;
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
        self.reach(broker_name, call, request, Some(call.deadline))
            .await
    }

    /// Like [`Self::at_leader`], but it gives up on a broker name that is down.
    pub(crate) async fn at_leader_unless_down<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
    ) -> Result<R::Response, Failure> {
        loop {
            let until = Instant::now() + DOWN_PAUSE;
            match self.reach(broker_name, call, request, Some(until)).await {
                Err(failure) if failure.outcome != Outcome::Refused => {
                    let is_late = Instant::now() + DOWN_PAUSE + ANSWER_TIME >= call.deadline;
                    if is_late || self.is_down(broker_name) {
                        return Err(failure);
                    }
                    sleep_until(until).await;
                }
                answered => return answered,
            }
        }
    }

    /// Like [`Self::at_leader`], but it waits only to learn an outcome that is unknown.
    pub(crate) async fn at_leader_if_any<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
    ) -> Result<R::Response, Failure> {
        self.reach(broker_name, call, request, None).await
    }

    async fn reach<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
        wait_until: Option<Instant>,
    ) -> Result<R::Response, Failure> {
        let deadline = call
            .deadline
            .checked_sub(ANSWER_TIME)
            .unwrap_or(call.deadline);
        let policy = Policy::new(deadline.min(wait_until.unwrap_or(deadline)), R::REPEAT)
            .to_own_name(broker_name == self.name)
            .waiting(wait_until.is_some());
        let try_once = |attempt| async move {
            if R::ENDS_AT_STOP && (self.is_stopping() || call.has_left()) {
                return (Ok(R::Response::default()), Tried::Answered);
            }
            let result = self.attempt(broker_name, call, request, attempt).await;
            let tried = match result.as_ref().map_err(|failure| failure.outcome) {
                Ok(_) | Err(Outcome::Refused) => Tried::Answered,
                Err(Outcome::NoLeader) => Tried::NoLeader,
                Err(Outcome::Unknown) => Tried::Unknown,
            };
            self.outages.note(broker_name, tried == Tried::Answered);
            (result, tried)
        };
        let leader = &self.broker.services.leader;
        let reached = leader.run(policy, || request.encoded_len(), try_once).await;
        let is_final = reached.tried == Tried::Answered && R::REPEAT != Repeat::ByToken;
        match reached.answer {
            Err(_) if reached.is_in_doubt && !is_final => Err(Failure::leader_gone()),
            answer => answer,
        }
    }

    /// Like [`Self::at_leader`], but tries only once.
    pub(crate) async fn attempt<R: LeaderCall>(
        self: &Arc<Self>,
        broker_name: &str,
        call: &Call,
        request: &R,
        attempt: Option<Attempt>,
    ) -> Result<R::Response, Failure> {
        if broker_name == self.name && self.broker.is_serving() {
            let own = attempt.map(|attempt| {
                Box::new(Call {
                    attempt: Some(attempt),
                    ..call.clone()
                })
            });
            return self
                .serve_here(own.as_deref().unwrap_or(call), request)
                .await;
        }
        if let Some(response) = (self.ask_in_bundle(broker_name, call, request, attempt)).await {
            return R::Response::decode(response?).map_err(wire::malformed);
        }
        let ended = async {
            match R::ENDS_AT_STOP {
                true => self.stopped().await,
                false => pending().await,
            }
        };
        // Boxed, so that calls which stay here do not carry its size.
        let response = {
            let mut command = wire::encode_call(broker_name, R::METHOD, call, request)?;
            if R::WAITS {
                wire::mark_as_waiting(&mut command);
            }
            set_attempt(&mut command, attempt);
            match broker_name == self.name {
                true => self
                    .ask_own_leader(call.caller.address, (command, 1), call.deadline, ended)
                    .boxed(),
                false => self
                    .ask_other_name(broker_name, R::UNKNOWN_NAME, command, call.deadline, ended)
                    .boxed(),
            }
        };
        R::Response::decode(wire::body_of(broker_name, response.await?)?).map_err(wire::malformed)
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
        mut command: RemotingCommand,
        deadline: Instant,
        ended: impl Future<Output = ()>,
    ) -> Result<RemotingCommand, Failure> {
        let checksum = wire::seal_call(&mut command);
        let mut failure = Failure::new(
            unknown,
            format!("no name server knows the broker {broker_name:.127}"),
        );
        for freshness in [Freshness::Cached, Freshness::Current] {
            let Some(addresses) = self.directory.addresses(broker_name, freshness).await else {
                continue;
            };
            if let Some(link) = self.links.to_any(&self.broker, &addresses) {
                let answer = timeout_at(deadline, link.ask(command, ended)).await;
                let answer = answer.map_err(|_| Failure::leader_gone())??;
                if !wire::is_intact_answer(checksum, &answer) {
                    self.broker.metrics.raft.checksum_mismatches_total.inc();
                    return Err(Failure::leader_gone());
                }
                return Ok(answer);
            }
            failure = Failure::no_leader(format!(
                "{broker_name} has no leader that this broker can reach"
            ));
        }
        Err(failure)
    }
}

//! Requests from other replicas: forwarded client requests that only the leader may answer, and the replicas'
//! own requests.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock, Weak},
};

use futures::{FutureExt as _, future::BoxFuture};
use raftmq_host::{
    budget::{Account, Holder, NoRoom},
    framing::intake::REQUEST_COST_BYTES,
};
use raftmq_remoting::{RemotingCommand, RequestCode};
use raftmq_replica::raft::{ForwardHandler, ForwardOutcome};
use raftmq_service::{
    access::{Caller, Identity, Listener},
    context::Context,
    leader::Tried,
};
use tokio::{runtime::Handle, time::Instant};

use super::dispatch::serve;
use crate::{
    broker::Broker,
    forwarding,
    grpc_relay::{self, Sender, Waits},
    handler::{Refusal, Request},
    peer::{
        self,
        members::CHANGE_MEMBERS,
        membership::{
            CLOCK, DIGEST, HAND_OVER, JOIN, MEMBER_REPORT, TURN, answer_clock, answer_digest,
            answer_hand_over, answer_join, answer_turn,
        },
    },
};

/// Answers requests that replicas send on their own behalf, on any node. Returns `None` for a forwarded
/// client request.
async fn answer_replica(
    broker: &Arc<Broker>,
    member: &Caller,
    command: &RemotingCommand,
) -> Option<ForwardOutcome> {
    let answer = match RequestCode(command.code) {
        CHANGE_MEMBERS => Some(peer::members::answer(broker, member, command).await),
        JOIN => Box::pin(answer_join(&broker.services.membership, member, command)).await,
        CLOCK => answer_clock(&broker.services.membership, member, command),
        DIGEST => Box::pin(answer_digest(&broker.services.membership, member, command)).await,
        TURN => answer_turn(&broker.services.membership, member, command),
        HAND_OVER => {
            Box::pin(answer_hand_over(
                &broker.services.membership,
                member,
                command,
            ))
            .await
        }
        peer::reply::PUSH_REPLY => peer::reply::answer(broker, member, command).await,
        peer::transactions::CHECK_TRANSACTIONS => {
            Box::pin(peer::transactions::answer(broker, member, command)).await
        }
        peer::trace::SIGHTINGS => peer::trace::answer(broker, member, command),
        MEMBER_REPORT => peer::report::answer(broker, member, command).await,
        peer::clients::MEMBER_CONSUMERS => peer::clients::answer(broker, member, command),
        peer::offsets::MEMBER_RESET => peer::offsets::answer_reset(broker, member, command),
        peer::offsets::HELD_OFFSETS => peer::offsets::answer_held(broker, member, command).await,
        RequestCode::GET_MIN_OFFSET => peer::log::answer(broker, member, command).await,
        peer::log::LOG_START => Some(peer::log::answer_start(broker, command)),
        peer::log::STORE_PACK => Box::pin(peer::log::answer_pack(broker, member, command)).await,
        _ => return None,
    };
    Some(ForwardOutcome::Handled(answer.map(Box::new)))
}

fn refused(command: &RemotingCommand, refusal: Refusal) -> ForwardOutcome {
    ForwardOutcome::Handled((!command.is_oneway()).then(|| Box::new(refusal.response(command))))
}

/// Handles requests that other replicas forward to this node. Never forwards them again: two replicas that
/// disagree about the leader would pass a request back and forth.
#[derive(Debug)]
pub struct ForwardedRequests {
    /// Set later, because Raft needs this handler and the broker needs Raft. A request that arrives earlier
    /// is answered as by a node that does not lead.
    broker: OnceLock<Weak<Broker>>,
    runtime: Handle,
    relayed: Arc<Waits>,
}

impl ForwardedRequests {
    /// Creates a handler that runs requests on the caller's runtime.
    pub fn on_this_runtime() -> Self {
        Self {
            broker: OnceLock::new(),
            runtime: Handle::current(),
            relayed: Arc::default(),
        }
    }

    /// Passes requests to this broker from now on.
    pub fn begin(&self, broker: &Arc<Broker>) {
        let first = self.broker.set(Arc::downgrade(broker)).is_ok();
        assert!(first, "a process has one broker");
    }
}

impl ForwardHandler for ForwardedRequests {
    fn handle(
        &self,
        mut command: RemotingCommand,
        peer: SocketAddr,
        deadline: Instant,
    ) -> BoxFuture<'static, ForwardOutcome> {
        let Some(broker) = self.broker.get().and_then(Weak::upgrade) else {
            return Box::pin(async { ForwardOutcome::NotLeader });
        };
        if grpc_relay::is_relayed(&command) {
            let sender = Sender::Member {
                client: peer,
                deadline,
            };
            let answer = self.relayed.answer(broker.grpc.get(), sender, command);
            return Box::pin(answer.map(|answer| ForwardOutcome::Handled(Some(Box::new(answer)))));
        }
        // Unlike a relayed call, it goes on when the member's connection ends.
        let task = self.runtime.spawn(async move {
            if Instant::now() >= deadline {
                return ForwardOutcome::Late;
            }
            let member = broker.caller(Identity::Member, peer, Listener::Raft);
            if let Some(outcome) = answer_replica(&broker, &member, &command).await {
                return outcome;
            }
            if !broker.is_serving() {
                return ForwardOutcome::NotLeader;
            }
            let bytes = REQUEST_COST_BYTES + 2 * command.body.len();
            let taken = broker.forwarded.wait_to_take(Holder::Received, bytes).await;
            let Ok(_permit) = taken else {
                broker.metrics.limit_reached("memory_budget");
                return refused(&command, NoRoom::Busy.into());
            };
            let attempt = forwarding::attempt_of(&command, &broker.node);
            let caller = match broker.forwarded_caller(peer, &mut command) {
                Ok(caller) => caller,
                Err(error) => return refused(&command, error.into()),
            };
            let request = Request {
                command,
                caller,
                context: Context::detached(Arc::clone(&broker.forwarded), Some(deadline)),
            };
            match serve(&broker, &request, attempt).await {
                Ok(response) if !request.command.is_oneway() => {
                    ForwardOutcome::Handled(Some(Box::new(response)))
                }
                Err(Tried::NoLeader) => ForwardOutcome::NotLeader,
                Ok(_) | Err(_) => ForwardOutcome::Handled(None),
            }
        });
        Box::pin(async move {
            task.await.unwrap_or_else(|error| {
                tracing::error!(%error, "failed to handle a forwarded request");
                ForwardOutcome::Handled(None)
            })
        })
    }

    fn may_wait(&self, command: &RemotingCommand) -> bool {
        grpc_relay::may_wait(command)
    }

    fn runtime(&self) -> Option<Handle> {
        Some(self.runtime.clone())
    }

    fn account(&self) -> Option<Arc<Account>> {
        Some(Arc::clone(&self.broker.get()?.upgrade()?.forwarded))
    }
}

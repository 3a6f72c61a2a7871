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
use raftmq_node::{
    access::{Identity, Listener},
    context::Context,
    leadership::router::Tried,
};
use raftmq_peers::{
    broker::Broker,
    forwarding,
    grpc_relay::{self, Sender, Waits},
    refusal::Refusal,
    request::Request,
};
use raftmq_remoting::RemotingCommand;
use raftmq_replica::raft::{ForwardHandler, ForwardOutcome};
use tokio::{runtime::Handle, time::Instant};

use super::dispatch::serve;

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
            if let Some(answer) = raftmq_remoting_admin::answer_member(&broker, &member, &command) {
                return ForwardOutcome::Handled(answer.await.map(Box::new));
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
            let attempt = forwarding::attempt_of(&command);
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

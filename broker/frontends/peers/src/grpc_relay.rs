//! Takes in the gRPC calls that other brokers relay: members on the Raft port, other broker names on a client port.
//!
//! This crate only establishes who has sent a call, and ends those that wait in vain. The gRPC front end reads them.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Weak},
};

use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::{Mutex, MutexGuard};
use raftmq_host::budget::Account;
use raftmq_node::access::Caller;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_tls::Admitted;
use tokio::{sync::oneshot, time::Instant};

pub use crate::forwarding::{attempt_of, set_attempt};

/// A relayed call. RocketMQ does not use this code.
pub const CALL: RequestCode = RequestCode(0x5270);
/// Ends the call with the same [`WAIT_ID`]. Without that field, it only shows that a connection is alive.
pub const CANCEL: RequestCode = RequestCode(0x5271);
/// Field of a call that may wait long: a random number.
pub const WAIT_ID: &str = "waitId";

/// Who has relayed a call.
#[derive(Debug)]
pub enum Sender {
    /// A member of this group, which waits until the deadline.
    Member {
        client: SocketAddr,
        deadline: Instant,
    },
    /// Somebody on a client port, who claims to be a broker.
    Outsider {
        caller: Caller,
        account: Arc<Account>,
    },
}

/// The gRPC front end.
pub trait RelayHandler: Send + Sync {
    /// Serves a gRPC client that has connected to the access port.
    fn serve_client(
        self: Arc<Self>,
        admitted: Admitted,
        peer: SocketAddr,
    ) -> BoxFuture<'static, ()>;

    /// Answers a relayed call. Once it is `cancelled`, it gets an answer soon, which its sender may still pass on.
    fn answer(
        self: Arc<Self>,
        sender: Sender,
        call: RemotingCommand,
        cancelled: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, RemotingCommand>;
}

pub fn is_relayed(command: &RemotingCommand) -> bool {
    [CALL, CANCEL].contains(&RequestCode(command.code))
}

pub fn may_wait(command: &RemotingCommand) -> bool {
    command.code == CALL.0 && command.ext_fields.contains(WAIT_ID)
}

/// The waiting calls of one connection, or of all members. They end when this is dropped. Each is charged to the memory
/// budget, which bounds the table.
#[derive(Debug, Default)]
pub struct Waits(Mutex<BTreeMap<i64, oneshot::Sender<()>>>);

/// Removes a call from its table.
struct Entry(Weak<Waits>, i64);

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(waits) = self.0.upgrade() {
            waits.lock().remove(&self.1);
        }
    }
}

impl Waits {
    /// Enters or cancels a call at once, so that a cancellation cannot overtake it. The future does all other work.
    pub fn answer(
        self: &Arc<Self>,
        handler: Option<&Weak<dyn RelayHandler>>,
        sender: Sender,
        command: RemotingCommand,
    ) -> impl Future<Output = RemotingCommand> + use<> {
        let id = command.ext_fields.lenient_i64(WAIT_ID);
        let handler = handler.and_then(Weak::upgrade);
        // Replacing a sender ends the call that had this id.
        let wait = id.map(|id| {
            let (cancel, cancelled) = oneshot::channel();
            self.lock().insert(id, cancel);
            (Entry(Arc::downgrade(self), id), cancelled)
        });
        async move {
            if command.code == CANCEL.0 {
                return RemotingCommand::response_to(&command, ResponseCode::SUCCESS);
            }
            let Some(handler) = handler else {
                return RemotingCommand::response_to(&command, ResponseCode::SERVICE_NOT_AVAILABLE);
            };
            let (_entry, cancelled) = wait.unzip();
            let cancelled = cancelled.map_or_else(
                || std::future::pending().boxed(),
                |one| one.map(drop).boxed(),
            );
            handler.answer(sender, command, cancelled).await
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, oneshot::Sender<()>>> {
        self.0.lock()
    }
}

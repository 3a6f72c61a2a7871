//! How services reach a connected client. A remoting connection is such a channel, and a gRPC stream can be one.

#[cfg(test)]
pub(crate) mod testing;

use std::{fmt::Debug, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_host::budget::Account;
use raftmq_remoting::RemotingCommand;

/// A two-way channel to a client.
pub trait ClientChannel: Debug + Send + Sync {
    /// Unique within the process. A later channel has a higher id.
    fn id(&self) -> u64;

    fn address(&self) -> SocketAddr;

    /// The memory that the client holds.
    fn account(&self) -> &Arc<Account>;

    fn close(&self);

    /// Whether the channel is closed or about to be.
    fn is_closed(&self) -> bool {
        self.account().is_closed()
    }

    /// Whether the client is to connect to another broker. Long polls are then answered at once.
    fn is_leaving(&self) -> bool;

    /// Waits until [`Self::is_leaving`].
    fn leaving(&self) -> BoxFuture<'_, ()>;

    fn send(&self, command: &RemotingCommand);

    fn call(
        &self,
        command: RemotingCommand,
        limit: Duration,
    ) -> BoxFuture<'_, Option<RemotingCommand>>;
}

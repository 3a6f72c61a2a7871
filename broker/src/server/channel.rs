//! Encodes what services tell or ask a client of the remoting protocol.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_host::budget::Account;
use raftmq_remoting::RemotingCommand;
use raftmq_service::channel::ClientChannel;

use super::Connection;

impl ClientChannel for Connection {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.peer
    }

    fn account(&self) -> &Arc<Account> {
        &self.account
    }

    fn close(&self) {
        Connection::close(self);
    }

    fn is_leaving(&self) -> bool {
        self.farewell.is_begun()
    }

    fn leaving(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.farewell.begun())
    }

    fn send(&self, command: &RemotingCommand) {
        Connection::send(self, command);
    }

    fn call(
        &self,
        command: RemotingCommand,
        limit: Duration,
    ) -> BoxFuture<'_, Option<RemotingCommand>> {
        Box::pin(Connection::call(self, command, limit))
    }
}

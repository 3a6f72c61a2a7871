//! Requests between the members of a group, which travel on the Raft port. Each file has both ends of one subject: it
//! encodes the questions of a service, and decodes them for the same service of the other member.

pub mod clients;
pub mod discovery;
pub mod envelope;
pub mod ha_status;
pub mod log;
pub mod members;
pub mod membership;
pub mod name_holder;
mod names;
pub mod offsets;
pub mod pops;
pub mod registry;
pub mod reply;
pub mod report;
mod settings;
pub mod trace;
pub mod transactions;

use std::{net::SocketAddr, sync::Arc};

use raftmq_remoting::RemotingCommand;
use raftmq_replica::raft::{Consensus, ForwardError};
use tokio::time::Instant;

/// Sends this member's own requests to the others.
#[derive(Debug)]
pub struct PeerClient {
    consensus: Arc<Consensus>,
    /// Address by which this member names itself as a caller.
    address: SocketAddr,
}

impl raftmq_assembly::Peers for PeerClient {}

impl PeerClient {
    pub fn new(consensus: Arc<Consensus>, address: SocketAddr) -> Self {
        Self { consensus, address }
    }

    async fn ask(
        &self,
        member: u64,
        command: &RemotingCommand,
        deadline: Instant,
    ) -> Result<Option<RemotingCommand>, ForwardError> {
        let request = (self.address, command);
        self.consensus.ask_member(member, request, deadline).await
    }
}

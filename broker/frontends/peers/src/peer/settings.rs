//! 26 GET_BROKER_CONFIG between members. The leader answers it like the request of a client.

use futures::future::BoxFuture;
use raftmq_catalog::settings::SettingsPeers;
use raftmq_config::Properties;
use raftmq_node::access::{Identity, Listener};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::Instant;

use super::PeerClient;
use crate::forwarding::stamped;

impl SettingsPeers for PeerClient {
    fn leader_config(&self, deadline: Instant) -> BoxFuture<'_, Option<Properties>> {
        Box::pin(async move {
            let command = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
            let command = stamped(&command, (&Identity::Member, &Listener::Raft));
            let asked = self.consensus.forward(self.address, &command, deadline);
            let answer = asked.await.ok()??;
            if answer.code != ResponseCode::SUCCESS.0 {
                return None;
            }
            Properties::parse(&String::from_utf8_lossy(&answer.body), "leader").ok()
        })
    }
}

//! 26 GET_BROKER_CONFIG between members. The leader answers it like the request of a client.

use futures::future::BoxFuture;
use raftmq_auth::Credentials;
use raftmq_catalog::settings::SettingsPeers;
use raftmq_config::Properties;
use raftmq_node::access::{Identity, Listener};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::Instant;

use super::PeerClient;
use crate::forwarding::stamped;

impl SettingsPeers for PeerClient {
    fn leader_config(
        &self,
        credentials: Option<Credentials>,
        deadline: Instant,
    ) -> BoxFuture<'_, Option<Properties>> {
        Box::pin(async move {
            let mut command = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
            // At low feature levels, the leader cannot tell a member from a client.
            if let Some(credentials) = credentials {
                credentials.sign(&mut command);
            }
            let level = self.consensus.status().borrow().feature_level;
            let command = stamped(&command, (&Identity::Member, &Listener::Raft), level);
            let asked = self.consensus.forward(self.address, &command, deadline);
            let answer = asked.await.ok()??;
            if answer.code != ResponseCode::SUCCESS.0 {
                return None;
            }
            Properties::parse(&String::from_utf8_lossy(&answer.body), "leader").ok()
        })
    }
}

//! Tells the embedded name server when the registered leader of this group may be gone.

use std::time::Duration;

use raftmq_namesrv::Witness;

use crate::broker::Broker;

impl Witness for Broker {
    fn doubts(&self, broker_name: &str, term: i64) -> bool {
        let (config, consensus) = (self.config(), self.consensus());
        let two_heartbeats = Duration::from_millis(2 * config.raft.heartbeat_ms);
        let role = consensus.role_now();
        let is_silent = !role.serving && consensus.leader_silence() > two_heartbeats;
        let own_term = role.term.cast_signed();
        config.broker_name == broker_name && (own_term > term || own_term == term && is_silent)
    }
}

//! The responses to 906 and 907, which RocketMQ's tools read, and so do the other brokers of a broker name.

use raftmq_maintenance::membership::{Following, ReplicaProgress, Replication};
use serde::{Deserialize, Serialize};

/// Field in the response to 906: store time of the newest message, 0 if there is none. Unit: ms since 1970.
pub const NEWEST_MESSAGE: &str = "newestMessageMs";

/// Field in the request 906: the broker id of a slave that has just failed to reach the address in the last response.
pub const CUT_OFF_SLAVE: &str = "cutOffSlave";

/// Body of the response to 907.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HaRuntimeInfo {
    pub(crate) ha_client_runtime_info: HaClientRuntimeInfo,
    ha_connection_info: Vec<HaConnectionRuntimeInfo>,
    in_sync_slave_nums: usize,
    /// Whether this broker is the leader.
    pub(crate) master: bool,
    /// End of its log.
    pub(crate) master_commit_log_max_offset: u64,
}

/// A follower as its leader sees it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HaConnectionRuntimeInfo {
    addr: String,
    diff: u64,
    in_sync: bool,
    slave_ack_offset: u64,
    transfer_from_where: u64,
    transferred_byte_in_second: u64,
}

/// A follower's own view of its replication.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HaClientRuntimeInfo {
    /// Whether it receives messages from its master.
    pub(crate) activated: bool,
    last_read_timestamp: u64,
    last_write_timestamp: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    master_addr: Option<String>,
    master_flush_offset: u64,
    /// End of its log.
    pub(crate) max_offset: u64,
    transferred_byte_in_second: u64,
}

impl HaRuntimeInfo {
    /// The log grows by `log_bytes` a second, and so is sent at that rate to each follower that keeps up.
    pub fn of(replication: Replication, log_bytes: u64) -> Self {
        let Replication {
            log_end,
            replicas,
            following,
        } = replication;
        let client = |following: Following| HaClientRuntimeInfo {
            activated: following.hears_leader,
            last_read_timestamp: following.newest_message_ms,
            last_write_timestamp: following.newest_message_ms,
            master_addr: following.leader_address,
            master_flush_offset: following.flushed,
            max_offset: log_end,
            transferred_byte_in_second: log_bytes,
        };
        let connection = |replica: ReplicaProgress| HaConnectionRuntimeInfo {
            addr: replica.address,
            diff: replica.lag_bytes,
            in_sync: replica.in_sync,
            slave_ack_offset: replica.acknowledged,
            transfer_from_where: replica.acknowledged,
            transferred_byte_in_second: if replica.in_sync { log_bytes } else { 0 },
        };
        Self {
            master: following.is_none(),
            master_commit_log_max_offset: log_end,
            ha_client_runtime_info: following.map(client).unwrap_or_default(),
            in_sync_slave_nums: replicas.iter().filter(|replica| replica.in_sync).count(),
            ha_connection_info: replicas.into_iter().map(connection).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body;

    use super::*;

    #[test]
    fn replicas_are_told_as_rocketmq_tells_its_slaves() {
        let info = HaRuntimeInfo {
            master: true,
            master_commit_log_max_offset: 7,
            ..HaRuntimeInfo::default()
        };
        let text = String::from_utf8_lossy(&body::encode(&info)).into_owned();
        assert!(
            text.contains(r#""haClientRuntimeInfo":{"activated":false,"#),
            "{text}"
        );
        assert!(
            text.contains(r#""haConnectionInfo":[],"inSyncSlaveNums":0,"master":true"#),
            "{text}"
        );
        assert!(text.ends_with(r#""masterCommitLogMaxOffset":7}"#), "{text}");
        let read: HaRuntimeInfo = body::decode(text.as_bytes()).unwrap();
        assert_eq!((read.master, read.master_commit_log_max_offset), (true, 7));
    }
}

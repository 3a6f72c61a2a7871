//! Replication progress of a broker.

use raftmq_remoting::{RemotingCommand, RequestCode};
use serde::{Deserialize, Serialize};

use super::ReplicaArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::output::{Report, Table};

/// Answer to request 907, reduced to the fields that are shown.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HaRuntimeInfo {
    master_commit_log_max_offset: u64,
    ha_connection_info: Vec<HaConnection>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct HaConnection {
    addr: String,
    diff: i64,
    in_sync: bool,
    slave_ack_offset: i64,
}

/// A broker and its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Replicas {
    broker: String,
    /// Address of the leader.
    leader: String,
    /// End of the leader's log. Unit: bytes.
    log_end: u64,
    followers: Vec<Follower>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Follower {
    address: String,
    /// End of the log that it has acknowledged. Unit: bytes.
    acknowledged: i64,
    /// Distance to the end of the leader's log. Unit: bytes.
    behind: i64,
    in_sync: bool,
}

impl Report for Replicas {
    fn table(&self) -> Table {
        let mut table = Table::pairs([
            ("broker", self.broker.clone()),
            ("leader", self.leader.clone()),
            ("log end", self.log_end.to_string()),
        ]);
        let row = |follower: &Follower| {
            [
                follower.address.clone(),
                follower.acknowledged.to_string(),
                follower.behind.to_string(),
                follower.in_sync.to_string(),
            ]
        };
        let heading = ["FOLLOWER", "ACKNOWLEDGED", "BEHIND", "IN SYNC"];
        table.rows(heading, self.followers.iter().map(row));
        table
    }
}

pub(super) async fn run(args: &ReplicaArgs) -> Result<(), CliError> {
    let shown = async |context: &mut Context| replicas(context, &args.broker).await;
    args.listing.print(shown).await
}

async fn replicas(context: &mut Context, broker: &str) -> Result<Replicas, CliError> {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_HA_STATUS);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    let answered = answered.success()?;
    let info: HaRuntimeInfo = answered.body()?;
    let follower = |connection: HaConnection| Follower {
        address: connection.addr,
        acknowledged: connection.slave_ack_offset,
        behind: connection.diff,
        in_sync: connection.in_sync,
    };
    Ok(Replicas {
        broker: broker.to_owned(),
        leader: answered.address,
        log_end: info.master_commit_log_max_offset,
        followers: info.ha_connection_info.into_iter().map(follower).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`cluster replicas`", &Replicas::default());
        let follower = Follower::default();
        assert_documented("`cluster replicas`, each of `followers`", &follower);
    }
}

//! Finds the consumer groups that have a backlog and no consumer. RocketMQ lets such a backlog expire, and RaftMQ keeps it.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use raftmq_import::Inventory;

use super::{
    error::CommandError,
    output::say,
    rocketmq::{ADMIN_CALLS_AT_A_TIME, OldBrokers},
};

/// Warns of each such group at the old `master`.
pub(super) async fn warn(
    old: &OldBrokers,
    master: &str,
    inventory: &Inventory,
) -> Result<(), CommandError> {
    let lags = inventory.lag_by_group.iter();
    let behind = lags.map(|(group, lags)| (group.clone(), lags.values().sum::<u64>()));
    let behind = Vec::from_iter(behind.filter(|(_, messages)| *messages > 0));
    let ask = async |(group, messages): (String, u64)| {
        let online = old.consumers_of(master, &group).await;
        online.map(|online| Vec::from_iter(online.is_none().then_some((group, messages))))
    };
    let idle = stream::iter(behind).map(ask);
    let idle = idle.buffered(ADMIN_CALLS_AT_A_TIME).try_concat().await;
    for (group, messages) in
        idle.map_err(|error| CommandError::Call("list the consumers of the old brokers", error))?
    {
        say(format_args!(
            "{}: warning: group {} has no consumer, and a backlog of {messages}. RaftMQ keeps that backlog, and refuses \
             sends once it fills the disk. Delete the group if it is abandoned",
            old.broker_name,
            group.escape_debug()
        ));
    }
    Ok(())
}

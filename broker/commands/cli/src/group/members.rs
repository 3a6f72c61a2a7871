//! Whether a consumer group has members. Every command that counts them, or that they would disturb, asks here.

use std::collections::BTreeSet;

use raftmq_remoting::body::ConsumerListByGroup;
use raftmq_remoting::{ResponseCode, request};

use super::show::online;
use crate::context::Context;
use crate::error::CliError;

/// Returns the client ids of the members under these broker names, whichever protocol they use.
pub(crate) async fn members(
    context: &mut Context,
    brokers: &[String],
    group: &str,
) -> Result<BTreeSet<String>, CliError> {
    let mut ids = BTreeSet::new();
    for broker in brokers {
        match CliError::unless_forbidden(online(context, broker, group).await)? {
            Some(all) => ids.extend(all.connection_set.into_iter().map(|one| one.client_id)),
            None => ids.extend(as_consumer(context, broker, group).await?),
        }
    }
    Ok(ids)
}

/// Asks with the request for which the right to consume is enough.
async fn as_consumer(
    context: &mut Context,
    broker: &str,
    group: &str,
) -> Result<Vec<String>, CliError> {
    let request = request::member_ids(group);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    // That is the answer for a group without members.
    if answered.code() == ResponseCode::SYSTEM_ERROR {
        return Ok(Vec::new());
    }
    let list: ConsumerListByGroup = answered.success()?.body()?;
    Ok(list.consumer_id_list)
}

//! Consumer groups that are created on demand.

use std::sync::Arc;

use raftmq_remoting::{
    body::{SubscriptionGroupConfig, TopicConfig},
    name,
};
use raftmq_state::{Command, limits::NAME_BYTES_MAX};

use super::topics::{PERM_READ_WRITE, unit_flag};
use crate::{
    Node,
    error::{Cause, Error},
};

/// Returns a group's configuration, creating the group if it is missing and auto-creation is
/// allowed. System groups need no configuration.
pub async fn find_or_create_group(
    node: &Node,
    group: &str,
) -> Result<Arc<SubscriptionGroupConfig>, Error> {
    let known = node.machine.state().group(group).cloned();
    if let Some(config) = known {
        return Ok(config);
    }
    // Not even a system group has a longer name. Statistics keep the names of those that pull.
    if group.len() > NAME_BYTES_MAX {
        let text = format!(
            "the name of the group has {} bytes, more than the limit of {NAME_BYTES_MAX}",
            group.len()
        );
        return Err(Error::new(Cause::GroupNotFound, text));
    }
    let config = SubscriptionGroupConfig::new(group);
    if name::is_system_group(group) {
        return Ok(Arc::new(config));
    }
    let is_allowed = node.config().auto_create_group && name::check_group(group).is_ok();
    if is_allowed && node.has_lost_master() {
        // Created by the next heartbeat that a master receives.
        return Ok(Arc::new(config));
    }
    if !is_allowed || !node.is_serving() {
        return Err(Error::group_not_found(group));
    }
    node.propose(Command::PutGroup {
        config,
        only_if_absent: true,
    })
    .await?;
    let created = node.machine.state().group(group).cloned();
    created.ok_or_else(|| Error::group_not_found(group))
}

/// Creates a group and its retry topic, by whose route tools find the brokers of the group.
pub async fn create_group(node: &Node, group: &str, unit_mode: bool) -> Result<(), Error> {
    let config = find_or_create_group(node, group).await?;
    let topic = name::retry_topic(group);
    let is_missing = node.machine.state().topic(&topic).is_none();
    let queues = u32::try_from(config.retry_queue_nums).unwrap_or(0);
    if is_missing && queues > 0 {
        let config = TopicConfig {
            topic_sys_flag: unit_flag(&topic, unit_mode),
            ..TopicConfig::new(topic, queues, PERM_READ_WRITE)
        };
        node.propose(Command::PutTopic {
            config,
            only_if_absent: true,
        })
        .await?;
    }
    Ok(())
}

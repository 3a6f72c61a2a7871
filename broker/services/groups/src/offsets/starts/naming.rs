//! Records where a consumer group first names a topic, so that it begins there at the latest.

use raftmq_node::{Node, names::registry::start_list::has_shared_start};
use raftmq_remoting::{body::ConsumerData, name::is_system_group};
use raftmq_state::{ClaimChange, Command};

/// Whether a consumer has a setting for where a new group begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Own,
    /// A gRPC consumer has none. The first group of a topic gets all its messages then.
    Lacking,
}

/// Returns the command that records the start of a group in a topic, if it lacks one.
fn naming(node: &Node, (group, topic): (&str, &str), choice: Choice) -> Option<Command> {
    // A group that expires belongs to one instance of an application, which does not want the history.
    let is_lasting = || node.config().group_expiry.time_of(group).is_none();
    let may_take_all = choice == Choice::Lacking && is_lasting();
    let state = node.machine.state();
    if !state.lacks_start(group, topic) || !has_shared_start(group, topic) {
        return None;
    }
    let is_first = || {
        let mut others = state.groups_with_start(topic);
        others.all(|other| other == group || is_system_group(other))
    };
    Some(Command::Claim(ClaimChange::Name {
        group: group.to_owned(),
        topic: topic.to_owned(),
        from_oldest: may_take_all && is_first(),
    }))
}

/// Returns the commands for the topics in the heartbeat of a consumer.
pub(crate) fn of_heartbeat(node: &Node, consumer: &ConsumerData, choice: Choice) -> Vec<Command> {
    let is_clustering = consumer.message_model == "CLUSTERING";
    let named = consumer
        .subscription_data_set
        .iter()
        .filter(|_| is_clustering);
    Vec::from_iter(named.filter_map(|one| naming(node, (&consumer.group_name, &one.topic), choice)))
}

/// Records the start of a group in a topic, if it lacks one. After a failure, the consumer's next request tries again.
pub async fn name_topic(node: &Node, reader: (&str, &str), choice: Choice) {
    if node.is_serving()
        && let Some(command) = naming(node, reader, choice)
        && let Err(error) = node.propose(command).await
    {
        tracing::debug!(group = reader.0, topic = reader.1, %error, "failed to record the start of a group");
    }
}

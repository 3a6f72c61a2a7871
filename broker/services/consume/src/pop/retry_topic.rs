//! The topics that hold the retries of popped messages.
//!
//! RocketMQ's name `%RETRY%a_b_c` may stand for group `a` and topic `b_c`, for group `a_b` and topic `c`, or for what
//! group `a_b_c` pulls. While it has a second owner, new retries go to `%RETRY%a+b_c`, which has only one. Pops read both.

use raftmq_node::{Node, error::Error, lookup::poppers_of};
use raftmq_remoting::name;
use raftmq_state::{Command, CommitMode, OffsetCommit};

/// Returns the topic for new retries of what a group has popped from `topic`.
pub(super) fn retry_topic_for(node: &Node, group: &str, topic: &str) -> String {
    let first = name::pop_retry_topic_v1(topic, group);
    let is_shared = {
        let state = node.machine.state();
        let puller = name::group_of_retry_topic(&first).and_then(|puller| state.group(puller));
        puller.is_some() || poppers_of(&state, &first).any(|(other, _)| other != group)
    };
    match is_shared || node.config().pops.retry_topic_v2 {
        true => name::pop_retry_topic_v2(topic, group),
        false => first,
    }
}

/// Gives the group an offset in its retry topic unless it has one: tools count lag only in such topics.
pub(super) async fn show_as_lag(node: &Node, group: &str, topic: &str) -> Result<(), Error> {
    let committed = node.machine.state().consumer_offset(group, topic, 0);
    if committed.is_some() {
        return Ok(());
    }
    let commits = vec![OffsetCommit {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue_id: 0,
        offset: 0,
        mode: CommitMode::Max,
    }];
    node.propose(Command::CommitOffsets { commits }).await?;
    Ok(())
}

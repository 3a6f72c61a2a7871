//! Deletes topics and groups, with what belongs only to them.

use std::collections::BTreeSet;

use raftmq_remoting::name;
use raftmq_state::{Command, State};

use super::{MetadataService, system::refuse_system_topic};
use crate::{
    access::{Action, Authorized, Operation, Permission},
    clients::subscriptions,
    error::{Cause, Error},
    node::Node,
    pop::{forget_request_modes, poppers_of},
};

/// Deleted topics whose subscriptions are looked for together.
const TOPICS_AT_A_TIME: usize = 64;

/// Deletes topics with their messages, consumer offsets and pop retry topics.
#[derive(Debug)]
pub struct DeleteTopics {
    pub topics: BTreeSet<String>,
}

impl Operation for DeleteTopics {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let topics = self.topics.iter();
        topics.map(|topic| Permission::topic(Action::Delete, topic))
    }
}

/// Deletes groups and their retry topics.
#[derive(Debug)]
pub struct DeleteGroups {
    pub groups: BTreeSet<String>,
    /// Whether their consumer offsets and pop retry topics are deleted too.
    pub clean_offset: bool,
}

impl Operation for DeleteGroups {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let groups = self.groups.iter();
        groups.map(|group| Permission::group(Action::Delete, group))
    }
}

/// Makes the name servers forget a deleted topic, unless it exists under other broker names.
#[derive(Debug)]
pub struct ForgetRoute<'a> {
    pub topic: &'a str,
}

impl Operation for ForgetRoute<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Delete, self.topic)]
    }
}

impl MetadataService {
    /// Validates all names before it deletes the first topic.
    pub async fn delete_topics(&self, request: Authorized<'_, DeleteTopics>) -> Result<(), Error> {
        for topic in &request.topics {
            check_topic(&self.node, topic)?;
            refuse_owed_retries(&self.node.machine.state(), topic)?;
        }
        let topics = Vec::from_iter(request.topics.iter().map(String::as_str));
        for some in topics.chunks(TOPICS_AT_A_TIME) {
            // One entry for each: applying a deletion visits every group, and Raft waits for a whole entry.
            for topic in some {
                self.delete_topic(topic).await?;
            }
            subscriptions::forget_topics(&self.node, &some.iter().copied().collect()).await?;
        }
        Ok(())
    }

    /// Validates all names before it deletes the first group.
    pub async fn delete_groups(&self, request: Authorized<'_, DeleteGroups>) -> Result<(), Error> {
        for group in &request.groups {
            refuse_system_group(group)?;
        }
        for group in &request.groups {
            self.delete_group(group, request.clean_offset).await?;
        }
        Ok(())
    }

    /// Returns whether the route was forgotten; `None` if the other brokers could not be asked.
    pub async fn forget_route(&self, request: Authorized<'_, ForgetRoute<'_>>) -> Option<bool> {
        self.registry.forget_route(request.topic).await
    }

    async fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        let node = &self.node;
        // Otherwise pending commits would apply to the next topic of this name.
        self.commits.flush(node).await;
        let mut doomed = Vec::new();
        if node.config().clear_retry_topics {
            doomed = retry_topics_of(&node.machine.state(), topic);
        }
        doomed.push(topic.to_owned());
        for topic in doomed {
            node.propose(Command::DeleteTopic { topic }).await?;
        }
        forget_request_modes(node, topic).await
    }

    async fn delete_group(&self, group: &str, clean_offset: bool) -> Result<(), Error> {
        let node = &self.node;
        match self.commits.epochs.advance(node, group).await {
            // Deleting groups is the way to make room in a full table, so that must stay possible.
            Err(error) if error.cause == Cause::LimitReached => {}
            advanced => advanced?,
        }
        // Otherwise pending commits would apply to the next group of this name.
        self.commits.flush(node).await;
        if clean_offset {
            // Without an offset there, the next group of this name would get the messages that this one has acknowledged.
            let retries = retry_topics_of_group(&node.machine.state(), group);
            for topic in retries {
                node.propose(Command::DeleteTopic { topic }).await?;
            }
        }
        node.propose(Command::DeleteGroup {
            group: group.to_owned(),
            clean_offset,
        })
        .await?;
        let retry = name::retry_topic(group);
        let is_own = {
            let state = node.machine.state();
            state.topic(&retry).is_some() && !is_of_others(&state, &retry, group)
        };
        if is_own {
            node.propose(Command::DeleteTopic { topic: retry }).await?;
        }
        subscriptions::forget_group(node, group).await?;
        forget_request_modes(node, group).await
    }
}

fn refuse_system_group(group: &str) -> Result<(), Error> {
    if name::is_system_group(group) {
        let text = format!("The group[{group}] is a system group.");
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    Ok(())
}

fn check_topic(node: &Node, topic: &str) -> Result<(), Error> {
    if topic.trim().is_empty() {
        return Err(Error::new(
            Cause::InvalidArgument,
            "The specified topic is blank.",
        ));
    }
    refuse_system_topic(node, topic)
}

/// Refuses to delete `%RETRY%a_b`, as tools do with group `a_b`, while it has retries of topic `b` for group `a`.
fn refuse_owed_retries(state: &State, retry: &str) -> Result<(), Error> {
    let queues = || {
        (0..).zip(
            state
                .topic(retry)
                .into_iter()
                .flat_map(|topic| &topic.queues),
        )
    };
    let is_owed = |group: &str| {
        queues().any(|(queue_id, queue)| {
            let offset = state.consumer_offset(group, retry, queue_id);
            offset.is_some_and(|offset| offset < queue.next_offset)
                || state.pops.count_in(group, retry, queue_id) > 0
        })
    };
    match poppers_of(state, retry).find(|(group, _)| is_owed(group)) {
        None => Ok(()),
        Some((group, topic)) => Err(Error::new(
            Cause::Conflict,
            format!("{retry} has retries of topic {topic} that group {group} has not consumed yet"),
        )),
    }
}

/// Returns the topics that only hold retries of messages popped from `topic`.
pub(super) fn retry_topics_of(state: &State, topic: &str) -> Vec<String> {
    let all = state.offsets.groups_of_topic(topic).flat_map(|group| {
        let v1 = name::pop_retry_topic_v1(topic, group);
        let v2 = name::pop_retry_topic_v2(topic, group);
        [(v1, group), (v2, group)]
    });
    let own = all.filter(|(retry, group)| {
        state.topic(retry).is_some() && !is_of_others(state, retry, group)
    });
    own.map(|(retry, _)| retry).collect()
}

/// Returns the topics that only hold retries of messages that `group` popped.
pub(super) fn retry_topics_of_group(state: &State, group: &str) -> Vec<String> {
    let topics = state.offsets.topics_of_group(group);
    let own = topics.filter(|topic| {
        name::popped_topic(topic, group).is_some() && !is_of_others(state, topic, group)
    });
    own.map(str::to_owned).collect()
}

/// Whether another group also uses this retry topic of `group`: `%RETRY%a_b_c` holds retries of topic `b_c` for group
/// `a`, of topic `c` for group `a_b`, and everything that group `a_b_c` pulls.
fn is_of_others(state: &State, retry: &str, group: &str) -> bool {
    let puller = name::group_of_retry_topic(retry).filter(|puller| *puller != group);
    puller.is_some_and(|puller| state.group(puller).is_some())
        || state
            .offsets
            .groups_of_topic(retry)
            .any(|other| other != group)
}

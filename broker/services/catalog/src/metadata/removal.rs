//! Removes one topic or group from this broker name, with what belongs only to it.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use raftmq_groups::{
    clients::{session::Sessions, subscriptions},
    modes::forget_request_modes,
    offsets::commits::OffsetCommits,
};
use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_remoting::name;
use raftmq_state::{
    Command, Redrive, State,
    catalog::{CatalogChange, Deletion, Kind},
};

use super::system::own_topics;
use crate::cluster::Tables;

#[derive(Clone, Debug)]
pub struct Remover {
    pub node: Arc<Node>,
    pub commits: Arc<OffsetCommits>,
    pub sessions: Arc<Sessions>,
}

impl Tables for Remover {
    fn remove(&self, deletion: Deletion) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Deletion {
                kind,
                name,
                clean_offset,
                is_declined,
                ..
            } = deletion.clone();
            let command = Command::Catalog(CatalogChange::Delete(deletion));
            match kind {
                _ if is_declined => self.node.propose(command).await.map(drop),
                Kind::Group => self.remove_group(&name, clean_offset, command).await,
                _ => {
                    self.remove_topic(&name, command).await?;
                    subscriptions::forget_topics(&self.node, &[name.as_str()].into()).await
                }
            }
        })
    }

    fn remove_expired<'a>(
        &'a self,
        group: &'a str,
        is_whole: bool,
    ) -> BoxFuture<'a, Result<Vec<String>, Error>> {
        Box::pin(async move {
            let (node, dead_letters) = (&self.node, name::dlq_topic(group));
            let (topics, marks) = {
                let state = node.machine.state();
                let mut topics = retry_topics_of_group(&state, group);
                topics.extend(
                    Some(name::retry_topic(group))
                        .filter(|retry| !is_of_others(&state, retry, group)),
                );
                let prefix = format!("{dead_letters}:");
                topics.push(dead_letters);
                topics.retain(|topic| state.topic(topic).is_some());
                let marks = state
                    .key_values
                    .keys_with_prefix(Redrive::NAMESPACE, &prefix);
                (topics, Vec::from_iter(marks.map(str::to_owned)))
            };
            // The group goes last: while it exists, a later round finds what is left of it.
            let of_topics = topics
                .iter()
                .cloned()
                .map(|topic| Command::DeleteTopic { topic });
            let of_marks = marks.into_iter().map(|key| Command::DeleteKv {
                namespace: Redrive::NAMESPACE.to_owned(),
                key,
            });
            node.propose_all(of_topics.chain(of_marks).collect())
                .await?;
            if is_whole {
                let command = Command::DeleteGroup {
                    group: group.to_owned(),
                    clean_offset: true,
                };
                self.remove_group(group, true, command).await?;
            }
            Ok(topics)
        })
    }

    fn own_topics(&self) -> BTreeSet<String> {
        own_topics(&self.node)
    }
}

impl Remover {
    /// `command` deletes the topic itself. The caller forgets its subscriptions.
    pub(super) async fn remove_topic(&self, topic: &str, command: Command) -> Result<(), Error> {
        let node = &self.node;
        // Otherwise pending commits would apply to the next topic of this name.
        self.commits.flush(node).await;
        let mut retries = Vec::new();
        if node.config().clear_retry_topics {
            retries = retry_topics_of(&node.machine.state(), topic);
        }
        for topic in retries {
            node.propose(Command::DeleteTopic { topic }).await?;
        }
        node.propose(command).await?;
        forget_request_modes(node, topic).await
    }

    /// `command` deletes the group itself.
    pub(super) async fn remove_group(
        &self,
        group: &str,
        clean_offset: bool,
        command: Command,
    ) -> Result<(), Error> {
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
        node.propose(command).await?;
        let retry = name::retry_topic(group);
        let is_own = {
            let state = node.machine.state();
            state.topic(&retry).is_some() && !is_of_others(&state, &retry, group)
        };
        if is_own {
            node.propose(Command::DeleteTopic { topic: retry }).await?;
        }
        subscriptions::forget_group(node, &self.sessions.skips, group).await?;
        forget_request_modes(node, group).await
    }
}

/// Returns the topics that only hold retries of messages popped from `topic`.
pub(super) fn retry_topics_of(state: &State, topic: &str) -> Vec<String> {
    let groups = state.offsets.groups_of_topic(topic);
    let own = groups.flat_map(|group| retry_topics_of_pair(state, group, topic));
    own.collect()
}

/// The same for one group.
pub(super) fn retry_topics_of_pair(state: &State, group: &str, topic: &str) -> Vec<String> {
    let mut retries = vec![
        name::pop_retry_topic_v1(topic, group),
        name::pop_retry_topic_v2(topic, group),
    ];
    retries.retain(|retry| state.topic(retry).is_some() && !is_of_others(state, retry, group));
    retries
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

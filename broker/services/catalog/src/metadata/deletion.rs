//! Deletes topics and groups, with what belongs only to them.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_groups::clients::subscriptions;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    lookup::refuse_owed_retries,
};
use raftmq_remoting::name;
use raftmq_state::{Command, catalog::Kind};

use super::{MetadataService, system::refuse_system_topic};
use crate::cluster::{Reach, is_shared_topic, lanes::rules::check_deletion};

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
        let bypass = self.catalog.bypass().await;
        let topics = request.topics.iter().map(String::as_str);
        let (shared, topics): (Vec<_>, Vec<_>) =
            topics.partition(|topic| bypass.is_none() && is_shared_topic(topic));
        self.catalog
            .delete(Kind::Topic, &shared, Reach::Here, false)
            .await?;
        for some in topics.chunks(TOPICS_AT_A_TIME) {
            // One entry for each: applying a deletion visits every group, and Raft waits for a whole entry.
            for topic in some {
                let command = Command::DeleteTopic {
                    topic: (*topic).to_owned(),
                };
                self.remover.remove_topic(topic, command).await?;
            }
            subscriptions::forget_topics(&self.node, &some.iter().copied().collect()).await?;
        }
        Ok(())
    }

    /// Validates all names before it deletes the first group.
    pub async fn delete_groups(&self, request: Authorized<'_, DeleteGroups>) -> Result<(), Error> {
        for group in &request.groups {
            refuse_system_group(group)?;
            check_deletion(
                &|name| self.node.group(name).map(Arc::unwrap_or_clone),
                group,
            )?;
            self.catalog.check_no_canary(group).await?;
        }
        let (bypass, clean_offset) = (self.catalog.bypass().await, request.clean_offset);
        for group in &request.groups {
            if bypass.is_none() && self.catalog.has_group(group) {
                self.catalog
                    .delete(Kind::Group, &[group], Reach::Here, clean_offset)
                    .await?;
            } else {
                let command = Command::DeleteGroup {
                    group: group.clone(),
                    clean_offset,
                };
                self.remover
                    .remove_group(group, clean_offset, command)
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns whether the route was forgotten; `None` if the other brokers could not be asked.
    pub async fn forget_route(&self, request: Authorized<'_, ForgetRoute<'_>>) -> Option<bool> {
        self.registry.forget_route(request.topic).await
    }
}

pub(super) fn refuse_system_group(group: &str) -> Result<(), Error> {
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

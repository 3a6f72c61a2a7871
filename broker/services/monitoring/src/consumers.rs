//! Which groups consume which topics.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::Error,
};
use raftmq_remoting::body::SubscriptionData;
use raftmq_replica::lag;

use super::MonitoringService;

/// Most stopped groups in an answer.
const STOPPED_MAX: usize = 500;

/// Lists the groups that consume a topic, online or not.
#[derive(Debug)]
pub struct ListGroupsOfTopic<'a> {
    pub topic: &'a str,
}

impl Operation for ListGroupsOfTopic<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.topic)]
    }
}

/// Lists the topics in which a group has offsets.
#[derive(Debug)]
pub struct ListTopicsOfGroup<'a> {
    pub group: &'a str,
}

impl Operation for ListTopicsOfGroup<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Get, self.group)]
    }
}

/// Gets the subscription to a topic by the online members of a group.
#[derive(Debug)]
pub struct GetSubscription<'a> {
    pub group: &'a str,
    pub topic: Option<&'a str>,
}

impl Operation for GetSubscription<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let topic = self
            .topic
            .map(|topic| Permission::topic(Action::Get, topic));
        [Permission::group(Action::Get, self.group)]
            .into_iter()
            .chain(topic)
    }
}

impl MonitoringService {
    pub fn groups_of_topic(
        &self,
        request: Authorized<'_, ListGroupsOfTopic<'_>>,
    ) -> BTreeSet<String> {
        let online = self.sessions.groups_of_topic(request.topic);
        let state = self.node.machine.state();
        let committed = state.offsets.groups_of_topic(request.topic);
        committed.map(str::to_owned).chain(online).collect()
    }

    /// Returns the groups that have unconsumed messages in a topic and do not read it, as far as the caller may see them.
    pub async fn stopped_groups(
        &self,
        request: Authorized<'_, ListGroupsOfTopic<'_>>,
    ) -> Result<Vec<String>, Error> {
        let (machine, topic) = (Arc::clone(&self.node.machine), request.topic.to_owned());
        let mut groups = Vec::from_iter(lag::groups(&machine.state()));
        groups.retain(|group| {
            request.caller().may(Permission::group(Action::Get, group))
                && !self.is_read(group, Some(&topic))
        });
        let with_backlog = move || {
            groups.retain(|group| {
                let queues = || lag::queues_of(&machine, group, &topic);
                lag::topics_of(&machine, group).contains(&topic)
                    && queues().iter().any(|queue| queue.messages(&machine) > 0)
            });
            groups.truncate(STOPPED_MAX);
            groups
        };
        Ok(self.node.cold_reads.run(with_backlog).await?)
    }

    pub fn topics_of_group(
        &self,
        request: Authorized<'_, ListTopicsOfGroup<'_>>,
    ) -> BTreeSet<String> {
        self.committed_topics(request.group)
    }

    pub fn subscription(
        &self,
        request: Authorized<'_, GetSubscription<'_>>,
    ) -> Option<SubscriptionData> {
        self.sessions
            .consumer_group(request.group)?
            .subscriptions
            .remove(request.topic?)
    }

    pub(super) fn committed_topics(&self, group: &str) -> BTreeSet<String> {
        lag::topics_of(&self.node.machine, group)
            .into_iter()
            .collect()
    }
}

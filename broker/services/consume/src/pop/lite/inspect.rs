//! What administrators ask about lite topics.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    autocreate::lite_topics_max,
    error::{Cause, Error},
    lookup::bounds_of,
};
use raftmq_replica::lag::{self, QueueLag};
use raftmq_state::{
    State,
    lite::{self, GroupSettings, SubscriberId},
};
use raftmq_store::StoreError;

use super::{check_parent, subscriber};
use crate::pop::PopService;

#[derive(Debug)]
pub struct GetOverview;

impl Operation for GetOverview {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// The sizes of a broker's tables.
#[derive(Debug)]
pub struct Overview {
    pub lite_topics: usize,
    pub lite_topics_max: usize,
    pub subscriptions: usize,
    pub subscribers: usize,
    /// These three include ordinary topics.
    pub topics: usize,
    pub ordered_batches: usize,
    pub offsets: usize,
    pub parents: BTreeMap<String, ParentInfo>,
}

#[derive(Debug)]
pub struct GetParent<'a>(pub &'a str);

impl Operation for GetParent<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.0)]
    }
}

#[derive(Debug)]
pub struct ParentInfo {
    pub expiration_minutes: Option<u32>,
    pub groups: Vec<String>,
    pub lite_topics: usize,
    pub lite_topics_of_broker: usize,
}

#[derive(Debug)]
pub struct GetLiteTopic<'a> {
    pub parent: &'a str,
    pub lite_topic: &'a str,
}

impl Operation for GetLiteTopic<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.parent)]
    }
}

/// The numbers are 0 for a lite topic that does not exist.
#[derive(Debug, Default)]
pub struct LiteTopicInfo {
    pub min_offset: u64,
    pub max_offset: u64,
    pub stored_ms: u64,
    pub subscribers: Vec<Arc<SubscriberId>>,
}

#[derive(Debug)]
pub struct GetClient<'a> {
    pub group: &'a str,
    pub parent: &'a str,
    pub client_id: &'a str,
}

impl Operation for GetClient<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [
            Permission::group(Action::Get, self.group),
            Permission::topic(Action::Get, self.parent),
        ]
    }
}

/// Times are 0 if this leader has seen no such call. Unit: ms since 1970.
#[derive(Debug)]
pub struct ClientInfo {
    pub queue_names: Vec<String>,
    pub called_ms: u64,
    pub popped_ms: u64,
}

/// Asks for the progress of a group in one lite topic, or in all that it has not finished.
#[derive(Debug)]
pub struct GetLag<'a> {
    pub group: &'a str,
    pub lite_topic: Option<&'a str>,
}

impl Operation for GetLag<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Get, self.group)]
    }
}

#[derive(Debug)]
pub struct GroupLag {
    pub parent: String,
    pub lite_topics: Vec<LiteLag>,
}

#[derive(Debug)]
pub struct LiteLag {
    pub lite_topic: String,
    pub committed: u64,
    pub end: u64,
    pub messages: u64,
    /// Store time of the first message that waits. Unit: ms since 1970.
    pub waiting_ms: Option<u64>,
    /// Likewise, of the last one that was consumed.
    pub consumed_ms: Option<u64>,
}

/// Makes the waiting pops of a group look for messages.
#[derive(Debug)]
pub struct DispatchGroup<'a>(pub &'a str);

impl Operation for DispatchGroup<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Update, self.0)]
    }
}

impl PopService {
    pub fn lite_overview(&self, _: Authorized<'_, GetOverview>) -> Overview {
        let node = &self.parts.node;
        let parents: Vec<_> = node
            .machine
            .state()
            .topics
            .lite
            .parents()
            .map(str::to_owned)
            .collect();
        let row = |parent: &String| (parent.clone(), parent_info(&node.machine.state(), parent));
        let parents = parents.iter().map(row).collect();
        let state = node.machine.state();
        Overview {
            lite_topics: state.topics.lite.count(),
            lite_topics_max: lite_topics_max(&node.config()),
            subscriptions: state.lite_subscriptions.count(),
            subscribers: state.lite_subscriptions.ids().count(),
            topics: state.topics.iter().count() + state.topics.lite.count(),
            ordered_batches: state.offsets.ordered.count(),
            offsets: state.offsets.pair_count(),
            parents,
        }
    }

    pub fn lite_parent(&self, request: Authorized<'_, GetParent<'_>>) -> Result<ParentInfo, Error> {
        let GetParent(parent) = request.into_inner();
        let state = self.parts.node.machine.state();
        check_parent(&state, parent)?;
        Ok(parent_info(&state, parent))
    }

    pub async fn lite_topic(
        &self,
        request: Authorized<'_, GetLiteTopic<'_>>,
    ) -> Result<LiteTopicInfo, Error> {
        let (node, name) = (
            &self.parts.node,
            lite::queue_name(request.parent, request.lite_topic),
        );
        let mut info = LiteTopicInfo::default();
        let topic = {
            let state = node.machine.state();
            check_parent(&state, request.parent)?;
            info.subscribers
                .extend(state.lite_subscriptions.readers(&name).cloned());
            state.topics.lite.get(&name).copied()
        };
        if let Some(topic) = topic {
            (info.min_offset, info.max_offset) = bounds_of(node, topic.queue.number).await?;
            info.stored_ms = topic.stored_ms;
        }
        Ok(info)
    }

    pub fn lite_client(&self, request: Authorized<'_, GetClient<'_>>) -> Result<ClientInfo, Error> {
        let GetClient {
            group,
            parent,
            client_id,
        } = request.into_inner();
        let state = self.parts.node.machine.state();
        let (id, _) = subscriber(&state, group, parent, client_id)?;
        let names = state
            .lite_subscriptions
            .get(&id)
            .into_iter()
            .flat_map(|own| &own.topics);
        let queue_names = names.map(|name| lite::queue_name(parent, name)).collect();
        drop(state);
        let seen = self.activity.get(&id);
        Ok(ClientInfo {
            queue_names,
            called_ms: seen.called_ms,
            popped_ms: seen.popped_ms,
        })
    }

    pub async fn lite_lag(&self, request: Authorized<'_, GetLag<'_>>) -> Result<GroupLag, Error> {
        let (node, group) = (Arc::clone(&self.parts.node), request.group.to_owned());
        let parent = parent_of(&node.machine.state(), &group)?;
        request
            .caller()
            .require(Permission::topic(Action::Get, &parent))?;
        let only = request
            .lite_topic
            .map(|name| lite::queue_name(&parent, name));
        let read = move || {
            let queues = match only {
                None => lag::lite_queues_of(&node.machine, &group),
                Some(name) => {
                    let queue = lag::lite_queue(&node.machine.state(), &group, &name);
                    Vec::from_iter(queue.map(|queue| (Arc::from(name), queue)))
                }
            };
            queues
                .iter()
                .map(|(name, queue)| read_lag(&node, name, queue))
                .collect::<Result<Vec<_>, _>>()
        };
        let lite_topics = self.parts.node.cold_reads.run(read).await??;
        Ok(GroupLag {
            parent,
            lite_topics,
        })
    }

    pub fn dispatch_lite(&self, request: Authorized<'_, DispatchGroup<'_>>) -> Result<(), Error> {
        let DispatchGroup(group) = request.into_inner();
        let state = self.parts.node.machine.state();
        parent_of(&state, group)?;
        let ids = state
            .lite_subscriptions
            .ids()
            .filter(|id| id.group == group);
        self.parts
            .long_poll
            .signal(&ids.map(|id| id.signal()).collect::<Vec<_>>());
        Ok(())
    }
}

fn parent_of(state: &State, group: &str) -> Result<String, Error> {
    let config = state
        .group(group)
        .ok_or_else(|| Error::group_not_found(group))?;
    let parent = GroupSettings(config).parent().map(str::to_owned);
    parent.ok_or_else(|| {
        Error::new(
            Cause::InvalidArgument,
            format!("Group [{group}] is not a LITE group."),
        )
    })
}

fn parent_info(state: &State, parent: &str) -> ParentInfo {
    let groups = state
        .groups
        .iter()
        .filter(|group| GroupSettings(group).parent() == Some(parent));
    ParentInfo {
        expiration_minutes: state
            .topic(parent)
            .and_then(|topic| lite::expiration_minutes(&topic.config)),
        groups: groups.map(|group| group.group_name.clone()).collect(),
        lite_topics: state.topics.lite.of_parent(parent).count(),
        lite_topics_of_broker: state.topics.lite.count(),
    }
}

fn read_lag(node: &Node, name: &str, queue: &QueueLag) -> Result<LiteLag, StoreError> {
    let stored_ms = |offset| {
        let units = node.machine.index().read(queue.number, offset, 1);
        units.map(|units| units.first().map(|unit| unit.store_timestamp_ms))
    };
    let (committed, messages) = (queue.committed.unwrap_or(0), queue.messages(&node.machine));
    Ok(LiteLag {
        lite_topic: lite::split(name).unwrap_or_default().1.to_owned(),
        committed,
        end: queue.end,
        messages,
        waiting_ms: stored_ms(queue.end - messages)?,
        consumed_ms: committed.checked_sub(1).map_or(Ok(None), stored_ms)?,
    })
}

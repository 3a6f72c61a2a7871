//! Changes the subscriptions of a client. Only differences go into the log, since clients repeat their whole list.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_node::{
    Node,
    access::{Authorized, Operation, Permission},
    autocreate::check_lite_name,
    channel::Notification,
    error::{Cause, Error},
    leadership::purged,
    lookup,
};
use raftmq_state::{
    Command, Reject, Reply, State,
    limits::WILDCARD_GROUPS_MAX,
    lite::{self, GroupSettings, Lite, Subscriber, SubscriberId, SubscriptionChange, WILDCARD},
};

use super::subscriber;
use crate::pop::{PopService, checks::check_group};

/// Most lite topics in one command, so that applying it does not hold up Raft.
const COMMAND_NAMES_MAX: usize = 512;

#[derive(Debug)]
pub struct SyncSubscription<'a> {
    pub group: &'a str,
    pub parent: &'a str,
    pub client_id: &'a str,
    pub action: SyncAction,
    pub lite_topics: &'a [String],
}

impl Operation for SyncSubscription<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(self.group, self.parent)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncAction {
    Add(OffsetOption),
    Remove,
    /// These are all of its lite topics.
    Replace,
}

/// Where a new subscription puts its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetOption {
    Keep,
    /// At most at the end.
    At(u64),
    /// This many messages before the group's offset, or before the end if it has none.
    Back(u64),
    /// At the first message from this time on. Unit: ms since 1970.
    Since(i64),
}

impl PopService {
    pub async fn sync_lite(
        &self,
        request: Authorized<'_, SyncSubscription<'_>>,
    ) -> Result<(), Error> {
        let (node, action) = (&self.parts.node, request.action);
        request
            .lite_topics
            .iter()
            .try_for_each(|name| check_lite_name(name))?;
        // The difference to a deposed leader's state may be empty when it should not.
        if !node.is_confirmed_leader().await {
            return Err(Error::new(
                Cause::NotLeader,
                "this broker does not lead its group",
            ));
        }
        let (id, config) = subscriber(
            &node.machine.state(),
            request.group,
            request.parent,
            request.client_id,
        )?;
        let settings = GroupSettings(&config);
        self.activity.note(node, &id, |_| ());
        if settings.is_wildcard() {
            let text = "a group with lite.sub.wildcard gets all lite topics, and cannot subscribe to single ones";
            return match action {
                SyncAction::Add(_) => Err(Error::new(Cause::InvalidArgument, text)),
                SyncAction::Replace => self.subscribe_to_all(&id).await,
                SyncAction::Remove => Ok(()),
            };
        }
        let named: BTreeSet<&String> = request.lite_topics.iter().collect();
        let own = node
            .machine
            .state()
            .lite_subscriptions
            .get(&id)
            .cloned()
            .unwrap_or_default();
        let (add, remove) = difference(&own, action, &named);
        let is_explicit = action != SyncAction::Replace;
        unsubscribe(node, &id, &remove, is_explicit).await?;
        if !add.is_empty() {
            check_group(node, &id.group).await?;
            check_quotas(node, &id, settings, add.len())?;
        }
        for names in add.chunks(COMMAND_NAMES_MAX) {
            self.subscribe(&id, names, action).await?;
        }
        if action == SyncAction::Replace {
            // It has missed the notice if it still lists what it has lost.
            for lite_topic in own.evicted.iter().chain(&add) {
                self.tell_if_evicted(&id, lite_topic);
            }
        }
        self.activity.note(node, &id, |_| ());
        Ok(())
    }

    async fn subscribe(
        &self,
        id: &SubscriberId,
        names: &[String],
        action: SyncAction,
    ) -> Result<(), Error> {
        let node = &self.parts.node;
        let mut change = no_change(id, action != SyncAction::Replace);
        let mut rivals = Vec::new();
        for lite_topic in names {
            let mut offset = None;
            if let SyncAction::Add(option) = action {
                let name = lite::queue_name(&id.parent, lite_topic);
                offset = resolve(node, &id.group, &name, option).await?;
                rivals.extend(
                    first_of_group(&node.machine.state(), &id.group, &name)
                        .map(|rival| (rival, lite_topic)),
                );
            }
            change.add.push((lite_topic.clone(), offset));
        }
        propose(node, change).await?;
        for (rival, lite_topic) in rivals {
            self.tell_if_evicted(&rival, lite_topic);
        }
        Ok(())
    }

    pub(super) async fn subscribe_to_all(&self, id: &SubscriberId) -> Result<(), Error> {
        let node = &self.parts.node;
        if node.machine.state().lite_subscriptions.get(id).is_some() {
            return Ok(());
        }
        let add = vec![(WILDCARD.to_owned(), None)];
        propose(
            node,
            SubscriptionChange {
                add,
                ..no_change(id, false)
            },
        )
        .await
    }

    fn tell_if_evicted(&self, id: &SubscriberId, lite_topic: &str) {
        let is_evicted = |subscriber: &Subscriber| subscriber.evicted.contains(lite_topic);
        if self
            .parts
            .node
            .machine
            .state()
            .lite_subscriptions
            .get(id)
            .is_some_and(is_evicted)
        {
            self.parts.clients.notify_consumer(
                &id.group,
                &id.client_id,
                Notification::LiteTopicTaken { lite_topic },
            );
        }
    }
}

/// Returns what to add and what to remove.
fn difference(
    own: &Subscriber,
    action: SyncAction,
    named: &BTreeSet<&String>,
) -> (Vec<String>, Vec<String>) {
    let known = own.topics.union(&own.evicted);
    let new = named
        .iter()
        .copied()
        .filter(|name| !own.topics.contains(*name));
    match action {
        SyncAction::Add(_) => (new.cloned().collect(), Vec::new()),
        SyncAction::Remove => (
            Vec::new(),
            known.filter(|name| named.contains(name)).cloned().collect(),
        ),
        SyncAction::Replace => (
            new.filter(|name| !own.evicted.contains(*name))
                .cloned()
                .collect(),
            known
                .filter(|name| !named.contains(name))
                .cloned()
                .collect(),
        ),
    }
}

fn first_of_group(state: &State, group: &str, name: &str) -> Option<Arc<SubscriberId>> {
    state
        .lite_subscriptions
        .to(name)
        .find(|id| id.group == group)
        .cloned()
}

fn check_quotas(
    node: &Node,
    id: &SubscriberId,
    settings: GroupSettings<'_>,
    added: usize,
) -> Result<(), Error> {
    let (of_client, of_broker) = (
        settings.client_quota(),
        node.config().lite.subscriptions_max,
    );
    let state = node.machine.state();
    let table = &state.lite_subscriptions;
    if table.get(id).map_or(0, |own| own.topics.len()) + added > of_client {
        return Err(exceeded(
            node,
            &format!("the group's lite.sub.client.quota is {of_client}"),
        ));
    }
    if (table.count() + added) as u64 > of_broker {
        return Err(exceeded(
            node,
            &format!("maxLiteSubscriptionCount is {of_broker}"),
        ));
    }
    Ok(())
}

fn exceeded(node: &Node, limit: &str) -> Error {
    node.metrics.limit_reached("lite_subscriptions");
    Error::new(
        Cause::TooManyLiteSubscriptions,
        format!("lite subscription quota exceeded: {limit}"),
    )
}

async fn resolve(
    node: &Arc<Node>,
    group: &str,
    name: &str,
    option: OffsetOption,
) -> Result<Option<u64>, Error> {
    let Some(queue) = node.machine.state().topics.queue_or_lite(name, 0).copied() else {
        return Ok(None);
    };
    Ok(match option {
        OffsetOption::Keep => None,
        OffsetOption::At(offset) => Some(offset),
        OffsetOption::Back(count) => {
            let committed = node.machine.state().consumer_offset(group, name, 0);
            Some(committed.unwrap_or(queue.next_offset).saturating_sub(count))
        }
        OffsetOption::Since(time_ms) => {
            let reader = Arc::clone(node);
            let found = node
                .cold_reads
                .run(move || lookup::offset_at(&reader, queue.number, time_ms, false))
                .await??;
            if purged::cuts_search_short(node, name, 0, found).await {
                return Err(Error::new(
                    Cause::HandingOver,
                    "a broker with older messages is taking over",
                ));
            }
            Some(found)
        }
    })
}

pub(super) async fn unsubscribe(
    node: &Node,
    id: &SubscriberId,
    names: &[String],
    is_explicit: bool,
) -> Result<(), Error> {
    for remove in names.chunks(COMMAND_NAMES_MAX).map(<[String]>::to_vec) {
        propose(
            node,
            SubscriptionChange {
                remove,
                ..no_change(id, is_explicit)
            },
        )
        .await?;
    }
    Ok(())
}

fn no_change(id: &SubscriberId, is_explicit: bool) -> SubscriptionChange {
    SubscriptionChange {
        subscriber: id.clone(),
        is_explicit,
        add: Vec::new(),
        remove: Vec::new(),
    }
}

async fn propose(node: &Node, change: SubscriptionChange) -> Result<(), Error> {
    if !node.accepts_metadata() {
        return Err(Error::disk_full());
    }
    let parent = change.subscriber.parent.clone();
    match node
        .proposer
        .propose(Command::Lite(Lite::Subscribe(change)).encode())
        .await?
    {
        Reply::Rejected {
            reason: Reject::LimitReached,
        } => {
            let limit = format!(
                "the broker's tables are full, or {parent} has {WILDCARD_GROUPS_MAX} wildcard groups"
            );
            Err(exceeded(node, &limit))
        }
        Reply::Rejected { reason } => Err(Error::rejected(reason, &parent)),
        _ => Ok(()),
    }
}

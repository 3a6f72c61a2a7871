//! Enforces the layout of an ordered topic on the sends that this broker name accepts.
//!
//! A producer keeps the messages of a key in order by hashing the key over the topic's writable queues. If that list
//! were built from the brokers that are registered at the moment, every outage and every added queue would map keys to
//! other queues, where new messages could overtake unconsumed ones. So an ordered topic has a *layout* in the shared
//! catalog: a queue count for each broker name, a layout number, and the phase of a resize (`resize.rs`). Brokers
//! register the layout with the name servers (`register`), and use it when they choose a queue (`Node::lay_out`).
//!
//! Publishing the layout is not enough, because producers cache their routes. So `check` refuses a send if:
//!
//! - the phase is `Sealed`. The state machine rejects these sends too, because a send that was checked before the seal
//!   may follow the seal in the log;
//! - the phase is `Switched`, the producer has chosen the queue, and this broker name is still waiting for producers to
//!   fetch the new route (`node/opened.rs`). Such a send does not say which layout it is based on;
//! - a broker has chosen the queue, as for gRPC sends, from a layout with another number;
//! - the queue is not in the layout, unless all broker names of the layout are other names that have finished a drain.
//!
//! A one-way send is refused only in the phase `Sealed`. Its producer would not learn of a refusal, so the message is
//! stored at the risk of reordering. A broker name that has never joined the catalog ignores layouts.

use raftmq_remoting::body::{LAYOUT_ATTRIBUTE, PERM_WRITE, QueueData, TopicConfig};
use raftmq_state::{
    State,
    catalog::{Kind, Layout, Phase},
};

use crate::{
    Node,
    error::{Cause, Error},
    local::opened::Opened,
    names::records::{self, roster::has_work_left, topic::TopicRecord},
};

/// Who has chosen the queue of a send, which says how old the layout behind that choice can be.
#[derive(Clone, Copy, Debug)]
pub enum Sender {
    /// A producer has chosen the queue, from a cached route of any age.
    Client,
    /// Like `Client`, but the send is one-way, so the producer would not learn of a refusal.
    OneWay,
    /// A broker has chosen the queue from the layout with this number.
    Broker(u64),
}

/// What the absence of a broker name means for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// It is a member of the catalog that was in service, or has not finished its drain.
    Awaited,
    /// It is a member that has handed over everything. Nothing waits for it, and it gets deletions if it returns.
    Drained,
    /// It is not in the catalog. Drains and commands wait for it for as long as its messages may exist.
    Outside,
}

/// Returns what it would mean if this name were absent.
pub fn absence(state: &State, name: &str) -> Absence {
    let has_keys = || {
        let mut layouts = state.catalog.all(Kind::Layout);
        layouts.any(|layout| has_keys_to_move(state, name, &layout.name))
    };
    let is_owner = records::owner(state).is_some_and(|(_, owner)| owner.name == name);
    let is_needed = || is_owner || has_keys() || has_work_left(state, name);
    match records::members(state).get(name) {
        None => Absence::Outside,
        Some(member) if member.is_draining && !is_needed() => Absence::Drained,
        Some(_) => Absence::Awaited,
    }
}

/// Returns the layout of a topic, if this name has to obey one.
fn of<'a>(state: &'a State, own: &str, topic: &str) -> Option<&'a Layout> {
    state
        .catalog
        .layout(topic)
        .filter(|_| records::has_ever_joined(state, own))
}

pub fn being_resized(topic: &str) -> Error {
    let text = format!(
        "the ordered topic {topic} is being resized, and the message was not stored; send it again"
    );
    Error::new(Cause::ChangeInProgress, text)
}

/// Refuses a send that could overtake an earlier one with its key, or be overtaken.
pub fn check(
    (state, opened): (&State, &Opened),
    own: &str,
    (topic, queue_id): (&str, Option<u32>),
    sender: Sender,
) -> Result<(), Error> {
    let Some(layout) = of(state, own, topic) else {
        return Ok(());
    };
    match (layout.phase, sender) {
        (Phase::Sealed, _) => return Err(being_resized(topic)),
        (Phase::Switched, Sender::Client) if !opened.has(topic, layout) => {
            return Err(being_resized(topic));
        }
        (_, Sender::Broker(number)) if number != layout.number => return Err(being_resized(topic)),
        _ => {}
    }
    let count = layout.queues.get(own).copied().unwrap_or(0);
    // Names that have finished a drain take no sends, and have no message that could be overtaken.
    let is_left_over = || {
        let mut names = layout.queues.keys();
        names.all(|name| name != own && absence(state, name) == Absence::Drained)
    };
    if queue_id.unwrap_or(0) >= count && !matches!(sender, Sender::OneWay) && !is_left_over() {
        let text = format!(
            "the ordered topic {topic} takes messages in {count} queues of {own}, so sending message is forbidden; the \
             producer's route is out of date"
        );
        return Err(Error::new(Cause::Forbidden, text));
    }
    Ok(())
}

/// Whether a topic is being resized, so that consumers should commit soon.
pub fn awaits_commits(state: &State, topic: &str) -> bool {
    let phase = state.catalog.layout(topic).map(|layout| layout.phase);
    matches!(phase, Some(Phase::Preparing | Phase::Sealed))
}

/// Whether the layout of a topic has queues under this broker name, and another broker name can take over their keys.
/// A draining broker name keeps accepting the topic's messages until that resize is done.
pub fn has_keys_to_move(state: &State, own: &str, topic: &str) -> bool {
    let has_destination = || {
        let record: Option<TopicRecord> = records::read(state, Kind::Topic, topic);
        let wanted = record.map(|record| record.wanted(&records::members(state)));
        wanted.is_some_and(|wanted| wanted.keys().any(|name| name != own))
    };
    of(state, own, topic).is_some_and(|layout| layout.queues.contains_key(own)) && has_destination()
}

/// Lists in words what a drain of this name waits for in the catalog.
pub fn drain_waits(state: &State, own: &str, most: usize) -> Vec<String> {
    let members = records::members(state);
    if !members
        .iter()
        .any(|(name, member)| name != own && !member.is_draining)
    {
        return Vec::new();
    }
    let topics = state.catalog.all(Kind::Layout).map(|record| &record.name);
    let topics = topics
        .filter(|topic| has_keys_to_move(state, own, topic))
        .take(most);
    let mut waits = Vec::from_iter(
        topics.map(|topic| format!("the keys of the ordered topic {topic} to move")),
    );
    if members.get(own).is_some_and(|member| !member.is_draining) {
        waits.push("the owner of the catalog to learn of the drain".to_owned());
    }
    if records::owner(state).is_some_and(|(_, owner)| owner.name == own) {
        waits.push("another broker name to take over the catalog".to_owned());
    }
    waits
}

/// Adds the layout to a topic as it is registered. `perm` is that of the topic within what the broker allows, drain aside.
pub fn register(state: &State, own: &str, config: &mut TopicConfig, perm: i32) {
    let Some(layout) = of(state, own, &config.topic_name) else {
        return;
    };
    if !layout.queues.contains_key(own) {
        config.perm &= !PERM_WRITE;
    } else if state.drain().is_some() && has_keys_to_move(state, own, &config.topic_name) {
        config.perm = perm;
    }
    if !layout
        .queues
        .keys()
        .any(|name| name.contains([':', ';', ' ']))
    {
        let parts = layout
            .queues
            .iter()
            .map(|(name, count)| format!(";{name}:{count}"));
        let text = format!("{}{}", layout.number, String::from_iter(parts));
        config.attributes.insert(LAYOUT_ATTRIBUTE.to_owned(), text);
    }
}

impl Node {
    /// Makes the writable queues of a sorted route those of the topic's layout, and returns its number. Names outside of the
    /// catalog stay as they are.
    pub fn lay_out(&self, topic: &str, route: &mut Vec<QueueData>) -> Option<u64> {
        let state = self.machine.state();
        let layout = of(&state, &self.config().broker_name, topic)?;
        for queues in route
            .iter_mut()
            .filter(|one| records::has_ever_joined(&state, &one.broker_name))
        {
            queues.perm &= !PERM_WRITE;
        }
        for (name, count) in &layout.queues {
            let found = route.binary_search_by(|queues| queues.broker_name.cmp(name));
            let at = found.unwrap_or_else(|at| {
                route.insert(at, QueueData::default());
                route[at].broker_name.clone_from(name);
                at
            });
            route[at].perm |= PERM_WRITE;
            route[at].write_queue_nums = *count;
        }
        Some(layout.number)
    }

    /// Checks a send whose queue another broker has chosen, by the layout with this number or else by a route.
    pub fn check_layout(
        &self,
        topic: &str,
        queue_id: Option<u32>,
        number: Option<u64>,
    ) -> Result<(), Error> {
        let sender = number.map_or(Sender::Client, Sender::Broker);
        check(
            (&self.machine.state(), &self.opened),
            &self.config().broker_name,
            (topic, queue_id),
            sender,
        )
    }
}

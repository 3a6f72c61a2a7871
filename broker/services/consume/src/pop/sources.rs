//! The queues that a pop reads, their order, and the group's position in each.

use std::sync::Arc;

use raftmq_groups::offsets::naming::{Choice, name_topic};
use raftmq_host::process::random_number;
use raftmq_node::{Node, autocreate::has_priorities, error::Error, lookup};
use raftmq_remoting::{
    message::{MessageView, views},
    name,
    pop::PopSource,
    properties::{PROPERTY_ORIGIN_GROUP, PROPERTY_RETRY_TOPIC},
};
use raftmq_state::State;

use super::{PopService, Queues, Start, checks::Pop};
use crate::pull::read::Found;

/// Group attribute: percentage of pops that go by priority.
const PRIORITY_FACTOR: &str = "priority.factor";

/// A queue to pop from.
#[derive(Debug)]
pub(super) struct Source {
    pub kind: PopSource,
    pub topic: Arc<str>,
    pub queue_id: u32,
    /// Internal number of the queue.
    pub queue: u32,
    /// Whether the group is at its end, so that there is no need to look.
    pub is_consumed: bool,
    /// Whether consumers are not told of the queue, because the topic has shrunk.
    pub is_hidden: bool,
}

/// Whether a pop reads queues by priority. An orderly one does not, as in RocketMQ. `chance`: random, 0 to 99.
fn is_by_priority(state: &State, queues: Queues<'_>, is_ordered: bool, chance: u64) -> bool {
    let topic = state.topic(queues.topic);
    let factor = || {
        let group = state.group(queues.group)?;
        group.attributes.get(PRIORITY_FACTOR)?.parse::<u64>().ok()
    };
    !is_ordered
        && topic.is_some_and(|topic| has_priorities(&topic.config))
        && chance < factor().unwrap_or(100)
}

/// Returns the queues that a group reads of a topic, or of one of its retry topics. Hidden ones are among them if the
/// group may be owed their messages, unless the topic has no readable queue at all.
pub(super) fn queues_of(state: &State, group: &str, topic: &str, kind: PopSource) -> Vec<Source> {
    let topic = kind.topic(topic, group);
    let Some(found) = state.topic(&topic) else {
        return Vec::new();
    };
    let (offsets, readable) = (
        state.offsets.in_topic(group, &topic),
        found.config.read_queue_nums,
    );
    let offset_in = |queue_id| offsets.and_then(|offsets| offsets.get(&queue_id)).copied();
    let is_owed = |queue_id| match kind {
        PopSource::Topic => {
            readable > 0 && (offset_in(queue_id).is_some() || state.has_started(group, &topic))
        }
        PopSource::RetryV1 | PopSource::RetryV2 => true,
    };
    let name = Arc::<str>::from(topic.as_str());
    let read = (0..).zip(&found.queues).filter(|(queue_id, queue)| {
        *queue_id < readable || queue.next_offset > 0 && is_owed(*queue_id)
    });
    let sources = read.map(|(queue_id, queue)| Source {
        kind,
        topic: Arc::clone(&name),
        queue_id,
        queue: queue.number,
        is_consumed: offset_in(queue_id) == Some(queue.next_offset),
        is_hidden: queue_id >= readable,
    });
    sources.collect()
}

/// Returns the queues of a pop: those of the topic, starting at a random one or the highest priority, and those of its
/// retry topics. These come first now and then, so that a busy topic does not starve them. In order, what is left from
/// before comes first: retries, and hidden queues.
pub(super) fn sources(node: &Node, queues: Queues<'_>, is_ordered: bool) -> Vec<Source> {
    let chance = random_number();
    let pops = node.config().pops;
    let state = node.machine.state();
    let of_topic = |kind| queues_of(&state, queues.group, queues.topic, kind);
    let mut own = of_topic(PopSource::Topic);
    let is_by_priority = is_by_priority(&state, queues, is_ordered, (chance >> 32) % 100);
    match queues.queue_id {
        Some(queue_id) => {
            own.retain(|source| state.topics.queue_for(queues.topic, source.queue_id) == queue_id);
        }
        None if own.is_empty() => {}
        None if is_by_priority => {
            if pops.priority_ascending {
                own.reverse();
            }
        }
        None => {
            let first = chance / 100 % own.len() as u64;
            own.rotate_left(usize::try_from(first).unwrap_or(0));
        }
    }
    if is_ordered {
        own.sort_by_key(|source| !source.is_hidden);
    }
    let mut retries = of_topic(PopSource::RetryV1);
    retries.extend(of_topic(PopSource::RetryV2));
    let retries_first = match is_by_priority {
        true => pops.priority_retry_probability,
        false => pops.from_retry_probability,
    };
    if is_ordered || chance % 100 < u64::from(retries_first) {
        retries.extend(own);
        retries
    } else {
        own.extend(retries);
        own
    }
}

impl Pop<'_> {
    /// Returns the queues to read now.
    pub(super) fn sources(&self, node: &Node) -> Vec<Source> {
        match &self.lite {
            Some(reader) => reader.sources(node, self.order.unwrap_or_default()),
            None => self.repeated_first(node, sources(node, self.queues, self.order.is_some())),
        }
    }

    /// Moves the queues that this attempt has taken before to the front. If others filled the answer, these would stay
    /// blocked for their invisible time.
    fn repeated_first(&self, node: &Node, mut sources: Vec<Source>) -> Vec<Source> {
        if let Some(attempt_id) = self.order.filter(|id| !id.is_empty()) {
            let (now_ms, state) = (node.clock.now_ms(), node.machine.state());
            sources.sort_by_cached_key(|source| {
                let queue = (self.queues.group, &*source.topic, source.queue_id);
                let is_free_for = |id| state.offsets.ordered.until_ms(queue, id, now_ms).is_none();
                is_free_for("") || !is_free_for(attempt_id)
            });
        }
        sources
    }
}

/// Returns the group's consumer offset in a queue, and where a pop begins: there, or where a new group starts.
pub(super) async fn begin_of(
    service: &PopService,
    pop: &Pop<'_>,
    source: &Source,
) -> Result<(Option<u64>, u64), Error> {
    let (node, group) = (&service.parts.node, pop.queues.group);
    let committed = node
        .machine
        .state()
        .consumer_offset(group, &source.topic, source.queue_id);
    if let Some(offset) = committed {
        return Ok((Some(offset), offset));
    }
    let (min, max) = lookup::bounds_of(node, source.queue).await?;
    if source.kind != PopSource::Topic || pop.start == Start::Oldest {
        return Ok((None, min));
    }
    if pop.start == Start::Unchosen {
        Box::pin(name_topic(node, (group, &source.topic), Choice::Lacking)).await;
    }
    let owed = Box::pin(service.starts.begin_of(group, &source.topic, source.queue)).await?;
    // As in RocketMQ, a new group starts at the newest message.
    let newest = max.saturating_sub(u64::from(!source.is_hidden));
    let begin = owed.map_or(newest, |(first, _)| first.min(newest));
    let state = node.machine.state();
    let pending = state.moves.get(group, &source.topic, source.queue_id);
    let latest = pending.map_or(begin, |pending| pending.target.max(min));
    Ok((None, begin.min(latest)))
}

/// Whether the group holds orderly messages of the queue, which block further ones.
pub(super) fn is_held_up(node: &Node, pop: &Pop<'_>, source: &Source) -> bool {
    let queue = (pop.queues.group, &*source.topic, source.queue_id);
    pop.order.is_some_and(|attempt_id| {
        let (now_ms, state) = (node.clock.now_ms(), node.machine.state());
        let ordered = &state.offsets.ordered;
        ordered.until_ms(queue, attempt_id, now_ms).is_some()
    })
}

/// Like [`leave_unwanted`], and fails if a pop of a retry topic has found what its caller may not read.
pub(super) fn keep_wanted(
    node: &Node,
    pop: &Pop<'_>,
    source: &Source,
    found: &mut Found,
    most: usize,
) -> Result<(), Error> {
    leave_unwanted(node, pop.queues.group, source, found, most);
    match source.kind {
        PopSource::Topic => lookup::check_retries(pop.caller, &source.topic, &found.body),
        _ => Ok(()),
    }
}

/// Drops messages that lie in one of the group's queues but must not be delivered to it.
pub(super) fn leave_unwanted(
    node: &Node,
    group: &str,
    source: &Source,
    found: &mut Found,
    most: usize,
) {
    if source.kind == PopSource::Topic {
        return;
    }
    // `%RETRY%a_b_c` holds retries of topic `b_c` for group `a`, of topic `c` for group `a_b`, and
    // everything group `a_b_c` pulls: messages it sent back have no origin group.
    let puller = name::group_of_retry_topic(&source.topic);
    let has_puller = puller.is_some_and(|group| node.machine.state().group(group).is_some());
    let is_meant = |view: &MessageView<'_>| match view.property(PROPERTY_ORIGIN_GROUP) {
        Some(origin) => origin == group,
        None => (view.property(PROPERTY_RETRY_TOPIC)).is_none_or(|origin| {
            !has_puller && Some(origin) == name::popped_topic(&source.topic, group)
        }),
    };
    if !views(&found.body).flatten().all(|view| is_meant(&view)) {
        found.keep(is_meant, most);
    }
}

#[cfg(test)]
mod tests {
    use raftmq_node::testing::state_with;
    use raftmq_remoting::body::TopicConfig;
    use raftmq_state::Command;

    use super::*;

    #[test]
    fn a_pop_in_order_does_not_go_by_priority() {
        let mut config = TopicConfig::new("T", 4, 6);
        let kind = ("message.type".to_owned(), "PRIORITY".to_owned());
        config.attributes.extend([kind]);
        let put = Command::PutTopic {
            config,
            only_if_absent: false,
        };
        let state = state_with(&[put]);
        let queues = Queues {
            group: "g",
            topic: "T",
            queue_id: None,
        };
        assert!(is_by_priority(&state, queues, false, 99));
        assert!(!is_by_priority(&state, queues, true, 0));
    }
}

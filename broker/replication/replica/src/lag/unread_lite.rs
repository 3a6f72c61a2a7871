//! Lite topics that no group has begun. They are nobody's lag, but their consumers may come later, so a drain and a resize
//! wait for them.

use std::sync::Arc;

use raftmq_state::lite;

use crate::{lag, machine::Machine};

/// How many are looked at while the state is locked.
const LITE_TOPICS_AT_A_TIME: usize = 1024;

/// Returns the queue and the first offset of each that has messages, if the topic is the parent of this group's lite topics.
pub fn unread_lite_topics(machine: &Machine, group: &str, parent: &str) -> Vec<(u32, u64)> {
    let numbers = unbegun_lite_topics(machine, group, parent).into_iter();
    let bounds = numbers.map(|number| (number, machine.index().bounds(number)));
    let unread = bounds.filter(|(_, (first, end))| first < end);
    unread.map(|(number, (first, _))| (number, first)).collect()
}

/// Returns their queues, also those that are empty at this member.
pub fn unbegun_lite_topics(machine: &Machine, group: &str, parent: &str) -> Vec<u32> {
    if lag::parent_of(&machine.state(), group) != Some(parent) {
        return Vec::new();
    }
    let (prefix, mut numbers) = (lite::queue_name(parent, lite::WILDCARD), Vec::new());
    let bound = {
        let state = machine.state();
        let groups = lag::groups(&state).into_iter();
        Vec::from_iter(groups.filter(|group| lag::parent_of(&state, group) == Some(parent)))
    };
    let mut next = Some(Arc::<str>::from(prefix.as_str()));
    while let Some(after) = next.take() {
        let state = machine.state();
        let some = state.topics.lite.after(&after).take(LITE_TOPICS_AT_A_TIME);
        for (name, topic) in some.take_while(|(name, _)| name.starts_with(&prefix)) {
            let is_unread = bound
                .iter()
                .all(|group| state.consumer_offset(group, name, 0).is_none());
            numbers.extend(is_unread.then_some(topic.queue.number));
            next = Some(Arc::clone(name));
        }
    }
    numbers
}

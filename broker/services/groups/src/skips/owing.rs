//! Decides what a consumer does at a message that it does not select, and that is owed all the same.
//!
//! It passes the message if that can come later as a retry. It stops before it where order counts, where no member reads
//! retries, and where the skip cannot be recorded.

use std::sync::Arc;

use raftmq_node::Node;
use raftmq_state::level::LEVEL_OWED;

use crate::{
    clients::{filters::Asker, session::Sessions, subscriptions},
    filter::{Base, Filter, FilterParser, Selection, Subscription},
};

impl FilterParser {
    /// Completes the selection of a consumer. `must_stop` says that its request is ordered, or that it reads no retries.
    pub fn owing(
        &self,
        sessions: &Sessions,
        mut selection: Selection,
        (group, topic): (&str, &str),
        must_stop: bool,
    ) -> Selection {
        let node = self.node();
        if selection.is_all() || node.machine.level() < LEVEL_OWED {
            return selection;
        }
        if let Some(base) = self.base_of(sessions, group, topic) {
            selection = selection.with_base(base);
        }
        let stops = |owner: &str| cannot_come_later(node, sessions, (owner, topic));
        let is_held = selection.skipping().is_some() && (must_stop || stops(group));
        match is_held || selection.base().is_some_and(stops) {
            true => selection.stopping(),
            false => selection,
        }
    }

    /// Returns the base of a lane with what it subscribes to in a topic.
    fn base_of(&self, sessions: &Sessions, lane: &str, topic: &str) -> Option<Base> {
        let (group, stored, has_started) = {
            let state = self.node().machine.state();
            state.lanes.span(lane, topic)?;
            let base = &state.lanes.get(lane)?.base;
            let stored = subscriptions::stored(&state, base, topic);
            (base.clone(), stored, state.has_started(base, topic))
        };
        let members = sessions
            .subscribers(&group, topic, Asker::Unknown)
            .clustering;
        let stored = stored.as_ref().map(Subscription::new);
        let known = members
            .iter()
            .chain(stored.iter().filter(|one| !members.contains(one)));
        let valid = |one: &Arc<Subscription>| self.of_subscription(one).ok();
        let mut filters = Vec::from_iter(known.filter_map(valid));
        if filters.is_empty() && has_started {
            // The log has no filters of a gRPC base, so that may return with any.
            filters.push(Filter::default());
        }
        (!filters.is_empty()).then_some(Base { group, filters })
    }
}

/// Whether a group could not get a passed message of a topic as a retry, or would get it out of order.
fn cannot_come_later(node: &Node, sessions: &Sessions, (group, topic): (&str, &str)) -> bool {
    if sessions.is_pulled_by_hand(group) || node.has_lost_master() || !node.accepts_metadata() {
        return true;
    }
    let (now_ms, state) = (node.clock.now_ms(), node.machine.state());
    state.locks.has_any(group, now_ms)
        || state
            .group(group)
            .is_some_and(|one| one.consume_message_orderly)
        || state
            .topic(topic)
            .is_some_and(|one| one.config.is_ordered())
        || !state.skipped.has_room(group, topic)
}

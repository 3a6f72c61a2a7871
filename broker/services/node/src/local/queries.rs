//! What front ends may know of the replicated state without an operation of a service. Each query holds the state's lock only
//! for itself, and answers as this member has applied it. Nothing is authorized, so an answer must not reach a client as it is.

use std::{sync::Arc, time::Duration};

use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_state::lite::SubscriberId;

use crate::{
    Node,
    error::{Cause, Error},
};

/// Where this member's log begins and ends.
#[derive(Clone, Copy, Debug)]
pub struct LogExtent {
    pub min_physical: u64,
    pub max_physical: u64,
    /// Of its last entry.
    pub term: u64,
    /// Store time of the newest applied message. Unit: ms since 1970.
    pub newest_message_ms: u64,
}

impl Node {
    /// Refuses a client of a follower or slave whose state is below the floor. A leader does not serve there.
    pub fn require_floor(&self) -> Result<(), Error> {
        match self.machine.is_below_floor() {
            true => Err(Error::new(
                Cause::NotReady,
                "this broker waits for a leader to raise the feature level of its data",
            )),
            false => Ok(()),
        }
    }

    /// Returns a part of a topic's configuration, which can be large.
    pub fn topic<T>(&self, topic: &str, part: impl FnOnce(&TopicConfig) -> T) -> Option<T> {
        self.machine
            .state()
            .topic(topic)
            .map(|topic| part(&topic.config))
    }

    pub fn group(&self, group: &str) -> Option<Arc<SubscriptionGroupConfig>> {
        self.machine.state().group(group).cloned()
    }

    /// Returns the number of the newest change of a topic.
    pub fn newest_topic_change(&self) -> u64 {
        self.machine.newest_topic_change()
    }

    pub fn has_lite_subscription(&self, subscriber: &SubscriberId) -> bool {
        self.machine
            .state()
            .lite_subscriptions
            .get(subscriber)
            .is_some()
    }

    /// Returns when a message that a group has popped from a topic's queue becomes visible again. Unit: ms since 1970.
    pub fn pop_due_ms(
        &self,
        queue: (&str, &str, u32),
        queue_offset: u64,
        popped_ms: u64,
    ) -> Option<u64> {
        self.machine
            .state()
            .pop_due_ms(queue, queue_offset, popped_ms)
    }

    pub fn log_extent(&self) -> LogExtent {
        let log = self.machine.log();
        LogExtent {
            min_physical: log.min_physical(),
            max_physical: log.max_physical(),
            term: log.last_id().map_or(0, |last| last.term),
            newest_message_ms: self.machine.last_store_timestamp_ms(),
        }
    }

    /// Returns how long the oldest entry that is not synced has waited.
    pub fn unflushed_for(&self) -> Duration {
        self.machine
            .log()
            .oldest_unflushed_since()
            .unwrap_or_default()
    }
}

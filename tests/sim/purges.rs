//! Checks each purge and each snapshot at the moment at which it shortens the log of a member.
//!
//! A check at the consumer notices a loss only when the last copy has gone, which takes several more faults. This one
//! replays the committed log, and so knows where the newest copy of each message lies.
//!
//! - P1: a purge takes a needed message off a disk only if a committed copy lies in the rest of the log.
//! - P2: the sender of a snapshot has every needed message, unless that was not needed when the sender purged it.
//!
//! A message is needed if it has not expired, is not below a committed floor, and is owed by both the member's state and
//! the committed one. The rules hold from feature level 12 on. Lives that use this check have no pops. A half message is
//! needed until it is decided or given up.

use std::collections::BTreeMap;

use raftmq_remoting::name::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC,
};
use raftmq_state::retention::Retention;
use raftmq_state::{EntryPosition, Output, State, TimerPlace};
use raftmq_store::EntryKind;

use super::cluster::Cluster;
use super::ledger::Ledger;
use super::net::HostId;
use super::node::{Node, lock};

/// By how much the clocks of a group may be wrong together, and run too fast. Unit: ms.
pub(super) const CLOCK_LEEWAY_MS: u64 = 25_000;

/// A committed message.
#[derive(Debug)]
struct Message {
    /// Its place among the timers, if it is one.
    place: TimerPlace,
    /// The address of its newest committed copy.
    location: u64,
    /// When it was committed, in simulated time. Unit: ms.
    at_ms: u64,
}

/// The state after some of the committed entries.
#[derive(Debug)]
struct Replay(State);

impl Default for Replay {
    fn default() -> Self {
        Self(State::new())
    }
}

impl Replay {
    /// Applies the next entry, and returns its effects and its time; `None` if no process has applied it yet.
    fn next(&mut self, ledger: &Ledger) -> Option<(Output, u64)> {
        let index = self.0.applied_index() + 1;
        let (line, mut output) = (ledger.entry(0, index - 1)?, Output::default());
        let position = EntryPosition {
            index,
            payload_physical_offset: line.physical_offset,
        };
        let applied = match line.kind {
            EntryKind::Normal => self.0.apply(position, &line.payload, &mut output),
            _ => self.0.skip(index),
        };
        applied.expect("a process has applied it");
        Some((output, line.at_ms))
    }

    /// Goes to the state after this many entries.
    fn seek(&mut self, ledger: &Ledger, entries: u64) {
        if self.0.applied_index() > entries {
            *self = Self::default();
        }
        while self.0.applied_index() < entries && self.next(ledger).is_some() {}
    }
}

/// Returns the first offset of a queue that a state protects, whatever the ages and the due times of its messages.
fn first_owed(state: &State, topic: &str, queue_id: u32) -> u64 {
    let Some(found) = state.topic(topic) else {
        return 0;
    };
    let kept = found
        .queue(queue_id)
        .and_then(|queue| state.kept.get(queue.number));
    let is_promised = Retention::of(&found.config.attributes).time_ms.is_some();
    let groups = state.offsets.groups_of_topic(topic);
    let offsets = groups.map(|group| state.consumer_offset(group, topic, queue_id).unwrap_or(0));
    let next = match topic {
        SCHEDULE_TOPIC => state.schedule.get(queue_id + 1),
        _ if is_promised => 0,
        _ => offsets.min().unwrap_or(0),
    };
    next.max(kept.map_or(0, |kept| kept.floor))
}

/// What was last seen of a member.
#[derive(Debug, Default)]
struct Member {
    log_start: u64,
    /// The highest address that it had applied. Only a snapshot moves the start of its log beyond that.
    applied_address: u64,
    state: Replay,
    /// By the number of a queue, the offset below which messages were not needed when they left this disk.
    released: BTreeMap<u32, u64>,
}

/// See the module documentation. The ledger must keep its payloads.
#[derive(Debug, Default)]
pub struct Purges {
    committed: Replay,
    /// By the number of their queue, in the order of their offsets.
    messages: BTreeMap<u32, Vec<Message>>,
    members: BTreeMap<HostId, Member>,
    /// How many purges and how many snapshots were checked.
    pub purges: u64,
    pub snapshots: u64,
    pub problems: Vec<String>,
}

impl Purges {
    /// Checks the logs that have become shorter. To be called after each step.
    pub fn look(&mut self, cluster: &Cluster) {
        let ledger = lock(&cluster.ledger);
        for node in &cluster.nodes {
            let Some(start) = node.admin().map(|admin| admin.log_start()) else {
                continue;
            };
            if start > self.members.entry(node.id).or_default().log_start {
                self.catch_up(&ledger);
                self.check(&ledger, node, start);
            }
            let member = self.members.entry(node.id).or_default();
            member.log_start = start;
            member.applied_address = ledger.applied_address(node.id);
        }
    }

    fn catch_up(&mut self, ledger: &Ledger) {
        while let Some((output, at_ms)) = self.committed.next(ledger) {
            for unit in &output.appended {
                self.messages.entry(unit.queue).or_default().push(Message {
                    place: TimerPlace {
                        due_ms: unit.tags_code.cast_unsigned(),
                        physical_offset: unit.physical_offset,
                    },
                    location: unit.physical_offset,
                    at_ms,
                });
            }
            for copy in &output.kept.messages {
                let queue = self.messages.entry(copy.original.queue).or_default();
                queue[copy.original.queue_offset as usize].location = copy.location;
            }
        }
    }

    fn check(&mut self, ledger: &Ledger, node: &Node, start: u64) {
        let (Some(status), Some(mut member)) = (node.status(), self.members.remove(&node.id))
        else {
            return;
        };
        let is_snapshot = start > member.applied_address;
        // The locations whose messages must not be needed.
        let (rule, gone) = if is_snapshot {
            self.snapshots += 1;
            let leader = status
                .leader_id
                .and_then(|id| HostId::try_from(id - 1).ok());
            let sender = leader.and_then(|id| self.members.get(&id));
            member.released = sender.map_or_else(BTreeMap::new, |one| one.released.clone());
            member.state = Replay::default();
            let begin = sender.map_or(start, |sender| sender.log_start.min(start));
            ("P2: the sender of a snapshot to", 0..begin)
        } else {
            self.purges += 1;
            let entries = status.applied_index.map_or(0, |index| index + 1);
            member.state.seek(ledger, entries);
            ("P1: after a purge,", member.log_start..start)
        };
        let committed = &self.committed.0;
        for topic in committed.topics.iter() {
            let name = topic.config.topic_name.as_str();
            let life_ms = Retention::of(&topic.config.attributes).time_ms;
            let is_needed = |&(offset, message): &(u64, &Message)| {
                let age_ms = ledger.now_ms - message.at_ms + CLOCK_LEEWAY_MS;
                life_ms.is_none_or(|life_ms| age_ms < life_ms)
                    && (name != TIMER_TOPIC || message.place > committed.timers.delivered())
                    && name != TRANSACTION_CHECK_MAX_TOPIC
                    && (name != TRANSACTION_HALF_TOPIC
                        || committed.half_messages.get(offset).is_some())
            };
            for (queue_id, queue) in (0..).zip(&topic.queues) {
                let owed = [committed, &member.state.0].map(|one| first_owed(one, name, queue_id));
                let messages = self.messages.get(&queue.number).into_iter().flatten();
                let released = member.released.entry(queue.number).or_default();
                let owed = owed[0].max(owed[1]);
                let first = if is_snapshot {
                    owed.max(*released)
                } else {
                    owed
                };
                *released = owed.max(*released);
                let needed = (0..).zip(messages).skip(first as usize).filter(is_needed);
                let lost = needed
                    .filter(|(_, one)| gone.contains(&one.location))
                    .count();
                if lost > 0 {
                    self.problems.push(format!(
                        "{rule} n{} lacks {lost} needed messages of {name} at {} ms",
                        node.id, ledger.now_ms
                    ));
                }
            }
        }
        self.members.insert(node.id, member);
    }
}

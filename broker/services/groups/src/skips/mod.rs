//! Records the messages that a member of a consumer group passes although they are owed (`filter/selection.rs`).
//!
//! A record is in the log before the consumer passes its messages, so no failover hides a skip. From feature level 22 on it
//! has their exact offsets (`raftmq_state::skipped`), and `raftmq_consume` hands them over. Below, they are only counted.

mod counted;
mod owing;

use std::{collections::BTreeMap, sync::Arc};

use raftmq_node::{Node, error::Error};
use raftmq_state::{
    State,
    level::LEVEL_OWED,
    skipped::{SkipStep, Skipper},
};
use serde::{Deserialize, Serialize};
use tokio::sync::{RwLock, RwLockWriteGuard};

use self::counted::{Counting, Counts};
use crate::filter::{Selection, Subscription, Verdict};

/// What the members with one filter have skipped in one topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Skip {
    /// Type and [label](Subscription::label) of that filter.
    pub expression_type: String,
    pub expression: String,
    pub messages: u64,
    /// When the last one was skipped. Unit: ms since 1970.
    pub last_ms: u64,
    /// By the internal number of a queue, the first and the last offset.
    pub queues: BTreeMap<u32, (u64, u64)>,
    /// Whether the state has its exact offsets.
    #[serde(skip)]
    pub is_exact: bool,
    /// Whether the members are known to want none of them.
    #[serde(skip)]
    pub is_unwanted: bool,
}

impl Skip {
    pub fn skipper(&self) -> Skipper {
        Skipper::Filter {
            kind: self.expression_type.clone(),
            expression: self.expression.clone(),
        }
    }

    /// Returns the filter that has skipped, as far as the record has it.
    pub fn filter(&self) -> Arc<Subscription> {
        Subscription::of_expression(Some(&self.expression_type), &self.expression)
    }

    /// Whether an offset lies between the first and the last skipped message of a queue.
    pub fn spans(&self, queue: u32, offset: u64) -> bool {
        let span = self.queues.get(&queue);
        span.is_some_and(|(first, last)| (*first..=*last).contains(&offset))
    }
}

impl Subscription {
    /// Returns the name under which the skips of members with this subscription are recorded.
    pub fn skipper(&self) -> Skipper {
        Skipper::Filter {
            kind: self.key().0.to_owned(),
            expression: self.label(),
        }
    }

    /// Whether it may select one of the messages that a skipper has passed.
    pub fn may_want(&self, skipper: &Skipper) -> bool {
        let Skipper::Filter { kind, expression } = skipper else {
            return true;
        };
        self.skipper() != *skipper && !Self::of_expression(Some(kind), expression).covers(self)
    }
}

/// Messages of one queue that a consumer is about to pass.
#[derive(Debug, Clone)]
pub struct Skipping {
    selection: Selection,
    queue_id: u32,
    /// The internal number of the queue.
    queue: u32,
    passed: Vec<(u64, Verdict)>,
}

impl Skipping {
    /// `passed` has the offsets that the selection passes although they are owed, in ascending order.
    pub fn by(
        selection: &Selection,
        (queue_id, queue): (u32, u32),
        passed: Vec<(u64, Verdict)>,
    ) -> Self {
        Self {
            selection: selection.clone(),
            queue_id,
            queue,
            passed,
        }
    }

    fn offsets(&self, verdict: Verdict) -> impl Iterator<Item = u64> {
        let those = self.passed.iter().filter(move |(_, one)| *one == verdict);
        those.map(|(offset, _)| *offset)
    }

    /// Returns the command for the messages with one verdict, unless `owner` is owed them already.
    fn command(
        &self,
        state: &State,
        (owner, topic): (&str, &str),
        (verdict, skipper): (Verdict, Skipper),
    ) -> Option<raftmq_state::Command> {
        let is_owed = |offset| {
            let mut owed = state.skipped.owed((owner, topic, self.queue_id));
            owed.any(|offsets| offsets.contains(offset))
        };
        let runs = SkipStep::runs_of(self.offsets(verdict).filter(|offset| !is_owed(*offset)));
        let queue_id = self.queue_id;
        (!runs.is_empty()).then(|| {
            SkipStep::Add {
                skipper,
                queue_id,
                runs,
            }
            .command((owner, topic))
        })
    }
}

/// Reads and changes the records of both kinds.
#[derive(Debug, Default)]
pub struct Skips {
    counts: Counts,
    turn: RwLock<()>,
}

impl Skips {
    /// Returns what the members of a group have skipped in a topic. That leaves out what its lanes have passed.
    pub fn of(&self, node: &Node, group: &str, topic: &str) -> Vec<Skip> {
        let mut all = self.counts.of(node, (group, topic));
        let state = node.machine.state();
        let number = |queue_id| Some(state.topic(topic)?.queue(queue_id)?.number);
        for (skipper, skipped) in state.skipped.of(group, topic) {
            if let Skipper::Filter { kind, expression } = skipper {
                let queues = skipped.queues.iter();
                let queues = queues.filter_map(|(id, offsets)| number(*id).zip(offsets.bounds()));
                all.push(Skip {
                    expression_type: kind.clone(),
                    expression: expression.clone(),
                    messages: skipped.messages(),
                    last_ms: skipped.last_ms,
                    queues: queues.collect(),
                    is_exact: true,
                    is_unwanted: !skipped.is_wanted,
                });
            }
        }
        all
    }

    /// Returns each group and topic that has records, sorted: all, or those of one group.
    pub fn readers(&self, node: &Node, group: Option<&str>) -> Vec<(String, String)> {
        let mut all = self.counts.readers(node, group);
        let state = node.machine.state();
        let exact = state.skipped.readers();
        let exact = exact.filter(|(one, _)| group.is_none_or(|only| only == *one));
        all.extend(exact.map(|(group, topic)| (group.to_owned(), topic.to_owned())));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Records messages before their consumer passes them. After an error it must not pass them.
    pub async fn record(
        &self,
        node: &Node,
        (group, topic): (&str, &str),
        skipping: Skipping,
    ) -> Result<(), Error> {
        if !node.is_serving() && !node.has_lost_master() {
            return Err(node.why_no_leader());
        }
        if node.machine.level() < LEVEL_OWED {
            return self.count(node, (group, topic), &skipping).await;
        }
        let _no_replay = self.turn.read().await;
        let commands = {
            let (state, selection) = (node.machine.state(), &skipping.selection);
            let own = selection.skipping().and_then(|filter| {
                skipping.command(&state, (group, topic), (Verdict::Skipped, filter.skipper()))
            });
            let of_base = selection.base().and_then(|base| {
                let lane = Skipper::Lane(group.to_owned());
                skipping.command(&state, (base, topic), (Verdict::LeftToBase, lane))
            });
            Vec::from_iter(own.into_iter().chain(of_base))
        };
        node.propose_all(commands).await
    }

    async fn count(
        &self,
        node: &Node,
        reader: (&str, &str),
        skipping: &Skipping,
    ) -> Result<(), Error> {
        let Some(filter) = skipping.selection.skipping() else {
            return Ok(());
        };
        let counting = Counting {
            filter: Arc::clone(filter),
            queue: skipping.queue,
            offsets: skipping.offsets(Verdict::Skipped).collect(),
        };
        // Whoever has the next turn stores it with all others that wait. That may fail, so it is added again here.
        self.counts.enqueue(reader, counting.clone());
        let turn = self.turn(node).await;
        self.counts.enqueue(reader, counting);
        turn.store().await
    }

    /// Waits for the sole right to change the records.
    pub async fn turn<'a>(&'a self, node: &'a Node) -> SkipsTurn<'a> {
        SkipsTurn {
            node,
            skips: self,
            _turn: self.turn.write().await,
        }
    }
}

/// While this exists, no consumer skips a message.
#[derive(Debug)]
pub struct SkipsTurn<'a> {
    node: &'a Node,
    skips: &'a Skips,
    _turn: RwLockWriteGuard<'a, ()>,
}

impl SkipsTurn<'_> {
    /// Stores the counts that are only in memory, as far as there is room.
    pub async fn store(&self) -> Result<(), Error> {
        self.skips.counts.store(self.node).await
    }

    /// Drops the records of a group in a topic for which `is_gone` holds.
    pub async fn forget(
        &self,
        (group, topic): (&str, &str),
        mut is_gone: impl FnMut(&Skip) -> bool + Send,
    ) -> Result<(), Error> {
        let (node, reader) = (self.node, (group, topic));
        for skip in self.skips.of(node, group, topic) {
            if !is_gone(&skip) {
                continue;
            }
            if skip.is_exact {
                let skipper = skip.skipper();
                node.propose(SkipStep::Forget { skipper }.command(reader))
                    .await?;
            } else {
                self.skips.counts.forget(node, reader, &skip).await?;
            }
        }
        Ok(())
    }
}

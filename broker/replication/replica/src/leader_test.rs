//! A leader for tests: proposes commands of all kinds, based on the state as it was some entries ago.

use bytes::{Bytes, BytesMut};
use raftmq_remoting::{
    body::{SubscriptionGroupConfig, TopicConfig},
    message::MessageRecord,
    name::{TIMER_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
};
use raftmq_simulated_disk::random::Random;
use raftmq_state::{
    Command, CommitMode, Drain, OffsetCommit, Places, Pop, PopAck, PopChange, PopPart, PopRetry,
    PopTake, RetriedMessage, State, TimerPlace, Waiting,
};

use super::Machine;

const TOPICS: [&str; 3] = ["T", "U", "V"];
const GROUPS: [&str; 2] = ["g", "h"];
/// Maximum number of queues of a topic.
const QUEUES: u64 = 3;
/// How long popped messages stay with their consumers. Unit: ms.
const INVISIBLE_MS: u32 = 30;

pub(super) struct Leader {
    pub(super) random: Random,
    /// Its clock. Unit: ms since 1970.
    pub(super) now_ms: u64,
    /// The state as this leader knows it.
    state: State,
    /// Timer messages that were not delivered then, in the order in which they are due.
    timers: Vec<TimerPlace>,
    /// Address of the newest timer message.
    newest_timer: u64,
    /// Addresses of half messages that it has given up.
    given_up: Vec<u64>,
}

impl Leader {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            now_ms: 1_000,
            state: State::new(),
            timers: Vec::new(),
            newest_timer: 0,
            given_up: Vec::new(),
        }
    }

    /// Returns the commands that every group begins with.
    pub(super) fn first_commands() -> Vec<Command> {
        let system = [
            TRANSACTION_HALF_TOPIC,
            TRANSACTION_CHECK_MAX_TOPIC,
            TIMER_TOPIC,
        ];
        let topics = system.into_iter().map(|topic| Command::PutTopic {
            config: TopicConfig::new(topic, 1, 6),
            only_if_absent: true,
        });
        let level = Command::RaiseLevel { level: 3 };
        std::iter::once(level).chain(topics).collect()
    }

    /// Updates what it knows to everything applied so far.
    pub(super) fn look(&mut self, machine: &Machine) {
        self.state = machine.state().clone();
        let topic = self.state.topic(TIMER_TOPIC);
        let queue = topic.and_then(|topic| topic.queue(0)).unwrap().number;
        let units = machine.index().read(queue, 0, usize::MAX).unwrap();
        self.newest_timer = units.last().map_or(0, |unit| unit.physical_offset);
        let places = units.iter().map(|unit| TimerPlace {
            due_ms: unit.tags_code.unsigned_abs(),
            physical_offset: unit.physical_offset,
        });
        let delivered = self.state.timers.delivered();
        self.timers = places.filter(|place| *place > delivered).collect();
        self.timers.sort_unstable();
    }

    /// Returns the next command that it proposes.
    pub(super) fn command(&mut self) -> Command {
        loop {
            let command = match self.random.below(12) {
                0 => Some(self.of_topics()),
                1 | 2 => Some(self.of_groups()),
                3..=5 => Some(self.of_messages()),
                6 | 7 => self.of_transactions().map(Command::Waiting),
                8 | 9 => self.of_timers().map(Command::Waiting),
                _ => self.of_pops().map(Command::Pop),
            };
            if let Some(command) = command {
                return command;
            }
        }
    }

    fn one_of(&mut self, names: &[&str]) -> String {
        names[self.random.below(names.len() as u64) as usize].to_owned()
    }

    /// Returns a queue that may exist.
    fn queue(&mut self) -> (String, u32) {
        (self.one_of(&TOPICS), self.random.below(QUEUES) as u32)
    }

    fn message(&mut self) -> (i64, Bytes) {
        let (topic, queue_id) = self.queue();
        (5, record(&topic, queue_id, 0))
    }

    fn of_topics(&mut self) -> Command {
        let topic = self.one_of(&TOPICS);
        match self.random.below(4) {
            0 => Command::DeleteTopic { topic },
            1 => Command::put_drain(self.random.once_in(2).then_some(Drain::Closed)),
            _ => Command::PutTopic {
                config: TopicConfig::new(topic, 1 + self.random.below(QUEUES) as u32, 6),
                only_if_absent: self.random.once_in(2),
            },
        }
    }

    fn of_groups(&mut self) -> Command {
        let (group, client_id) = (self.one_of(&GROUPS), self.one_of(&["a", "b"]));
        let queues = vec![self.queue(), self.queue()];
        match self.random.below(8) {
            0 => Command::PutGroup {
                config: SubscriptionGroupConfig::new(group),
                only_if_absent: false,
            },
            1 => Command::DeleteGroup {
                group,
                clean_offset: self.random.once_in(2),
            },
            2 | 3 => Command::LockQueues {
                group,
                client_id,
                queues,
                now_ms: self.now_ms,
            },
            4 => Command::UnlockQueues {
                group,
                client_id,
                queues,
            },
            _ => {
                let commits = queues.into_iter().map(|(topic, queue_id)| OffsetCommit {
                    group: group.clone(),
                    topic,
                    queue_id,
                    offset: self.random.below(9),
                    mode: match self.random.once_in(2) {
                        true => CommitMode::Set,
                        false => CommitMode::Max,
                    },
                });
                Command::CommitOffsets {
                    commits: commits.collect(),
                }
            }
        }
    }

    fn of_messages(&mut self) -> Command {
        let (tags_code, record) = self.message();
        match self.random.below(6) {
            0 => {
                let level = 1 + self.random.below(2) as u32;
                let expected = self.state.schedule.get(level);
                Command::Deliver {
                    level,
                    expected,
                    next: expected + 2,
                    records: vec![(tags_code, record), self.message()],
                }
            }
            1 | 2 => Command::AppendBatch {
                records: vec![(tags_code, record); 3],
            },
            _ => Command::Append { tags_code, record },
        }
    }

    fn of_transactions(&mut self) -> Option<Waiting> {
        let pending = self.state.half_messages.iter_from(0);
        let pending: Vec<_> = pending.map(|(at, half)| (at, *half)).collect();
        let half = pending.get(self.random.below(4) as usize);
        match self.random.below(6) {
            0 | 1 => {
                // One that was given up may be checked again.
                let again = self.given_up.get(self.random.below(4) as usize);
                Some(Waiting::Prepare {
                    tags_code: 5,
                    immunity_ms: 0,
                    record: record(TRANSACTION_HALF_TOPIC, 0, again.copied().unwrap_or(0)),
                })
            }
            2 => half.map(|(at, half)| Waiting::CheckTransactions {
                by_anyone: false,
                checks: vec![(*at, half.checks)],
            }),
            decision => {
                let (half_offset, half) = *half?;
                let physical_offset = half.physical_offset;
                let record = match decision {
                    3 => None,
                    4 => {
                        self.given_up.push(physical_offset);
                        Some((5, record(TRANSACTION_CHECK_MAX_TOPIC, 0, physical_offset)))
                    }
                    _ => Some(self.message()),
                };
                Some(Waiting::EndTransaction {
                    half_offset,
                    physical_offset,
                    record,
                })
            }
        }
    }

    fn of_timers(&mut self) -> Option<Waiting> {
        let due_ms = self.now_ms + self.random.below(40);
        match self.random.below(5) {
            0 | 1 => Some(Waiting::StartTimer {
                due_ms: due_ms as i64,
                record: record(TIMER_TOPIC, 0, 0),
            }),
            2 => Some(Waiting::RecallTimer {
                due_ms,
                topic: self.one_of(&TOPICS),
                key: "key".to_owned(),
            }),
            _ => {
                let count = 1 + self.random.below(3) as usize;
                let next = *self.timers.iter().take(count).next_back()?;
                let timers = &self.state.timers;
                let (expected, recalls) = (timers.delivered(), timers.recalls_until(next.due_ms));
                // The second one goes round once more.
                let records = vec![
                    self.message(),
                    (due_ms as i64, record(TIMER_TOPIC, 0, 0)),
                    self.message(),
                ];
                Some(Waiting::DeliverTimers {
                    expected,
                    next,
                    seen: self.newest_timer,
                    recalls,
                    records: records.into_iter().take(count).collect(),
                })
            }
        }
    }

    fn of_pops(&mut self) -> Option<Pop> {
        match self.random.below(6) {
            0..=2 => self.take(),
            3 => self.end_in_order(),
            _ => self.end(),
        }
    }

    fn take(&mut self) -> Option<Pop> {
        let (group, (topic, queue_id)) = (self.one_of(&GROUPS), self.queue());
        let end = self.state.topic(&topic)?.queue(queue_id)?.next_offset;
        let expected = self.state.consumer_offset(&group, &topic, queue_id);
        let begin = expected.unwrap_or(0);
        let next = end.min(begin + 1 + self.random.below(4));
        let wanted = (begin..next).filter(|_| !self.random.once_in(4));
        let part = PopPart {
            topic,
            queue_id,
            expected,
            next,
            places: Places::of(wanted),
        };
        let in_order = self.random.once_in(3);
        Some(Pop::Take(PopTake {
            group,
            popped_ms: self.now_ms,
            invisible_ms: INVISIBLE_MS,
            order: in_order.then(|| self.random.below(2).to_string()),
            parts: vec![part],
        }))
    }

    /// Ends the delivery of a message to a group that consumes in order.
    fn end_in_order(&mut self) -> Option<Pop> {
        let (group, (topic, queue_id)) = (self.one_of(&GROUPS), self.queue());
        let ordered = &self.state.offsets.ordered;
        let messages = ordered.messages(&group, &topic, queue_id);
        let message = messages.get(self.random.below(3) as usize)?;
        let popped_ms = message.due_ms - u64::from(INVISIBLE_MS);
        let queue = (group.as_str(), topic.as_str(), queue_id);
        Some(self.ack_or_change(queue, message.queue_offset, popped_ms))
    }

    /// Ends the delivery of a message to any other group.
    fn end(&mut self) -> Option<Pop> {
        let popped = self.state.pops.due(u64::MAX, 0, 100);
        let popped = popped.get(self.random.below(9) as usize)?;
        let queue = &popped.queue;
        let (group, topic, queue_id) = (queue.group.as_str(), queue.topic.as_str(), queue.queue_id);
        if self.random.once_in(2) {
            let queue = (group, topic, queue_id);
            return Some(self.ack_or_change(queue, popped.queue_offset, popped.popped_ms));
        }
        let message = RetriedMessage {
            queue_offset: popped.queue_offset,
            due_ms: popped.due_ms,
            record: (!self.random.once_in(4)).then(|| self.message()),
        };
        Some(Pop::Retry(PopRetry {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_id,
            messages: vec![message],
        }))
    }

    fn ack_or_change(
        &self,
        (group, topic, queue_id): (&str, &str, u32),
        queue_offset: u64,
        popped_ms: u64,
    ) -> Pop {
        let (group, topic) = (group.to_owned(), topic.to_owned());
        if queue_offset.is_multiple_of(3) {
            return Pop::Change(PopChange {
                group,
                topic,
                queue_id,
                queue_offset,
                popped_ms,
                popped_again_ms: self.now_ms,
                invisible_ms: INVISIBLE_MS,
                keeps_count: false,
            });
        }
        let ack = PopAck {
            topic,
            queue_id,
            popped_ms,
            places: Places::one(queue_offset),
        };
        Pop::Ack {
            group,
            acks: vec![ack],
        }
    }
}

/// Returns a message as a command has it. `prepared`: address of its half message.
fn record(topic: &str, queue_id: u32, prepared: u64) -> Bytes {
    let message = MessageRecord {
        topic: topic.to_owned(),
        queue_id,
        prepared_transaction_offset: prepared as i64,
        ..MessageRecord::default()
    };
    let mut bytes = BytesMut::new();
    message.encode(&mut bytes).unwrap();
    bytes.freeze()
}

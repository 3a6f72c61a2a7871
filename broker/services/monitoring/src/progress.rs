//! The offsets and times of queues, and how far groups have consumed them.
//!
//! Lists of queues are in the order of their ids, from 0. Store times are in ms since 1970, and `None` if the message
//! is purged or missing.

use std::{collections::BTreeSet, iter::successors, sync::Arc, time::Duration};

use raftmq_groups::clients::activity::Way;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::name;
use raftmq_replica::lag;

use super::MonitoringService;

/// How long a topic counts as read after the last pull or pop.
const READ_LATELY: Duration = Duration::from_secs(30);

/// Gets the offsets of each queue of a topic.
#[derive(Debug)]
pub struct GetTopicStats<'a> {
    pub topic: &'a str,
}

impl Operation for GetTopicStats<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.topic)]
    }
}

/// Gets the offsets of a group.
#[derive(Debug)]
pub struct GetProgress<'a> {
    pub group: &'a str,
    /// `None` for all in which it has offsets.
    pub topics: Option<BTreeSet<String>>,
}

impl Operation for GetProgress<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let topics = self.topics.iter().flatten();
        let topics = topics.map(|topic| Permission::topic(Action::Get, topic));
        [Permission::group(Action::Get, self.group)]
            .into_iter()
            .chain(topics)
    }
}

/// Gets the progress of every group in the topics where it has offsets.
#[derive(Debug)]
pub struct GetAllProgress {
    /// Whether to count only ordered topics.
    pub ordered: bool,
}

impl Operation for GetAllProgress {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// Gets the progress of a group in a topic as times.
#[derive(Debug)]
pub struct GetTimeSpans<'a> {
    pub group: &'a str,
    pub topic: &'a str,
}

impl Operation for GetTimeSpans<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [
            Permission::group(Action::Get, self.group),
            Permission::topic(Action::Get, self.topic),
        ]
    }
}

#[derive(Debug)]
pub struct TopicStats {
    pub queues: Vec<QueueStats>,
    /// Unit: messages/s.
    pub store_rate: f64,
}

#[derive(Debug)]
pub struct QueueStats {
    pub min_offset: u64,
    pub max_offset: u64,
    pub newest_ms: Option<u64>,
}

/// The progress of a group, with the messages that are under way.
#[derive(Debug)]
pub struct GroupProgress {
    pub topics: Vec<TopicProgress>,
    /// For each queue of `topics`, the offset up to which consumers were given messages.
    pub delivered: Vec<Vec<u64>>,
    /// Retries that wait for their delay. They are in no queue of the group yet.
    pub delayed_retries: u64,
}

/// The progress of a group in the readable queues of a topic, and in hidden ones that it has not finished.
#[derive(Debug)]
pub struct TopicProgress {
    pub topic: String,
    pub queues: Vec<QueueProgress>,
    /// Unit: messages/s.
    pub consume_rate: f64,
}

#[derive(Debug)]
pub struct QueueProgress {
    pub max_offset: u64,
    pub committed: u64,
    /// Store time of the last consumed message.
    pub consumed_ms: Option<u64>,
}

/// Store times in one queue.
#[derive(Debug)]
pub struct TimeSpan {
    pub oldest_ms: Option<u64>,
    pub newest_ms: Option<u64>,
    /// Of the last consumed message, or of the oldest if the group has consumed none.
    pub consumed_ms: Option<u64>,
    /// Age of the next message for the group; 0 if there is none. Unit: ms.
    pub delay_ms: u64,
}

/// The progress of all groups, read as it is needed. May wait for the disk.
#[derive(Debug)]
pub struct AllProgress<'a> {
    service: &'a MonitoringService,
    ordered: bool,
}

impl AllProgress<'_> {
    /// Returns the names of the groups, sorted.
    pub fn groups(&self) -> impl Iterator<Item = String> {
        let after = move |name: &str| {
            let state = self.service.node.machine.state();
            let next = state.groups.after(name).next();
            next.map(|group| group.group_name.clone())
        };
        successors(after(""), move |name| after(name))
    }

    /// Returns the progress of a group in the topics where it has offsets.
    pub fn of_group(&self, group: &str) -> impl Iterator<Item = Result<TopicProgress, Error>> {
        let is_wanted = move |topic: &String| {
            let state = self.service.node.machine.state();
            let found = state.topic(topic);
            found.is_some_and(|topic| topic.config.order || !self.ordered)
        };
        let topics = self.service.current_topics(group).into_iter();
        topics
            .filter(is_wanted)
            .map(move |topic| self.service.read_progress(group, topic))
    }

    /// Returns for each queue of a topic the offset up to which `group` was given messages.
    #[must_use]
    pub fn delivered(&self, group: &str, progress: &TopicProgress) -> Vec<u64> {
        self.service.delivered(group, progress)
    }
}

impl MonitoringService {
    pub async fn topic_stats(
        self: &Arc<Self>,
        request: Authorized<'_, GetTopicStats<'_>>,
    ) -> Result<TopicStats, Error> {
        let topic = request.topic.to_owned();
        self.read(move |this| this.read_topic_stats(&topic)).await
    }

    pub async fn progress(
        self: &Arc<Self>,
        request: Authorized<'_, GetProgress<'_>>,
    ) -> Result<Vec<TopicProgress>, Error> {
        Ok(self.progress_in_detail(request, false).await?.topics)
    }

    /// `with_unsubscribed` adds the topics that the group has consumed, and that its present members do not read.
    pub async fn progress_in_detail(
        self: &Arc<Self>,
        request: Authorized<'_, GetProgress<'_>>,
        with_unsubscribed: bool,
    ) -> Result<GroupProgress, Error> {
        let GetProgress { group, topics } = request.into_inner();
        let group = group.to_owned();
        let read = self.read(move |this| {
            let topics = topics.unwrap_or_else(|| match with_unsubscribed {
                true => this.committed_topics(&group),
                false => this.current_topics(&group),
            });
            let delayed = topics
                .iter()
                .map(|topic| lag::delayed_in(&this.node.machine, &group, topic));
            let delayed_retries = delayed.sum();
            let of_topic = |topic| this.read_progress(&group, topic);
            let topics: Vec<_> = topics.into_iter().map(of_topic).collect::<Result<_, _>>()?;
            Ok(GroupProgress {
                delivered: topics
                    .iter()
                    .map(|one| this.delivered(&group, one))
                    .collect(),
                topics,
                delayed_retries,
            })
        });
        read.await
    }

    /// Returns the topics of a group, without those that its members have left: while some are online, a topic counts
    /// if they subscribe to it or read it all the same, as connectors do with assigned queues.
    fn current_topics(&self, group: &str) -> BTreeSet<String> {
        let mut topics = self.committed_topics(group);
        if let Some(online) = self.sessions.consumer_group(group)
            && !online.subscriptions.is_empty()
        {
            let reads =
                |topic: &str, way| self.sessions.activity.reads(group, topic, way, READ_LATELY);
            let is_current = |topic: &str| {
                online.subscriptions.contains_key(topic)
                    || reads(topic, Way::Pull)
                    || reads(topic, Way::Pop)
            };
            topics.retain(|topic| {
                is_current(topic)
                    || name::group_of_retry_topic(topic) == Some(group)
                    || name::popped_topic(topic, group).is_some_and(is_current)
            });
        }
        topics
    }

    /// Returns for each queue the offset up to which the group was given messages.
    fn delivered(&self, group: &str, progress: &TopicProgress) -> Vec<u64> {
        let topic = &progress.topic;
        let pulled = self.sessions.activity.pulled(group, topic);
        let state = self.node.machine.state();
        let of_queue = |(queue_id, queue): (u32, &QueueProgress)| {
            let in_order = state
                .offsets
                .ordered
                .messages(group, topic, queue_id)
                .last();
            let ends = [
                state.consumer_offset(group, topic, queue_id),
                in_order.map(|last| last.queue_offset + 1),
                pulled.get(&queue_id).copied(),
            ];
            let end = ends.into_iter().flatten().max().unwrap_or(0);
            end.min(queue.max_offset).max(queue.committed)
        };
        (0..).zip(&progress.queues).map(of_queue).collect()
    }

    /// Calls `consume` on a thread that may block.
    pub async fn read_all_progress<T: Send + 'static>(
        self: &Arc<Self>,
        request: Authorized<'_, GetAllProgress>,
        consume: impl FnOnce(&AllProgress<'_>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let ordered = request.ordered;
        self.read(move |service| Ok(consume(&AllProgress { service, ordered })))
            .await
    }

    pub async fn time_spans(
        self: &Arc<Self>,
        request: Authorized<'_, GetTimeSpans<'_>>,
    ) -> Result<Vec<TimeSpan>, Error> {
        let (group, topic) = (request.group.to_owned(), request.topic.to_owned());
        self.read(move |this| this.read_time_spans(&group, &topic))
            .await
    }

    fn read_topic_stats(&self, topic: &str) -> Result<TopicStats, Error> {
        let numbers: Vec<u32> = {
            let state = self.node.machine.state();
            let found = state.topic(topic).ok_or_else(|| no_topic(topic))?;
            let config = &found.config;
            let shown = config.read_queue_nums.max(config.write_queue_nums);
            let queues = found.queues.iter().take(shown as usize);
            queues.map(|queue| queue.number).collect()
        };
        let mut queues = Vec::with_capacity(numbers.len());
        for number in numbers {
            let (min_offset, max_offset) = self.node.machine.index().bounds(number);
            queues.push(QueueStats {
                min_offset,
                max_offset,
                newest_ms: self.store_time(number, max_offset.checked_sub(1))?,
            });
        }
        let store_rate = self.stats.topic_put_tps(topic, self.node.uptime_ms());
        Ok(TopicStats { queues, store_rate })
    }

    fn read_progress(&self, group: &str, topic: String) -> Result<TopicProgress, Error> {
        let mut queues = Vec::from_iter(self.lite_progress(group, &topic));
        for (number, committed, end) in self.committed(group, &topic) {
            let (min_offset, max_offset) = self.node.machine.index().bounds(number);
            queues.push(QueueProgress {
                max_offset: end.max(min_offset).min(max_offset),
                // Messages that were deleted are lost, and no longer part of the lag.
                committed: committed.max(min_offset),
                consumed_ms: self.store_time(number, committed.checked_sub(1))?,
            });
        }
        let now_ms = self.node.uptime_ms();
        Ok(TopicProgress {
            consume_rate: self.stats.group_get_tps(group, &topic, now_ms),
            topic,
            queues,
        })
    }

    /// Shows all lite topics of a group as one queue, which is as long as those of their parent together.
    fn lite_progress(&self, group: &str, topic: &str) -> Option<QueueProgress> {
        let machine = &self.node.machine;
        lag::parent_of(&machine.state(), group).filter(|parent| *parent == topic)?;
        let waiting = lag::queues_of(machine, group, topic)
            .iter()
            .map(|queue| queue.messages(machine))
            .sum();
        let max_offset: u64 = machine
            .state()
            .topic(topic)?
            .queues
            .iter()
            .map(|queue| queue.next_offset)
            .sum();
        Some(QueueProgress {
            max_offset,
            committed: max_offset.saturating_sub(waiting),
            consumed_ms: None,
        })
    }

    fn read_time_spans(&self, group: &str, topic: &str) -> Result<Vec<TimeSpan>, Error> {
        if self.node.machine.state().topic(topic).is_none() {
            return Err(no_topic(topic));
        }
        let now_ms = self.node.clock.now_ms();
        let mut spans = Vec::new();
        for (number, committed, _) in self.committed(group, topic) {
            let (min, max) = self.node.machine.index().bounds(number);
            let time_of = |offset: Option<u64>| {
                self.store_time(number, offset.filter(|at| (min..max).contains(at)))
            };
            let oldest_ms = time_of(Some(min))?;
            spans.push(TimeSpan {
                oldest_ms,
                newest_ms: time_of(max.checked_sub(1))?,
                consumed_ms: match committed {
                    0 => oldest_ms,
                    _ => time_of(committed.checked_sub(1))?,
                },
                delay_ms: match committed < max {
                    true => now_ms.saturating_sub(time_of(Some(committed.max(min)))?.unwrap_or(0)),
                    false => 0,
                },
            });
        }
        Ok(spans)
    }

    /// Returns the number of each queue with the group's offset and the end of its lag; nothing for a missing topic.
    fn committed(&self, group: &str, topic: &str) -> impl Iterator<Item = (u32, u64, u64)> + use<> {
        let queues = lag::queues_of(&self.node.machine, group, topic).into_iter();
        let is_lite = lag::parent_of(&self.node.machine.state(), group) == Some(topic);
        let ordinary = queues.filter(move |_| !is_lite);
        ordinary.map(|queue| (queue.number, queue.committed.unwrap_or(0), queue.end))
    }

    fn store_time(&self, queue: u32, offset: Option<u64>) -> Result<Option<u64>, Error> {
        let Some(offset) = offset else {
            return Ok(None);
        };
        let units = self.node.machine.index().read(queue, offset, 1)?;
        Ok(units.first().map(|unit| unit.store_timestamp_ms))
    }
}

fn no_topic(topic: &str) -> Error {
    Error::new(Cause::TopicNotFound, format!("topic[{topic}] not exist"))
}

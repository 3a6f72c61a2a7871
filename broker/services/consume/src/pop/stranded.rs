//! Moves what a group is owed from queues that it does not read to those that it does.
//!
//! | The group | Its messages in | Go to |
//! |---|---|---|
//! | pops, and does not pull its retry topic | `%RETRY%group` | the pop retry topic of each one's origin |
//! | pulls a topic and its retry topic | the pop retry topics; queues that the topic has hidden | `%RETRY%group` |
//!
//! One command stores the copies and moves the group's offset past the originals.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Bytes, BytesMut};
use raftmq_groups::{
    clients::{activity::Way, filters::Asker},
    filter::{Selection, Subscriptions, TagCheck},
    skips::Skipping,
};
use raftmq_node::{
    autocreate::{PERM_READ_WRITE, ensure_topic},
    error::{Cause, Error},
    leadership::purged,
};
use raftmq_produce::sending::{dead_letter, fitted, moved};
use raftmq_remoting::{
    body::TopicConfig,
    message::{MessageRecord, views},
    name,
    pop::PopSource,
    properties::{
        PROPERTY_DELAY_TIME_LEVEL, PROPERTY_ORIGIN_GROUP, PROPERTY_RETRY_TOPIC, PROPERTY_TAGS,
    },
    tags::tags_code,
};
use raftmq_state::{Command, Pop, PopPart, PopTake, Redrive, State};
use tokio::time::{Instant, sleep};

use super::{
    PopService,
    retry_topic::{retry_topic_for, show_as_lag},
    sources::{Source, leave_unwanted, queues_of},
};
use crate::pull::{
    leave_popped,
    read::{Found, Range},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a way of reading counts after its last call. A new leader waits as long for consumers to find it.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(5);
/// Messages and bytes in one step.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// Nothing is added to a retry topic with this many unread messages, so that a backlog is not stored twice at once.
const UNREAD_MAX: u64 = 1_024;

/// Shortest time between two warnings.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// A queue with messages that its group does not read.
pub(super) struct Stranded {
    pub group: String,
    pub source: Source,
    pub destination: Destination,
    /// The attempt id, if the group pops the queue in order.
    pub order: Option<String>,
}

/// Where messages are moved.
#[derive(Clone)]
pub(super) enum Destination {
    /// To `%RETRY%group`, as retries of this topic.
    Pulled(String),
    /// To the dead letters, as messages of this topic.
    DeadLetters(String),
    /// From `%RETRY%group` to the pop retry topic of each one's origin.
    Popped,
}

/// Returns the queues in which a group may be owed messages.
fn unread(state: &State, group: &str, topic: &str, kind: PopSource) -> Vec<Source> {
    let mut sources = queues_of(state, group, topic, kind);
    sources.retain(|source| {
        let found = state.topic(&source.topic);
        let queue = found.and_then(|found| found.queue(source.queue_id));
        !source.is_consumed && queue.is_some_and(|queue| queue.next_offset > 0)
    });
    sources
}

impl PopService {
    /// Moves messages for as long as the process runs.
    pub(super) async fn rescue_stranded(&self) {
        let (node, mut leading) = (&self.parts.node, None);
        let mut warned = None::<Instant>;
        loop {
            sleep(node.until_tick(CHECK_INTERVAL)).await;
            self.parts.clients.activity().forget_idle();
            let term = node.serving_term();
            leading = leading.filter(|(led, _)| Some(*led) == term);
            leading = leading.or(term.map(|term| (term, Instant::now())));
            let mut has_more = leading.is_some_and(|(_, since)| since.elapsed() >= QUIET_TIME);
            while std::mem::take(&mut has_more) && node.accepts_progress(BYTES_MAX) {
                for stranded in self.stranded() {
                    match self.carry(&stranded).await {
                        Ok(has_moved) => has_more |= has_moved,
                        Err(_) if warned.is_some_and(|at| at.elapsed() < WARNING_PAUSE) => {}
                        Err(error) => {
                            warned = Some(Instant::now());
                            let (group, topic) = (&stranded.group, &*stranded.source.topic);
                            tracing::warn!(group, topic, %error, "failed to move messages to their group; trying again");
                        }
                    }
                }
            }
        }
    }

    fn stranded(&self) -> Vec<Stranded> {
        let (node, readers) = (&self.parts.node, self.parts.clients.activity());
        let reads = |group: &str, topic: &str, way| readers.reads(group, topic, way, QUIET_TIME);
        let mut found = Vec::new();
        let mut add = |group: &str, destination: Destination, mut sources: Vec<Source>| {
            sources.retain(|source| !readers.is_tended(group, &source.topic, source.queue_id));
            found.extend(sources.into_iter().map(|source| Stranded {
                group: group.to_owned(),
                source,
                destination: destination.clone(),
                order: None,
            }));
        };
        for (group, _) in readers.all(Way::Pop, QUIET_TIME) {
            let retry = name::retry_topic(&group);
            if !reads(&group, &retry, Way::Pull) && !reads(&group, &retry, Way::Pop) {
                let state = node.machine.state();
                add(
                    &group,
                    Destination::Popped,
                    unread(&state, &group, &retry, PopSource::Topic),
                );
            }
        }
        for (group, topics) in readers.all(Way::Pull, QUIET_TIME) {
            let retry = name::retry_topic(&group);
            if !topics.contains(&retry) || !self.has_room(&group, &retry) {
                continue;
            }
            // Whoever gets a copy hands it to its listener, so the members of now must want the topic.
            let is_pulled = |topic: &&String| {
                let subscription = self.parts.clients.subscription(&group, topic);
                subscription.is_some() && !reads(&group, topic, Way::Pop)
            };
            for topic in topics.iter().filter(is_pulled) {
                let state = node.machine.state();
                let mut sources = unread(&state, &group, topic, PopSource::Topic);
                sources.retain(|source| source.is_hidden);
                sources.extend(unread(&state, &group, topic, PopSource::RetryV1));
                sources.extend(unread(&state, &group, topic, PopSource::RetryV2));
                add(&group, Destination::Pulled(topic.clone()), sources);
            }
        }
        found
    }

    fn has_room(&self, group: &str, retry: &str) -> bool {
        let pulled = self.parts.clients.activity().pulled(group, retry);
        let state = self.parts.node.machine.state();
        let first = state.topic(retry).and_then(|topic| topic.queue(0));
        let read = state
            .consumer_offset(group, retry, 0)
            .max(pulled.get(&0).copied());
        let has_room = |end: u64| end.saturating_sub(read.unwrap_or(0)) < UNREAD_MAX;
        !state.claims.is_broadcasting(group) && first.is_some_and(|one| has_room(one.next_offset))
    }

    /// Returns the selection of a group that pulls: that of its newest subscription. Retries have passed a filter before.
    fn selection_of(&self, stranded: &Stranded) -> Result<Selection, Error> {
        let (group, source) = (&stranded.group, &stranded.source);
        if name::is_retry_topic(&source.topic) {
            return Ok(Selection::default());
        }
        let sessions = self.parts.clients.sessions();
        let members = sessions.subscribers(group, &source.topic, Asker::Unknown);
        let unknown = || {
            Error::new(
                Cause::SubscriptionNotFound,
                "the group's filter is not known",
            )
        };
        let (_, newest) = members.newest.ok_or_else(unknown)?;
        let own = self.parts.filters.of_subscription(&newest)?;
        let all = Subscriptions::new(newest, None, members.clustering.iter());
        let selection = self.parts.filters.selection(own, &all, TagCheck::ByBroker);
        Ok((self.parts.filters).owing(sessions, selection, (group, &source.topic), false))
    }

    /// Returns the next messages that are the group's; `None` if there is nothing to pass.
    async fn read(&self, stranded: &Stranded, begin: u64) -> Result<Option<Found>, Error> {
        let (node, Stranded { group, source, .. }) = (&self.parts.node, stranded);
        let selection = self.selection_of(stranded)?;
        let range = Range {
            queue: source.queue,
            filter: selection.hashes(),
            offset: i64::try_from(begin).unwrap_or(i64::MAX),
            messages_max: MESSAGES_MAX,
            bytes_max: BYTES_MAX,
        };
        let mut found = self.parts.reader.look_at(range).await?;
        found.read(node).await?;
        let (topic, queue_id) = (&source.topic, source.queue_id);
        if found.next < begin
            || found.skips_purged() && !purged::consumer_may_skip(node, topic, queue_id).await
        {
            return Ok(None);
        }
        let skipped = found.select(&selection.after_read(node, group, topic), MESSAGES_MAX);
        if selection.is_stopping() && found.next == begin {
            return Ok(None);
        }
        if !skipped.is_empty() {
            let skipping = Skipping::by(&selection, (queue_id, source.queue), skipped);
            self.parts
                .clients
                .sessions()
                .skips
                .record(node, (group, topic), skipping)
                .await?;
        }
        leave_popped(group, topic, &mut found, MESSAGES_MAX);
        leave_unwanted(node, group, source, &mut found, MESSAGES_MAX);
        Ok(Some(found))
    }

    /// Moves the next messages of a queue. Returns whether the group's offset has advanced.
    async fn carry(&self, stranded: &Stranded) -> Result<bool, Error> {
        let (node, Stranded { group, source, .. }) = (&self.parts.node, stranded);
        let (topic, queue_id) = (&source.topic, source.queue_id);
        let expected = node.machine.state().consumer_offset(group, topic, queue_id);
        let begin = match expected {
            None if !name::is_retry_topic(topic) => {
                self.starts.first_owed(group, topic, source.queue).await?
            }
            known => known,
        };
        let Some(found) = self.read(stranded, begin.unwrap_or(0)).await? else {
            return Ok(false);
        };
        self.carry_found(stranded, expected, &found).await
    }

    /// Moves these messages, unless the group's offset is no longer the `expected` one. Returns whether it has advanced.
    pub(super) async fn carry_found(
        &self,
        stranded: &Stranded,
        expected: Option<u64>,
        found: &Found,
    ) -> Result<bool, Error> {
        let (node, Stranded { group, source, .. }) = (&self.parts.node, stranded);
        let (topic, queue_id) = (&source.topic, source.queue_id);
        let mut copies = BTreeMap::<String, Vec<(i64, Bytes)>>::new();
        for view in views(&found.body) {
            let record =
                view.and_then(|view| MessageRecord::decode(&found.body.slice_ref(view.record())));
            let record = record.map_err(illegal)?;
            let copy = fitted(
                self.copy_of(stranded, record.clone()),
                record.properties,
                group,
            );
            let mut bytes = BytesMut::with_capacity(copy.encoded_bytes());
            copy.encode(&mut bytes).map_err(illegal)?;
            let stored = (
                tags_code(copy.properties.get(PROPERTY_TAGS)),
                bytes.freeze(),
            );
            copies.entry(copy.topic).or_default().push(stored);
        }
        let part = PopPart {
            topic: topic.to_string(),
            queue_id,
            expected,
            next: found.next,
            places: Vec::new(),
        };
        let pass = PopTake {
            group: group.clone(),
            popped_ms: node.clock.now_ms(),
            invisible_ms: 0,
            order: stranded.order.clone(),
            parts: vec![part],
        };
        let stored = self.store(copies, pass).await;
        let now = node.machine.state().consumer_offset(group, topic, queue_id);
        match stored {
            Err(error) if now == expected => Err(error),
            _ => Ok(now > expected),
        }
    }

    /// `copies` are by topic.
    async fn store(
        &self,
        copies: BTreeMap<String, Vec<(i64, Bytes)>>,
        pass: PopTake,
    ) -> Result<(), Error> {
        let (node, group) = (&self.parts.node, pass.group.clone());
        let targets = Vec::from_iter(copies.keys().cloned());
        for target in &targets {
            ensure_topic(node, TopicConfig::new(target, 1, PERM_READ_WRITE)).await?;
            if name::is_retry_topic(target) {
                show_as_lag(node, &group, target).await?;
            }
        }
        if !copies.is_empty() {
            let records = copies.into_values().flatten().collect();
            node.propose(Command::Redrive(Redrive::passing(pass, records)))
                .await?;
        } else {
            node.propose(Command::Pop(Pop::Take(pass))).await?;
        }
        for popped in targets
            .iter()
            .filter_map(|one| name::popped_topic(one, &group))
        {
            self.waits.wake(&group, popped);
        }
        Ok(())
    }

    /// A retry that names no topic that could be popped becomes a dead letter.
    fn copy_of(&self, stranded: &Stranded, mut record: MessageRecord) -> MessageRecord {
        let (node, group) = (&self.parts.node, &stranded.group);
        let origin = record.properties.get(PROPERTY_RETRY_TOPIC);
        let origin = origin.filter(|topic| node.machine.state().topic(topic).is_some());
        let topic = match (&stranded.destination, origin.map(str::to_owned)) {
            (Destination::Pulled(pulled), _) => {
                record.forget_claimed_origin();
                record.properties.set(PROPERTY_RETRY_TOPIC, pulled);
                name::retry_topic(group)
            }
            (Destination::DeadLetters(popped), _) => {
                record.forget_claimed_origin();
                record.properties.set(PROPERTY_RETRY_TOPIC, popped);
                return dead_letter(node, record, name::dlq_topic(group));
            }
            (Destination::Popped, Some(origin)) => {
                record.properties.remove(PROPERTY_RETRY_TOPIC);
                retry_topic_for(node, group, &origin)
            }
            (Destination::Popped, None) => {
                return dead_letter(node, record, name::dlq_topic(group));
            }
        };
        record.properties.set(PROPERTY_ORIGIN_GROUP, group);
        record.properties.remove(PROPERTY_DELAY_TIME_LEVEL);
        moved(node, record, topic)
    }
}

fn illegal(error: impl std::fmt::Display) -> Error {
    Error::new(
        Cause::InvalidMessage,
        format!("a message cannot be stored again: {error}"),
    )
}

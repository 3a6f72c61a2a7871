//! The life of a message, and why it has not arrived.
//!
//! ```text
//!  copies     the key index finds where it was stored: waiting, in its topic, as retries, as dead letters
//!  history    the same index finds the pops, acknowledgements and commits of each group in the log
//!  sightings  all members tell who has pulled it from them, and which consumers they see
//!  outcome    the replicated state says where it is now
//! ```
//! Only the sightings are lost with a member. Nothing is written for a trace.

mod copies;
mod events;
pub(super) mod history;
mod outcome;
mod sightings;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raftmq_node::{
    access::{Action, Authorized, Caller, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{MessageTrace, TraceOutcome, TraceState, Traces},
    message::MessageRecord,
    message_id, name,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};
use raftmq_state::KeyValues;
use raftmq_store::StoreError;

pub use self::sightings::{AskSightings, Sightings, TracePeers};
use self::{
    copies::{Life, lives},
    outcome::Judge,
};
use super::MessageService;

/// Most groups in a trace.
const GROUPS_MAX: usize = 64;
/// Most further groups whose dead letters are searched.
const FORMER_MAX: usize = 256;
/// Most messages in a trace, the newest ones.
const MESSAGES_MAX: usize = 16;
/// Most events of a message: the first and the last half.
const EVENTS_MAX: usize = 200;
/// Time for each reading of the log.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Traces the messages of a topic with a key, a unique key or an id.
#[derive(Debug)]
pub struct TraceMessages<'a> {
    topic: &'a str,
    key: &'a str,
    group: Option<&'a str>,
}

impl<'a> TraceMessages<'a> {
    /// Without a `group`, for all that the caller may see.
    pub fn new(topic: &'a str, key: &'a str, group: Option<&'a str>) -> Self {
        Self { topic, key, group }
    }
}

fn to_see(group: &str) -> Permission<'_> {
    Permission::group(Action::Get, group).or(&[Action::Subscribe])
}

impl Operation for TraceMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let topic = [Permission::to_read(self.topic)];
        topic.into_iter().chain(self.group.map(to_see))
    }
}

/// What is traced.
#[derive(Debug)]
struct Subject {
    topic: String,
    key: String,
    /// Those that read the topic, and then others that may have retries or dead letters of it.
    groups: Vec<String>,
    /// How many of them read the topic.
    readers: usize,
    /// Whether the topic has groups that are not among them.
    has_others: bool,
}

impl MessageService {
    pub async fn trace(&self, request: Authorized<'_, TraceMessages<'_>>) -> Result<Traces, Error> {
        if request.key.is_empty() {
            return Err(Error::new(Cause::InvalidArgument, "the key is empty"));
        }
        if name::is_retry_topic(request.topic) {
            let text =
                "a trace follows retries by itself; name the topic that the message was sent to";
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        let (subject, notes) = self.subject(request.caller(), &request);
        let subject = Arc::new(subject);
        let mut traces = self.trace_once(&subject).await?;
        // These states rest on a copy that was not found. It may have been stored between the search and the look at the
        // state, and then a second search finds it.
        let outcomes = traces.messages.iter().flat_map(|message| &message.outcomes);
        if outcomes.into_iter().any(|one| rests_on_absence(one.state)) {
            traces = self.trace_once(&subject).await?;
        }
        traces.notes.extend(notes);
        Ok(traces)
    }

    fn subject(&self, caller: &Caller, asked: &TraceMessages<'_>) -> (Subject, Vec<String>) {
        let (topic, mut notes) = (asked.topic, Vec::new());
        let mut all = BTreeSet::from_iter(self.sessions.groups_of_topic(topic));
        {
            let state = self.node.machine.state();
            let adopted = state.claims.all_adopted();
            let adopted = adopted.map(|(group, topic, _)| (group, topic));
            let stored = state.key_values.iter(KeyValues::SUBSCRIPTIONS);
            let pairs = adopted.chain(stored.filter_map(|(key, _)| key.split_once('@')));
            let groups = pairs.filter_map(|(group, of)| (of == topic).then_some(group));
            let groups = groups.chain(state.offsets.groups_of_topic(topic));
            all.extend(groups.map(str::to_owned));
            let lanes = state.lanes.iter().map(|lane| &lane.group);
            all.extend(lanes.filter(|lane| state.has_started(lane, topic)).cloned());
            all.retain(|group| !state.lanes.is_void(group));
        }
        all.retain(|group| !name::is_system_group(group));
        let mut groups: Vec<String> = match asked.group {
            Some(group) => vec![group.to_owned()],
            None => Vec::from_iter(all.iter().filter(|one| caller.may(to_see(one))).cloned()),
        };
        if asked.group.is_none() && groups.len() < all.len() {
            notes.push("Groups that you may not see are left out.".to_owned());
        }
        if groups.len() > GROUPS_MAX {
            let count = groups.len();
            notes.push(format!(
                "These are {GROUPS_MAX} of {count} groups. Name a group to see another."
            ));
            groups.truncate(GROUPS_MAX);
        }
        let (readers, has_others) = (groups.len(), all.iter().any(|one| !groups.contains(one)));
        if asked.group.is_none() {
            let former = self.with_returns(topic).into_iter();
            let former = former.filter(|one| !all.contains(one) && caller.may(to_see(one)));
            groups.extend(former.take(FORMER_MAX + 1));
            if groups.len() > readers + FORMER_MAX {
                notes.push(
                    "Name a group that no longer reads the topic to see its dead letters."
                        .to_owned(),
                );
            }
        }
        notes.extend(groups.iter().take(readers).filter_map(|group| {
            let loss = self.node.loss(group, topic)?;
            Some(format!(
                "Group {group} has lost unread messages of this topic: {} were deleted, the last by {}. A trace does not find those.",
                loss.messages,
                raftmq_host::clock::utc(loss.last_ms)
            ))
        }));
        let subject = Subject {
            topic: topic.to_owned(),
            key: asked.key.to_owned(),
            has_others,
            groups,
            readers,
        };
        (subject, notes)
    }

    /// Returns the groups with dead letters. If only other broker names have the topic, also those with retries.
    fn with_returns(&self, topic: &str) -> BTreeSet<String> {
        let (state, prefix) = (self.node.machine.state(), name::dlq_topic(""));
        let is_elsewhere = state.topic(topic).is_none();
        let groups = state.topics.iter().filter_map(|one| {
            let (name, is_used) = (
                &one.config.topic_name,
                one.queues.iter().any(|queue| queue.next_offset > 0),
            );
            let retrying = name::group_of_retry_topic(name).filter(|group| {
                is_elsewhere && (is_used || state.schedule.waiting_retries(group) > 0)
            });
            name.strip_prefix(&prefix).or(retrying)
        });
        groups.map(str::to_owned).collect()
    }

    async fn trace_once(&self, subject: &Arc<Subject>) -> Result<Traces, Error> {
        let (mut finder, asked) = (self.finder(READ_TIMEOUT).await, Arc::clone(subject));
        let search = move || lives(&mut finder, &asked).map(|lives| (lives, finder));
        let (mut lives, mut finder) = self.searches.run(search).await??;
        let mut traces = Traces::default();
        if lives.len() > MESSAGES_MAX {
            lives.drain(..lives.len() - MESSAGES_MAX);
            let note = format!("More messages have this key. These are the newest {MESSAGES_MAX}.");
            traces.notes.push(note);
        }
        let sightings = self.sight(subject, &lives, &mut traces.notes).await;
        let (asked, filters) = (Arc::clone(subject), Arc::clone(&self.filters));
        let sessions = Arc::clone(&self.sessions);
        let judge = move || {
            finder.allow(READ_TIMEOUT);
            let judge = Judge {
                finder: &finder,
                filters: &filters,
                skips: &sessions.skips,
                sightings: &sightings,
                topic: &asked.topic,
            };
            let each = lives.iter().map(|life| trace_of(&judge, &asked, life));
            let messages = each.collect::<Result<Vec<_>, StoreError>>()?;
            Ok::<_, StoreError>((messages, finder.is_partial()))
        };
        let is_partial;
        (traces.messages, is_partial) = self.searches.run(judge).await??;
        if is_partial {
            let note = "The search has reached its limit or a damaged message, so messages and steps may be missing.";
            traces.notes.push(note.to_owned());
            let outcomes = traces.messages.iter_mut().flat_map(|one| &mut one.outcomes);
            for outcome in outcomes.filter(|outcome| rests_on_absence(outcome.state)) {
                outcome.state = TraceState::Unknown;
                "It has moved on, and the search has not found where to."
                    .clone_into(&mut outcome.text);
            }
        }
        Ok(traces)
    }
}

fn rests_on_absence(state: TraceState) -> bool {
    use TraceState::{Acknowledged, Passed, Recalled, RolledBack};
    matches!(state, Acknowledged | Passed | Recalled | RolledBack)
}

fn trace_of(judge: &Judge<'_>, subject: &Subject, life: &Life) -> Result<MessageTrace, StoreError> {
    let (node, mut trace) = (&judge.finder.node, MessageTrace::default());
    let shown = life.stored().unwrap_or(life.first());
    let property = |name| shown.properties.get(name).unwrap_or_default().to_owned();
    trace.broker.clone_from(&node.config().broker_name);
    trace.message_id = id_of(shown);
    trace.unique_key = property(PROPERTY_UNIQ_KEY);
    (trace.keys, trace.tag) = (property(PROPERTY_KEYS), property(PROPERTY_TAGS));
    trace.events = events::of_producer(life);
    if let Some(last) = life
        .own
        .last()
        .filter(|_| life.stored().is_none() && life.returned.is_empty())
    {
        trace.outcomes.push(judge.waiting(last)?);
        return Ok(trace);
    }
    for (at, group) in subject.groups.iter().enumerate() {
        if at >= subject.readers && life.returned.iter().all(|(of, _)| of != group) {
            continue;
        }
        if let Some((mut outcome, events)) = judge.of_group(group, &life.copies_of(group))? {
            outcome.group.clone_from(group);
            trace.outcomes.push(outcome);
            trace.events.extend(events);
        }
    }
    if trace.outcomes.is_empty() && subject.readers == 0 && !subject.has_others {
        let text = "No consumer group has subscribed to the topic.";
        trace.outcomes = vec![TraceOutcome::new(TraceState::NoConsumer, text)];
    }
    trace.events.sort_by_key(|event| event.time_ms);
    if trace.events.len() > EVENTS_MAX {
        let left_out = EVENTS_MAX / 2..trace.events.len() - EVENTS_MAX / 2;
        trace.events.drain(left_out);
    }
    Ok(trace)
}

fn id_of(message: &MessageRecord) -> String {
    message_id::encode(message.store_host, message.physical_offset)
}

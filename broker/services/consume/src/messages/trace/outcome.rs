//! Says where a message is now, by the replicated state. History and sightings add who and when.

use raftmq_groups::{
    clients::subscriptions,
    filter::{FilterParser, Selection, Subscription, TagCheck, Verdict},
};
use raftmq_node::lookup::{find, queue_number};
use raftmq_remoting::{
    body::{SubscriptionData, TraceEvent, TraceOutcome, TraceState},
    message::MessageRecord,
    name::{self, SCHEDULE_TOPIC, TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{
        PROPERTY_DEDUP_KEY, PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_TIMER_OUT_MS, PROPERTY_UNIQ_KEY,
    },
    tags::{TagExpression, tags_code},
};
use raftmq_replica::lag;
use raftmq_state::{State, TimerPlace};
use raftmq_store::{StoreError, index::IndexUnit};
use raftmq_telemetry::advice::shell_word;

use super::{
    copies::{destination, is_waiting},
    events,
    history::{Action, GroupQueue, Pass, Step},
    id_of,
    sightings::{SeenPull, Sighting, Sightings},
};
use crate::messages::finder::{Finder, without_body};

/// Most copies of one group whose history is read, the newest ones.
const COPIES_MAX: usize = 40;

pub(super) struct Judge<'a> {
    pub(crate) finder: &'a Finder,
    pub filters: &'a FilterParser,
    pub skips: &'a raftmq_groups::skips::Skips,
    pub sightings: &'a Sightings,
    pub topic: &'a str,
}

/// What a group has done with one copy in a queue.
struct Evidence<'a> {
    group: &'a str,
    copy: &'a MessageRecord,
    seen: &'a Sighting,
    steps: Vec<Step>,
    pulls: Vec<&'a SeenPull>,
    /// The group's offset in the queue.
    committed: Option<u64>,
    pass: Option<Pass>,
}

impl Evidence<'_> {
    fn queue(&self) -> GroupQueue<'_> {
        (self.group, &self.copy.topic, self.copy.queue_id)
    }

    fn is_passed(&self) -> bool {
        self.committed
            .is_some_and(|next| next > self.copy.queue_offset)
    }

    fn last_action(&self) -> Option<Action> {
        self.steps.last().map(|step| step.action)
    }

    /// Returns the consumer that has last got the copy.
    fn holder(&self) -> Option<String> {
        let popped = self
            .steps
            .iter()
            .rfind(|step| step.action != Action::Skipped);
        let pulled = self.pulls.iter().rfind(|pull| !pull.is_filtered);
        let consumer = popped.and_then(|step| step.consumer);
        let consumer = consumer.or(pulled.map(|pull| pull.consumer));
        consumer.map(|consumer| self.seen.name_of(consumer))
    }

    fn is_present(&self) -> bool {
        self.seen.is_reading || !self.seen.consumers.is_empty()
    }

    fn outcome(&self, state: TraceState, text: impl Into<String>) -> TraceOutcome {
        let mut outcome = TraceOutcome::new(state, text);
        outcome.holder = self.holder();
        outcome
    }
}

/// Says whose a message is, if a lane or its base has it in the place of this group.
fn of_other_group(state: &State, group: &str, copy: &MessageRecord) -> Option<String> {
    let (address, properties) = (copy.physical_offset, copy.properties.as_str());
    let share = state.share(group, &copy.topic)?;
    match share.lane_of(address, properties) {
        _ if share.has(address, properties) => None,
        Some(lane) => Some(format!("It belongs to the lane {lane}.")),
        None if state.lanes.is_void(group) => {
            Some("The group is a lane that has ended.".to_owned())
        }
        None => Some(
            "It belongs to the base of this lane: it lacks the mark, or the lane was not open."
                .to_owned(),
        ),
    }
}

impl Judge<'_> {
    /// Judges a message whose last copy waits in one of the broker's topics.
    pub(super) fn waiting(&self, copy: &MessageRecord) -> Result<TraceOutcome, StoreError> {
        let unit = self.unit_at(&copy.topic, copy.queue_id, copy.queue_offset)?;
        let due_ms = unit
            .and_then(|unit| u64::try_from(unit.tags_code).ok())
            .unwrap_or(0);
        let (state, property) = (self.finder.node.machine.state(), |name| {
            copy.properties.get(name)
        });
        let wanted_ms = property(PROPERTY_TIMER_OUT_MS).and_then(|time| time.parse().ok());
        let until = |time_ms| {
            let mut outcome =
                TraceOutcome::new(TraceState::NotDue, "It waits for its delivery time.");
            outcome.until_ms = Some(time_ms);
            outcome
        };
        Ok(match copy.topic.as_str() {
            TRANSACTION_HALF_TOPIC => match state.half_messages.get(copy.queue_offset) {
                Some(half) => {
                    let text = format!(
                        "Its producer has neither committed nor rolled it back. Checks so far: {}.",
                        half.checks
                    );
                    TraceOutcome::new(TraceState::TransactionOpen, text)
                }
                None if property(PROPERTY_DEDUP_KEY).is_some() => {
                    let text =
                        "It was rolled back, or it repeats another message with its DEDUP_KEY.";
                    TraceOutcome::new(TraceState::RolledBack, text)
                }
                None => TraceOutcome::new(
                    TraceState::RolledBack,
                    "Its producer or an administrator has rolled it back.",
                ),
            },
            TRANSACTION_CHECK_MAX_TOPIC => {
                let text = "No producer has decided, and the broker has stopped asking. No consumer gets it.";
                TraceOutcome::new(TraceState::TransactionGivenUp, text)
            }
            SCHEDULE_TOPIC if state.schedule.get(copy.queue_id + 1) <= copy.queue_offset => {
                until(due_ms)
            }
            SCHEDULE_TOPIC => TraceOutcome::new(
                TraceState::Unknown,
                "It was due, and no later copy is left.",
            ),
            _ => {
                let (wanted_ms, key) = (wanted_ms.unwrap_or(due_ms), property(PROPERTY_UNIQ_KEY));
                let place = TimerPlace {
                    due_ms,
                    physical_offset: copy.physical_offset,
                };
                if state
                    .timers
                    .is_recalled(wanted_ms, destination(copy), key.unwrap_or_default())
                {
                    TraceOutcome::new(TraceState::Recalled, "Its producer has recalled it.")
                } else if place <= state.timers.delivered() {
                    let text = "Its time has come without a delivery: it was recalled, or its topic was missing.";
                    TraceOutcome::new(TraceState::Recalled, text)
                } else {
                    until(wanted_ms)
                }
            }
        })
    }

    /// Judges a message for a group by these copies, oldest first. Returns `None` without any.
    pub(super) fn of_group(
        &self,
        group: &str,
        copies: &[&MessageRecord],
    ) -> Result<Option<(TraceOutcome, Vec<TraceEvent>)>, StoreError> {
        let nothing = Sighting::default();
        let seen = self.sightings.of(group).unwrap_or(&nothing);
        let copies = &copies[copies.len().saturating_sub(COPIES_MAX)..];
        let (mut events, mut outcome, mut was_popped) = (Vec::new(), None, false);
        for (at, copy) in copies.iter().enumerate() {
            let before = at.checked_sub(1).map(|before| copies[before]);
            if copy.topic != self.topic {
                events.push(events::of_return(copy, before, was_popped));
            }
            let next = copies.get(at + 1).map(|next| next.physical_offset);
            if is_waiting(copy) || copy.topic != self.topic && name::is_dlq_topic(&copy.topic) {
                (outcome, was_popped) = (Some(self.returned(copy)?), false);
                continue;
            }
            let evidence = self.evidence(group, copy, seen, next)?;
            was_popped = matches!(
                evidence.last_action(),
                Some(Action::Popped { .. } | Action::Extended { .. })
            );
            let pulled = |pull: &&SeenPull| events::of_pull(pull, copy.store_timestamp_ms, seen);
            events.extend(evidence.pulls.iter().map(pulled));
            events.extend(
                evidence
                    .steps
                    .iter()
                    .map(|step| events::of_step(step, copy.store_timestamp_ms, seen)),
            );
            events.extend(evidence.pass.map(events::of_pass));
            if next.is_none() {
                outcome = Some(self.in_queue(&evidence)?);
            }
        }
        for event in &mut events {
            group.clone_into(&mut event.group);
        }
        if let Some(outcome) = outcome.as_mut().filter(|_| seen.is_divided) {
            outcome.text += " The members of the group have different subscriptions, so one may skip what another wants.";
        }
        Ok(outcome.map(|outcome| (outcome, events)))
    }

    /// Judges a dead letter, or a retry that waits for its delay.
    fn returned(&self, copy: &MessageRecord) -> Result<TraceOutcome, StoreError> {
        if !is_waiting(copy) {
            let text = "The group has given it up. It gets it again only if somebody redrives it.";
            return Ok(TraceOutcome::new(TraceState::Dead, text));
        }
        let mut outcome = self.waiting(copy)?;
        if outcome.state == TraceState::NotDue {
            let attempt = copy.reconsume_times.saturating_add(1);
            outcome.state = TraceState::Retrying;
            outcome.text =
                format!("A consumer has sent it back. Attempt {attempt} waits for its delay.");
        }
        Ok(outcome)
    }

    /// `next` is the address of the copy that has taken this one's place.
    fn evidence<'e>(
        &self,
        group: &'e str,
        copy: &'e MessageRecord,
        seen: &'e Sighting,
        next: Option<u64>,
    ) -> Result<Evidence<'e>, StoreError> {
        let queue = (group, copy.topic.as_str(), copy.queue_id);
        let committed = self
            .finder
            .node
            .machine
            .state()
            .consumer_offset(group, queue.1, queue.2);
        let mut steps = self
            .finder
            .steps(queue, (copy.queue_offset, copy.physical_offset))?;
        // When the broker moves a message to another queue, it skips the old copy.
        steps.retain(|step| {
            next.is_none_or(|next| step.address < next && step.action != Action::Skipped)
        });
        if steps.iter().any(|step| step.action != Action::Skipped) {
            steps.retain(|step| step.action != Action::Skipped);
        }
        let pulls = seen
            .pulls
            .iter()
            .filter(|pull| pull.address == copy.physical_offset);
        let mut evidence = Evidence {
            group,
            copy,
            seen,
            steps,
            pulls: pulls.collect(),
            committed,
            pass: None,
        };
        if next.is_none() && evidence.is_passed() && evidence.steps.is_empty() {
            evidence.pass = self
                .finder
                .pass(queue, (copy.queue_offset, copy.physical_offset))?;
        }
        Ok(evidence)
    }

    fn in_queue(&self, evidence: &Evidence<'_>) -> Result<TraceOutcome, StoreError> {
        let (state, offset) = (self.finder.node.machine.state(), evidence.copy.queue_offset);
        let (group, topic, queue_id) = evidence.queue();
        if lag::parent_of(&state, group) == Some(topic) {
            let text = "The group reads lite topics, and a trace does not follow those.";
            return Ok(TraceOutcome::new(TraceState::Unknown, text));
        }
        if let Some(text) = of_other_group(&state, group, evidence.copy) {
            return Ok(TraceOutcome::new(TraceState::Filtered, text));
        }
        let mut batch = state
            .offsets
            .ordered
            .messages(group, topic, queue_id)
            .iter();
        let ordered = batch.find(|one| one.queue_offset == offset).copied();
        let batch_end = state.offsets.ordered.end_of((group, topic, queue_id));
        let is_behind = evidence.is_passed() || batch_end.is_some_and(|end| offset < end);
        let is_popped = state
            .pops
            .offsets_in(group, topic, queue_id)
            .any(|one| one == offset);
        let (is_broadcast, is_off) = (
            state.claims.is_broadcasting(group),
            state
                .group(group)
                .is_some_and(|config| !config.consume_enable),
        );
        drop(state);
        if is_popped || ordered.is_some_and(|one| !one.is_acked) {
            return Ok(in_flight(evidence, ordered.map(|one| one.due_ms)));
        }
        if ordered.is_some() || is_behind && evidence.last_action() == Some(Action::Acknowledged) {
            let acknowledged =
                || evidence.outcome(TraceState::Acknowledged, "A consumer has acknowledged it.");
            return Ok(self.colliding(evidence).unwrap_or_else(acknowledged));
        }
        if let Some(filtered) = self.colliding(evidence).or_else(|| self.filtered(evidence)) {
            return Ok(filtered);
        }
        Ok(if is_broadcast && topic == self.topic {
            evidence.outcome(
                TraceState::Broadcast,
                "Each member gets every message, and keeps its own offsets.",
            )
        } else if evidence.is_passed() {
            passed(evidence)
        } else if is_off {
            TraceOutcome::new(
                TraceState::Forbidden,
                "Consuming is switched off in the settings of the group.",
            )
        } else if let Some(text) = self.why_unread(evidence) {
            TraceOutcome::new(TraceState::NoConsumer, text)
        } else {
            self.ahead(evidence)?
        })
    }

    /// Says why nobody reads the queue of a copy, if that is so.
    fn why_unread(&self, evidence: &Evidence<'_>) -> Option<&'static str> {
        let (seen, group) = (evidence.seen, evidence.group);
        if !evidence.is_present() {
            return Some(match self.finder.node.machine.state().group(group) {
                Some(_) => "No consumer of the group is connected.",
                None => "There is no such group under this broker name.",
            });
        }
        if evidence.copy.topic == name::retry_topic(group) {
            let text = "It waits as a retry, and the consumers that are connected read no retries at present.";
            return (!seen.reads_retries).then_some(text);
        }
        let text = "The consumers that are connected do not subscribe to the topic.";
        (!seen.is_reading && seen.subscription.is_none()).then_some(text)
    }

    fn subscription(&self, evidence: &Evidence<'_>) -> Option<SubscriptionData> {
        let stored = || {
            subscriptions::stored(
                &self.finder.node.machine.state(),
                evidence.group,
                self.topic,
            )
        };
        evidence.seen.subscription.clone().or_else(stored)
    }

    /// Returns the outcome if its tag only has the hash of a wanted one. It is delivered, but reaches no handler.
    fn colliding(&self, evidence: &Evidence<'_>) -> Option<TraceOutcome> {
        let (copy, subscription) = (evidence.copy, self.subscription(evidence)?);
        let (tag, filter) = (
            copy.properties.get(PROPERTY_TAGS)?,
            &subscription.sub_string,
        );
        let tags = TagExpression::parse(filter).ok()?;
        let collides = copy.topic == self.topic
            && subscription.expression_type != "SQL92"
            && !tags.is_all()
            && tags.matches(tags_code(Some(tag)))
            && tags.tags().iter().all(|wanted| wanted != tag);
        collides.then(|| TraceOutcome::new(TraceState::Filtered, left_out_by(filter)))
    }

    /// Returns the outcome if the group has left the message out, or will.
    fn filtered(&self, evidence: &Evidence<'_>) -> Option<TraceOutcome> {
        let (copy, pulls) = (evidence.copy, &evidence.pulls);
        if copy.topic != self.topic {
            return None;
        }
        let excluding = self.subscription(evidence);
        let excluding = excluding.filter(|one| self.leaves_out(&Subscription::new(one), copy));
        let was_skipped = evidence.last_action() == Some(Action::Skipped)
            || !pulls.is_empty() && pulls.iter().all(|pull| pull.is_filtered);
        let was_delivered = !(was_skipped || pulls.is_empty() && evidence.steps.is_empty());
        if !was_delivered && let Some(text) = self.skipped(evidence, excluding.is_none()) {
            return Some(TraceOutcome::new(TraceState::Filtered, text));
        }
        let text = match excluding {
            Some(one) if !was_delivered => left_out_by(&one.sub_string),
            None if was_skipped => {
                "The filter of the consumer that came to it has left it out.".to_owned()
            }
            _ => return None,
        };
        Some(TraceOutcome::new(TraceState::Filtered, text))
    }

    fn leaves_out(&self, subscription: &Subscription, copy: &MessageRecord) -> bool {
        self.filters
            .of_subscription(subscription)
            .is_ok_and(|filter| {
                let selection = Selection::new(filter, TagCheck::ByBroker);
                selection.judge(copy.physical_offset, copy.properties.as_str())
                    != Verdict::Delivered
            })
    }

    /// Says that a member has skipped the message, if the group's records of skips have it. They name only a range of
    /// offsets, so a pull must remember the skip, or the group must subscribe to the message (`is_wanted`).
    fn skipped(&self, evidence: &Evidence<'_>, is_wanted: bool) -> Option<String> {
        let (node, copy, group) = (&self.finder.node, evidence.copy, evidence.group);
        if !is_wanted && !evidence.pulls.iter().any(|pull| pull.is_skipped) {
            return None;
        }
        let queue = queue_number(node, self.topic, copy.queue_id.cast_signed())?;
        let skip = self
            .skips
            .of(node, group, self.topic)
            .into_iter()
            .find(|skip| {
                skip.spans(queue, copy.queue_offset) && self.leaves_out(&skip.filter(), copy)
            })?;
        let by_itself = match skip.is_exact {
            true => "It comes as a retry once all members subscribe to it. ",
            false => "",
        };
        Some(format!(
            "A member with the filter \"{}\" has skipped it, although another subscribed to it. {by_itself}`raftmq group \
             reset {} {} --to skipped` replays it.",
            skip.expression,
            shell_word(group),
            shell_word(self.topic)
        ))
    }

    /// Judges a message that the offset of a group with consumers has not passed.
    fn ahead(&self, evidence: &Evidence<'_>) -> Result<TraceOutcome, StoreError> {
        let (node, (group, topic, queue_id)) = (&self.finder.node, evidence.queue());
        let (number, locker, is_ordered) = {
            let state = node.machine.state();
            let lock = state.locks.get(group, topic, queue_id);
            let lock = lock.filter(|lock| !lock.is_expired(node.clock.now_ms()));
            let queue = state.topic(topic).and_then(|topic| topic.queue(queue_id));
            let has_batch = !state
                .offsets
                .ordered
                .messages(group, topic, queue_id)
                .is_empty();
            (
                queue.map(|queue| queue.number),
                lock.map(|lock| lock.client_id.clone()),
                lock.is_some() || has_batch,
            )
        };
        let min = number.map_or(0, |number| node.machine.index().bounds(number).0);
        let first = evidence.committed.unwrap_or(0).max(min);
        let others = evidence.copy.queue_offset.saturating_sub(first);
        let is_pulled = !evidence.pulls.is_empty();
        if others == 0 {
            let mut outcome = match is_pulled {
                true => evidence.outcome(
                    TraceState::Delivered,
                    "A consumer has pulled it, and has not moved the offset past it.",
                ),
                false => TraceOutcome::new(
                    TraceState::Next,
                    "It is the first message of its queue that the group has not finished.",
                ),
            };
            outcome.holder = locker.or(outcome.holder);
            return Ok(outcome);
        }
        let unit = self.unit_at(topic, queue_id, first)?;
        let front = unit
            .map(|unit| find(node, unit.physical_offset))
            .transpose()?
            .flatten();
        let front = front.and_then(|record| without_body(&record));
        let keys = front
            .as_ref()
            .and_then(|front| front.properties.get(PROPERTY_KEYS));
        let named = keys.map_or_else(String::new, |keys| format!(" ({keys:.80})"));
        let (state, how) = match (is_ordered, is_pulled) {
            (true, _) => (TraceState::Behind, "The group consumes in order."),
            (false, true) => (
                TraceState::Delivered,
                "A consumer has pulled it, and may have finished it.",
            ),
            (false, false) => (
                TraceState::Behind,
                "The group has not finished those before it, and no member remembers a pull of it.",
            ),
        };
        let text =
            format!("{how} Its offset stands at {first}{named}, {others} before this message.");
        let mut outcome = evidence.outcome(state, text);
        if state == TraceState::Behind {
            let stored_at = unit.map_or(u64::MAX, |unit| unit.physical_offset);
            let steps = self.finder.steps(evidence.queue(), (first, stored_at))?;
            let popper = steps.last().and_then(|step| step.consumer);
            let popper = popper.map(|one| evidence.seen.name_of(one));
            outcome.holder = locker.or(popper).or(outcome.holder);
        }
        outcome.behind = front.as_ref().map(id_of);
        Ok(outcome)
    }

    fn unit_at(
        &self,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> Result<Option<IndexUnit>, StoreError> {
        let machine = &self.finder.node.machine;
        let number = machine
            .state()
            .topic(topic)
            .and_then(|topic| Some(topic.queue(queue_id)?.number));
        let units = number
            .map(|number| machine.index().read_anywhere(number, offset, 1))
            .transpose()?;
        Ok(units.and_then(|units| units.first().copied()))
    }
}

fn left_out_by(filter: &str) -> String {
    format!("The group subscribes with the filter \"{filter}\", which leaves it out.")
}

fn passed(evidence: &Evidence<'_>) -> TraceOutcome {
    let text = if evidence.pass.is_some_and(|pass| pass.is_start) {
        "The group began to consume after it, and has never received it."
    } else if !evidence.steps.is_empty() {
        "A consumer has received it, and it is no longer in flight."
    } else if evidence.pulls.is_empty() {
        "The offset of the group has passed it. No member remembers a pull of it: that may be long ago, or the group began \
         after it, or was reset."
    } else {
        "A consumer has pulled it, and the offset of the group has passed it."
    };
    evidence.outcome(TraceState::Passed, text)
}

/// `due_ms` is the deadline, if the state has it at hand. Unit: ms since 1970.
fn in_flight(evidence: &Evidence<'_>, due_ms: Option<u64>) -> TraceOutcome {
    let text = "A consumer has received it, and has not acknowledged it.";
    let mut outcome = evidence.outcome(TraceState::Delivered, text);
    let until = |step: &Step| match step.action {
        Action::Popped { invisible_ms } | Action::Extended { invisible_ms } => {
            Some(step.time_ms + u64::from(invisible_ms))
        }
        Action::Skipped | Action::Acknowledged => None,
    };
    outcome.until_ms = due_ms.or(evidence.steps.last().and_then(until));
    outcome
}

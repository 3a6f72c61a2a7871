//! Applies what changes lite topics, their subscriptions and their consumer offsets together.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_remoting::{message::MessageView, properties::PROPERTY_LITE_TOPIC};

use super::{
    GroupSettings, Lite, LiteTopic, Subscriber, SubscriberId, SubscriptionChange, WILDCARD,
    is_legal, queue_name, split, take_children,
};
use crate::{
    State,
    apply::{Entry, append, append_batch},
    codec::DecodeError,
    command::{RawCommand, Tag},
    command_body::{Records, read_append},
    level::LEVEL_GRPC,
    limits::{
        CLIENT_ID_BYTES_MAX, CONSUMER_OFFSETS_MAX, LITE_QUEUE_NUMBER_MAX, LITE_SUBSCRIPTIONS_MAX,
        LITE_TOPICS_MAX, WILDCARD_GROUPS_MAX,
    },
    output::{Output, Reject, Reply},
    pop_command::Pop,
    topic::QueueState,
};

impl State {
    #[inline]
    pub(crate) fn has_parent_topics(&self) -> bool {
        !self.topics.lite.parents.is_empty() && self.level() >= LEVEL_GRPC
    }

    /// Applies an `Append` or `AppendBatch`, and adds its messages to the lite topics that they name: all or nothing.
    pub(crate) fn append_with_lite(
        &mut self,
        entry: &Entry<'_>,
        raw: &RawCommand<'_>,
        out: &mut Output,
    ) -> Result<Result<Reply, Reject>, DecodeError> {
        let mut named = Vec::new();
        let mut note = |(tags_code, record)| {
            named.extend(
                self.lite_name_of(record)
                    .map(|name| (name, tags_code, record)),
            )
        };
        if raw.tag == Tag::Append {
            note(read_append(raw.body)?);
        } else {
            let mut records = Records::read(raw.body)?;
            while let Some(record) = records.next()? {
                note(record);
            }
        }
        if !self.has_room_for(named.iter().map(|(name, ..)| name.as_str())) {
            return Ok(Err(Reject::LimitReached));
        }
        let reply = match raw.tag {
            Tag::Append => append(&mut self.topics, entry, raw.body, &mut out.appended)?,
            _ => append_batch(
                &mut self.topics,
                entry,
                &Records::read(raw.body)?,
                &mut out.appended,
            )?,
        };
        if reply.is_err() {
            return Ok(reply);
        }
        for (name, tags_code, record) in named {
            let table = &mut self.topics;
            let topic = table
                .lite
                .topics
                .entry(name.as_str().into())
                .or_insert_with(|| {
                    let queue = QueueState {
                        number: table.next_queue_number,
                        next_offset: 0,
                    };
                    table.next_queue_number += 1;
                    LiteTopic {
                        queue,
                        stored_ms: 0,
                    }
                });
            topic.stored_ms = entry.store_timestamp_ms;
            out.appended
                .push(entry.place(&mut topic.queue, tags_code, record));
            self.refresh(&name, None, out);
        }
        Ok(reply)
    }

    fn lite_name_of(&self, record: &[u8]) -> Option<String> {
        let view = MessageView::new(record).ok()?;
        let parent = self.topics.lite.parents.get(view.topic())?;
        let lite_topic = view.property(PROPERTY_LITE_TOPIC)?;
        is_legal(lite_topic).then(|| queue_name(parent, lite_topic))
    }

    fn has_room_for<'a>(&self, names: impl Iterator<Item = &'a str>) -> bool {
        let lite = &self.topics.lite;
        let new: BTreeSet<&str> = names.filter(|name| lite.get(name).is_none()).collect();
        let numbers_left = LITE_QUEUE_NUMBER_MAX.saturating_sub(self.topics.next_queue_number);
        lite.count() + new.len() <= LITE_TOPICS_MAX && new.len() <= numbers_left as usize
    }

    /// Applies a command for popped messages, and tells the subscribers of the lite topics among its queues.
    pub(crate) fn apply_pop(
        &mut self,
        pop: Pop,
        entry: &Entry<'_>,
        out: &mut Output,
    ) -> Result<Reply, Reject> {
        let lite =
            |group: &str, name: &str| split(name).map(|_| (group.to_owned(), name.to_owned()));
        let touched: Vec<_> = match &pop {
            Pop::Take(take) => take
                .parts
                .iter()
                .filter_map(|part| lite(&take.group, &part.topic))
                .collect(),
            Pop::Ack { group, acks } => acks
                .iter()
                .filter_map(|ack| lite(group, &ack.topic))
                .collect(),
            Pop::Change(change) => lite(&change.group, &change.topic).into_iter().collect(),
            Pop::Retry(_) => Vec::new(),
        };
        let unstarted = match &pop {
            Pop::Take(take) => {
                self.unstarted(take.parts.iter().map(|part| (&*take.group, &*part.topic)))
            }
            Pop::Ack { .. } | Pop::Change(_) | Pop::Retry(_) => Vec::new(),
        };
        let reply = pop.apply(
            (&mut self.pops, &mut self.moves),
            &mut self.offsets,
            &mut self.topics,
            (entry, self.level),
            out,
        );
        self.note_starts(unstarted, entry);
        for (group, name) in touched {
            self.refresh(&name, Some(&group), out);
        }
        reply
    }

    pub(crate) fn apply_lite(&mut self, command: Lite, out: &mut Output) -> Result<(), Reject> {
        match command {
            Lite::Subscribe(change) => self.change_subscriptions(change, out)?,
            Lite::Expire(topics) => {
                for (name, stored_ms) in topics {
                    self.expire(&name, stored_ms, out);
                }
            }
        }
        Ok(())
    }

    fn expire(&mut self, name: &str, stored_ms: u64, out: &mut Output) {
        if let Some(topic) = self.topics.lite.get(name)
            && topic.stored_ms == stored_ms
            && !self.lite_subscriptions.is_awaited(name)
        {
            out.removed_queues.push(topic.queue.number);
            self.topics.lite.topics.remove(name);
            self.offsets.remove_topic(name);
        }
    }

    /// Removes all that belongs to the lite topics of a deleted topic.
    pub(crate) fn remove_lite_topics(&mut self, parent: &str, out: &mut Output) {
        self.lite_subscriptions.remove_parent(parent);
        let lite = &mut self.topics.lite;
        lite.parents.remove(parent);
        let removed = take_children(&mut lite.topics, parent);
        if !removed.is_empty() {
            out.removed_queues
                .extend(removed.into_values().map(|topic| topic.queue.number));
            self.offsets.next.remove_lite_topics(parent);
            self.offsets.ordered.0.remove_lite_topics(parent);
        }
    }

    fn change_subscriptions(
        &mut self,
        change: SubscriptionChange,
        out: &mut Output,
    ) -> Result<(), Reject> {
        self.check_change(&change)?;
        let id = Arc::new(change.subscriber);
        let config = Arc::clone(self.group(&id.group).ok_or(Reject::GroupNotExist)?);
        let settings = GroupSettings(&config);
        for lite_topic in &change.remove {
            let was_subscribed = self.lite_subscriptions.remove(&id, lite_topic);
            if was_subscribed && change.is_explicit && settings.rewinds_on_unsubscribe() {
                self.seek(&id, lite_topic, 0, out);
            }
        }
        for (lite_topic, offset) in &change.add {
            let table = &mut self.lite_subscriptions;
            let is_settled = |own: &Subscriber| {
                own.topics.contains(lite_topic)
                    || !change.is_explicit && own.evicted.contains(lite_topic)
            };
            if table.get(&id).is_some_and(is_settled) {
                continue;
            }
            let others = table.to(&queue_name(&id.parent, lite_topic));
            let rivals: Vec<_> = others
                .filter(|other| other.group == id.group && settings.is_exclusive())
                .cloned()
                .collect();
            if !rivals.is_empty() && !change.is_explicit {
                table.evict(&id, lite_topic);
                continue;
            }
            for rival in &rivals {
                table.evict(rival, lite_topic);
            }
            table.add(&id, lite_topic, (&self.topics.lite, &self.offsets));
            let rewinds = !rivals.is_empty() && settings.rewinds_on_takeover();
            if let Some(offset) = offset.or(rewinds.then_some(0)) {
                self.seek(&id, lite_topic, offset, out);
            }
        }
        out.signals.push(id.signal());
        Ok(())
    }

    fn check_change(&self, change: &SubscriptionChange) -> Result<(), Reject> {
        let (id, table, added) = (
            &change.subscriber,
            &self.lite_subscriptions,
            change.add.len(),
        );
        self.topic(&id.parent).ok_or(Reject::TopicNotExist)?;
        let is_wildcard = id.client_id.is_empty();
        let mut names = change
            .add
            .iter()
            .map(|(name, _)| name)
            .chain(&change.remove);
        let are_legal = names.all(|name| {
            if is_wildcard {
                name == WILDCARD
            } else {
                is_legal(name)
            }
        });
        if !are_legal || id.client_id.len() > CLIENT_ID_BYTES_MAX {
            return Err(Reject::InvalidCommand);
        }
        let wildcards = table.to(&queue_name(&id.parent, WILDCARD));
        if table.count() + added > LITE_SUBSCRIPTIONS_MAX
            || self.offsets.len() + added > CONSUMER_OFFSETS_MAX
            || is_wildcard && wildcards.count() + added > WILDCARD_GROUPS_MAX
        {
            return Err(Reject::LimitReached);
        }
        Ok(())
    }

    /// Moves a group within a lite topic, at most to its end. The receipts that it holds there become invalid.
    fn seek(&mut self, id: &SubscriberId, lite_topic: &str, offset: u64, out: &mut Output) {
        let name = queue_name(&id.parent, lite_topic);
        let offset = offset.min(self.topics.end_of(&name, 0));
        // A group without an offset begins at 0.
        if offset > 0 || self.offsets.get(&id.group, &name, 0).is_some() {
            self.offsets.pass((&id.group, &name, 0), offset);
            self.refresh(&name, Some(&id.group), out);
        }
    }

    fn refresh(&mut self, name: &str, group: Option<&str>, out: &mut Output) {
        let progress = (&self.topics.lite, &self.offsets);
        self.lite_subscriptions
            .refresh(name, group, progress, &mut out.signals);
    }
}

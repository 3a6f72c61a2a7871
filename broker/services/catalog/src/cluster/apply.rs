//! Makes this broker name's topics, consumer groups and users match its copy of the shared catalog.
//!
//! Clients are served from the broker name's own tables, not from the catalog. The leader compares each changed record
//! with those tables, and proposes the commands that remove the difference. This is idempotent, so progress is kept in
//! memory only, and a new leader checks all records again. A record that exceeds a limit of this broker name is retried
//! in later rounds, and does not block the other records.
//!
//! Deletions cannot work by comparison. A broker name that missed both the deletion and the re-creation of a topic
//! would see no difference and keep the old messages, and a broker name restored from a backup would delete the data
//! that was just restored. So a deletion is an explicit `DeletionOrder`, addressed to one log of one broker name. The
//! state machine records the id of the order, so that the order is carried out or declined only once.
//!
//! An order may arrive late, when clients have already used the topic or consumer group again. Deleting then would
//! destroy new data, so the order is declined in these cases:
//!
//! - A topic is kept if its newest message was stored more than 2 s (`LATE_MS`) after the order was issued.
//! - A consumer group is kept if the catalog has created it again under this broker name, and the order is more than
//!   2 s old. Offsets have no timestamps, so any of them may be new.
//!
//! The clocks of broker names may differ, so the age of an order is measured by the clock of the broker name that
//! issued it. If that broker name does not answer, or its clock was set back, then a consumer group or a topic with
//! messages that the catalog has created again is kept. For other topics the local clock is used.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use raftmq_groups::modes::mode_key;
use raftmq_node::{
    error::{Cause, Error},
    names::registry::exchange::Exchange,
};
use raftmq_remoting::message::body_crc;
use raftmq_state::{
    Command, State,
    catalog::{Deletion, Kind},
};

use super::{
    CatalogService,
    change::OBJECTS_MAX,
    groups::{self, GroupRecord},
    records::{self, DeletionOrder},
    topics::{self, TopicRecord},
    users,
};

/// A topic is not deleted if it has a message that was stored more than this long after the deletion order. Unit: ms.
const LATE_MS: u64 = 2_000;
/// How often records are applied again because a topic or user has changed meanwhile.
const ATTEMPTS: usize = 4;

type Key = (Kind, String);

/// How far the tables follow the catalog. A new leader checks all records again.
#[derive(Debug, Default)]
pub(super) struct Applied {
    /// The term, and whether this name had joined.
    basis: Option<(u64, bool)>,
    sequence: u64,
    /// The records that this name could not follow.
    failed: BTreeMap<Key, Error>,
    /// Deleted topics that the name servers may still have.
    deleted: BTreeSet<String>,
}

/// Records that are applied together have the same key.
fn key_of(kind: Kind, name: &str) -> Key {
    let (kind, name) = match kind {
        Kind::Layout => (Kind::Topic, name),
        Kind::Revocation => (Kind::User, users::user_of(name)),
        other => (other, name),
    };
    (kind, name.to_owned())
}

impl CatalogService {
    /// Applies what has changed since the last call.
    pub(super) async fn apply(&self) -> Result<(), Error> {
        let mut applied = self.applied.lock().await;
        loop {
            let (keys, sequence) = {
                let state = self.node.machine.state();
                let has_ever_joined = records::has_ever_joined(&state, &self.name);
                let basis = self.node.serving_term().map(|term| (term, has_ever_joined));
                if std::mem::replace(&mut applied.basis, basis) != basis {
                    applied.sequence = 0;
                }
                let (mut keys, mut last) = (BTreeSet::new(), None);
                for (sequence, record) in state.catalog.since(applied.sequence).take(OBJECTS_MAX) {
                    keys.insert(key_of(record.kind, &record.name));
                    last = Some(sequence);
                }
                let Some(last) = last else { return Ok(()) };
                (keys, last)
            };
            self.apply_keys(&mut applied, keys).await?;
            applied.sequence = sequence;
        }
    }

    /// Applies all changes, and fails if this name could not follow one of these records.
    pub(super) async fn apply_here(&self, keys: &[Key]) -> Result<(), Error> {
        self.apply().await?;
        let mut applied = self.applied.lock().await;
        for (kind, name) in keys {
            // The tool that has asked for it tells the name servers.
            if *kind == Kind::Topic {
                applied.deleted.remove(name);
            }
            if let Some(error) = applied.failed.get(&key_of(*kind, name)) {
                return Err(error.clone());
            }
        }
        Ok(())
    }

    /// Waits for the name servers, if these records concern them.
    pub(super) async fn announce(&self, keys: &[Key]) {
        if keys
            .iter()
            .any(|(kind, _)| matches!(kind, Kind::Topic | Kind::Layout))
        {
            self.registry.await_routes().await;
        }
    }

    /// Applies pushed records, and waits until the name servers have the resulting routes.
    pub(super) async fn apply_for(&self, keys: &[Key]) -> Result<(), Error> {
        self.apply_here(keys).await?;
        self.announce(keys).await;
        Ok(())
    }

    /// Retries the records that could not be applied, and has the name servers forget deleted topics. Fails while a
    /// record still cannot be applied.
    pub(super) async fn apply_rest(&self) -> Result<(), Error> {
        let (deleted, failure) = {
            let mut applied = self.applied.lock().await;
            let keys = applied.failed.keys().take(OBJECTS_MAX).cloned().collect();
            self.apply_keys(&mut applied, keys).await?;
            let failure = applied.failed.first_key_value().map(|((_, name), error)| {
                Error::new(error.cause, format!("{name} cannot be stored: {error}"))
            });
            (std::mem::take(&mut applied.deleted), failure)
        };
        for topic in deleted {
            if self.node.machine.state().topic(&topic).is_none() {
                self.registry.forget_route(&topic).await;
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn apply_keys(&self, applied: &mut Applied, keys: BTreeSet<Key>) -> Result<(), Error> {
        let mut result = Ok(());
        for _ in 0..ATTEMPTS {
            result = self.try_keys(applied, &keys).await;
            if !matches!(&result, Err(error) if error.cause == Cause::Conflict) {
                break;
            }
        }
        result
    }

    async fn try_keys(&self, applied: &mut Applied, keys: &BTreeSet<Key>) -> Result<(), Error> {
        let own_topics = self.tables.own_topics();
        let keys = keys.iter();
        let keys = Vec::from_iter(
            keys.filter(|(kind, name)| *kind != Kind::Topic || !own_topics.contains(name)),
        );
        for key in &keys {
            applied.failed.remove(key);
            if key.0 == Kind::Topic {
                self.note_creation_elsewhere(&key.1);
            }
            let order = self.order_for(&self.node.machine.state(), key);
            if let Some(order) = order {
                if self.delete_unless_reused(key, order).await? {
                    applied
                        .deleted
                        .extend((key.0 == Kind::Topic).then(|| key.1.clone()));
                } else {
                    let text = format!(
                        "{} keeps {}, which may have been used there since it was deleted",
                        self.name, key.1
                    );
                    tracing::warn!("{text}");
                    applied
                        .failed
                        .insert((*key).clone(), Error::new(Cause::TooLate, text));
                }
            }
        }
        let commands = {
            let state = self.node.machine.state();
            let of_key = |key: &&'_ Key| self.commands_for(&state, key);
            Vec::from_iter(keys.iter().map(of_key))
        };
        let proposals = keys.iter().zip(commands).flat_map(|(key, commands)| {
            commands
                .into_iter()
                .map(move |command| async move { (*key, self.node.propose(command).await) })
        });
        let proposals = Vec::from_iter(proposals);
        for (key, result) in join_all(proposals).await {
            match result {
                Err(error) if error.cause == Cause::LimitReached => {
                    applied.failed.insert(key.clone(), error);
                }
                result => drop(result?),
            }
        }
        Ok(())
    }

    fn order_for(&self, state: &State, (kind, name): &Key) -> Option<DeletionOrder> {
        let orders = match kind {
            Kind::Topic => records::read::<TopicRecord>(state, *kind, name)?.deletions,
            Kind::Group => records::read::<GroupRecord>(state, *kind, name)?.deletions,
            _ => return None,
        };
        records::due(state, &self.name, (*kind, name), &orders)
    }

    fn commands_for(&self, state: &State, key @ (kind, name): &Key) -> Vec<Command> {
        match kind {
            // An order has arrived just now. What follows it is applied with it.
            _ if self.order_for(state, key).is_some() => Vec::new(),
            Kind::User => Vec::from_iter(users::command(state, name)),
            Kind::Group => Vec::from_iter(groups::command(state, &self.name, name)),
            Kind::Mode => Vec::from_iter(groups::mode_command(state, name)),
            Kind::Topic if records::has_ever_joined(state, &self.name) => {
                let prefix = mode_key(name, "");
                let modes = state.catalog.with_prefix(Kind::Mode, &prefix);
                let modes = modes.filter_map(|mode| groups::mode_command(state, &mode.name));
                topics::command(state, &self.name, name)
                    .into_iter()
                    .chain(modes)
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// Deletes a topic or consumer group. Keeps it and returns false if clients may have used it since the order was
    /// issued, which can happen while this broker name is cut off from the others.
    async fn delete_unless_reused(
        &self,
        (kind, name): &Key,
        order: DeletionOrder,
    ) -> Result<bool, Error> {
        let mut deletion = Deletion::new(*kind, name, order.id);
        deletion.clean_offset = order.clean_offset;
        let (messages, is_recreated) = {
            let state = self.node.machine.state();
            let topic = records::read::<TopicRecord>(&state, Kind::Topic, name);
            let is_recreated = match kind {
                Kind::Topic => topic.is_some_and(|record| record.place(&self.name).is_some()),
                _ => records::read::<GroupRecord>(&state, *kind, name)
                    .is_some_and(|record| record.is_at(&self.name)),
            };
            (state.messages_of(name), is_recreated)
        };
        if *kind == Kind::Topic && messages == 0 {
            deletion.messages = Some(0);
        } else if *kind == Kind::Topic {
            // Only the issuer's clock can tell the messages of a recreated topic from older ones.
            let age_ms = match self.age_ms(order).await {
                None if !is_recreated => self.node.clock.now_ms().checked_sub(order.time_ms),
                None => Some(u64::MAX),
                known => known,
            };
            if let Some(late_ms) = age_ms.and_then(|age_ms| age_ms.checked_sub(LATE_MS)) {
                let limit_ms = self.node.clock.now_ms().saturating_sub(late_ms);
                deletion.messages = Some(messages);
                deletion.is_declined = self.newest_message_ms(name).await? > limit_ms;
            }
        } else if is_recreated {
            // Offsets have no time, so any offset may belong to the recreated consumer group.
            let age_ms = self.age_ms(order).await;
            deletion.is_declined = age_ms.is_none_or(|age_ms| age_ms > LATE_MS);
        }
        let is_deleted = !deletion.is_declined;
        self.tables.remove(deletion).await.map(|()| is_deleted)
    }

    /// Returns the age of an order by the clock of the name that has given it, unless that is silent or was set back.
    async fn age_ms(&self, order: DeletionOrder) -> Option<u64> {
        let is_issuer = |name: &String| body_crc(name.as_bytes()) == order.by;
        let now_ms = if is_issuer(&self.name) {
            self.node.clock.now_ms()
        } else {
            let members = records::members(&self.node.machine.state());
            let issuer = members.into_keys().find(is_issuer)?;
            let answer = Box::pin(self.ask(&issuer, Exchange::default())).await;
            answer.ok()?.now_ms
        };
        (order.time_ms <= now_ms + LATE_MS).then(|| now_ms.saturating_sub(order.time_ms))
    }

    async fn newest_message_ms(&self, topic: &str) -> Result<u64, Error> {
        let machine = Arc::clone(&self.node.machine);
        let queues = machine.state().topic(topic).map(|one| one.queues.clone());
        let newest = move || -> Result<u64, Error> {
            let mut newest = 0;
            for queue in queues
                .iter()
                .flatten()
                .filter(|queue| queue.next_offset > 0)
            {
                let (min, end) = machine.index().bounds(queue.number);
                if end < queue.next_offset {
                    // It is being stored.
                    return Ok(u64::MAX);
                }
                if min < end {
                    let last = machine.index().read(queue.number, end - 1, 1)?;
                    newest = newest.max(last.first().map_or(0, |unit| unit.store_timestamp_ms));
                }
            }
            Ok(newest)
        };
        self.node.cold_reads.run(newest).await?
    }
}

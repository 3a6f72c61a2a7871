//! Renews the invisible time of messages for as long as their push consumer is connected.
//!
//! A lease is asked for some time after the messages were written to the client. So a pop whose answer is lost gets
//! none, and most messages are acknowledged before they need one. Leases are copied to the key-value table, where a new
//! leader finds them. A missing lease costs a second delivery, never a message.
//!
//! A renewal keeps the pop time, and with it the receipt that the consumer has.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::pop::ReceiptHandle;
use raftmq_replica::machine::check_lock_order;
use raftmq_state::{Command, Pop, PopChange, State, limits::KEY_VALUES_MAX, lite};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Notify,
    task::yield_now,
    time::{sleep, timeout},
};

use super::{PopService, checks::invisible_ms_of};

/// Namespace in the key-value table. A key begins with the group and a space; a value is a [`Lease`] as JSON.
const NAMESPACE: &str = "lease";
/// Most leases, and most of them in the key-value table, which has other users.
const LEASES_MAX: usize = 1 << 16;
const STORED_MAX: usize = KEY_VALUES_MAX / 4;
/// Most messages of one lease.
const MESSAGES_MAX: usize = 64;
/// Longest time from a pop to the last deadline. Source: `renewMaxTimeMillis` of RocketMQ's proxy. Unit: ms.
const HELD_MS_MAX: u64 = 3 * 3_600_000;
/// Time for the last acknowledgements of a consumer that has stopped. Unit: ms.
const RETURN_MS: u64 = 1_000;
/// Checks of each lease within one invisible time.
const CHECKS: u64 = 10;
/// Leases whose commands are proposed together, and the timeout for that.
const BATCH_MAX: usize = 32;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Has messages renewed until they are acknowledged. Those that are no longer in flight are ignored.
#[derive(Debug)]
pub struct LeaseMessages<'a> {
    pub client_id: &'a str,
    pub group: &'a str,
    /// The topic that was popped.
    pub topic: &'a str,
    pub handles: &'a [String],
}

impl Operation for LeaseMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        Permission::to_consume(
            self.group,
            lite::split(self.topic).map_or(self.topic, |(parent, _)| parent),
        )
    }
}

/// Gives the leased messages of a consumer back to its group.
#[derive(Debug)]
pub struct ReturnMessages<'a> {
    pub client_id: &'a str,
    pub group: &'a str,
}

impl Operation for ReturnMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Subscribe, self.group)]
    }
}

/// Queue id, queue offset and pop time.
type Held = (u32, u64, u64);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Lease {
    client: String,
    group: String,
    /// The topic that stores the messages.
    topic: String,
    /// The invisible time of the pop, which each renewal adds again. Unit: ms.
    period_ms: u64,
    messages: Vec<Held>,
}

impl Lease {
    /// Returns the deadline of a message, unless the consumer has finished with it. An orderly message keeps its
    /// receipt when the consumer sets a deadline, but that is not a whole number of periods.
    fn due_ms(&self, state: &State, (queue_id, offset, popped_ms): Held) -> Option<u64> {
        let due_ms = state.pop_due_ms((&self.group, &self.topic, queue_id), offset, popped_ms)?;
        let given_ms = due_ms.checked_sub(popped_ms)?;
        (given_ms > 0 && given_ms.is_multiple_of(self.period_ms)).then_some(due_ms)
    }

    /// Returns the messages that the consumer still has, with their deadlines.
    fn open(&self, state: &State) -> Vec<(Held, u64)> {
        self.messages
            .iter()
            .filter_map(|held| Some((*held, self.due_ms(state, *held)?)))
            .collect()
    }

    fn change(&self, (queue_id, queue_offset, popped_ms): Held, due_ms: u64) -> Command {
        Command::Pop(Pop::Change(PopChange {
            group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id,
            queue_offset,
            popped_ms,
            popped_again_ms: popped_ms,
            invisible_ms: u32::try_from(due_ms.saturating_sub(popped_ms)).unwrap_or(u32::MAX),
            keeps_count: false,
        }))
    }
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    table: Mutex<Table>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// The term in which this node has loaded them. Empty unless it serves.
    term: Option<u64>,
    leases: BTreeMap<Arc<str>, Lease>,
    /// The key of each lease with its client, and with each pop time of its messages.
    by_client: BTreeSet<(String, Arc<str>)>,
    by_pop_time: BTreeSet<(u64, Arc<str>)>,
}

impl Table {
    fn insert(&mut self, key: Arc<str>, lease: Lease) {
        self.remove(&key);
        self.by_client
            .insert((lease.client.clone(), Arc::clone(&key)));
        for (_, _, popped_ms) in &lease.messages {
            self.by_pop_time.insert((*popped_ms, Arc::clone(&key)));
        }
        self.leases.insert(key, lease);
    }

    fn remove(&mut self, key: &str) -> Option<Lease> {
        let (key, lease) = self.leases.remove_entry(key)?;
        for (_, _, popped_ms) in &lease.messages {
            self.by_pop_time.remove(&(*popped_ms, Arc::clone(&key)));
        }
        self.by_client.remove(&(lease.client.clone(), key));
        Some(lease)
    }

    /// Changes those of these leases that belong to the group.
    fn change(&mut self, group: &str, keys: Vec<Arc<str>>, mut change: impl FnMut(&mut Lease)) {
        for key in keys {
            if self
                .leases
                .get(&key)
                .is_some_and(|lease| lease.group == group)
                && let Some(mut lease) = self.remove(&key)
            {
                change(&mut lease);
                self.insert(key, lease);
            }
        }
    }
}

/// Returns the keys that an index of the [`Table`] has for a value.
fn keys_of<T: Ord + Clone>(index: &BTreeSet<(T, Arc<str>)>, value: &T) -> Vec<Arc<str>> {
    let from = index.range((value.clone(), Arc::default())..);
    let found = from.take_while(|(other, _)| other == value);
    found.map(|(_, key)| Arc::clone(key)).collect()
}

impl PopService {
    pub async fn lease(&self, request: Authorized<'_, LeaseMessages<'_>>) -> Result<(), Error> {
        let (node, mut commands) = (&self.parts.node, Vec::new());
        let leases = self.leases_of(&request);
        if leases.is_empty() {
            return Ok(());
        }
        let stored = node.machine.state().key_values.count(NAMESPACE);
        for (key, lease) in leases {
            let mut table = self.table();
            if table.term.is_none() {
                return Err(Error::new(Cause::NotLeader, "this broker no longer leads"));
            }
            if table.leases.len() >= LEASES_MAX {
                node.metrics.limit_reached("metadata");
                break;
            }
            if stored + commands.len() < STORED_MAX
                && let Ok(value) = serde_json::to_string(&lease)
            {
                commands.push(Command::PutKv {
                    namespace: NAMESPACE.to_owned(),
                    key: key.clone(),
                    value,
                });
            }
            table.insert(key.into(), lease);
        }
        self.leases.added.notify_one();
        node.propose_all(commands).await
    }

    /// Returns leases with their keys, which are the same if the request is repeated.
    fn leases_of(&self, request: &LeaseMessages<'_>) -> Vec<(String, Lease)> {
        let mut sources = BTreeMap::<_, Vec<Held>>::new();
        for handle in request
            .handles
            .iter()
            .filter_map(|text| ReceiptHandle::parse(text))
        {
            sources
                .entry((handle.source, handle.invisible_time_ms.unsigned_abs()))
                .or_default()
                .push((
                    handle.queue_id.unsigned_abs(),
                    handle.queue_offset.unsigned_abs(),
                    handle.pop_time_ms.unsigned_abs(),
                ));
        }
        let mut leases = Vec::new();
        for ((source, period_ms), mut messages) in sources {
            let empty = Lease {
                client: request.client_id.to_owned(),
                group: request.group.to_owned(),
                topic: source.topic(request.topic, request.group),
                period_ms,
                messages: Vec::new(),
            };
            messages.retain(|held| {
                empty
                    .due_ms(&self.parts.node.machine.state(), *held)
                    .is_some()
            });
            for chunk in messages.chunks(MESSAGES_MAX) {
                let (queue_id, offset, popped_ms) = chunk[0];
                let key = format!(
                    "{} {} {queue_id} {offset} {popped_ms}",
                    empty.group, empty.topic
                );
                leases.push((
                    key,
                    Lease {
                        messages: chunk.to_vec(),
                        ..empty.clone()
                    },
                ));
            }
        }
        leases
    }

    pub async fn return_messages(&self, request: Authorized<'_, ReturnMessages<'_>>) {
        let (node, mut commands) = (&self.parts.node, Vec::new());
        let due_ms = node.clock.now_ms() + RETURN_MS;
        {
            let mut table = self.table();
            let keys = keys_of(&table.by_client, &request.client_id.to_owned());
            table.change(request.group, keys, |lease| {
                let open = lease.open(&node.machine.state());
                commands.extend(open.into_iter().map(|(held, _)| lease.change(held, due_ms)));
                lease.messages.clear();
            });
        }
        self.try_propose(commands).await;
    }

    /// Stops renewing a message, before its consumer sets a deadline that a renewal must not replace.
    pub(super) fn end_lease(&self, group: &str, topic: &str, held: Held) {
        let mut table = self.table();
        let keys = keys_of(&table.by_pop_time, &held.2);
        table.change(group, keys, |lease| {
            if lease.topic == topic {
                lease.messages.retain(|other| *other != held);
            }
        });
    }

    /// Renews for as long as the process runs. Idle while there are no leases.
    pub(super) async fn keep_leases(&self) {
        let node = &self.parts.node;
        let mut role = node.consensus.role();
        loop {
            let keys = Vec::from_iter(self.table().leases.keys().cloned());
            if keys.is_empty() {
                tokio::select! {
                    biased;
                    changed = role.changed() => if changed.is_err() { return },
                    () = self.leases.added.notified() => {}
                }
                continue;
            }
            for batch in keys.chunks(BATCH_MAX) {
                let commands = batch.iter().flat_map(|key| self.review(key)).collect();
                self.try_propose(commands).await;
                yield_now().await;
            }
            let pause = Duration::from_millis(node.config().grpc_invisible_ms / CHECKS);
            sleep(pause).await;
        }
    }

    /// Returns the commands that renew the messages of a lease, or that delete it.
    fn review(&self, key: &str) -> Vec<Command> {
        let (node, mut table) = (&self.parts.node, self.table());
        let Some(lease) = table.leases.get(key) else {
            return Vec::new();
        };
        let mut open = lease.open(&node.machine.state());
        let (now_ms, held_ms_max) = (
            node.clock.now_ms(),
            u64::from(invisible_ms_of(node, HELD_MS_MAX)),
        );
        // An orderly message stays in flight after its deadline, until the next pop.
        open.retain(|(_, due_ms)| due_ms + lease.period_ms > now_ms);
        if open.is_empty() {
            if node
                .machine
                .state()
                .key_values
                .get(NAMESPACE, key)
                .is_some()
            {
                return vec![Command::DeleteKv {
                    namespace: NAMESPACE.to_owned(),
                    key: key.to_owned(),
                }];
            }
            table.remove(key);
            return Vec::new();
        }
        // A hung canary must not keep its messages from the base.
        let is_rolled_back = {
            let state = node.machine.state();
            state.lanes.is_closed(&lease.group) && state.is_paused(&lease.group)
        };
        if is_rolled_back || !self.parts.clients.has_consumer(&lease.group, &lease.client) {
            return Vec::new();
        }
        open.retain(|((_, _, popped_ms), due_ms)| {
            *due_ms < now_ms + lease.period_ms * 2 / 3
                && due_ms + lease.period_ms <= popped_ms + held_ms_max
        });
        node.metrics.grpc.renewals_total.inc_by(open.len() as u64);
        open.into_iter()
            .map(|(held, due_ms)| lease.change(held, due_ms + lease.period_ms))
            .collect()
    }

    /// A command fails if its message was just acknowledged. After any other failure the old deadline still holds.
    async fn try_propose(&self, commands: Vec<Command>) {
        let proposed = join_all(
            commands
                .into_iter()
                .map(|command| self.parts.node.propose(command)),
        );
        drop(timeout(PROPOSE_TIMEOUT, proposed).await);
    }

    /// Returns the leases of the present term.
    fn table(&self) -> MutexGuard<'_, Table> {
        check_lock_order();
        let mut table = self.leases.table.lock();
        let term = self.parts.node.serving_term();
        if table.term != term {
            let stored: Vec<(String, String)> = {
                let state = self.parts.node.machine.state();
                let all = state.key_values.iter(NAMESPACE).filter(|_| term.is_some());
                all.map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect()
            };
            *table = Table {
                term,
                ..Table::default()
            };
            for (key, value) in stored {
                if let Ok(lease) = serde_json::from_str(&value) {
                    table.insert(key.into(), lease);
                }
            }
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leases_of_a_client_or_a_pop_are_found_without_the_others() {
        let mut table = Table::default();
        for number in 0..100 {
            let lease = Lease {
                client: format!("c{number}"),
                group: "g".to_owned(),
                topic: "T".to_owned(),
                period_ms: 1,
                messages: vec![(0, number, number), (1, number, 500)],
            };
            table.insert(format!("g {number}").into(), lease);
        }
        let own = keys_of(&table.by_client, &"c7".to_owned());
        assert_eq!(own, [Arc::from("g 7")]);
        assert_eq!(keys_of(&table.by_pop_time, &7), own);
        table.change("other", own.clone(), |lease| lease.messages.clear());
        table.change("g", own, |lease| lease.messages.truncate(1));
        assert_eq!(keys_of(&table.by_pop_time, &7).len(), 1);
        assert_eq!(keys_of(&table.by_pop_time, &500).len(), 99);
        for number in 0..100 {
            table.remove(&format!("g {number}"));
        }
        assert!(table.by_client.is_empty() && table.by_pop_time.is_empty());
    }
}

//! The last entries of an import, when RocketMQ has stopped: settings, consumer offsets, and what is still to be
//! delivered. Writing them again after an interruption adds only what is missing.

use std::{collections::BTreeMap, net::SocketAddr};

use raftmq_remoting::{
    body::{self, PERM_READ, PERM_WRITE, TopicConfig},
    message::{MessageError, MessageRecord, MessageView},
    name::{self, SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::{
        PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS, PROPERTY_REAL_TOPIC, PROPERTY_TAGS,
        PROPERTY_TRANSACTION_CHECK_TIMES, PROPERTY_TRANSACTION_ID,
        PROPERTY_TRANSACTION_PREPARED_QUEUE_OFFSET, PROPERTY_UNIQ_KEY,
    },
    tags::tags_code,
};
use raftmq_state::{
    Command, CommitMode, EncodedCommand, OffsetCommit, Places, Pop, PopPart, PopTake, SetUser,
    UserRecord, limits::CLIENT_ID_BYTES_MAX,
};
use serde::{Deserialize, Serialize};

use crate::{
    catalog::{Catalog, Report},
    draft::Draft,
    error::ImportError,
    inventory::Inventory,
    java::tables::Tables,
    origin::Snapshot,
    pending::{Flight, PROPERTY_TIMER_ROLL_LABEL, Pending, Place, Work, due_ms, is_bookkeeping},
    records::Records,
    survey::Run,
    writer::put_topic,
};

/// Namespace of the request modes in the key-value table, as in `service/src/pop/modes.rs`.
const MODES: &str = "messageRequestMode";

/// The queues that one orderly consumer has locked.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeldLocks {
    pub group: String,
    pub client_id: String,
    /// Topics and queue ids.
    pub queues: Vec<(String, u32)>,
}

/// Everything but the messages.
#[derive(Debug)]
pub(crate) struct Finale<'a> {
    catalog: &'a Catalog,
    snapshot: &'a Snapshot,
    tables: &'a Tables,
    log: &'a dyn Records,
    /// By name, as the log stores them; `None` if they are unknown.
    pub(crate) users: Option<&'a BTreeMap<String, String>>,
    pub(crate) locks: &'a [HeldLocks],
    work: Work,
    /// By group, topic and queue id.
    offsets: BTreeMap<(&'a str, &'a str, u32), u64>,
    /// Waiting messages whose topic is not imported.
    homeless: usize,
    /// Those whose files RocketMQ has deleted.
    expired: usize,
    /// Pops in order that hold their queues.
    ordered: Vec<PopTake>,
}

impl<'a> Finale<'a> {
    pub(crate) fn of(
        catalog: &'a Catalog,
        snapshot: &'a Snapshot,
        pending: &Pending,
    ) -> Result<Self, ImportError> {
        let (tables, log) = (&snapshot.tables, &*snapshot.log);
        let (mut work, mut homeless, mut expired) = (pending.work(tables), 0, 0);
        for places in [&mut work.delayed, &mut work.timers, &mut work.halves] {
            let mut kept = Vec::new();
            for place in &*places {
                if place.address < log.start().address {
                    expired += 1;
                    continue;
                }
                let record = log.record(place.address, place.size)?;
                let view = MessageView::new(&record)
                    .map_err(|error| log.damaged(place.address, &error.to_string()))?;
                if !view
                    .property(PROPERTY_REAL_TOPIC)
                    .is_some_and(|topic| catalog.topics.contains_key(topic))
                {
                    homeless += 1;
                } else if view.topic() != TIMER_TOPIC || !pending.is_cancelled(&view) {
                    kept.push(*place);
                }
            }
            *places = kept;
        }
        let offsets = offsets(catalog, tables);
        // What is not before the saved offset will be popped again anyway.
        work.flights.retain_mut(|flight| {
            let passed = offsets.get(&(&*flight.group, &*flight.topic, flight.queue_id));
            let run = catalog.run(&flight.topic, flight.queue_id);
            let range = run
                .zip(passed)
                .map_or(0..0, |(run, passed)| run.first..*passed);
            flight.offsets.retain(|offset| range.contains(offset));
            !flight.offsets.is_empty()
        });
        Ok(Self {
            ordered: ordered_pops(catalog, tables, &offsets),
            catalog,
            snapshot,
            tables,
            log,
            expired,
            users: None,
            locks: &[],
            work,
            offsets,
            homeless,
        })
    }

    pub(crate) fn inventory(&self) -> Inventory {
        let (work, groups) = (&self.work, &self.tables.settings.groups);
        let [log_folder, tables_folder] = self.snapshot.names.clone();
        let held = self.ordered.iter().flat_map(|take| &take.parts);
        let held = held
            .flat_map(|part| &part.places)
            .flat_map(|places| places.offsets());
        let flying = work.flights.iter().map(|flight| flight.offsets.len());
        let mut report = Report {
            log_folder,
            tables_folder,
            groups: groups
                .subscription_group_table
                .keys()
                .filter(|group| !name::is_system_group(group))
                .count(),
            users: self.users.map_or(0, BTreeMap::len),
            consumer_offsets: self.offsets.len(),
            delayed_messages: work.delayed.len(),
            timer_messages: work.timers.len(),
            open_transactions: work.halves.len(),
            popped_messages: flying.sum::<usize>() + held.count(),
            ..self.catalog.report()
        };
        let waiting = [&work.delayed, &work.timers, &work.halves]
            .into_iter()
            .flatten();
        report.bytes += waiting.map(|place| u64::from(place.size)).sum::<u64>();
        let homeless = format!(
            "{} waiting messages are left out, because their topics are",
            self.homeless
        );
        let expired = format!(
            "{} waiting messages are left out, because RocketMQ has deleted their files",
            self.expired
        );
        let warnings = [
            (self.homeless > 0, homeless.as_str()),
            (self.expired > 0, expired.as_str()),
            (
                self.tables.has_users && self.users.is_none(),
                "users and permissions of ACL 2.0 are in RocksDB: only --cut-over takes them, from the running leader",
            ),
        ];
        report
            .warnings
            .extend(self.snapshot.warnings.iter().cloned());
        report.warnings.extend(applying(&warnings));
        let mut losses = self.losses();
        // A cut-over from folders only warns of these: there, the consent to a loss would also accept a damaged log.
        match self.snapshot.is_remote {
            true => losses.extend(self.lost_settings()),
            false => report.warnings.extend(self.lost_settings()),
        }
        Inventory::of(report, (self.catalog, &self.offsets), losses)
    }

    /// Returns what RocketMQ's switches keep where it cannot be read.
    fn losses(&self) -> Vec<String> {
        let losses = [
            (
                self.tables.has_lmq_offsets,
                "groups whose names begin with %LMQ% lose their offsets (enableLmq)",
            ),
            (
                self.tables.is_tiered,
                "messages that only the store of messageStorePlugIn has are left out",
            ),
        ];
        [self.snapshot.losses.clone(), applying(&losses)].concat()
    }

    /// Returns what the tables have, and the new group has no place for.
    fn lost_settings(&self) -> Vec<String> {
        let forbidden = &self.tables.settings.groups.forbidden_table;
        applying(&[
            (
                forbidden.values().any(|topics| !topics.is_empty()),
                "groups that were forbidden to read a topic may read it again",
            ),
            (
                self.tables
                    .offsets
                    .keys()
                    .any(|key| key.ends_with("@broadcast")),
                "broadcast consumers behind a proxy lose their offsets, which the broker keeps; the others keep their own",
            ),
        ])
    }

    /// `delays_ms` is `messageDelayLevel`, and `store_host` the address in the ids of messages.
    pub(crate) fn write(
        &self,
        mut draft: Draft<'_>,
        delays_ms: &[u64],
        store_host: Option<SocketAddr>,
    ) -> Result<(), ImportError> {
        let names = draft.state.topics.iter();
        let names = names.map(|topic| &topic.config.topic_name);
        let gone =
            names.filter(|name| !self.catalog.topics.contains_key(*name) && !is_bookkeeping(name));
        let gone = Vec::from_iter(gone.cloned());
        let deletions = gone.into_iter().map(|topic| Command::DeleteTopic { topic });
        let stored = draft.state.users.clone();
        let users = self
            .users
            .into_iter()
            .flatten()
            .filter(|(name, _)| stored.get(name.as_str()).is_none());
        let users = users.map(|(name, record)| {
            Command::SetUser(SetUser {
                name: name.clone(),
                expected: 0,
                record: Some(UserRecord(record.clone().into_bytes().into())),
            })
        });
        for command in deletions.chain(self.settings(delays_ms.len())).chain(users) {
            draft.push(&command.encode())?;
        }
        draft.submit()?;
        self.write_waiting(&mut draft, delays_ms, store_host)?;
        let offsets = self
            .offsets
            .iter()
            .map(|((group, topic, queue_id), offset)| commit((group, topic, *queue_id), *offset));
        let pops = self.work.flights.iter().flat_map(pop);
        let ordered = self
            .ordered
            .iter()
            .cloned()
            .map(Pop::Take)
            .map(Command::Pop);
        let time_ms = draft.time_ms;
        let locks = self.locks.iter().filter_map(|held| lock(held, time_ms));
        for command in pops.chain(offsets).chain(ordered).chain(locks) {
            draft.push(&command.encode())?;
        }
        draft.submit()
    }

    fn settings(&self, levels: usize) -> impl Iterator<Item = Command> {
        let used = self.work.delayed.iter().map(|place| place.queue_id + 1);
        let levels = used.fold(u32::try_from(levels).unwrap_or(0), u32::max);
        let own = [
            (SCHEDULE_TOPIC, levels),
            (TIMER_TOPIC, 1),
            (TRANSACTION_HALF_TOPIC, 1),
        ];
        let own =
            own.map(|(topic, queues)| TopicConfig::new(topic, queues, PERM_READ | PERM_WRITE));
        let topics = self
            .catalog
            .topics
            .values()
            .flat_map(|topic| [topic.widened(), topic.config.clone()]);
        let groups = self
            .tables
            .settings
            .groups
            .subscription_group_table
            .values();
        let groups = groups.map(|config| Command::PutGroup {
            config: config.clone(),
            only_if_absent: false,
        });
        let modes = self
            .tables
            .settings
            .modes
            .iter()
            .filter(|mode| self.catalog.topics.contains_key(&mode.topic));
        let modes = modes.map(|mode| Command::PutKv {
            namespace: MODES.to_owned(),
            key: format!("{}@{}", mode.topic, mode.consumer_group),
            value: String::from_utf8_lossy(&body::encode(mode)).into_owned(),
        });
        topics.chain(own).map(put_topic).chain(groups).chain(modes)
    }

    fn write_waiting(
        &self,
        draft: &mut Draft<'_>,
        delays_ms: &[u64],
        store_host: Option<SocketAddr>,
    ) -> Result<(), ImportError> {
        let Work {
            delayed,
            timers,
            halves,
            ..
        } = &self.work;
        for (topic, places) in [
            (SCHEDULE_TOPIC, delayed),
            (TIMER_TOPIC, timers),
            (TRANSACTION_HALF_TOPIC, halves),
        ] {
            // The topic has only what an interrupted attempt has written, in the same order.
            let written = draft.state.messages_of(topic);
            for place in places.iter().skip(written as usize) {
                draft.push(&self.waiting(*place, store_host, delays_ms)?)?;
            }
        }
        Ok(())
    }

    /// Returns the command that makes a record wait here.
    fn waiting(
        &self,
        place: Place,
        store_host: Option<SocketAddr>,
        delays_ms: &[u64],
    ) -> Result<EncodedCommand, ImportError> {
        let bytes = self.log.record(place.address, place.size)?.into();
        let damaged = |error: MessageError| self.log.damaged(place.address, &error.to_string());
        let old = MessageRecord::decode(&bytes).map_err(damaged)?;
        let mut record = MessageRecord {
            queue_offset: 0,
            physical_offset: 0,
            prepared_transaction_offset: 0,
            store_host: store_host.unwrap_or(old.store_host),
            ..old
        };
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let command = match record.topic.as_str() {
            SCHEDULE_TOPIC => {
                let delay_ms = delays_ms.get(record.queue_id as usize).or(delays_ms.last());
                let due_ms = record
                    .store_timestamp_ms
                    .saturating_add(delay_ms.copied().unwrap_or(0));
                EncodedCommand::append_record(signed(due_ms), &record)
            }
            TIMER_TOPIC => {
                record.properties.remove(PROPERTY_TIMER_ROLL_LABEL);
                let due_ms = due_ms(&MessageView::new(&bytes).map_err(damaged)?);
                EncodedCommand::start_timer(signed(due_ms.unwrap_or(0)), &record)
            }
            _ => {
                TRANSACTION_HALF_TOPIC.clone_into(&mut record.topic);
                let properties = &mut record.properties;
                properties.remove(PROPERTY_TRANSACTION_CHECK_TIMES);
                properties.remove(PROPERTY_TRANSACTION_PREPARED_QUEUE_OFFSET);
                if let Some(key) = properties.get(PROPERTY_UNIQ_KEY).map(str::to_owned) {
                    properties.set(PROPERTY_TRANSACTION_ID, &key);
                }
                let seconds = properties
                    .get(PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS)
                    .and_then(|text| text.parse().ok());
                let immunity_ms =
                    seconds.map_or(0, |seconds: u64| seconds.saturating_mul(1_000).max(1));
                EncodedCommand::prepare(
                    tags_code(properties.get(PROPERTY_TAGS)),
                    immunity_ms,
                    &record,
                )
            }
        };
        command.map_err(damaged)
    }
}

/// Returns the texts whose conditions hold.
fn applying(all: &[(bool, &str)]) -> Vec<String> {
    let all = all.iter().filter(|(applies, _)| *applies);
    Vec::from_iter(all.map(|(_, text)| (*text).to_owned()))
}

/// Returns the consumer offsets in the queues that are imported.
fn offsets<'a>(catalog: &Catalog, tables: &'a Tables) -> BTreeMap<(&'a str, &'a str, u32), u64> {
    let mut offsets = BTreeMap::new();
    for (key, queues) in &tables.offsets {
        let Some((name, group)) = key
            .split_once('@')
            .filter(|(_, group)| !group.is_empty() && !group.contains('@'))
        else {
            continue;
        };
        let Some(topic) = catalog.topics.get(name) else {
            continue;
        };
        let count = topic
            .widened()
            .read_queue_nums
            .max(topic.config.write_queue_nums);
        for (queue_id, offset) in queues.range(..count) {
            let Ok(offset) = u64::try_from(*offset) else {
                continue;
            };
            let offset = match topic.runs.get(queue_id) {
                None => 0,
                // It is of the time before the topic was deleted and created again.
                Some(run) if offset > run.next && run.former > 0 => run.first,
                // One beyond the end would skip new messages.
                Some(run) => offset.min(run.next),
            };
            offsets.insert((group, name, *queue_id), offset);
        }
    }
    offsets
}

/// Returns the pops in order whose first open message is at their group's offset. The others were saved at another time.
fn ordered_pops(
    catalog: &Catalog,
    tables: &Tables,
    offsets: &BTreeMap<(&str, &str, u32), u64>,
) -> Vec<PopTake> {
    let mut takes = Vec::new();
    for (key, queues) in &tables.ordered_pops {
        let (topic, group) = key.split_once('@').unwrap_or_default();
        for (queue_id, pop) in queues {
            let expected = offsets.get(&(group, topic, *queue_id)).copied();
            let open = pop.messages().filter(|(_, is_acked)| !is_acked);
            let open = open
                .map(|(offset, _)| offset)
                .filter(|offset| Some(*offset) >= expected);
            let open = Vec::from_iter(open);
            let next = pop
                .messages()
                .last()
                .map_or(0, |(last, _)| last.saturating_add(1));
            let fits = |run: &Run| {
                let first = expected.unwrap_or(run.first);
                open.first() == Some(&first)
                    && first >= run.first
                    && next <= run.next
                    && run.jumps.is_empty()
            };
            if catalog.run(topic, *queue_id).is_some_and(fits) && open.is_sorted() {
                takes.push(PopTake {
                    group: group.to_owned(),
                    popped_ms: pop.popped_ms,
                    invisible_ms: u32::try_from(pop.invisible_ms.unwrap_or(0)).unwrap_or(u32::MAX),
                    order: Some(pop.attempt_id.clone().unwrap_or_default()),
                    parts: vec![PopPart {
                        topic: topic.to_owned(),
                        queue_id: *queue_id,
                        expected,
                        next,
                        places: Places::of(open),
                    }],
                });
            }
        }
    }
    takes
}

fn commit((group, topic, queue_id): (&str, &str, u32), offset: u64) -> Command {
    let (group, topic) = (group.to_owned(), topic.to_owned());
    Command::CommitOffsets {
        commits: vec![OffsetCommit {
            group,
            topic,
            queue_id,
            offset,
            mode: CommitMode::Set,
        }],
    }
}

/// The clock of locks starts with the new leader, so they last for their full time, however late that is.
fn lock(held: &HeldLocks, now_ms: u64) -> Option<Command> {
    let is_legal = (1..=CLIENT_ID_BYTES_MAX).contains(&held.client_id.len());
    is_legal.then(|| Command::LockQueues {
        group: held.group.clone(),
        client_id: held.client_id.clone(),
        queues: held.queues.clone(),
        now_ms,
    })
}

/// Pops messages again at their old time, so that the receipts of their consumers stay valid.
fn pop(flight: &Flight) -> [Command; 2] {
    let (first, last) = (flight.offsets[0], flight.offsets[flight.offsets.len() - 1]);
    let part = PopPart {
        topic: flight.topic.clone(),
        queue_id: flight.queue_id,
        expected: Some(first),
        next: last + 1,
        places: Places::of(flight.offsets.iter().copied()),
    };
    let take = PopTake {
        group: flight.group.clone(),
        popped_ms: flight.popped_ms,
        invisible_ms: u32::try_from(flight.invisible_ms).unwrap_or(u32::MAX),
        order: None,
        parts: vec![part],
    };
    [
        commit((&flight.group, &flight.topic, flight.queue_id), first),
        Command::Pop(Pop::Take(take)),
    ]
}

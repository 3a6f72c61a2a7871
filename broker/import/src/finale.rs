//! The last entries of an import, when RocketMQ has stopped: settings, consumer offsets, and what is still to be
//! delivered. Writing them again after an interruption adds only what is missing.

use std::collections::BTreeMap;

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
    error::ImportError,
    java::{log::Log, tables::Tables},
    pending::{Flight, Pending, Place, Work, due_ms, is_bookkeeping},
    writer::{Writer, put_topic},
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
    tables: &'a Tables,
    log: &'a Log,
    /// By name, as the log stores them; `None` if they are unknown.
    pub(crate) users: Option<&'a BTreeMap<String, String>>,
    pub(crate) locks: &'a [HeldLocks],
    work: Work,
    /// By group, topic and queue id.
    offsets: BTreeMap<(&'a str, &'a str, u32), u64>,
    /// Waiting messages whose topic is not imported.
    homeless: usize,
}

impl<'a> Finale<'a> {
    pub(crate) fn of(
        catalog: &'a Catalog,
        tables: &'a Tables,
        pending: &Pending,
        log: &'a Log,
    ) -> Result<Self, ImportError> {
        let (mut work, mut homeless) = (pending.work(tables), 0);
        for places in [&mut work.delayed, &mut work.timers, &mut work.halves] {
            let mut kept = Vec::new();
            for place in &*places {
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
            let run = catalog
                .topics
                .get(&flight.topic)
                .and_then(|topic| topic.runs.get(&flight.queue_id));
            let range = run
                .zip(passed)
                .map_or(0..0, |(run, passed)| run.first..*passed);
            flight.offsets.retain(|offset| range.contains(offset));
            !flight.offsets.is_empty()
        });
        Ok(Self {
            catalog,
            tables,
            log,
            users: None,
            locks: &[],
            work,
            offsets,
            homeless,
        })
    }

    pub(crate) fn report(&self) -> Report {
        let (work, groups) = (&self.work, &self.tables.groups);
        let mut report = Report {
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
            popped_messages: work.flights.iter().map(|flight| flight.offsets.len()).sum(),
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
        let warnings = [
            (self.homeless > 0, homeless.as_str()),
            (
                self.tables.has_users && self.users.is_none(),
                "users and permissions of ACL 2.0 are in RocksDB: only --cut-over takes them, from the running leader",
            ),
            (
                groups
                    .forbidden_table
                    .values()
                    .any(|topics| !topics.is_empty()),
                "groups that were forbidden to read a topic may read it again",
            ),
            (
                self.tables
                    .offsets
                    .keys()
                    .any(|key| key.ends_with("@broadcast")),
                "offsets that the broker kept for broadcast consumers are left out",
            ),
        ];
        report.warnings.extend(
            warnings
                .iter()
                .filter(|(applies, _)| *applies)
                .map(|(_, text)| (*text).to_owned()),
        );
        report
    }

    /// Writes it with this store time. `delays_ms` is `messageDelayLevel`.
    pub(crate) fn write(
        &self,
        writer: &mut Writer,
        delays_ms: &[u64],
        time_ms: u64,
    ) -> Result<(), ImportError> {
        let gone: Vec<String> = {
            let state = writer.restorer.machine().state();
            let names = state.topics.iter().map(|topic| &topic.config.topic_name);
            names
                .filter(|name| !self.catalog.topics.contains_key(*name) && !is_bookkeeping(name))
                .cloned()
                .collect()
        };
        let deletions = gone.into_iter().map(|topic| Command::DeleteTopic { topic });
        let stored = writer.restorer.machine().users().borrow().clone();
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
            writer.push(&command.encode(), time_ms)?;
        }
        writer.submit()?;
        self.write_waiting(writer, delays_ms, time_ms)?;
        let offsets = self
            .offsets
            .iter()
            .map(|((group, topic, queue_id), offset)| commit((group, topic, *queue_id), *offset));
        let pops = self.work.flights.iter().flat_map(pop);
        let locks = self.locks.iter().filter_map(|held| lock(held, time_ms));
        for command in pops.chain(offsets).chain(locks) {
            writer.push(&command.encode(), time_ms)?;
        }
        writer.flush()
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
        let groups = self.tables.groups.subscription_group_table.values();
        let groups = groups.map(|config| Command::PutGroup {
            config: config.clone(),
            only_if_absent: false,
        });
        let modes = self
            .tables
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
        writer: &mut Writer,
        delays_ms: &[u64],
        time_ms: u64,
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
            let written: u64 = (0..)
                .map_while(|queue_id| writer.next_offset(topic, queue_id))
                .sum();
            for place in places.iter().skip(written as usize) {
                let command = self.waiting(*place, writer, delays_ms)?;
                writer.push(&command, time_ms)?;
            }
        }
        Ok(())
    }

    /// Returns the command that makes a record wait here.
    fn waiting(
        &self,
        place: Place,
        writer: &Writer,
        delays_ms: &[u64],
    ) -> Result<EncodedCommand, ImportError> {
        let bytes = self.log.record(place.address, place.size)?.into();
        let damaged = |error: MessageError| self.log.damaged(place.address, &error.to_string());
        let old = MessageRecord::decode(&bytes).map_err(damaged)?;
        let mut record = MessageRecord {
            queue_offset: 0,
            physical_offset: 0,
            prepared_transaction_offset: 0,
            store_host: writer.store_host.unwrap_or(old.store_host),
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
                let due_ms = due_ms(&MessageView::new(&bytes).map_err(damaged)?);
                EncodedCommand::start_timer(signed(due_ms.unwrap_or(0)), &record)
            }
            _ => {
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
            // One beyond the end would skip new messages.
            let end = topic.runs.get(queue_id).map_or(0, |run| run.next);
            offsets.extend(
                u64::try_from(*offset)
                    .ok()
                    .map(|offset| ((group, name, *queue_id), offset.min(end))),
            );
        }
    }
    offsets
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

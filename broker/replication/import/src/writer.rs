//! Writes the new log: a checkpoint whose queues begin at the old offsets, and then the messages with their store times.

use std::net::SocketAddr;

use bytes::Bytes;
use raftmq_remoting::{
    body::{PERM_READ, PERM_WRITE, TopicConfig},
    message::{MessageView, patch_physical_offset, patch_queue_offset, patch_store_hosts},
    properties::PROPERTY_TAGS,
    tags::tags_code,
};
use raftmq_replica::restore::Restorer;
use raftmq_state::{Command, EncodedCommand, EntryPosition, Output, PayloadBuilder, Reply, State};

use crate::{
    catalog::Catalog,
    error::ImportError,
    survey::{ByQueue, Run, of_queue},
};

/// The feature level that users need. The new group raises it by itself.
pub(crate) const LEVEL: u8 = raftmq_state::UserTable::LEVEL;
/// Size after which an entry is complete. Unit: bytes.
pub(crate) const ENTRY_BYTES: usize = 256 << 10;
/// Entries wait in memory until they are flushed. Unit: bytes.
const FLUSH_BYTES: usize = 16 << 20;
/// The new log begins at a multiple of this, and at least so far above the old one. So an address that a client has
/// kept finds nothing, instead of another message. Unit: bytes.
const ADDRESS_STEP: u64 = 1 << 40;

pub(crate) fn put_topic(config: TopicConfig) -> Command {
    Command::PutTopic {
        config,
        only_if_absent: false,
    }
}

/// Appends to the new log.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) restorer: Restorer,
    /// Address of the new broker, for the ids of messages.
    pub(crate) store_host: Option<SocketAddr>,
    /// The next offsets of the queues that were written to, with what is in `entry`.
    next: ByQueue<Option<u64>>,
    entry: Option<PayloadBuilder>,
    unflushed: usize,
    record: Vec<u8>,
}

pub(crate) fn check(replies: &[Reply]) -> Result<(), ImportError> {
    let rejected = replies.iter().find_map(|reply| match reply {
        Reply::Rejected { reason } => Some(reason.to_string()),
        Reply::Popped { taken } if taken.contains(&false) => {
            Some("a pop does not fit its queue".to_owned())
        }
        _ => None,
    });
    rejected.map_or(Ok(()), |reason| {
        Err(ImportError::Refused(format!(
            "RaftMQ cannot store this: {reason}"
        )))
    })
}

impl Writer {
    /// Begins the log, unless an earlier attempt has. `old_end` is where RocketMQ's ends.
    pub(crate) fn open(
        mut restorer: Restorer,
        store_host: Option<SocketAddr>,
        catalog: &Catalog,
        old_end: u64,
    ) -> Result<Self, ImportError> {
        if restorer.end()?.is_none() {
            // A log that is followed goes on growing.
            restorer.begin_with(
                &first_state(catalog, |run| run.first)?,
                (old_end / ADDRESS_STEP + 16) * ADDRESS_STEP,
            )?;
        }
        Ok(Self {
            restorer,
            store_host,
            next: ByQueue::new(),
            entry: None,
            unflushed: 0,
            record: Vec::new(),
        })
    }

    /// Returns the next offset of a queue, without what is not submitted yet.
    fn next_offset(&self, topic: &str, queue_id: u32) -> Option<u64> {
        Some(
            self.restorer
                .machine()
                .state()
                .topic(topic)?
                .queue(queue_id)?
                .next_offset,
        )
    }

    /// Replaces a topic by an empty one.
    pub(crate) fn empty(&mut self, config: TopicConfig) -> Result<(), ImportError> {
        let topic = config.topic_name.clone();
        self.next.remove(&topic);
        let time_ms = self.restorer.machine().last_store_timestamp_ms();
        self.push(&Command::DeleteTopic { topic }.encode(), time_ms)?;
        self.push(&put_topic(config).encode(), time_ms)?;
        self.submit()
    }

    /// Adds a message at its offset plus `shift`, if that is the next one. An earlier attempt may have added it, or the
    /// topic was created again, which the verifier finds.
    pub(crate) fn copy(
        &mut self,
        message: &MessageView<'_>,
        shift: i64,
    ) -> Result<(), ImportError> {
        let (topic, queue_id) = (message.topic(), message.queue_id());
        let offset = message.queue_offset().saturating_add_signed(shift);
        let time_ms = message.store_timestamp_ms();
        let known = *of_queue(&mut self.next, topic, queue_id);
        let next = match known.or_else(|| self.next_offset(topic, queue_id)) {
            Some(next) => next,
            None => {
                // It is new since the import began, and gets its settings at the end.
                let config = TopicConfig::new(topic, queue_id + 1, PERM_READ | PERM_WRITE);
                self.push(&put_topic(config).encode(), time_ms)?;
                self.submit().map(|()| 0)?
            }
        };
        *of_queue(&mut self.next, topic, queue_id) = Some(next + u64::from(offset == next));
        if offset != next {
            return Ok(());
        }
        self.record.clear();
        self.record.extend_from_slice(message.record());
        patch_queue_offset(&mut self.record, 0);
        patch_physical_offset(&mut self.record, 0);
        if let Some(host) = self.store_host {
            patch_store_hosts(&mut self.record, host);
        }
        self.push(
            &EncodedCommand::append(tags_code(message.property(PROPERTY_TAGS)), &self.record),
            time_ms,
        )
    }

    /// Adds a command. All records of an entry get its time.
    fn push(&mut self, command: &EncodedCommand, time_ms: u64) -> Result<(), ImportError> {
        let fits = |entry: &PayloadBuilder| {
            entry.store_timestamp_ms() == time_ms && entry.len() < ENTRY_BYTES
        };
        if !self.entry.as_ref().is_some_and(fits) {
            self.submit()?;
        }
        self.entry
            .get_or_insert_with(|| PayloadBuilder::new(time_ms))
            .push(command);
        Ok(())
    }

    /// Appends and applies what was added.
    fn submit(&mut self) -> Result<(), ImportError> {
        match self.entry.take() {
            Some(entry) => self.append(entry.count(), entry.finish()),
            None => Ok(()),
        }
    }

    /// Appends and applies an entry with this many commands.
    pub(crate) fn append(&mut self, count: u32, payload: Bytes) -> Result<(), ImportError> {
        self.unflushed += payload.len();
        check(&self.restorer.submit_encoded(count, payload)?)?;
        match self.unflushed >= FLUSH_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    /// Makes what was added durable.
    pub(crate) fn flush(&mut self) -> Result<(), ImportError> {
        self.submit()?;
        self.unflushed = 0;
        Ok(self.restorer.log().flush()?)
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.restorer
            .log()
            .last_id()
            .map_or(0, |last| last.index + 1)
    }

    /// Returns a copy of the state, and the position of the next entry.
    pub(crate) fn state(&self) -> (State, EntryPosition) {
        let log = self.restorer.log();
        let at = EntryPosition {
            // The state counts entries from 1, and the log from 0.
            index: self.next_index() + 1,
            payload_physical_offset: log.max_physical(),
        };
        (State::clone(&self.restorer.machine().state()), at)
    }
}

/// Returns a state with the topics, whose queues stand at one offset of their runs.
pub(crate) fn first_state(
    catalog: &Catalog,
    offset: fn(&Run) -> u64,
) -> Result<State, ImportError> {
    let (mut state, mut output) = (State::new(), Output::default());
    let mut payload = PayloadBuilder::new(0);
    payload.push(&Command::RaiseLevel { level: LEVEL }.encode());
    for topic in catalog.topics.values() {
        payload.push(&put_topic(topic.widened()).encode());
    }
    let at = EntryPosition {
        index: 1,
        payload_physical_offset: 0,
    };
    state
        .apply(at, &payload.finish(), &mut output)
        .map_err(|error| ImportError::Refused(error.to_string()))?;
    check(&output.replies)?;
    for (name, topic) in &catalog.topics {
        for (queue_id, run) in &topic.runs {
            let begun = state.begin_queue_at(name, *queue_id, offset(run));
            check(&[begun.map_or_else(|reason| Reply::Rejected { reason }, |()| Reply::Done)])?;
        }
    }
    Ok(state)
}

//! Writes the new log: a checkpoint whose queues begin at the old offsets, and then the messages with their store times.

use std::net::SocketAddr;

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
    survey::{ByQueue, of_queue},
};

/// The feature level that users need. The new group raises it by itself.
pub const LEVEL: u8 = raftmq_state::UserTable::LEVEL;
/// Size after which an entry is complete. Unit: bytes.
const ENTRY_BYTES: usize = 256 << 10;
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

fn check(replies: &[Reply]) -> Result<(), ImportError> {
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
                &first_state(catalog)?,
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
    pub(crate) fn next_offset(&self, topic: &str, queue_id: u32) -> Option<u64> {
        Some(
            self.restorer
                .machine()
                .state()
                .topic(topic)?
                .queue(queue_id)?
                .next_offset,
        )
    }

    /// Adds a message at its offset, unless an earlier attempt has.
    pub(crate) fn copy(&mut self, message: &MessageView<'_>) -> Result<(), ImportError> {
        let (topic, queue_id, offset) =
            (message.topic(), message.queue_id(), message.queue_offset());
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
        if offset > next {
            let topic = topic.escape_debug();
            return Err(ImportError::diverged(format_args!(
                "queue {queue_id} of {topic} goes on at {offset}, not {next}"
            )));
        }
        *of_queue(&mut self.next, topic, queue_id) = Some(next.max(offset + 1));
        if offset < next {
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
    pub(crate) fn push(
        &mut self,
        command: &EncodedCommand,
        time_ms: u64,
    ) -> Result<(), ImportError> {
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
    pub(crate) fn submit(&mut self) -> Result<(), ImportError> {
        let Some(entry) = self.entry.take() else {
            return Ok(());
        };
        self.unflushed += entry.len();
        check(&self.restorer.submit(entry)?)?;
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
}

fn first_state(catalog: &Catalog) -> Result<State, ImportError> {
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
            let begun = state.begin_queue_at(name, *queue_id, run.first);
            check(&[begun.map_or_else(|reason| Reply::Rejected { reason }, |()| Reply::Done)])?;
        }
    }
    Ok(state)
}

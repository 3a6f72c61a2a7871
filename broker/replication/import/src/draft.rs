//! Makes the last entries of an import, and tries them on a copy of the state before anything is written.

use bytes::Bytes;
use raftmq_state::{EncodedCommand, EntryPosition, Output, PayloadBuilder, State};

use crate::{
    error::ImportError,
    writer::{ENTRY_BYTES, check},
};

/// Is given the number of commands and the payload of each entry that the state has taken.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(u32, Bytes) -> Result<(), ImportError>;

pub(crate) struct Draft<'a> {
    pub(crate) state: State,
    /// The store time of all entries. Unit: ms since 1970.
    pub(crate) time_ms: u64,
    at: EntryPosition,
    entry: Option<PayloadBuilder>,
    sink: Sink<'a>,
}

impl<'a> Draft<'a> {
    /// `at` lies after all that the state has seen.
    pub(crate) fn new((state, at): (State, EntryPosition), time_ms: u64, sink: Sink<'a>) -> Self {
        Self {
            state,
            time_ms,
            at,
            entry: None,
            sink,
        }
    }

    pub(crate) fn push(&mut self, command: &EncodedCommand) -> Result<(), ImportError> {
        let entry = (self.entry).get_or_insert_with(|| PayloadBuilder::new(self.time_ms));
        entry.push(command);
        match entry.len() >= ENTRY_BYTES {
            true => self.submit(),
            false => Ok(()),
        }
    }

    /// Applies what was added.
    pub(crate) fn submit(&mut self) -> Result<(), ImportError> {
        let Some(entry) = self.entry.take() else {
            return Ok(());
        };
        let (count, payload, mut output) = (entry.count(), entry.finish(), Output::default());
        let applied = self.state.apply(self.at, &payload, &mut output);
        applied.map_err(|error| ImportError::Refused(error.to_string()))?;
        check(&output.replies)?;
        self.at.index += 1;
        self.at.payload_physical_offset += payload.len() as u64;
        (self.sink)(count, payload)
    }
}

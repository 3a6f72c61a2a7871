//! Recovers the queue offsets of messages. The log does not contain them: the state machine assigns them when it
//! applies an entry. So the state is loaded from a checkpoint and the log replayed on top of it.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftmq_state::{EntryPosition, Output, State, kept::Packed, visit_records};
use raftmq_store::{EntryKind, EntryView, HEADER_BYTES, OfflineLog, StoreError};

use super::folder::DataFolder;

/// A stored message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored<'a> {
    /// Its queue offset; `None` if unknown because earlier entries are damaged.
    pub(super) queue_offset: Option<u64>,
    /// Physical offset of its record.
    pub(super) physical_offset: u64,
    /// Its record, in which both offsets are 0.
    pub(super) record: &'a [u8],
}

/// What is known of the state machine before the next entry.
#[derive(Debug)]
enum Known {
    /// The complete state.
    Now(Box<State>),
    /// Nothing until this physical offset, where a checkpoint has the state.
    From(u64, Box<State>),
    /// Nothing, and no later checkpoint.
    Nothing,
}

/// Replays a log through the state machine.
#[derive(Debug)]
pub(super) struct Replay<'a> {
    folder: &'a DataFolder,
    known: Known,
    output: Output,
    /// Where the log begins.
    begin: u64,
    /// The physical offsets of the older messages that were found in packs.
    unpacked: BTreeSet<u64>,
}

impl<'a> Replay<'a> {
    /// Prepares the replay of a log from its beginning.
    pub(super) fn begin(folder: &'a DataFolder, log: &OfflineLog) -> Result<Self, StoreError> {
        let known = match log.purged() {
            None => Known::Now(Box::new(State::new())),
            Some(_) => known_from(folder, log.physical())?,
        };
        Ok(Self {
            folder,
            known,
            output: Output::default(),
            begin: log.physical(),
            unpacked: BTreeSet::new(),
        })
    }

    /// Discards the state, because entries before this physical offset are damaged.
    pub(super) fn miss(&mut self, physical: u64) -> Result<(), StoreError> {
        self.known = known_from(self.folder, physical)?;
        Ok(())
    }

    /// Calls `visit` for the messages that the next entry stores. While the state is unknown, this
    /// includes messages that were refused, for example because their topic was being deleted.
    pub(super) fn apply(
        &mut self,
        entry: &EntryView<'_>,
        mut visit: impl FnMut(Stored<'_>),
    ) -> Result<(), StoreError> {
        self.look_for_state(entry.physical_offset)?;
        let begin = entry.physical_offset + HEADER_BYTES as u64;
        if let Known::Now(state) = &mut self.known {
            let payload = Bytes::copy_from_slice(entry.payload);
            // The state counts entries from 1.
            let index = entry.id.index + 1;
            self.output.clear();
            let applied = match entry.kind {
                EntryKind::Blank | EntryKind::Membership => state.skip(index),
                EntryKind::Normal => {
                    let at = EntryPosition {
                        index,
                        payload_physical_offset: begin,
                    };
                    state.apply(at, &payload, &mut self.output)
                }
            };
            if applied.is_ok() {
                let mut last = 0;
                for unit in &self.output.appended {
                    // A message of a lite topic has a second unit.
                    if unit.physical_offset <= last {
                        continue;
                    }
                    last = unit.physical_offset;
                    let at = (unit.physical_offset - begin) as usize;
                    visit(Stored {
                        queue_offset: Some(unit.queue_offset),
                        physical_offset: unit.physical_offset,
                        record: &payload[at..at + unit.size as usize],
                    });
                }
                for Packed {
                    original, location, ..
                } in &self.output.kept.messages
                {
                    if original.physical_offset < self.begin
                        && self.unpacked.insert(original.physical_offset)
                    {
                        let at = (location - begin) as usize;
                        visit(Stored {
                            queue_offset: Some(original.queue_offset),
                            physical_offset: original.physical_offset,
                            record: &payload[at..at + original.size as usize],
                        });
                    }
                }
                return Ok(());
            }
            // The entry was written by a later release. It is now partly applied, so the state is useless.
            self.miss(begin + entry.payload.len() as u64)?;
        }
        if entry.kind == EntryKind::Normal {
            let visited = visit_records(entry.payload, |position, record| {
                visit(Stored {
                    queue_offset: None,
                    physical_offset: begin + position as u64,
                    record,
                });
            });
            visited.map_err(|error| StoreError::decode("an entry", error.to_string()))?;
        }
        Ok(())
    }

    /// Continues with the state of the next checkpoint once its position is reached.
    fn look_for_state(&mut self, physical: u64) -> Result<(), StoreError> {
        let Known::From(at, _) = &self.known else {
            return Ok(());
        };
        if *at < physical {
            // That position was in the damaged range.
            self.known = known_from(self.folder, physical)?;
        }
        self.known = match std::mem::replace(&mut self.known, Known::Nothing) {
            Known::From(at, state) if at == physical => Known::Now(state),
            known => known,
        };
        Ok(())
    }
}

/// Finds the first checkpoint at or after this physical offset. Uses binary search, since there may be as many
/// checkpoints as segments, each of them large.
fn known_from(folder: &DataFolder, physical: u64) -> Result<Known, StoreError> {
    let mut indexes = folder.checkpoints()?;
    let mut known = Known::Nothing;
    let (mut low, mut high) = (0, indexes.len());
    while low < high {
        let middle = low + (high - low) / 2;
        match folder.checkpoint(indexes[middle]) {
            Ok(restored) if restored.position.end_physical < physical => low = middle + 1,
            Ok(restored) => {
                known = Known::From(restored.position.end_physical, Box::new(restored.state));
                high = middle;
            }
            Err(error @ StoreError::Io { .. }) => return Err(error),
            // The checkpoint is damaged.
            Err(_) => {
                indexes.remove(middle);
                high -= 1;
            }
        }
    }
    Ok(known)
}

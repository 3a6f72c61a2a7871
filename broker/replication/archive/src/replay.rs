//! Replays a stretch of the archive in memory, to verify it or to find its messages.

use bytes::Bytes;
use raftmq_replica::checkpoint::restore;
use raftmq_state::{ApplyError, DecodeError, EntryPosition, Output, State};
use raftmq_store::{Boundary, EntryKind, StoredEntry};

use crate::{
    error::{ArchiveError, LastPoint},
    object::Base,
    plan::time_of,
    reader::Reader,
    repository::Archive,
};

/// The state of a broker name, on its way through the archive.
#[derive(Debug)]
pub struct Replay {
    reader: Reader,
    /// Where the timeline is, for errors.
    place: String,
    state: State,
    output: Output,
    last: Option<LastPoint>,
}

/// A step of a replay.
#[derive(Debug)]
pub enum Replayed {
    /// An entry with this store time is applied next. Unit: ms since 1970.
    Entry(u64),
    /// The last entry has stored this record at this physical offset.
    Message(u64, Bytes),
    /// The last entry has a copy of the record that was stored at this physical offset. There may be several.
    Packed(u64, Bytes),
}

impl Replay {
    /// Begins at a base of a timeline, to go to the address `until`.
    ///
    /// # Errors
    /// When the base is damaged, or a slice on the way is missing.
    pub async fn open(
        archive: &Archive,
        id: &str,
        base: Base,
        until: u64,
    ) -> Result<Self, ArchiveError> {
        let state = match archive.read_base(id, base).await? {
            Some(checkpoint) => restore(&checkpoint)?.state,
            None => State::new(),
        };
        Ok(Self {
            reader: Reader::open(archive, id, base.at, until).await?,
            place: archive.shown(id),
            state,
            output: Output::default(),
            last: None,
        })
    }

    /// Returns the state after the entries so far.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the boundary after the entries so far.
    #[must_use]
    pub fn at(&self) -> Boundary {
        self.reader.at()
    }

    /// Applies the next entries, and calls `visit` with the state, the physical offset and the record of each message
    /// that they store. Returns false at the end.
    ///
    /// # Errors
    /// When the bucket fails, or the log is damaged.
    pub async fn advance(
        &mut self,
        mut visit: impl FnMut(&State, u64, Bytes),
    ) -> Result<bool, ArchiveError> {
        self.advance_in_steps(|state, step| {
            if let Replayed::Message(physical, record) = step {
                visit(state, physical, record);
            }
        })
        .await
    }

    /// Like [`Self::advance`], and also shows the state before each entry.
    ///
    /// # Errors
    /// The same.
    pub async fn advance_in_steps(
        &mut self,
        mut visit: impl FnMut(&State, Replayed),
    ) -> Result<bool, ArchiveError> {
        let Some(entries) = self.reader.next().await? else {
            return Ok(false);
        };
        for entry in entries {
            if let Some(time_ms) = time_of(&entry) {
                visit(&self.state, Replayed::Entry(time_ms));
            }
            self.apply(&entry)?;
            let mut last = 0;
            for unit in &self.output.appended {
                // A message of a lite topic has a second unit.
                if unit.physical_offset > last {
                    last = unit.physical_offset;
                    let at = (last - entry.payload_physical()) as usize;
                    let record = entry.payload.slice(at..at + unit.size as usize);
                    visit(&self.state, Replayed::Message(last, record));
                }
            }
            for packed in &self.output.kept.messages {
                let at = (packed.location - entry.payload_physical()) as usize;
                let record = entry.payload.slice(at..at + packed.original.size as usize);
                visit(
                    &self.state,
                    Replayed::Packed(packed.original.physical_offset, record),
                );
            }
        }
        Ok(true)
    }

    fn apply(&mut self, entry: &StoredEntry) -> Result<(), ArchiveError> {
        self.output.clear();
        // The state counts entries from 1.
        let at = EntryPosition {
            index: entry.id.index + 1,
            payload_physical_offset: entry.payload_physical(),
        };
        let applied = match entry.kind {
            EntryKind::Blank | EntryKind::Membership => self.state.skip(at.index),
            EntryKind::Normal => self.state.apply(at, &entry.payload, &mut self.output),
        };
        applied.map_err(|error| {
            let reason = format!("entry {} cannot be applied: {error}", entry.id.index);
            match error {
                // The checksums of the entry are right, so these are the bytes that its broker wrote.
                ApplyError::Payload {
                    source: DecodeError::NeedsLevel { .. } | DecodeError::UnknownTag { .. },
                    ..
                } => ArchiveError::newer(&self.place, reason),
                _ => ArchiveError::damaged(self.place.clone(), reason).after(self.last),
            }
        })?;
        self.last = Some(LastPoint {
            physical: entry.end_physical(),
            time_ms: time_of(entry)
                .or(self.last.map(|last| last.time_ms))
                .unwrap_or(0),
        });
        Ok(())
    }
}

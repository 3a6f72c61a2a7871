//! Downloads a stretch of the log, several slices at a time, and verifies that it is one log.

use std::{collections::VecDeque, time::Duration};

use raftmq_store::{Boundary, StoreError, StoredEntry};
use tokio::time::sleep;

use crate::{
    error::{ArchiveError, LastPoint},
    object::{SLICE_BYTES_MAX, Slice},
    plan::time_of,
    repository::{Archive, slice_object},
    task::Task,
};

/// Most bytes and slices that are downloaded ahead. A quiet group has many small slices.
const AHEAD_BYTES: u64 = 4 * SLICE_BYTES_MAX;
const AHEAD_SLICES: usize = 32;
/// Pauses before a failed download is tried again.
const PAUSES: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
];

type Download = Task<Result<Option<Vec<(StoredEntry, Boundary)>>, ArchiveError>>;

/// Reads the entries between two boundaries.
#[derive(Debug)]
pub(crate) struct Reader {
    archive: Archive,
    id: String,
    at: Boundary,
    /// The end of what was read; `None` before the first entry.
    last: Option<LastPoint>,
    until: u64,
    waiting: VecDeque<Slice>,
    running: VecDeque<(Slice, Download)>,
}

impl Reader {
    /// Fails at once if a slice between `from` and the address `until`, which is a boundary, is missing.
    pub(crate) async fn open(
        archive: &Archive,
        id: &str,
        from: Boundary,
        until: u64,
    ) -> Result<Self, ArchiveError> {
        let mut reader = Self {
            archive: archive.clone(),
            id: id.to_owned(),
            at: from,
            last: None,
            until,
            waiting: VecDeque::new(),
            running: VecDeque::new(),
        };
        if from.physical < until {
            reader.list().await?;
        }
        Ok(reader)
    }

    async fn list(&mut self) -> Result<(), ArchiveError> {
        let chain = self.archive.chain(&self.id, self.at, self.until).await?;
        if chain.end.physical < self.until {
            let last = chain.point_before(chain.slices.len()).or(self.last);
            return Err(self.archive.missing(&self.id, &chain).after(last));
        }
        self.running.clear();
        self.waiting = chain.slices.into();
        Ok(())
    }

    /// Returns the boundary after the entries that were read.
    pub(crate) fn at(&self) -> Boundary {
        self.at
    }

    /// Returns the next entries; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<StoredEntry>>, ArchiveError> {
        let mut gone = None;
        while self.at.physical < self.until {
            self.fill();
            let (slice, download) = self.running.pop_front().expect("the chain reaches the end");
            let read = download.result().await.map_err(|_| StoreError::Closed)?;
            self.fill();
            match read.map_err(|error| error.after(self.last))? {
                Some(entries) => return self.take(&slice, entries).map(Some),
                None if gone == Some(slice) => {
                    return Err(self.damaged(&slice, "it is listed, but cannot be read"));
                }
                // It has been merged into a larger one.
                None => self.list().await?,
            }
            gone = Some(slice);
        }
        Ok(None)
    }

    fn fill(&mut self) {
        let mut bytes: u64 = self.running.iter().map(|(slice, _)| slice.len()).sum();
        while let Some(&slice) = self.waiting.front() {
            bytes += slice.len();
            if !self.running.is_empty()
                && (bytes > AHEAD_BYTES || self.running.len() >= AHEAD_SLICES)
            {
                return;
            }
            self.waiting.pop_front();
            let task = tokio::spawn(download(self.archive.clone(), self.id.clone(), slice));
            self.running.push_back((slice, Task(task)));
        }
    }

    /// Returns the entries of a slice that follow those before.
    fn take(
        &mut self,
        slice: &Slice,
        entries: Vec<(StoredEntry, Boundary)>,
    ) -> Result<Vec<StoredEntry>, ArchiveError> {
        let from = self.at;
        if slice.start != from && entries.iter().all(|(_, at)| *at != from) {
            return Err(self.damaged(slice, "it belongs to another log"));
        }
        let mut time_ms = self.last.map_or(0, |last| last.time_ms);
        let mut taken = Vec::with_capacity(entries.len());
        for (entry, at) in entries {
            if at.physical > from.physical && entry.physical_offset < self.until {
                time_ms = time_of(&entry).unwrap_or(time_ms);
                self.at = at;
                taken.push(entry);
            }
        }
        let physical = self.at.physical;
        self.last = Some(LastPoint { physical, time_ms });
        Ok(taken)
    }

    fn damaged(&self, slice: &Slice, reason: &str) -> ArchiveError {
        let object = self.archive.shown(&slice_object(&self.id, slice));
        ArchiveError::damaged(object, reason).after(self.last)
    }
}

async fn download(
    archive: Archive,
    id: String,
    slice: Slice,
) -> Result<Option<Vec<(StoredEntry, Boundary)>>, ArchiveError> {
    for pause in PAUSES {
        match archive.read_slice(&id, slice).await {
            Err(error) if error.is_transient() => sleep(pause).await,
            read => return read,
        }
    }
    archive.read_slice(&id, slice).await
}

//! The other end of `raftmq import --to`: fills the data folder of a starting broker with slices of an imported log.

use bytes::Bytes;
use raftmq_replica::{checkpoint::restore, restore::Restorer};
use raftmq_store::{Boundary, StoreError, checkpoint::Checkpoint, decode_slice};

use crate::{error::ImportError, target::Target};

/// A data folder that is being filled. After [`ImportError::Store`] it must be opened again; other errors change nothing.
#[derive(Debug)]
pub struct Receiver {
    target: Target,
    /// `None` once it is finished, so that the broker can lock the folder.
    restorer: Option<Restorer>,
    end: Option<Boundary>,
}

fn damaged(error: StoreError) -> ImportError {
    ImportError::Damaged(error.to_string())
}

impl Receiver {
    /// Locks the data folder, and completes a finish that was interrupted. `fresh` returns random names.
    ///
    /// # Errors
    /// When the folder has other data, or is in use.
    pub fn open(target: Target, fresh: impl Fn() -> String) -> Result<Self, ImportError> {
        let restorer = Target::open(target.claim()?)?;
        let (end, was_finishing) = (restorer.end()?, restorer.note().successor.is_some());
        let mut receiver = Self {
            target,
            restorer: Some(restorer),
            end,
        };
        if let Some(end) = end.filter(|_| was_finishing) {
            receiver.finish(end, fresh)?;
        }
        Ok(receiver)
    }

    /// Returns the end of the log; `None` until it has begun.
    #[must_use]
    pub fn end(&self) -> Option<Boundary> {
        self.end
    }

    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.restorer.is_none()
    }

    /// Makes the log begin after an encoded checkpoint, unless it has begun.
    ///
    /// # Errors
    /// When the checkpoint is damaged, or the disk fails.
    pub fn begin(&mut self, checkpoint: Bytes) -> Result<(), ImportError> {
        if let Some(restorer) = self.restorer.as_mut().filter(|_| self.end.is_none()) {
            let checkpoint = Checkpoint::decode(checkpoint).map_err(damaged)?;
            restore(&checkpoint).map_err(damaged)?;
            restorer.begin_at(checkpoint)?;
            self.end = restorer.end()?;
        }
        Ok(())
    }

    /// Appends a slice if the log ends at `start`; durable on return.
    ///
    /// # Errors
    /// When the slice is damaged or does not fit, or the disk fails.
    pub fn append(&mut self, start: Boundary, slice: Bytes) -> Result<(), ImportError> {
        if let Some(restorer) = self.restorer.as_mut().filter(|_| self.end == Some(start)) {
            self.target.check_room(slice.len() as u64)?;
            let entries = decode_slice(slice, start).map_err(damaged)?;
            let entries: Vec<_> = entries.into_iter().map(|(entry, _)| entry).collect();
            restorer.append(&entries)?;
            restorer.apply(&entries)?;
            restorer.log().flush()?;
            self.end = restorer.end()?;
        }
        Ok(())
    }

    /// Makes the broker the only member of a new group, and unlocks the folder.
    ///
    /// # Errors
    /// When the log has another end, or the disk fails.
    pub fn finish(&mut self, end: Boundary, fresh: impl Fn() -> String) -> Result<(), ImportError> {
        if self.end != Some(end) {
            let text = "this broker does not have exactly the log that was imported";
            return Err(ImportError::Refused(text.to_owned()));
        }
        if let Some(restorer) = &mut self.restorer {
            restorer.finish(&self.target.destination.address, fresh)?;
        }
        self.restorer = None;
        Ok(())
    }
}

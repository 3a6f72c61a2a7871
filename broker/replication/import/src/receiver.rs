//! The other end of `raftmq import --to`: fills the data folder of a starting broker with slices of an imported log.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use bytes::Bytes;
use raftmq_replica::{checkpoint::restore, restore::Restorer};
use raftmq_store::{Boundary, StoreError, checkpoint::Checkpoint, decode_slice};

use crate::{
    error::{At as _, ImportError},
    target::Target,
};

/// Raft addresses by node id, and the random name of their group. Without members, the broker is alone.
type Group = (BTreeMap<u64, String>, String);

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
            let group = receiver.noted_group()?;
            receiver.finish(end, &group, fresh)?;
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

    /// Deletes what was received, unless the import is finished.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn discard(&mut self) -> Result<(), ImportError> {
        if self.restorer.is_some() && self.end.is_some() {
            self.target.discard()?;
            (self.restorer, self.end) = (None, None);
            // Any failure must make the broker start again, or it would count as finished.
            let closed = |error: ImportError| StoreError::decode("the import", error.to_string());
            self.restorer = Some(Target::open(self.target.claim().map_err(closed)?)?);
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

    /// Makes the broker a member of a new group, and unlocks the folder. All members of `group` get this log and this call.
    /// Without any, the broker is the only one.
    ///
    /// # Errors
    /// When the log has another end, this broker is not among the members, or the disk fails.
    pub fn finish(
        &mut self,
        end: Boundary,
        group: &(BTreeMap<u64, String>, String),
        fresh: impl Fn() -> String,
    ) -> Result<(), ImportError> {
        let ((members, group_id), own) = (group, self.target.destination.identity.node_id);
        if !members.is_empty() && (!members.contains_key(&own) || group_id.is_empty()) {
            let text = "the new group lacks this broker, or a name";
            return Err(ImportError::Refused(text.to_owned()));
        }
        if self.end != Some(end) {
            let text = "this broker does not have exactly the log that was imported";
            return Err(ImportError::Refused(text.to_owned()));
        }
        let path = self.group_file();
        if let Some(restorer) = &mut self.restorer {
            if restorer.note().successor.is_none() {
                let text = serde_json::to_vec(group).map_err(io::Error::from);
                let written = text.and_then(|text| fs::write(&path, text));
                written
                    .and_then(|()| fs::File::open(&path)?.sync_all())
                    .at(&path)?;
            }
            match members.is_empty() {
                true => restorer.finish(&self.target.destination.address, fresh)?,
                false => restorer.finish_among((members, group_id), fresh())?,
            }
            // Nothing reads it any more.
            let _ = fs::remove_file(path);
        }
        self.restorer = None;
        Ok(())
    }

    /// Returns the file that has the group while it is being formed.
    fn group_file(&self) -> PathBuf {
        self.target.destination.place.root.join("members")
    }

    fn noted_group(&self) -> Result<Group, ImportError> {
        let path = self.group_file();
        match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            // An earlier release has begun it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Group::default()),
            read => read.at(&path),
        }
    }
}

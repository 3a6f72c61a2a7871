//! Lets a log that is not open begin behind a part that no replica has any more.

use std::ops::Range;
use std::path::PathBuf;

use crate::error::StoreError;
use crate::identity::{read_small_file, replace_file};
use crate::position::LogPosition;
use crate::segment::file_name;
use crate::set_aside::{free_name, move_names};
use crate::survey::Survey;
use crate::vote::{self, VoteFile};

impl Survey {
    /// Returns the addresses of the oldest segments, if their files are missing and later ones are there.
    pub fn missing_beginning(&self) -> Option<Range<u64>> {
        let missing = self.vote.marks().start_physical..self.files.iter().next()?.base;
        (!missing.is_empty()).then_some(missing)
    }

    /// Like [`Survey::begin_at`], but the older segments move to a subfolder, where tools can read them as a log.
    /// Returns that folder.
    pub fn set_aside_before(&mut self, position: &LogPosition) -> Result<PathBuf, StoreError> {
        let (disk, dir) = (self.files.disk(), self.config.dir.clone());
        let name = free_name(disk, "before-gap", &[&dir])?;
        let aside = dir.join(&name);
        disk.create_dir_all(&aside)
            .map_err(|source| StoreError::io("create", &aside, source))?;
        let marks = read_small_file(disk, &dir, vote::FILE_NAME)?.unwrap_or_default();
        replace_file(disk, &aside, vote::FILE_NAME, &marks)?;
        // It is changed in place, and in a copy made of hard links it is also that of the original.
        replace_file(disk, &dir, vote::FILE_NAME, &marks)?;
        self.vote = VoteFile::open(disk, &dir, false)?;
        let older = self
            .files
            .iter()
            .filter(|file| file.base < position.end_physical);
        let older: Vec<String> = older.map(|file| file_name(file.base)).collect();
        move_names(disk, &dir, &name, older.iter().map(String::as_str))?;
        self.begin_at(position)?;
        Ok(aside)
    }
}

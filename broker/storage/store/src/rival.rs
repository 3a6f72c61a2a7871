//! The file `rival`: a restored or recovered broker has found another log at its peers. Which of their
//! logs is the right one is for a person to say, by deleting this file.

use std::path::{Path, PathBuf};

use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{read_formation, read_small_file, replace_file};

const NAME: &str = "rival";

/// Notes a rival of the log with this formation id, with a text for the person, and returns the file. Durable on return.
pub fn note_rival(
    disk: &dyn Disk,
    root: &Path,
    formation: &str,
    text: &str,
) -> Result<PathBuf, StoreError> {
    replace_file(disk, root, NAME, format!("{formation}\n{text}").as_bytes())?;
    Ok(root.join(NAME))
}

/// Returns the file and its text, if it is there and was written for the folder's present log.
pub fn noted_rival(disk: &dyn Disk, root: &Path) -> Result<Option<(PathBuf, String)>, StoreError> {
    let Some(noted) = read_small_file(disk, root, NAME)? else {
        return Ok(None);
    };
    let noted = String::from_utf8_lossy(&noted);
    let (formation, text) = noted.split_once('\n').unwrap_or_default();
    let is_current = read_formation(disk, root)?.is_some_and(|own| own == formation);
    Ok(is_current.then(|| (root.join(NAME), text.to_owned())))
}

//! The file `part`: the role of a broker in master-slave mode, and the role that its configuration named at that time.
//! It stays when the rest of the data folder is set aside, because a broker without a log has a role too.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{read_small_file, replace_file};

const NAME: &str = "part";

/// The role of a broker. Each role is written as `brokerRole` and `brokerId`, for example `SLAVE 1`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedRole {
    /// The role in the configuration.
    pub configured: String,
    /// The role the broker has.
    pub part: String,
    /// The role it takes at its next start, even if its master has a longer log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<String>,
    /// When `wanted` expires, by the clock of this machine. Unit: ms since 1970.
    #[serde(default)]
    pub wanted_until_ms: u64,
    /// Why it must not start as the master until a person has chosen between its log and another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

impl SavedRole {
    /// Reads the file of a data folder; `None` if there is none.
    pub fn read(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = read_small_file(disk, root, NAME)? else {
            return Ok(None);
        };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            StoreError::Identity(format!(
                "{} cannot be read ({error}); delete it to use brokerRole from the configuration",
                root.join(NAME).display()
            ))
        })
    }

    /// Writes the file unless it already has this content; durable on return.
    pub fn write(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        if matches!(Self::read(disk, root), Ok(Some(present)) if present == *self) {
            return Ok(());
        }
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| StoreError::decode("the part of a broker", error.to_string()))?;
        replace_file(disk, root, NAME, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn a_part_is_read_as_it_was_written_and_a_damaged_one_names_its_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let read = || SavedRole::read(&RealDisk, dir.path());
        assert_eq!(read().unwrap(), None);
        let mut note = SavedRole {
            configured: "SLAVE 1".to_owned(),
            part: "SLAVE 1".to_owned(),
            wanted: Some("SYNC_MASTER 0".to_owned()),
            wanted_until_ms: 7,
            refusal: Some("another one leads".to_owned()),
        };
        for _ in 0..2 {
            note.write(&RealDisk, dir.path()).unwrap();
            assert_eq!(read().unwrap().as_ref(), Some(&note));
            note.wanted = None;
        }
        std::fs::write(dir.path().join(NAME), "{").unwrap();
        assert!(read().unwrap_err().to_string().contains("delete it"));
        note.write(&RealDisk, dir.path()).unwrap();
        assert_eq!(read().unwrap(), Some(note));
    }
}

//! The file `clock-step`: how far the broker's time was set forward lately. After a restart, the store times alone would
//! show that as time that has passed.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{read_small_file, replace_file};

const NAME: &str = "clock-step";

/// Messages that were stored until `until_ms` may have times that are `behind_ms` too early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClockStep {
    /// Unit: ms since 1970.
    pub until_ms: u64,
    pub behind_ms: u64,
}

impl ClockStep {
    pub fn new(until_ms: u64, behind_ms: u64) -> Self {
        Self {
            until_ms,
            behind_ms,
        }
    }

    /// Reads the file of a data folder; `None` if there is none.
    pub fn read(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let step = read_small_file(disk, root, NAME)?.map(|bytes| serde_json::from_slice(&bytes));
        step.transpose()
            .map_err(|error| StoreError::decode(NAME, error.to_string()))
    }

    /// Writes the file; durable on return.
    pub fn write(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        let text =
            serde_json::to_vec(self).map_err(|error| StoreError::Failed(error.to_string()))?;
        replace_file(disk, root, NAME, &text)
    }
}

//! The file `clock-steps`: how far the broker's time may have been set forward lately. After a restart, the store times alone would
//! show that as time that has passed.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{read_small_file, replace_file};

const NAME: &str = "clock-steps";

/// Messages that were stored until `until_ms` may have times that are `behind_ms` too early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClockStep {
    /// Unit: ms since 1970.
    pub until_ms: u64,
    pub behind_ms: u64,
    /// The earliest of those times, if the running broker saw the step. Otherwise it may have been downtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

impl ClockStep {
    pub fn new(until_ms: u64, behind_ms: u64) -> Self {
        Self {
            until_ms,
            behind_ms,
            since_ms: None,
        }
    }

    /// Returns the earliest store time of a message that was really stored at `time_ms` or later.
    #[must_use]
    pub fn earliest_stamp(&self, time_ms: u64) -> u64 {
        let since_ms = self.since_ms.filter(|_| time_ms <= self.until_ms);
        since_ms.map_or(time_ms, |since_ms| {
            let shown_ms = time_ms.saturating_sub(self.behind_ms);
            shown_ms.max(since_ms).min(time_ms)
        })
    }

    /// Reads the file of a data folder, if there is one.
    pub fn read_all(disk: &dyn Disk, root: &Path) -> Result<Vec<Self>, StoreError> {
        let Some(bytes) = read_small_file(disk, root, NAME)? else {
            return Ok(Vec::new());
        };
        serde_json::from_slice(&bytes).map_err(|error| StoreError::decode(NAME, error.to_string()))
    }

    /// Writes the file; durable on return.
    pub fn write_all(disk: &dyn Disk, root: &Path, steps: &[Self]) -> Result<(), StoreError> {
        let text =
            serde_json::to_vec(steps).map_err(|error| StoreError::Failed(error.to_string()))?;
        replace_file(disk, root, NAME, &text)
    }
}

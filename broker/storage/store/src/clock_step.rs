//! The file `clock-steps`: how far the broker's time may have been set forward lately. After a restart, the store times alone would
//! show that as time that has passed.

use std::{ops::Range, path::Path};

use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::error::StoreError;
use crate::identity::{read_small_file, replace_file};

const NAME: &str = "clock-steps";

/// Messages that were stored until `until_ms` may have times that are `behind_ms` too early.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClockStep {
    /// Unit: ms since 1970.
    pub until_ms: u64,
    pub behind_ms: u64,
    /// The real times at which the clock may have been behind, as beginning and end, if the running broker saw the step.
    /// Otherwise it may have been downtime. Unit: ms since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seen_ms: Option<(u64, u64)>,
    /// For how long the broker has run since. Unit: ms.
    #[serde(default)]
    age_ms: u64,
}

impl ClockStep {
    pub fn new(until_ms: u64, behind_ms: u64) -> Self {
        Self {
            until_ms,
            behind_ms,
            seen_ms: None,
            age_ms: 0,
        }
    }

    /// Adds that the clock may have been behind at these real times.
    #[must_use]
    pub fn seen(self, times_ms: Range<u64>) -> Self {
        Self {
            seen_ms: Some((times_ms.start, times_ms.end)),
            ..self
        }
    }

    #[must_use]
    pub fn is_seen(&self) -> bool {
        self.seen_ms.is_some()
    }

    /// Whether the clock was behind until this step, and not after it.
    #[must_use]
    pub fn is_correction(&self) -> bool {
        self.seen_ms.is_some_and(|(_, end_ms)| end_ms < u64::MAX)
    }

    /// Sets for how long the broker has run since the step.
    #[must_use]
    pub fn of_age(self, age_ms: u64) -> Self {
        Self { age_ms, ..self }
    }

    #[must_use]
    pub fn age_ms(&self) -> u64 {
        self.age_ms
    }

    /// Returns the earliest store time of a message that was really stored at `time_ms` or later.
    #[must_use]
    pub fn earliest_stamp(&self, time_ms: u64) -> u64 {
        match self.seen_ms {
            Some((begin_ms, end_ms)) if time_ms < end_ms => {
                let first_ms = time_ms.max(begin_ms);
                time_ms.min(first_ms.saturating_sub(self.behind_ms))
            }
            _ => time_ms,
        }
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

//! Reads the tables of topics and groups, whole or in pages.

use std::{collections::BTreeMap, ops::Range};

use raftmq_remoting::body::DataVersion;
use raftmq_state::State;

use crate::node::Node;

/// Rows read per lock of the state; log entries are applied in between.
pub(super) const ROWS_AT_A_TIME: usize = 512;
/// Most rows in one page of a table. Source: RocketMQ `splitMetadataSize`.
const PAGE_ROWS_MAX: usize = 2000;

/// A part of a table.
#[derive(Debug)]
pub struct Page {
    /// Number of rows before it.
    pub begin: usize,
    /// `None` for as many as a page can have.
    pub rows: Option<usize>,
    /// Version that the table had for the previous page.
    pub seen: Option<DataVersion>,
}

impl Page {
    /// Returns the rows of the page. Starts over if the table has changed since the previous page.
    pub(super) fn range(&self, version: &DataVersion) -> Range<usize> {
        let changed = self.seen.as_ref().is_some_and(|seen| seen != version);
        let begin = if changed { 0 } else { self.begin };
        let rows = self.rows.unwrap_or(PAGE_ROWS_MAX).min(PAGE_ROWS_MAX);
        begin..begin.saturating_add(rows)
    }
}

/// A table or one page of it.
#[derive(Debug)]
pub struct Table<T> {
    pub version: DataVersion,
    /// Number of rows on all pages.
    pub total: usize,
    pub rows: BTreeMap<String, T>,
}

/// Returns all rows of a table. `batch_after` returns those that follow a name. Locks the state for a batch at a time,
/// so that applying log entries is not held up.
pub(super) fn read_all<T>(
    node: &Node,
    batch_after: impl Fn(&State, &str) -> Vec<(String, T)>,
) -> BTreeMap<String, T> {
    let mut table = BTreeMap::<String, T>::new();
    loop {
        let last = table.last_key_value().map_or("", |(name, _)| name);
        let batch = batch_after(&node.machine.state(), last);
        let before = table.len();
        table.extend(batch);
        if table.len() == before {
            return table;
        }
    }
}

/// Converts a version of the state to the form that clients know.
pub(super) fn data_version(version: raftmq_state::DataVersion) -> DataVersion {
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    DataVersion {
        counter: signed(version.counter),
        state_version: signed(version.state_version),
        timestamp: signed(version.timestamp_ms),
    }
}

//! Reads the tables of topics and groups, whole or in pages.

use std::{collections::BTreeMap, fmt, iter::from_fn, ops::Range, sync::Arc};

use raftmq_node::Node;
use raftmq_remoting::body::DataVersion;
use raftmq_state::State;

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

/// The rows of a table with their names, read as they are needed. Changes made meanwhile may or may not be included.
pub struct Listing<T> {
    pub version: DataVersion,
    /// Number of rows on all pages.
    pub total: usize,
    pub rows: Box<dyn Iterator<Item = (String, T)> + Send>,
}

impl<T> fmt::Debug for Listing<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Listing").finish_non_exhaustive()
    }
}

impl<T> From<Listing<T>> for Table<T> {
    fn from(listing: Listing<T>) -> Self {
        Self {
            version: listing.version,
            total: listing.total,
            rows: listing.rows.collect(),
        }
    }
}

/// Returns all rows of a table. `batch_after` returns those that follow a name. Locks the state for a batch at a time,
/// so that applying log entries is not held up.
pub(super) fn read_all<T, F: Fn(&State, &str) -> Vec<(String, T)>>(
    node: &Arc<Node>,
    batch_after: F,
) -> impl Iterator<Item = (String, T)> + use<T, F> {
    let (node, mut last) = (Arc::clone(node), String::new());
    let batches = from_fn(move || {
        let batch = batch_after(&node.machine.state(), &last);
        last.clone_from(&batch.last()?.0);
        Some(batch)
    });
    batches.flatten()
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

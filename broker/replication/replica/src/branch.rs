//! Finds where a log has left the history of another group: at a restore, an import, a recovery or a forced promotion.
//! Each of them begins a term far above the last one, with an entry that sets a new formation id.

use raftmq_state::store_timestamp_of;
use raftmq_store::{CommitLog, EntryKind, StoreError, StoredEntry};

use crate::{
    lag::first_from,
    machine::Machine,
    raft::is_recovered,
    survivor::{TERMS_LEFT_OUT, formation_in},
};

/// Entries, and their bytes, in which the first time of the new group is looked for: Raft's own have none.
const FIRST_ENTRIES: u64 = 64;
const FIRST_BYTES: u64 = 1 << 20;

/// The point from which a log is that of a new group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    /// Address of its first own entry.
    pub physical: u64,
    pub formation: String,
    /// Store time of the newest message before that. Unit: ms since 1970; 0 if there is none.
    pub until_ms: u64,
    /// When it first wrote something; `None` until then. Unit: ms since 1970.
    pub since_ms: Option<u64>,
}

fn time_of(entry: &StoredEntry) -> Option<u64> {
    let payload = (entry.kind == EntryKind::Normal).then_some(&entry.payload)?;
    store_timestamp_of(payload).ok()
}

/// Returns how many messages the queues have got since the newest branch point; `None` if that is purged. Reads the disk.
///
/// # Errors
/// When the log or the index cannot be read.
pub fn messages_since_branch(machine: &Machine) -> Result<Option<u64>, StoreError> {
    let Some(branch) = branches(machine.log())?.pop() else {
        return Ok(None);
    };
    let queues: Vec<u32> = {
        let state = machine.state();
        let all = state.topics.after("").flat_map(|topic| &topic.queues);
        all.map(|queue| queue.number).collect()
    };
    let since = |queue| {
        Ok(machine.index().bounds(queue).1.saturating_sub(first_from(
            machine,
            queue,
            branch.physical,
        )?))
    };
    queues
        .into_iter()
        .map(since)
        .sum::<Result<u64, _>>()
        .map(Some)
}

/// Returns the branch points that are not purged, oldest first. Reads the disk.
///
/// # Errors
/// When an entry that may be one cannot be read.
pub fn branches(log: &CommitLog) -> Result<Vec<Branch>, StoreError> {
    let (mut found, mut term_before) = (Vec::new(), 0);
    for start in log.term_starts() {
        let has_jumped = start.term >= term_before + TERMS_LEFT_OUT;
        term_before = start.term;
        if !has_jumped {
            continue;
        }
        let entries = log.read(start.index, start.index + FIRST_ENTRIES, FIRST_BYTES)?;
        let Some((first, later)) = entries.split_first() else {
            continue;
        };
        if let Some(formation) = formation_in(first).filter(|formation| is_recovered(formation)) {
            found.push(Branch {
                physical: first.physical_offset,
                formation,
                until_ms: time_of(first).unwrap_or(0),
                since_ms: later.iter().find_map(time_of),
            });
        }
    }
    Ok(found)
}

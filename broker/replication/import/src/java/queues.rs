//! Where the consume queues end. A queue whose messages have all expired has no other record of its next offset.
//!
//! ```text
//!  consumequeue/TOPIC/QUEUE/POSITION        unit := address u64 | size u32 | tags code i64
//!  batchconsumequeue/TOPIC/QUEUE/POSITION   unit := the same | store time u64 | offset u64 | count u16 | 8 more bytes
//! ```

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _, path::Path};

use serde::{Deserialize, Serialize};

use super::{entries, number, numbered};
use crate::error::{At as _, ImportError};

const UNIT_BYTES: u64 = 20;
const BATCH_UNIT_BYTES: u64 = 46;

/// The end of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct End {
    /// Its next offset.
    pub(crate) next: u64,
    /// End of its last record. Unit: physical offset.
    pub(crate) indexed: u64,
}

/// The consume queues of a member.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// Those that have a folder, by topic and queue id.
    pub(crate) ends: BTreeMap<String, BTreeMap<u32, End>>,
    /// End of the newest record in any of them. Unit: physical offset.
    pub(crate) indexed: u64,
    /// Whether every record has reached its queue. `indexed` does not tell that if the newest are those of a deleted topic.
    pub(crate) is_complete: bool,
    /// Whether RocksDB has consume queues too, or instead.
    pub(crate) is_in_rocksdb: bool,
}

/// Which queues have had messages since they were created, as a running master has told it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Holdings {
    /// The records before this had reached their queues by then. Unit: physical offset.
    pub(crate) indexed: u64,
    /// By topic, and in the order of the queue ids.
    pub(crate) is_used: BTreeMap<String, Vec<bool>>,
}

/// Whether a member has ended with all its records in their queues. It deletes `abort` then. DLedger and Controller mode
/// hold back the newest records, although they may be acknowledged.
fn has_indexed_all(root: &Path) -> Result<bool, ImportError> {
    let is_open = |name: &str| {
        name == "abort" || name == "epochFileCheckpoint" || name.starts_with("dledger-")
    };
    Ok(root.join("checkpoint").exists() && !entries(root)?.iter().any(|(name, _)| is_open(name)))
}

impl Queues {
    pub(crate) fn read(root: &Path) -> Result<Self, ImportError> {
        let folders = ["consumequeue", "consumequeue_rocksdb"];
        let mut queues = Self {
            is_in_rocksdb: folders
                .iter()
                .any(|folder| root.join(folder).join("CURRENT").exists()),
            ..Self::default()
        };
        for (folder, unit_bytes) in [
            ("consumequeue", UNIT_BYTES),
            ("batchconsumequeue", BATCH_UNIT_BYTES),
        ] {
            for (topic, path) in entries(&root.join(folder))?
                .into_iter()
                .filter(|(_, path)| path.is_dir())
            {
                for (name, path) in entries(&path)? {
                    let Ok(queue_id) = name.parse() else { continue };
                    let end = end_of(&path, unit_bytes)?;
                    queues
                        .ends
                        .entry(topic.clone())
                        .or_default()
                        .insert(queue_id, end);
                    queues.indexed = queues.indexed.max(end.indexed);
                }
            }
        }
        // Without any, they were not copied, or were deleted to have them rebuilt.
        queues.is_complete =
            !queues.ends.is_empty() && !queues.is_in_rocksdb && has_indexed_all(root)?;
        Ok(queues)
    }
}

fn end_of(folder: &Path, unit_bytes: u64) -> Result<End, ImportError> {
    for (base, path) in numbered(folder)?.into_iter().rev() {
        let file = match File::open(&path) {
            // A running broker has just deleted the topic.
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            file => file.at(&path)?,
        };
        let unit = |number: u64| {
            let mut unit = vec![0; unit_bytes as usize];
            file.read_exact_at(&mut unit, number * unit_bytes)
                .at(&path)
                .map(|()| unit)
        };
        // Units are written in order, and the rest of the file is zeros.
        let (mut used, mut unused) = (0, file.metadata().at(&path)?.len() / unit_bytes);
        while used < unused {
            let middle = used.midpoint(unused);
            match number::<4>(&unit(middle)?, 8) {
                0 => unused = middle,
                _ => used = middle + 1,
            }
        }
        if let Some(last) = used.checked_sub(1).map(unit).transpose()? {
            let next = match unit_bytes {
                UNIT_BYTES => base / UNIT_BYTES + used,
                _ => number::<8>(&last, 28).saturating_add(number::<2>(&last, 36)),
            };
            // RocketMQ fills the units before the first message of a queue with this size.
            let size = Some(number::<4>(&last, 8)).filter(|size| *size != i32::MAX as u64);
            let indexed = size.map_or(0, |size| number::<8>(&last, 0).saturating_add(size));
            return Ok(End { next, indexed });
        }
    }
    Ok(End::default())
}

//! The file `held-offsets`, which exists while a slave holds offsets. A slave restarts when it is promoted, and when it
//! follows another master. A stale file does no harm, because each offset is checked before it counts.

use std::{io, path::Path, sync::Arc};

use raftmq_host::process::blocking;
use raftmq_store::Disk;

use super::{HeldOffset, OffsetService, held::BYTES_MAX};

const NAME: &str = "held-offsets";

impl OffsetService {
    /// Reads the offsets that the last process has held. Call it before clients connect.
    pub async fn restore_held(&self, disk: &Arc<dyn Disk>) {
        if self.node.config().enable_dledger_commit_log {
            return;
        }
        let (disk, root) = (Arc::clone(disk), self.node.config().store_root.clone());
        let found = blocking(move || read(&*disk, &root)).await;
        match found.unwrap_or_else(|error| Err(error.into())) {
            Ok(None) => {}
            Ok(Some(offsets)) => self.commits.held.restore(offsets),
            Err(error) => {
                tracing::warn!(%error, "failed to read the held offsets; consumers may get messages again");
                // The next save replaces the file.
                self.commits.held.restore(Vec::new());
            }
        }
    }

    /// Writes the held offsets, if they have changed. Call it once more after the last client has gone.
    pub async fn save_held(&self, disk: &Arc<dyn Disk>) {
        let mut saved = self.saved.lock().await;
        let version = *self.commits.held.changes().borrow();
        if *saved == version {
            return;
        }
        let offsets = self.commits.held.first(usize::MAX).into_iter();
        let (disk, node) = (Arc::clone(disk), Arc::clone(&self.node));
        let written = blocking(move || {
            let proven = offsets.filter_map(|held| held.with_proof(node.machine.index()));
            write(
                &*disk,
                &node.config().store_root,
                &proven.collect::<Vec<_>>(),
            )
        });
        match written.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => *saved = version,
            Err(error) => tracing::warn!(%error, "failed to save the held offsets"),
        }
    }
}

fn read(disk: &dyn Disk, root: &Path) -> io::Result<Option<Vec<HeldOffset>>> {
    let path = root.join(NAME);
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let file = disk.open(&path)?;
    let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
    let mut bytes = vec![0; length.min(2 * BYTES_MAX)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(serde_json::from_slice(&bytes)?))
}

/// Replaces the file atomically, or removes it if there are no offsets.
fn write(disk: &dyn Disk, root: &Path, offsets: &[HeldOffset]) -> io::Result<()> {
    let path = root.join(NAME);
    if !offsets.is_empty() {
        let temporary = path.with_extension("tmp");
        let file = disk.create(&temporary)?;
        file.write_all_at(&serde_json::to_vec(offsets)?, 0)?;
        file.sync_data()?;
        disk.rename(&temporary, &path)?;
    } else if disk.exists(&path)? {
        disk.remove(&path)?;
    }
    disk.sync_dir(root)
}

#[cfg(test)]
mod tests {
    use raftmq_store::RealDisk;

    use super::*;

    #[test]
    fn the_file_keeps_its_format_and_goes_with_the_last_offset() {
        let text = concat!(
            r#"[{"group":"g","topic":"T","queue_id":1,"offset":9,"basis":{"queue":4,"committed":2,"epoch":0},"#,
            r#""proof":{"physical_offset":70,"store_timestamp_ms":5}}]"#
        );
        let offsets: Vec<HeldOffset> = serde_json::from_str(text).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        write(&RealDisk, root, &offsets).unwrap();
        assert_eq!(std::fs::read_to_string(root.join(NAME)).unwrap(), text);
        assert_eq!(read(&RealDisk, root).unwrap(), Some(offsets));
        std::fs::write(root.join(NAME), &text[..20]).unwrap();
        assert!(read(&RealDisk, root).is_err());
        write(&RealDisk, root, &[]).unwrap();
        assert_eq!(read(&RealDisk, root).unwrap(), None);
    }
}

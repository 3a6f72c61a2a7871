//! Taking disk space for a file in advance. It goes in steps, because a sync of the log waits for what the file system
//! is doing.

use std::io;

use crate::disk::DiskFile;

/// Bytes allocated at once.
const SPACE_STEP_BYTES: u64 = 8 * 1024 * 1024;
/// Bytes that background work writes between two syncs: one large sync at the end would stall the log's own syncs.
pub(crate) const SYNC_BYTES: u64 = 1024 * 1024;

/// What [`extend`] has added to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extension {
    pub(crate) bytes: u64,
    /// Zeros were written. They must be synced, because some file systems report a full disk only then.
    pub(crate) needs_sync: bool,
}

/// Extends a file that holds nothing from `offset` on by one step of at most `bytes_max`. The new part reads as zeros.
pub(crate) fn extend(file: &dyn DiskFile, offset: u64, bytes_max: u64) -> io::Result<Extension> {
    let mut bytes = bytes_max.min(SPACE_STEP_BYTES);
    let needs_sync = file.allocate(offset, bytes).is_err();
    if needs_sync {
        // The file system cannot allocate, or has less than a whole step left.
        bytes = bytes.min(SYNC_BYTES);
        file.write_all_at(&vec![0; bytes as usize], offset)?;
    }
    Ok(Extension { bytes, needs_sync })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, RealDisk};

    #[test]
    fn an_extended_file_keeps_its_content_and_ends_in_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).unwrap();
        file.write_all_at(b"entry", 0).unwrap();
        assert_eq!(extend(file.as_ref(), 5, 9000).unwrap().bytes, 9000);
        let mut content = [1; 10_000];
        assert_eq!(file.read_at(&mut content, 0).unwrap(), 9005);
        assert!(content.starts_with(b"entry") && content[5..9005] == [0; 9000]);
    }
}

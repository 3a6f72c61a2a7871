//! Tells whether a disk is full of the broker's own files, or of those of other programs.

use std::{io, path::Path};

use raftmq_node::node::Node;
use raftmq_replica::layout;
use raftmq_store::{Disk, StoreError};

use super::disk_space;

/// Why a disk is above `diskSpaceCleanForciblyRatio`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Filling {
    /// The broker's files take at least two thirds of what it holds.
    Own,
    Foreign,
}

/// Measures afresh, and waits for the disk. Returns `None` if it is no longer above the watermark.
pub(super) fn filling(node: &Node, disk: &dyn Disk) -> Result<Option<Filling>, StoreError> {
    let (log, config) = (node.machine.log(), node.config());
    let folders = [
        layout::checkpoint_folder,
        layout::index_folder,
        layout::key_folder,
        layout::timer_folder,
    ];
    let beside_log = folders.map(|folder| bytes_in(disk, &folder(&config.store_root)));
    let own_bytes = log.max_physical().saturating_sub(log.min_physical())
        + log.space().preallocated_bytes()
        + beside_log.into_iter().flatten().sum::<u64>();
    let used_bytes = log.look_at_space()?.used_bytes;
    // Last, because the broker's files take most of a disk from which the others have just been deleted.
    disk_space::look(node);
    let is_full = node.disk.used_percent() > config.retention.clean_forcibly_ratio;
    Ok(is_full.then_some(match own_bytes >= used_bytes / 3 * 2 {
        true => Filling::Own,
        false => Filling::Foreign,
    }))
}

/// Files come and go meanwhile. One that cannot be measured counts as another program's, so that the voters are asked.
fn bytes_in(disk: &dyn Disk, folder: &Path) -> io::Result<u64> {
    let names = disk.list(folder)?.into_iter();
    let sizes = names.map(|name| disk.open(&folder.join(name))?.len());
    Ok(sizes.flatten().sum())
}

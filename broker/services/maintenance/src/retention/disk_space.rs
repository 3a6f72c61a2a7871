//! Measures the free space of the file systems for the disk guard.

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::Node;
use tokio::time::sleep;

/// Interval between measurements. A process that writes 300 MB/s takes 30 MB in that time, which is less than
/// what is always preallocated. A measurement is a system call of about a microsecond.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval while more than [`PLENTY`] is free: an idle broker should cost next to nothing.
const CHECK_INTERVAL_PLENTY: Duration = Duration::from_secs(1);
/// Free space that no process fills between two measurements.
const PLENTY: u64 = 16 << 30;
/// Measures the free space once. Blocks for one or two system calls.
pub fn look(node: &Node) {
    let log = node.machine.log();
    let checkpoints = node.consensus.checkpoints();
    let root = checkpoints.space();
    if let Ok(space) = &root {
        // Without checkpoints nothing is purged, so the log must not grow either.
        log.space().claim(match checkpoints.is_out_of_inodes() {
            true => u64::MAX,
            false => checkpoints.reserve_bytes(space),
        });
    }
    let (mut used, of_log) = (None, log.look_at_space());
    if let Ok(space) = &of_log {
        node.disk.note_log_space(log, *space, &node.config());
    }
    for (folder, space) in [("commitlog", of_log), ("store", root)] {
        match space {
            Ok(space) => {
                used = used.max(Some(space.used_percent()));
                let (size, free) = (space.total_bytes(), space.available_bytes);
                node.metrics.log.disk_seen(folder, size, free);
            }
            Err(error) => tracing::warn!(%error, "failed to read free disk space"),
        }
    }
    node.note_capacity();
    if let Some(percent) = used {
        node.disk.note_used(percent, &node.config());
    }
}

/// Measures the free space for as long as the process runs.
pub(super) async fn run(node: Arc<Node>) {
    let consensus = Arc::clone(&node.consensus);
    let mut told = None;
    loop {
        let looked = Arc::clone(&node);
        // On a blocking thread: a remote file system may not answer.
        if let Err(error) = blocking(move || look(&looked)).await {
            tracing::error!(%error, "failed to check the disk");
        }
        let may_lead = node.disk.may_lead(node.machine.log());
        if told != Some(may_lead) {
            if told.is_some() || !may_lead {
                tracing::warn!(
                    may_lead,
                    "free disk space changed whether this node may lead"
                );
            }
            consensus.stand_for_election(may_lead);
            told = Some(may_lead);
        }
        sleep(interval(&node)).await;
    }
}

/// Returns the time until the next measurement.
pub(super) fn interval(node: &Node) -> Duration {
    if node.machine.log().space().available_bytes() >= PLENTY {
        node.until_tick(CHECK_INTERVAL_PLENTY)
    } else {
        CHECK_INTERVAL
    }
}

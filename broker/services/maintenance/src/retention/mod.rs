//! Retention and disk space: what a broker deletes as its disk fills up, and when the broker refuses sends.
//!
//! All topics share one log, and only the oldest segments can be deleted (purged). Purging alone would lose a slow
//! consumer group's messages to a busy topic. So a broker first copies the messages that must stay to the end of the
//! log, in entries called packs. Each broker purges its own log. With the default settings, it deletes in this order:
//!
//! 1. Segments older than `fileReservedTime` (72 h): in the hours of `deleteWhen`, or at any hour above
//!    `diskMaxUsedSpaceRatio` (75 %). What is still owed or has a longer retention (`needs.rs`) is copied first. An archive
//!    that lags and a costly copy postpone this step (`plan.rs`).
//! 2. Above `diskSpaceCleanForciblyRatio` (85 %), consumed messages of any age, oldest segment first, unless
//!    `cleanFileForciblyEnable` is false. The whole backlog is copied first. This step begins below 85 % if the copies would
//!    not fit later (`headroom.rs`).
//!
//! A full disk deletes nothing else. Instead, the leader refuses the sends that feed a large backlog, while there is still
//! room for the other topics (`refusals.rs`). If the disk fills up all the same, every send is refused, and a follower falls
//! behind. `last_copy.rs` protects the messages that a member of an earlier release has purged, and `voter_change.rs` keeps a
//! change of the voters from stopping the group.
//!
//! Whatever the disk usage, the leader deletes messages beyond a topic's `retention.time` or `retention.bytes`, or at
//! an administrator's request, by raising the first readable offset of their queues, the floor (`floors.rs`). A damaged
//! range that no broker can repair is purged with everything before it.
//!
//! The leader refuses all sends (`raftmq_replica::disk_guard`, `quorum_space.rs`):
//!
//! - above `diskSpaceWarningLevelRatio` (90 %), until the usage is back at 85 % or less;
//! - if a send would leave less than 16 MiB (`MESSAGE_SPACE`, at most half a segment) plus the headroom for copies;
//! - while so many other voters are full that the rest are no quorum.
//!
//! `scrub.rs` looks for damage, `disk_watch.rs` detects a stalled disk, and `usage.rs` reports a topic's size.

mod ages;
mod backlog;
mod cursors;
pub mod disk_space;
mod disk_watch;
mod expiry;
mod floors;
mod headroom;
mod lacks;
pub(crate) mod last_copy;
mod needs;
mod owed;
mod pack_room;
mod packing;
mod passed;
mod plan;
mod purge;
mod quorum_space;
mod refusals;
mod relocation;
mod scatter;
mod scrub;
mod usage;
pub(crate) mod voter_change;
mod voter_disks;
mod waiting;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_groups::clients::session::Sessions;
use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    access::Authorized,
    error::{Cause, Error},
    local::log_peers::StorePack,
};
use raftmq_produce::timers::Upcoming;
use raftmq_store::StoreError;
use tokio::sync::Notify;

pub(crate) use self::owed::unclaimed_topics;
pub use self::{
    floors::{PurgeTopic, Purged},
    usage::{GetUsage, Removal, is_stricter, losses_by, queues_needed, would_delete},
};
use self::{headroom::Headroom, packing::Packer, relocation::Relocator};
use crate::archive::ArchiveService;

/// Purges old segments after copying the messages that must stay, looks for damage, and watches the space and the speed
/// of the disk.
#[derive(Debug)]
pub struct StorageService {
    node: Arc<Node>,
    archive: Arc<ArchiveService>,
    timers: Arc<Upcoming>,
    sessions: Arc<Sessions>,
    packer: Arc<Packer>,
    /// Wakes retention when an administrator asks to delete expired files now.
    clean_asked: Arc<Notify>,
}

impl StorageService {
    pub fn new(
        node: Arc<Node>,
        archive: Arc<ArchiveService>,
        timers: Arc<Upcoming>,
        sessions: Arc<Sessions>,
        clean_asked: Arc<Notify>,
    ) -> Self {
        Self {
            packer: Arc::new(Packer::new(Arc::clone(&node))),
            node,
            archive,
            timers,
            sessions,
            clean_asked,
        }
    }

    /// As the leader, appends a pack, which holds copies of messages that a broker is about to purge. Returns how many
    /// log entries that broker must have applied to have the copies.
    pub async fn store_pack(&self, pack: Authorized<'_, StorePack>) -> Result<u64, Error> {
        self.packer.store(&pack).await
    }

    /// Returns the background tasks. Each is spawned by itself, so that none delays the watch for a stalled disk.
    pub fn tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        let node = || Arc::clone(&self.node);
        let timers = Arc::clone(&self.timers);
        let (archive, asked) = (Arc::clone(&self.archive), Arc::clone(&self.clean_asked));
        let headroom = Arc::new(Headroom::new(node(), Arc::clone(&timers)));
        let packer = || Arc::clone(&self.packer);
        let relocator =
            Relocator::new(node(), Arc::clone(&timers), packer(), Arc::clone(&headroom));
        vec![
            Box::pin(purge::run(node(), archive, relocator, asked)),
            Box::pin(refusals::run(node(), timers)),
            Box::pin(passed::run(node(), Arc::clone(&self.sessions))),
            Box::pin(headroom.run()),
            Box::pin(floors::run(node())),
            Box::pin(disk_space::run(node())),
            Box::pin(quorum_space::run(node(), packer())),
            Box::pin(scrub::run(node())),
            Box::pin(disk_watch::run(node())),
        ]
    }
}

async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, Error> {
    Ok(blocking(work)
        .await
        .map_err(|error| Error::new(Cause::ShuttingDown, error.to_string()))??)
}

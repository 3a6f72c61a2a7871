//! Upkeep of the data folder.

mod ages;
pub mod disk_space;
mod disk_watch;
mod early_copy;
mod expiry;
mod floors;
mod headroom;
mod last_copy;
mod needs;
mod obstacle;
mod pack_room;
mod packing;
mod plan;
mod quorum_space;
mod relocation;
mod retention;
mod scatter;
mod scrub;
mod triage;
mod usage;
mod volume;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_host::process::blocking;
use raftmq_store::{Disk, RealDisk, StoreError};
use tokio::sync::Notify;

pub(crate) use self::usage::{is_stricter, would_delete};
use self::{early_copy::EarlyCopy, headroom::Headroom, packing::Packer, relocation::Relocator};
pub use self::{
    floors::{PurgeTopic, Purged},
    usage::GetUsage,
};
use crate::{
    access::Authorized,
    archive::ArchiveService,
    error::{Cause, Error},
    membership::MembershipService,
    node::Node,
    node::purged::StorePack,
    timers::Upcoming,
};

/// Deletes old segments and messages, keeps those that are needed, looks for damage, and watches the space and the speed of the disk.
#[derive(Debug)]
pub struct StorageService {
    node: Arc<Node>,
    archive: Arc<ArchiveService>,
    membership: Arc<MembershipService>,
    timers: Arc<Upcoming>,
    packer: Arc<Packer>,
    /// Wakes retention when an administrator asks to delete expired files now.
    clean_asked: Arc<Notify>,
}

impl StorageService {
    pub(crate) fn new(
        node: Arc<Node>,
        archive: Arc<ArchiveService>,
        membership: Arc<MembershipService>,
        timers: Arc<Upcoming>,
        clean_asked: Arc<Notify>,
    ) -> Self {
        Self {
            packer: Arc::new(Packer::new(Arc::clone(&node))),
            node,
            archive,
            membership,
            timers,
            clean_asked,
        }
    }

    /// As the leader, stores a member's pack. Returns how many entries that member must apply to have it.
    pub async fn store_pack(&self, pack: Authorized<'_, StorePack>) -> Result<u64, Error> {
        self.packer.store(&pack).await
    }

    /// Returns the background tasks. Each is spawned by itself, so that none delays the watch for a stalled disk.
    pub fn tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        self.tasks_on(Arc::new(RealDisk))
    }

    /// The same for a data folder on this disk.
    pub(crate) fn tasks_on(&self, disk: Arc<dyn Disk>) -> Vec<BoxFuture<'static, ()>> {
        let node = || Arc::clone(&self.node);
        let (membership, timers) = (Arc::clone(&self.membership), Arc::clone(&self.timers));
        let (archive, asked) = (Arc::clone(&self.archive), Arc::clone(&self.clean_asked));
        let headroom = Arc::new(Headroom::new(node(), Arc::clone(&timers)));
        let retention = {
            let (node, packer, headroom) =
                (node(), Arc::clone(&self.packer), Arc::clone(&headroom));
            let root = node.config().store_root.clone();
            async move {
                let early_copy = EarlyCopy::recall(Arc::clone(&disk), &root).await;
                let relocator = Relocator::new(
                    Arc::clone(&node),
                    Arc::clone(&timers),
                    packer,
                    headroom,
                    early_copy,
                    disk,
                );
                retention::run(node, archive, membership, (timers, relocator), asked).await;
            }
        };
        vec![
            Box::pin(retention),
            Box::pin(headroom.run()),
            Box::pin(floors::run(node())),
            Box::pin(disk_space::run(node())),
            Box::pin(quorum_space::run(node(), Arc::clone(&self.packer))),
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

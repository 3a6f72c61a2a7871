//! Upkeep of the data folder.

mod ages;
pub mod disk_space;
mod disk_watch;
mod retention;
mod scrub;

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::Notify;

use crate::{archive::ArchiveService, membership::MembershipService, node::Node, timers::Upcoming};

/// Deletes old segments, looks for damage, and watches the space and the speed of the disk.
#[derive(Debug)]
pub struct StorageService {
    node: Arc<Node>,
    archive: Arc<ArchiveService>,
    membership: Arc<MembershipService>,
    timers: Arc<Upcoming>,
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
            node,
            archive,
            membership,
            timers,
            clean_asked,
        }
    }

    /// Returns the background tasks. Each is spawned by itself, so that none delays the watch for a stalled disk.
    pub fn tasks(&self) -> Vec<BoxFuture<'static, ()>> {
        let node = || Arc::clone(&self.node);
        let (membership, timers) = (Arc::clone(&self.membership), Arc::clone(&self.timers));
        let (archive, asked) = (Arc::clone(&self.archive), Arc::clone(&self.clean_asked));
        vec![
            Box::pin(retention::run(node(), archive, membership, timers, asked)),
            Box::pin(disk_space::run(node())),
            Box::pin(scrub::run(node())),
            Box::pin(disk_watch::run(node())),
        ]
    }
}

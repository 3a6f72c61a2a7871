//! Offsets of queues and of consumer groups.
//!
//! The heads of these files explain the design, and are best read in this order:
//!
//! - `commits.rs`: how a consumer's offset commit gets into the log.
//! - `reset.rs`: what an offset reset does for pull consumers, pop consumers and stopped consumer groups.
//! - `moves.rs`: how a running pull consumer is made to follow a reset, also across a failover.
//! - `starts.rs`: where a consumer group begins in a queue in which it has no committed offset.
//! - `stale.rs`: how consumers are kept from skipping messages after the log was restored or lost its end.

pub mod commits;
mod epochs;
mod groups;
mod hand_over;
mod held;
mod held_file;
pub mod mover;
pub mod moves;
mod queues;
mod replay;
mod reset;
mod skipped;
pub mod stale;
pub mod starts;
mod table;

use std::{fmt::Debug, sync::Arc};

use futures::future::BoxFuture;
use raftmq_node::Node;
use raftmq_store::Disk;
use tokio::{sync::Mutex, time::Instant};

pub use self::{
    commits::Committed,
    groups::{CloneOffsets, CommitOffset, QueryOffset},
    hand_over::AdoptOffsets,
    held::HeldOffset,
    queues::{Boundary, GetEarliestTime, GetMaxOffset, GetMinOffset, SearchOffset},
    reset::{ResetOffsets, broadcasts},
    skipped::{DescribeFilters, ReplaySkipped, is_replayable, is_reported},
    starts::{ForgetName, ListNames, naming},
    table::{ListOffsets, OffsetRow, OffsetTable},
};
use self::{commits::OffsetCommits, mover::Mover, starts::Starts};
use crate::clients::{ClientService, session::Sessions};

/// What [`OffsetService`] asks of other members.
pub trait OffsetPeers: Debug + Send + Sync {
    /// Asks [`AdoptOffsets`]. Returns whether the master has decided on all of them.
    fn hand_over(
        &self,
        master: u64,
        offsets: &[HeldOffset],
        deadline: Instant,
    ) -> BoxFuture<'_, bool>;
}

/// Reads, commits and resets offsets.
#[derive(Debug)]
pub struct OffsetService {
    node: Arc<Node>,
    commits: Arc<OffsetCommits>,
    clients: Arc<ClientService>,
    sessions: Arc<Sessions>,
    mover: Arc<Mover>,
    starts: Arc<Starts>,
    peers: Arc<dyn OffsetPeers>,
    /// The version of the held offsets that their file has. Locked while the file is written.
    saved: Mutex<u64>,
}

impl OffsetService {
    pub fn new(
        mover: Arc<Mover>,
        clients: Arc<ClientService>,
        sessions: Arc<Sessions>,
        starts: Arc<Starts>,
        peers: Arc<dyn OffsetPeers>,
    ) -> Self {
        Self {
            node: Arc::clone(&mover.node),
            commits: Arc::clone(&mover.commits),
            clients,
            sessions,
            mover,
            starts,
            peers,
            saved: Mutex::default(),
        }
    }

    /// Writes gathered commits, tends moves and adopts starts, for as long as the process runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let commits = Arc::clone(&self.commits).run(Arc::clone(&self.node));
        futures::future::join3(commits, self.mover.run(), self.starts.run(&self)).await;
    }

    /// Waits until all earlier commits are applied. A consumer that takes over a queue asks for the offset
    /// right after the previous consumer has committed it.
    pub async fn settle(&self) {
        if !self.commits.held.is_empty() {
            // This node was a slave a moment ago.
            Box::pin(self.hand_over()).await;
        }
        self.commits.flush(&self.node).await;
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>, disk: &Arc<dyn Disk>) -> Vec<BoxFuture<'static, ()>> {
        vec![
            Box::pin(Arc::clone(self).run()),
            Box::pin(Arc::clone(self).run_held(Arc::clone(disk))),
        ]
    }
}

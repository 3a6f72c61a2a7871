//! Messages that are delivered later: at a time of their own (`delivery`), or after the delay of a level
//! (`schedule`).

mod damaged;
pub(crate) mod delay;
mod delivery;
mod holes;
pub(crate) mod recall;
mod rounds;
pub mod schedule;
mod upcoming;

use std::sync::Arc;

use futures::future::BoxFuture;
use raftmq_node::Node;
use raftmq_store::Disk;

pub(crate) use self::damaged::DamagedPlaces;
pub use self::{delay::half_kept_ms, recall::RecallMessage, upcoming::Upcoming};

/// Delivers waiting messages when they are due, unless their producers recall them.
#[derive(Debug)]
pub struct TimerService {
    node: Arc<Node>,
    upcoming: Arc<Upcoming>,
}

impl TimerService {
    pub fn new(node: Arc<Node>) -> Self {
        let upcoming = Arc::default();
        Self { node, upcoming }
    }

    /// Returns the view of the due index that other services are built with.
    pub fn upcoming(&self) -> Arc<Upcoming> {
        Arc::clone(&self.upcoming)
    }

    /// Delivers timer messages for as long as the process runs, with their index on `disk`.
    pub(crate) async fn run(self: Arc<Self>, disk: Arc<dyn Disk>) {
        delivery::run(Arc::clone(&self.node), &self.upcoming, disk).await;
    }

    /// Delivers the messages of delay levels for as long as the process runs.
    pub(crate) async fn run_schedule(self: Arc<Self>) {
        schedule::run(Arc::clone(&self.node)).await;
    }

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>, disk: &Arc<dyn Disk>) -> Vec<BoxFuture<'static, ()>> {
        vec![
            Box::pin(Arc::clone(self).run_schedule()),
            Box::pin(Arc::clone(self).run(Arc::clone(disk))),
        ]
    }
}

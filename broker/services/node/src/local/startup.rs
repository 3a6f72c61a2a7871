//! How far this process has come since its start, in what must be known before clients are sent to it.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use raftmq_state::catalog::Kind;
use tokio::{sync::watch, time::timeout};

use crate::Node;

/// Longest time for which delayed messages wait for the catalog.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    #[default]
    Started,
    /// It has looked whether another group has its broker name.
    Named,
    /// It has the cluster's catalog, or nobody could tell it.
    Informed,
    /// It has also tried to join that catalog.
    Joined,
}

#[derive(Debug, Default)]
pub struct Startup {
    stage: watch::Sender<Stage>,
    /// The same without a lock, since every signed request asks.
    is_informed: AtomicBool,
}

impl Startup {
    pub fn reach(&self, stage: Stage) {
        self.is_informed
            .fetch_or(stage >= Stage::Informed, Ordering::Release);
        self.stage
            .send_if_modified(|own| std::mem::replace(own, stage.max(*own)) < stage);
    }

    pub fn is_before(&self, stage: Stage) -> bool {
        *self.stage.borrow() < stage
    }

    pub async fn until(&self, stage: Stage) {
        // Never fails: the sender is held here.
        let _ = self.stage.subscribe().wait_for(|own| *own >= stage).await;
    }
}

impl Node {
    /// Whether this leader has just started, and has yet to hear what other names have changed meanwhile.
    pub(crate) fn awaits_catalog(&self) -> bool {
        !self.startup.is_informed.load(Ordering::Acquire)
            && self.is_serving()
            && self.shares_catalog()
    }

    /// Waits until a broker that has just started has carried out the deletions that it missed. A message that it delivered
    /// before would count as sent after them.
    pub async fn until_joined(&self) {
        if self.startup.is_before(Stage::Joined) && self.shares_catalog() {
            let _ = timeout(JOIN_TIMEOUT, self.startup.until(Stage::Joined)).await;
        }
    }

    /// Whether other broker names are in the catalog.
    pub fn shares_catalog(&self) -> bool {
        let (state, config) = (self.machine.state(), self.config());
        let mut members = state.catalog.all(Kind::Member);
        members.any(|member| member.name != config.broker_name)
    }
}

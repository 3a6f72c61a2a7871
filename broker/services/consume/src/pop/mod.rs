//! Consumption with acknowledgements of single messages.
//!
//! A pop reads the queues from the group's consumer offsets on, chooses messages and proposes to take exactly those.
//! They are delivered once the command is applied: the group's offsets are then past them, and the replicated state
//! records them as in flight. Only one pop of a group reads a queue at a time. That merely saves work, since a
//! proposal based on an outdated offset takes nothing.

mod acks;
mod ahead;
mod assignment;
pub mod attempts;
mod checks;
mod early;
mod leases;
pub mod lite;
mod modes;
mod other_tags;
mod peek;
mod polling;
mod popped;
mod receipt;
mod redelivery;
mod repeat;
mod request;
mod retry_topic;
mod sources;
mod stranded;
mod take;
mod unsent;
mod waits;

use std::sync::{Arc, atomic::AtomicU64};

use futures::future::BoxFuture;
use raftmq_groups::{
    clients::ClientService, filter::FilterParser, modes::ModeStore, offsets::starts::Starts,
};
use raftmq_node::{
    Node, access::Authorized, names::registry::Registry, quotas::QuotaService, stats::Stats,
};
use raftmq_produce::arrivals::Arrivals;
use raftmq_replica::long_poll::LongPoll;

pub(crate) use self::checks::check_enabled;
use self::{acks::Acks, leases::Leases, waits::PopWaits};
pub use self::{
    assignment::{Assignment, QueryAssignment},
    leases::{LeaseMessages, ReturnMessages},
    modes::{ListRequestModes, RequestMode, SetRequestMode},
    peek::{PeekMessages, Peeked},
    polling::Polled,
    popped::{Popped, PoppedQueue},
    receipt::{
        AckMessage, AckMessages, ChangeInvisibleTime, OffsetSet, QueueAck, Receipt, Renewed,
    },
    request::{
        AwaitMessages, CountWaitingPops, Expression, PopMessages, Queues, RollBackPops, Start,
    },
    unsent::GiveBack,
};
use crate::pull::QueueReader;

/// What a [`PopService`] is built from.
#[derive(Debug)]
pub struct PopParts {
    pub node: Arc<Node>,
    pub reader: Arc<QueueReader>,
    pub filters: Arc<FilterParser>,
    pub long_poll: Arc<LongPoll>,
    pub clients: Arc<ClientService>,
    pub registry: Arc<dyn Registry>,
    pub stats: Arc<Stats>,
    pub quotas: Arc<QuotaService>,
}

/// Serves pops, their acknowledgements and the assignment of queues.
#[derive(Debug)]
pub struct PopService {
    parts: PopParts,
    starts: Arc<Starts>,
    modes: Arc<dyn ModeStore>,
    arrivals: Arc<Arrivals>,
    waits: Arc<PopWaits>,
    acks: Arc<Acks>,
    activity: lite::Activity,
    leases: Leases,
    /// Uptime until which pops create no retry topics.
    creation_paused_until_ms: AtomicU64,
}

impl PopService {
    pub fn new(
        parts: PopParts,
        starts: Arc<Starts>,
        modes: Arc<dyn ModeStore>,
        arrivals: Arc<Arrivals>,
    ) -> Self {
        let waits = Arc::<PopWaits>::default();
        Self {
            acks: Arc::new(Acks::new(Arc::clone(&parts.node), Arc::clone(&waits))),
            parts,
            starts,
            modes,
            arrivals,
            waits,
            activity: lite::Activity::default(),
            leases: Leases::default(),
            creation_paused_until_ms: AtomicU64::new(0),
        }
    }

    /// Redelivers the messages that were not acknowledged in time, renews those with a lease, and moves stranded ones.
    pub(crate) async fn run(self: Arc<Self>) {
        futures::future::join3(
            redelivery::run(&self.parts.node, &self.waits),
            self.keep_leases(),
            self.rescue_stranded(),
        )
        .await;
    }

    /// Does nothing. `mqadmin exportPopRecord` moves popped messages from RocketMQ's RocksDB store to the file store
    /// before a downgrade. Here, as in RocketMQ by default, there is only one store.
    pub fn roll_back(&self, _: Authorized<'_, RollBackPops>) {}

    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        vec![
            Box::pin(Arc::clone(self).run()),
            Box::pin(Arc::clone(self).run_lite()),
        ]
    }
}

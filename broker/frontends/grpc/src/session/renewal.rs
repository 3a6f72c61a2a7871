//! Tells the leaders which messages a push consumer has received, so that they renew them.
//!
//! A message that never arrived must not be hidden for hours. So a delivery counts only once the client has been heard
//! again on the same connection, as it is at its next receive. A connection without the client's stream may be a
//! proxy's, which carries no further call. There it is enough that the connection has not broken.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use raftmq_consume::pop::LeaseMessages;
use raftmq_host::budget::{Holder, Permit};
use raftmq_node::leadership::router::Repeat;
use raftmq_proto::v2;
use raftmq_remoting::pop::ReceiptHandle;
use raftmq_state::lite;
use tokio::time::{Instant, timeout};

use super::{Session, keeper::LEADER_TIMEOUT, lock};
use crate::{call::Call, gateway::Gateway, receipt::Handle, relay::LeaderCall, status::Failure};

/// Age at which a delivery is reported. Most messages are acknowledged by then, and cost the leader no log entry.
const DELAY: Duration = Duration::from_millis(500);
/// Most deliveries in one call.
const DELIVERIES_MAX: usize = 128;

/// Messages of one group at one broker name.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Lease {
    #[prost(string, tag = "1")]
    group: String,
    #[prost(btree_map = "string, message", tag = "2")]
    by_topic: BTreeMap<String, Handles>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Handles {
    #[prost(string, repeated, tag = "1")]
    all: Vec<String>,
}

impl LeaderCall for Lease {
    type Response = ();
    const METHOD: &'static str = "Lease";
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<(), Failure> {
        let (client_id, group, mut leased) = (&call.metadata.client_id, &self.group, Vec::new());
        for (topic, handles) in &self.by_topic {
            let request = call.caller.authorize(LeaseMessages {
                client_id,
                group,
                topic,
                handles: &handles.all,
            })?;
            leased.push(gateway.broker.services.pop.lease(request));
        }
        Ok(join_all(leased)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?)
    }
}

/// Deliveries that no leader has confirmed, the oldest first.
#[derive(Default)]
pub(super) struct Deliveries {
    queue: VecDeque<Arc<Delivery>>,
    has_task: bool,
}

/// The answer to one receive.
struct Delivery {
    at: Instant,
    broker_name: String,
    /// The topic that was popped, and the receipt handle.
    messages: Vec<(String, String)>,
    /// Whether its connection has broken, unless that has the client's stream.
    is_broken: Option<Arc<AtomicBool>>,
    _memory: Permit,
}

impl Delivery {
    fn has_arrived(&self, heard: Instant) -> bool {
        match &self.is_broken {
            Some(is_broken) => !is_broken.load(Ordering::Relaxed),
            None => self.at < heard,
        }
    }
}

fn receipt_of(message: &v2::Message) -> Option<(String, String)> {
    let (topic, system) = (
        &message.topic.as_ref()?.name,
        message.system_properties.as_ref()?,
    );
    let handle = system.receipt_handle.clone()?;
    let lite_topic = Handle::parse(&handle).ok()?.lite_topic;
    let popped = lite_topic.map_or_else(
        || topic.clone(),
        |lite_topic| lite::queue_name(topic, lite_topic),
    );
    Some((popped, handle))
}

impl Session {
    /// Notes the answer to a receive with automatic renewal.
    pub(crate) fn note_delivery(
        self: &Arc<Self>,
        messages: &[v2::Message],
        is_broken: Option<Arc<AtomicBool>>,
    ) {
        let messages = Vec::from_iter(messages.iter().filter_map(receipt_of));
        let Some(first) = messages
            .first()
            .and_then(|(_, handle)| ReceiptHandle::parse(handle))
        else {
            return;
        };
        let bytes = messages
            .iter()
            .map(|(topic, handle)| 2 * (topic.len() + handle.len()))
            .sum();
        let delivery = Delivery {
            at: Instant::now(),
            broker_name: first.broker_name.to_owned(),
            messages,
            is_broken,
            _memory: self.outbox.account.take(Holder::Sessions, bytes),
        };
        let mut deliveries = lock(&self.deliveries);
        deliveries.queue.push_back(Arc::new(delivery));
        if !mem::replace(&mut deliveries.has_task, true) {
            tokio::spawn(Arc::clone(self).report_deliveries());
        }
    }

    /// Runs while there are deliveries. Those that were confirmed by the client outlast its connection.
    async fn report_deliveries(self: Arc<Self>) {
        let invisible = Duration::from_millis(self.gateway.broker.config().grpc_invisible_ms);
        while timeout(DELAY, self.gateway.stopped()).await.is_err() {
            let (heard, has_ended) = (self.heard(), self.has_ended());
            self.lease(|one| one.has_arrived(heard) && one.at.elapsed() >= DELAY)
                .await;
            let mut deliveries = lock(&self.deliveries);
            deliveries.queue.retain(|left| {
                left.at.elapsed() < invisible && (left.has_arrived(heard) || !has_ended)
            });
            if deliveries.queue.is_empty() {
                *deliveries = Deliveries::default();
                return;
            }
        }
        self.lease_all().await;
    }

    pub(super) async fn lease_all(&self) {
        let heard = self.heard();
        self.lease(|one| one.has_arrived(heard)).await;
    }

    /// Reports the deliveries that are due, and keeps those of broker names that cannot be reached.
    async fn lease(&self, is_due: impl Fn(&Delivery) -> bool) {
        let mut by_name = BTreeMap::<String, Vec<Arc<Delivery>>>::new();
        for delivery in lock(&self.deliveries)
            .queue
            .iter()
            .filter(|delivery| is_due(delivery))
        {
            by_name
                .entry(delivery.broker_name.clone())
                .or_default()
                .push(Arc::clone(delivery));
        }
        join_all(
            by_name
                .iter()
                .map(|(name, deliveries)| self.lease_at(name, deliveries)),
        )
        .await;
    }

    async fn lease_at(&self, broker_name: &str, deliveries: &[Arc<Delivery>]) {
        for chunk in deliveries.chunks(DELIVERIES_MAX) {
            let mut lease = Lease {
                group: self.profile().group.clone(),
                by_topic: BTreeMap::new(),
            };
            for (topic, handle) in chunk.iter().flat_map(|delivery| &delivery.messages) {
                lease
                    .by_topic
                    .entry(topic.clone())
                    .or_default()
                    .all
                    .push(handle.clone());
            }
            if self
                .gateway
                .at_leader(broker_name, &self.call(LEADER_TIMEOUT), &lease)
                .await
                .is_err()
            {
                break;
            }
            let is_done = |left: &Arc<Delivery>| chunk.iter().any(|done| Arc::ptr_eq(done, left));
            lock(&self.deliveries).queue.retain(|left| !is_done(left));
        }
    }
}

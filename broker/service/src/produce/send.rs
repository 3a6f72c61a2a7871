//! The way of a send: it is checked, encoded in its stored form and handed to the proposer. It is complete when its
//! entry is applied and, on a `SYNC_MASTER`, enough slaves have it.
//!
//! [`ProduceService::send`] does all of that in the caller's task. [`ProduceService::prepare`] and
//! [`ProduceService::submit`] do it without a task, if the topic exists.

use std::{sync::Arc, time::Duration};

use raftmq_remoting::{batch::items, name};
use raftmq_replica::proposer::Outcome;
use raftmq_state::Reply;
use tokio::time::Instant;

use super::{
    ProduceService, SendMessage, Sent, Stored, batch,
    checks::{self, Queues},
    lite,
    prepared::{Preparation, Prepared, Summary},
};
use crate::{
    access::{Authorized, Caller, Operation},
    catalog::ensure_topic_for_send,
    error::{Cause, Error},
    quotas::Amount,
    replication::Wanted,
};

impl ProduceService {
    /// Stores a message. Creates its topic first, if that is missing and auto-creation is allowed.
    pub async fn send(&self, request: Authorized<'_, SendMessage<'_>>) -> Result<Sent, Error> {
        let started = Instant::now();
        let caller = request.caller();
        let Prepared { command, summary } = self.prepare_with_topics(&request, caller).await?;
        let outcome = self.node.proposer.propose_entry(command).await;
        let wanted = Wanted::of(summary.replicas, &outcome, started);
        let mut result = self.complete(summary, outcome);
        if let (Ok(sent), Some(wanted)) = (&mut result, wanted) {
            sent.slaves_timed_out = !self.in_sync.held(&self.node, wanted).await;
        }
        self.observe(&result, started);
        result
    }

    /// Checks a send and encodes it for [`Self::submit`]. A send whose topic is missing needs [`Self::send`].
    pub fn prepare(&self, request: Authorized<'_, SendMessage<'_>>) -> Result<Preparation, Error> {
        self.check_and_encode(&request, request.caller())
    }

    /// Stores a message that arrived at `started`, and calls `done` with the result. `done` must not block. It may
    /// run before this returns, or on a Raft thread.
    ///
    /// `owner` holds this service and is lent to `done`. So a send touches one reference count that all threads
    /// share, instead of one for the service and another for the front end.
    pub fn submit<O: AsRef<Self> + Send + Sync + 'static>(
        owner: &Arc<O>,
        prepared: Prepared,
        started: Instant,
        done: impl FnOnce(&Arc<O>, Result<Sent, Error>) + Send + 'static,
    ) {
        let Prepared { command, summary } = prepared;
        let finish = move |owner: &Arc<O>, result| {
            O::as_ref(owner).observe(&result, started);
            done(owner, result);
        };
        let proposer = &O::as_ref(owner).node.proposer;
        let owner = Arc::clone(owner);
        proposer.submit(command, move |outcome| {
            let service = O::as_ref(&owner);
            let wanted = Wanted::of(summary.replicas, &outcome, started);
            match (service.complete(summary, outcome), wanted) {
                (Ok(mut sent), Some(wanted)) => {
                    let owner = Arc::clone(&owner);
                    let confirmed = move |is_in_sync: bool| {
                        sent.slaves_timed_out = !is_in_sync;
                        finish(&owner, Ok(sent));
                    };
                    service.in_sync.hold(&service.node, wanted, confirmed);
                }
                (result, _) => finish(&owner, result),
            }
        });
    }

    /// Returns how long a client of this member has to pause after a one-way send, which no quota refuses.
    pub fn pause_after(&self, caller: &Caller, message: &SendMessage<'_>) -> Option<Duration> {
        let may_send = message
            .permissions()
            .into_iter()
            .all(|permission| caller.may(permission));
        if !may_send || self.node.machine.state().topic(message.topic).is_none() {
            return None;
        }
        // The leader counts what it stores. It tells a follower nothing, so that one counts what it forwards.
        let bytes = message.body.len() + message.properties.len();
        let amount = match (self.node.is_serving(), message.is_batch) {
            (true, _) => Amount::default(),
            (false, true) => Amount::new(items(message.body).map_while(Result::ok).count(), bytes),
            (false, false) => Amount::new(1, bytes),
        };
        self.quotas.pause(caller, message.topic, amount)
    }

    /// Prepares a send, and creates the topics that it needs.
    pub(super) async fn prepare_with_topics(
        &self,
        request: &SendMessage<'_>,
        caller: &Caller,
    ) -> Result<Prepared, Error> {
        let mut preparation = self.check_and_encode(request, caller)?;
        // A message that has used up its retries may need its retry topic and then the dead-letter topic.
        for _ in 0..2 {
            let Preparation::MissingTopic(topic) = &preparation else {
                break;
            };
            let model = (request.default_topic, request.default_topic_queue_nums);
            ensure_topic_for_send(&self.node, topic, model, request.unit_mode).await?;
            preparation = self.check_and_encode(request, caller)?;
        }
        match preparation {
            Preparation::Ready(prepared) => Ok(prepared),
            Preparation::MissingTopic(topic) => Err(Error::topic_not_found(&topic)),
        }
    }

    fn check_and_encode(
        &self,
        request: &SendMessage<'_>,
        caller: &Caller,
    ) -> Result<Preparation, Error> {
        let (node, peer) = (&self.node, caller.address);
        let config = node.config();
        checks::check_disk(node, request.body.len())?;
        checks::check_name(request.topic)?;
        let (queues, drained) = {
            let state = node.machine.state();
            let topic = state.topic(request.topic);
            (topic.map(|topic| Queues::of(&topic.config)), state.drain())
        };
        checks::check_drain(&config.broker_name, drained, request.topic)?;
        let Some(queues) = queues else {
            return Ok(Preparation::MissingTopic(request.topic.to_owned()));
        };
        // Without write permission in `brokerPermission`, producers stop sending here once they have refreshed their
        // routes. As in RocketMQ, sends are accepted until then, except to ordered topics.
        if queues.is_ordered {
            checks::check_broker(node)?;
        }
        let queue_id = checks::choose_queue(request.topic, queues, request.queue_id, peer)?;
        checks::check_message(&config, request)?;
        if queues.is_parent {
            lite::check(node, request)?;
        }
        let replicas = self.in_sync.demand(&config, request.properties)?;
        let mut preparation = match request.is_batch {
            true => Preparation::Ready(batch::prepare(node, request, queue_id, peer)?),
            false => self.prepare_single(&config, request, queue_id, queues.write, peer)?,
        };
        if let Preparation::Ready(prepared) = &mut preparation {
            prepared.summary.replicas = replicas;
            let amount = Amount::new(prepared.summary.messages, prepared.summary.bytes);
            // Consumers send to a retry topic what they could not process, and not all of them notice a refusal.
            let may_fail = !request.is_one_way && !name::is_retry_topic(request.topic);
            if config.quotas.send.is_set() {
                self.quotas.send(caller, request.topic, amount, may_fail)?;
            }
        }
        Ok(preparation)
    }

    /// Turns the outcome of a proposal into the result of its send, and counts what was stored.
    pub(super) fn complete(&self, summary: Summary, outcome: Outcome) -> Result<Sent, Error> {
        let Summary {
            messages, bytes, ..
        } = summary;
        let stored = match outcome?.reply {
            Reply::Appended {
                queue_offset,
                physical_offset,
            } => Stored::Message {
                queue_offset,
                physical_offset,
            },
            Reply::AppendedBatch {
                first_queue_offset,
                physical_offsets,
            } => Stored::Batch {
                first_queue_offset,
                physical_offsets,
            },
            Reply::Done if messages == 0 => Stored::Nothing,
            Reply::Rejected { reason } => return Err(Error::rejected(reason, &summary.topic)),
            Reply::Locked(_) | Reply::Popped { .. } | Reply::Done => {
                return Err(Error::new(Cause::Internal, "unexpected reply"));
            }
        };
        self.stats.message_stored(&summary.topic, messages, bytes);
        if summary.is_delayed {
            self.stats.message_delayed(bytes);
        }
        let requests = &self.node.metrics.requests;
        requests.messages_stored_total.inc_by(messages as u64);
        requests.messages_stored_bytes_total.inc_by(bytes as u64);
        Ok(Sent {
            queue_id: summary.queue_id,
            stored,
            unique_key: summary.unique_key,
            recall_handle: summary.recall_handle,
            slaves_timed_out: false,
        })
    }

    /// Records the latency of a send, unless it is left to another leader.
    fn observe(&self, result: &Result<Sent, Error>, started: Instant) {
        if !matches!(result, Err(error) if error.cause == Cause::NotLeader) {
            let seconds = started.elapsed().as_secs_f64();
            self.node.metrics.requests.send_seconds.observe(seconds);
        }
    }
}

//! The way of a send: it is checked, encoded in its stored form and handed to the proposer. It is complete when its
//! entry is applied and, on a `SYNC_MASTER`, enough slaves have it.
//!
//! [`ProduceService::send`] does all of that in the caller's task. [`ProduceService::prepare`] and
//! [`ProduceService::submit`] do it without a task, if the topic exists.

use std::{mem, sync::Arc, time::Duration};

use raftmq_node::{
    access::{Authorized, Caller, Listener, Operation},
    autocreate::ensure_topic_for_send,
    error::{Cause, Error},
    in_sync::{Demand, Wanted},
    leadership::router::Attempt,
    lookup,
    names::layout::{self, Sender},
    quotas::Amount,
};
use raftmq_remoting::{
    batch::items,
    message::MessageRecord,
    name,
    properties::{PROPERTY_REAL_QUEUE_ID, PROPERTY_REAL_TOPIC, PROPERTY_UNIQ_KEY},
};
use raftmq_replica::proposer::{Outcome, Proposal, Proposer, SubmitError};
use raftmq_state::{Reject, Reply};
use tokio::time::Instant;

use super::{
    ProduceService, SendMessage, Sent, Stored, batch,
    checks::{self, Queues},
    lite,
    prepared::{Preparation, Prepared, Summary},
};
use crate::{
    arrivals::Announcement,
    dedup::{self, Keys, Ticket, Verdict},
    timers::recall::recall_handle,
};

/// The messages of a call get another entry from this size on, since an entry has at most 16 MiB. Unit: bytes.
const TOGETHER_BYTES: usize = 8 << 20;

/// Whether a quota cannot refuse a send, because its client would not notice. Consumers send to a retry topic what they
/// could not process, with the number of their attempts.
fn is_paused_instead(message: &SendMessage<'_>) -> bool {
    message.is_one_way || message.reconsume_times > 0 && name::is_retry_topic(message.topic)
}

/// Messages of one call that are to share an entry.
#[derive(Default)]
struct Together {
    proposals: Vec<Proposal>,
    announcements: Vec<Announcement>,
    bytes: usize,
}

impl Together {
    fn submit(&mut self, proposer: &Proposer) {
        let entry = mem::take(self);
        proposer.submit_together(entry.proposals);
        entry.announcements.into_iter().for_each(Announcement::send);
    }
}

impl ProduceService {
    /// Stores a message. Creates its topic first, if that is missing and auto-creation is allowed.
    /// A member that may repeat the send gives its `attempt`.
    pub async fn send(
        &self,
        request: Authorized<'_, SendMessage<'_>>,
        attempt: Option<Attempt>,
    ) -> Result<Sent, Error> {
        let started = Instant::now();
        let mut prepared = self.prepare_with_topics(&request, request.caller()).await?;
        let ticket = match self
            .dedup
            .decide(
                &mut prepared.command,
                prepared.keys.take(),
                attempt,
                started,
                || {},
            )
            .await?
        {
            Verdict::New(ticket) => ticket,
            Verdict::Repeat(originals) => {
                return Box::pin(self.repeated(prepared.summary, originals, started)).await;
            }
        };
        let announcement = prepared.announce(self);
        let Prepared {
            command,
            summary,
            client,
            ..
        } = prepared;
        let outcome = ticket.of_client(client).submit(&self.node, command);
        announcement.send();
        let outcome = outcome.await;
        let wanted = Wanted::of(summary.demand.brokers(), &outcome, started);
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
        mut prepared: Prepared,
        started: Instant,
        done: impl FnOnce(&Arc<O>, Result<Sent, Error>) + Send + 'static,
    ) {
        let service = O::as_ref(owner);
        match service.dedup.admit_new(prepared.keys.take()) {
            Ok(ticket) => {
                let announcement = prepared.announce(service);
                Self::proposal(owner, prepared, ticket, started, done)
                    .submit(&service.node.proposer);
                announcement.send();
            }
            Err(keys) => {
                prepared.keys = Some(keys);
                let owner = Arc::clone(owner);
                let task = async move {
                    Self::submit_together(&owner, [(prepared, done)], None, started).await
                };
                service.node.proposer.answering().spawn(task);
            }
        }
    }

    /// Like [`Self::submit`], for the messages of one call, which a member may repeat. They share an entry, except beyond
    /// 8 MiB or where one waits for a pending key. It returns once each has its place in the order of the log, or is known to
    /// be a repeat. If the future is dropped before, so are the callbacks of the messages that have no place.
    pub async fn submit_together<O: AsRef<Self> + Send + Sync + 'static>(
        owner: &Arc<O>,
        messages: impl IntoIterator<
            Item = (
                Prepared,
                impl FnOnce(&Arc<O>, Result<Sent, Error>) + Send + 'static,
            ),
        >,
        attempt: Option<Attempt>,
        started: Instant,
    ) {
        let service = O::as_ref(owner);
        let (proposer, mut entry) = (&service.node.proposer, Together::default());
        // Each message has the whole time for its verdict, until one gets none.
        let mut decided = started;
        for (position, (mut prepared, done)) in messages.into_iter().enumerate() {
            if entry.bytes >= TOGETHER_BYTES {
                entry.submit(proposer);
            }
            let (command, keys) = (&mut prepared.command, prepared.keys.take());
            let attempt = attempt.map(|attempt| attempt.of_part(position));
            // The pending key may be that of an earlier message here, or of a call that waits for one of those.
            let on_pending = || entry.submit(proposer);
            let verdict = service
                .dedup
                .decide(command, keys, attempt, decided, on_pending)
                .await;
            if verdict.is_ok() {
                decided = Instant::now();
            }
            match verdict {
                Ok(Verdict::New(ticket)) => {
                    entry.bytes += prepared.command.len();
                    entry.announcements.push(prepared.announce(service));
                    entry
                        .proposals
                        .push(Self::proposal(owner, prepared, ticket, started, done));
                }
                Ok(Verdict::Repeat(originals)) => {
                    let repeated = service.repeated(prepared.summary, originals, started);
                    done(owner, Box::pin(repeated).await);
                }
                Err(error) => done(owner, Err(error)),
            }
        }
        entry.submit(proposer);
    }

    fn proposal<O: AsRef<Self> + Send + Sync + 'static>(
        owner: &Arc<O>,
        prepared: Prepared,
        ticket: Ticket,
        started: Instant,
        done: impl FnOnce(&Arc<O>, Result<Sent, Error>) + Send + 'static,
    ) -> Proposal {
        let Prepared {
            command,
            summary,
            client,
            ..
        } = prepared;
        let finish = move |owner: &Arc<O>, result| {
            O::as_ref(owner).observe(&result, started);
            done(owner, result);
        };
        let owner = Arc::clone(owner);
        ticket.of_client(client).proposal(command, move |outcome| {
            let service = O::as_ref(&owner);
            let wanted = Wanted::of(summary.demand.brokers(), &outcome, started);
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
        })
    }

    /// Returns the result of the send that has stored these messages, once enough slaves have them.
    async fn repeated(
        &self,
        summary: Summary,
        originals: Vec<MessageRecord>,
        started: Instant,
    ) -> Result<Sent, Error> {
        let first = originals.first().ok_or(SubmitError::Unknown)?;
        let property = |name| first.properties.get(name);
        let waits = lookup::real_topic(&first.topic, property(PROPERTY_REAL_TOPIC)) != first.topic;
        let real_queue_id = property(PROPERTY_REAL_QUEUE_ID).filter(|_| waits);
        let (stored, unique_key) = match summary.is_batch {
            true => {
                let stored = Stored::Batch {
                    first_queue_offset: first.queue_offset,
                    physical_offsets: originals.iter().map(|one| one.physical_offset).collect(),
                };
                (stored, summary.unique_key)
            }
            false => {
                let stored = Stored::Message {
                    queue_offset: first.queue_offset,
                    physical_offset: first.physical_offset,
                };
                (stored, property(PROPERTY_UNIQ_KEY).map(str::to_owned))
            }
        };
        let slaves_timed_out =
            match Wanted::of_applied(summary.demand.brokers(), &self.node, started) {
                Some(wanted) => !self.in_sync.held(&self.node, wanted).await,
                None => false,
            };
        Ok(Sent {
            queue_id: real_queue_id
                .and_then(|id| id.parse().ok())
                .unwrap_or(first.queue_id),
            stored,
            unique_key,
            recall_handle: recall_handle(&self.node, first),
            slaves_timed_out,
            lacks_slave: summary.demand == Demand::AbsentSlave,
        })
    }

    /// Returns how long a client of this member has to pause after a send that no quota refuses.
    pub fn pause_after(&self, caller: &Caller, message: &SendMessage<'_>) -> Option<Duration> {
        let may_send = message
            .permissions()
            .into_iter()
            .all(|permission| caller.may(permission));
        if !may_send
            || !is_paused_instead(message)
            || self.node.machine.state().topic(message.topic).is_none()
        {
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
        checks::check_disk(node, request.topic, request.body.len())?;
        checks::check_name_is_ours(node)?;
        checks::check_name(request.topic)?;
        let (queues, has_window, drained) = {
            let state = node.machine.state();
            let (topic, own) = (state.topic(request.topic), &config.broker_name);
            // The gRPC front end has checked that, with what it knows of the layout.
            if caller.listener != Listener::Grpc {
                let sender = if request.is_one_way {
                    Sender::OneWay
                } else {
                    Sender::Client
                };
                layout::check(
                    (&state, &node.opened),
                    own,
                    (request.topic, request.queue_id),
                    sender,
                )?;
            }
            let has_window = topic.is_some_and(|topic| dedup::window_ms(&topic.config).is_some());
            (
                topic.map(|topic| Queues::of(&topic.config)),
                has_window,
                state
                    .drain()
                    .filter(|_| !layout::has_keys_to_move(&state, own, request.topic)),
            )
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
        let demand = self.in_sync.demand(node, request.properties)?;
        let mut preparation = match request.is_batch {
            true => Preparation::Ready(batch::prepare(node, request, queue_id, caller)?),
            false => self.prepare_single(&config, request, queue_id, queues.write, caller)?,
        };
        if let Preparation::Ready(prepared) = &mut preparation {
            prepared.admit(node, (caller, request.topic), demand)?;
            prepared.client = Some(peer);
            if has_window {
                prepared.keys = Keys::of(request.topic, &prepared.command)?;
            }
            let amount = Amount::new(prepared.summary.messages, prepared.summary.bytes);
            let may_fail = !is_paused_instead(request);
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
            Reply::Rejected {
                reason: Reject::StaleDelivery,
            } => return Err(layout::being_resized(&summary.topic)),
            Reply::Rejected { reason } => return Err(Error::rejected(reason, &summary.topic)),
            Reply::Locked(_) | Reply::Popped { .. } | Reply::Done => {
                return Err(Error::new(Cause::Internal, "unexpected reply"));
            }
        };
        self.stats.message_stored(&summary.topic, messages, bytes);
        if summary.detour == Some(name::SCHEDULE_TOPIC) {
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
            lacks_slave: summary.demand == Demand::AbsentSlave,
        })
    }

    /// Records the latency of a send, unless it is left to another leader.
    fn observe(&self, result: &Result<Sent, Error>, started: Instant) {
        if !matches!(result, Err(error) if error.cause == Cause::NotLeader) {
            let took = started.elapsed();
            self.node
                .metrics
                .requests
                .send_seconds
                .observe(took.as_secs_f64());
            self.stats.longest_send.note(took);
        }
    }
}

//! Acknowledges popped messages, or changes their invisible time.
//!
//! A receipt identifies a message by queue, offset and pop time. Acknowledging one that is no longer in flight
//! succeeds, as in RocketMQ: a client that retries after an unknown outcome had usually succeeded the first time.

use std::{mem, net::SocketAddr};

use raftmq_node::{
    Node,
    access::{Authorized, Operation, Permission},
    error::{Cause, Error},
    lookup::bounds_of,
};
use raftmq_remoting::{
    name,
    pop::{ORDERED_REVIVE_QUEUE_ID, PopSource, ReceiptHandle},
};
use raftmq_replica::proposer::{SubmitError, Urgency};
use raftmq_state::{Command, Places, Pop as PopCommand, PopAck, PopChange, Reject, Reply, lite};
use tokio::sync::oneshot;

use super::{PopService, checks::invisible_ms_of};

/// Most acknowledgements in one command. Each covers up to 64 messages.
const COMMAND_ACKS_MAX: usize = 1_024;

/// A popped message as a client names it. Nothing of it is checked yet.
#[derive(Clone, Copy, Debug)]
pub struct Receipt<'a> {
    pub group: &'a str,
    /// The topic that stores the message, which may be a retry topic or the queue name of a lite topic.
    pub topic: &'a str,
    pub queue_id: i32,
    pub queue_offset: i64,
    /// The text of its [`ReceiptHandle`].
    pub handle: &'a str,
}

impl<'a> Receipt<'a> {
    /// Who may pop a topic may also finish its retries and its lite topics.
    fn permissions(&self) -> [Permission<'a>; 2] {
        let popped = name::popped_topic(self.topic, self.group);
        let popped = lite::split(self.topic).map(|(parent, _)| parent).or(popped);
        Permission::to_consume(self.group, popped.unwrap_or(self.topic))
    }
}

/// Acknowledges one message.
#[derive(Debug)]
pub struct AckMessage<'a>(pub Receipt<'a>);

impl Operation for AckMessage<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.0.permissions()
    }
}

/// Acknowledges many messages.
#[derive(Debug)]
pub struct AckMessages<'a>(pub Vec<QueueAck<'a>>);

impl Operation for AckMessages<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        let acks = self.0.iter();
        acks.flat_map(|ack| Permission::to_consume(ack.group, ack.topic))
    }
}

/// Messages that one pop has taken from one queue.
#[derive(Debug)]
pub struct QueueAck<'a> {
    pub group: &'a str,
    /// The topic that was popped.
    pub topic: &'a str,
    pub source: PopSource,
    pub queue_id: i32,
    pub popped_ms: u64,
    pub is_ordered: bool,
    /// An error if they could not be decoded. It fails the batch only if the queue exists.
    pub offsets: Result<OffsetSet, Error>,
}

/// Queue offsets that lie close together. As a list, those of one request could take hundreds of megabytes.
#[derive(Debug)]
pub struct OffsetSet {
    start: i64,
    bits: Vec<u8>,
}

impl OffsetSet {
    /// The lowest bit of the first byte stands for `start`. Returns `None` if an offset overflows.
    pub fn new(start: i64, bits: Vec<u8>) -> Option<Self> {
        let used = (0_i64..).zip(&bits).filter(|(_, byte)| **byte != 0);
        let highest = used.map(|(at, byte)| at * 8 + i64::from(byte.ilog2()));
        start.checked_add(highest.max().unwrap_or(0))?;
        Some(Self { start, bits })
    }

    /// Returns the offsets in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = i64> {
        let bytes = self.bits.iter();
        let bits = bytes.flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
        let set = (0..).zip(bits).filter(|(_, is_set)| *is_set);
        set.map(|(at, _)| self.start + at)
    }
}

/// Gives a message a new deadline.
#[derive(Debug)]
pub struct ChangeInvisibleTime<'a> {
    pub receipt: Receipt<'a>,
    /// Counted from now.
    pub invisible_ms: u64,
    /// Whether its next delivery does not count as a retry.
    pub keeps_count: bool,
}

impl Operation for ChangeInvisibleTime<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        self.receipt.permissions()
    }
}

/// What the new receipt of a message with a new deadline is made from.
#[derive(Debug)]
pub struct Renewed {
    /// An orderly message keeps its pop time. Unit: ms since 1970.
    pub popped_ms: u64,
    /// Counted from `popped_ms`.
    pub invisible_ms: u64,
    pub is_ordered: bool,
}

impl PopService {
    pub async fn ack(&self, request: Authorized<'_, AckMessage<'_>>) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        self.submit_ack(request, move |result| {
            // The caller may have given up; the message is acknowledged all the same.
            let _ = sender.send(result);
        });
        receiver
            .await
            .unwrap_or_else(|_| Err(SubmitError::Unknown.into()))
    }

    /// Like [`Self::ack`], for a caller without a task. `done` runs later on this runtime, and must not block.
    pub fn submit_ack(
        &self,
        request: Authorized<'_, AckMessage<'_>>,
        done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let client = request.caller().address;
        self.acks
            .submit(client, request.into_inner().0, Box::new(done));
    }

    /// Unknown queues and offsets beyond the end of a queue are ignored, as in RocketMQ.
    pub async fn ack_batch(&self, request: Authorized<'_, AckMessages<'_>>) -> Result<(), Error> {
        let node = &self.parts.node;
        // A request normally has one group; several are processed one after the other.
        for of_group in request.0.chunk_by(|one, other| one.group == other.group) {
            let urgency = match of_group.iter().any(|ack| ack.is_ordered) {
                true => Urgency::High,
                false => Urgency::Normal,
            };
            let client = request.caller().address;
            let mut acks = Vec::new();
            for ack in of_group {
                acks.extend(acks_of(node, ack).await?);
                if acks.len() >= COMMAND_ACKS_MAX {
                    propose_acks(
                        node,
                        (client, Urgency::High),
                        ack.group,
                        mem::take(&mut acks),
                        1,
                    )
                    .await?;
                }
            }
            if let Some(last) = of_group.last().filter(|_| !acks.is_empty()) {
                propose_acks(node, (client, urgency), last.group, acks, 1).await?;
            }
            for ack in of_group {
                if ack.is_ordered {
                    self.waits.wake(ack.group, ack.topic);
                }
            }
        }
        Ok(())
    }

    /// Changes the deadline of one message. Unlike in RocketMQ, this fails for a message that was
    /// acknowledged or is already being redelivered.
    pub async fn change_invisible_time(
        &self,
        request: Authorized<'_, ChangeInvisibleTime<'_>>,
    ) -> Result<Renewed, Error> {
        let node = &self.parts.node;
        let origin = Origin::of(request.receipt);
        let receipt = origin.check(
            node,
            origin.bounds(node).await?,
            request.receipt.queue_offset,
        )?;
        if !node.accepts_metadata() {
            return Err(Error::disk_full());
        }
        let invisible_ms = invisible_ms_of(node, request.invisible_ms);
        if receipt.is_ordered {
            self.end_lease(
                receipt.group,
                receipt.topic,
                (receipt.queue_id, receipt.queue_offset, receipt.popped_ms),
            );
        }
        let popped_again_ms = node.clock.now_ms();
        let change = Command::Pop(PopCommand::Change(PopChange {
            group: receipt.group.to_owned(),
            topic: receipt.topic.to_owned(),
            queue_id: receipt.queue_id,
            queue_offset: receipt.queue_offset,
            popped_ms: receipt.popped_ms,
            popped_again_ms,
            invisible_ms,
            keeps_count: request.keeps_count,
        }));
        if let Reply::Rejected { reason } = node.proposer.propose(change.encode()).await? {
            return Err(match reason {
                Reject::NotPopped => Error::new(Cause::NotInFlight, reason.to_string()),
                reason => Error::rejected(reason, receipt.topic),
            });
        }
        if receipt.is_ordered {
            // Parked pops sleep until the old deadline.
            self.waits.wake(receipt.group, receipt.topic);
        }
        let popped_ms = match receipt.is_ordered {
            true => receipt.popped_ms,
            false => popped_again_ms,
        };
        let due_ms = popped_again_ms.saturating_add(u64::from(invisible_ms));
        Ok(Renewed {
            popped_ms,
            invisible_ms: due_ms.saturating_sub(popped_ms),
            is_ordered: receipt.is_ordered,
        })
    }
}

/// A [`Receipt`] that fits its queue.
pub(super) struct Checked<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub queue_id: u32,
    pub queue_offset: u64,
    pub popped_ms: u64,
    pub is_ordered: bool,
}

/// The pop and the queue that a [`Receipt`] names.
#[derive(PartialEq, Eq)]
pub(super) struct Origin<Text> {
    queue_id: i32,
    /// The time of the pop and whether it was in order, or else the text that is no handle.
    pop: Result<(u64, bool), Text>,
    group: Text,
    topic: Text,
}

impl Origin<String> {
    pub(super) fn borrowed(&self) -> Origin<&str> {
        Origin {
            queue_id: self.queue_id,
            pop: self.pop.as_ref().copied().map_err(String::as_str),
            group: self.group.as_str(),
            topic: self.topic.as_str(),
        }
    }
}

impl<'a> Origin<&'a str> {
    pub(super) fn of(receipt: Receipt<'a>) -> Self {
        let pop = ReceiptHandle::parse(receipt.handle).map(|handle| {
            let is_ordered = handle.revive_queue_id == ORDERED_REVIVE_QUEUE_ID;
            (unsigned(handle.pop_time_ms), is_ordered)
        });
        Self {
            queue_id: receipt.queue_id,
            pop: pop.ok_or(receipt.handle),
            group: receipt.group,
            topic: receipt.topic,
        }
    }

    pub(super) fn owned(&self) -> Origin<String> {
        Origin {
            queue_id: self.queue_id,
            pop: self.pop.map_err(str::to_owned),
            group: self.group.to_owned(),
            topic: self.topic.to_owned(),
        }
    }

    /// Returns the first and next offset of the queue, for [`Self::check`].
    pub(super) async fn bounds(&self, node: &Node) -> Result<(i64, i64), Error> {
        bounds(node, self.topic, self.queue_id).await
    }

    /// Checks the receipt of one message.
    pub(super) fn check(
        &self,
        node: &Node,
        (min, max): (i64, i64),
        queue_offset: i64,
    ) -> Result<Checked<'a>, Error> {
        let Self {
            queue_id,
            pop,
            group,
            topic,
        } = *self;
        // Retention may have deleted a message that its consumer still holds.
        let is_known = || {
            let queue = (group, topic, u32::try_from(queue_id).ok()?);
            let (offset, (popped_ms, _)) = (u64::try_from(queue_offset).ok()?, pop.ok()?);
            Some(node.machine.state().has_popped(queue, offset, popped_ms))
        };
        if queue_offset > max || queue_offset < min && is_known() != Some(true) {
            let text = format!(
                "offset is illegal, key:{topic}@{queue_id}, commit:{queue_offset}, store:{min}~{max}"
            );
            return Err(Error::new(Cause::NotInFlight, text));
        }
        let (popped_ms, is_ordered) = pop.map_err(|text| {
            let text = format!("extraInfo is not a receipt handle: {text}");
            Error::new(Cause::InvalidReceipt, text)
        })?;
        Ok(Checked {
            group,
            topic,
            queue_id: u32::try_from(queue_id).unwrap_or(0),
            queue_offset: unsigned(queue_offset),
            popped_ms,
            is_ordered,
        })
    }
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Returns the first and next offset of a queue. Includes queues that the topic no longer exposes:
/// some of their messages may be in flight.
async fn bounds(node: &Node, topic: &str, queue_id: i32) -> Result<(i64, i64), Error> {
    let queue = {
        let state = node.machine.state();
        let queue = u32::try_from(queue_id)
            .ok()
            .and_then(|id| state.topics.queue_or_lite(topic, id));
        if queue.is_none() && lite::split(topic).is_some() {
            return Err(Error::new(
                Cause::NotInFlight,
                "the lite topic does not exist any more",
            ));
        }
        if queue.is_none() && state.topic(topic).is_none() {
            return Err(Error::topic_not_found(topic));
        }
        queue.map(|queue| queue.number)
    };
    let Some(queue) = queue else {
        let text = format!("queueId[{queue_id}] is illegal, topic:[{topic}]");
        return Err(Error::new(Cause::QueueNotFound, text));
    };
    let (min, max) = bounds_of(node, queue).await?;
    let signed = |offset| i64::try_from(offset).unwrap_or(i64::MAX);
    Ok((signed(min), signed(max)))
}

/// Proposes the acknowledgements of this many `requests` as one command.
pub(super) async fn propose_acks(
    node: &Node,
    (client, urgency): (SocketAddr, Urgency),
    group: &str,
    acks: Vec<PopAck>,
    requests: usize,
) -> Result<(), Error> {
    if !node.accepts_metadata() {
        return Err(Error::disk_full());
    }
    let places = acks
        .iter()
        .map(|ack| u64::from(ack.places.mask.count_ones()));
    let acked = &node.metrics.pops.acked_total;
    let count = places.sum();
    let group = group.to_owned();
    let command = PopCommand::Ack { group, acks }.encode();
    let reply = node
        .proposer
        .propose_for(client, urgency, command, requests)
        .await?;
    if let Reply::Rejected { reason } = reply {
        return Err(Error::rejected(reason, ""));
    }
    acked.inc_by(count);
    Ok(())
}

async fn acks_of(node: &Node, ack: &QueueAck<'_>) -> Result<Vec<PopAck>, Error> {
    let topic = ack.source.topic(ack.topic, ack.group);
    let Ok((_, max)) = bounds(node, &topic, ack.queue_id).await else {
        return Ok(Vec::new());
    };
    let offsets = ack.offsets.as_ref().map_err(Error::clone)?;
    let inside = offsets.iter().filter(|offset| (0..max).contains(offset));
    let places = Places::of(inside.map(unsigned));
    let acks = places.into_iter().map(|places| PopAck {
        topic: topic.clone(),
        queue_id: u32::try_from(ack.queue_id).unwrap_or(0),
        popped_ms: ack.popped_ms,
        places,
    });
    Ok(acks.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_needs_the_permission_of_the_topic_that_was_popped() {
        for (topic, needed) in [
            ("T", "T"),
            ("%LMQ%$T$a", "T"),
            ("%RETRY%g_T", "T"),
            ("%RETRY%g+T", "T"),
            ("%RETRY%h_T", "%RETRY%h_T"),
        ] {
            let receipt = Receipt {
                group: "g",
                topic,
                queue_id: 0,
                queue_offset: 0,
                handle: "",
            };
            assert_eq!(receipt.permissions(), Permission::to_consume("g", needed));
        }
    }
}

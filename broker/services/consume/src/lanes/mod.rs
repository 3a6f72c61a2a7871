//! What releases leave behind: counts the messages of lanes, hands them to the base when a release is rolled back
//! (`hand_over.rs`), and hands skipped messages to their group (`skipped.rs`). One task does all that in the leader.
//!
//! `raftmq_state::lane` decides whose a message is, and `raftmq_catalog` opens, closes and ends lanes.
//!
//! Lag is a difference of offsets, so a lane whose canary has stopped would seem to be owed all new messages of its base.
//! The leader therefore moves its offsets up to the first message that is really the lane's.

mod hand_over;
mod skipped;
mod status;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_groups::{
    clients::{ClientService, activity::Way},
    filter::{FilterParser, Selection},
    offsets::commits::OffsetCommits,
};
use raftmq_node::{
    Node,
    error::{Cause, Error},
    leadership::purged,
};
use raftmq_produce::sending::ProduceService;
use raftmq_remoting::{
    message::{MessageRecord, MessageView, views},
    name,
    properties::PROPERTY_ORIGIN_GROUP,
};
use raftmq_replica::lag::lanes::{Backlog, Unread};
use raftmq_state::{Command, Pop, PopPart, PopTake, Reply, lane::Lane};
use tokio::time::{Instant, sleep};

pub use self::{hand_over::HandOverLane, status::ListLanes};
use crate::pull::{
    QueueReader, leave_popped,
    read::{Found, Range},
};

const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// Reads of one queue before the lane's offset is moved, and the other queues get their turn.
const READS_PER_PASS: usize = 64;
/// How long a consumer counts as reading after its last call.
const READS_WITHIN: Duration = Duration::from_secs(5);
/// Messages and bytes in one read.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct LaneService {
    pub node: Arc<Node>,
    pub reader: Arc<QueueReader>,
    pub filters: Arc<FilterParser>,
    pub clients: Arc<ClientService>,
    pub commits: Arc<OffsetCommits>,
    pub produce: Arc<ProduceService>,
    /// By removed lane, when a request has last handed over its messages, or else when its removal was noticed.
    pub asked: Mutex<BTreeMap<String, Instant>>,
}

/// Decodes the messages that were read.
fn records_in(found: &Found) -> Result<Vec<MessageRecord>, Error> {
    let decoded =
        views(&found.body).map(|view| MessageRecord::decode(&found.body.slice_ref(view?.record())));
    let all = decoded.collect::<Result<_, _>>();
    all.map_err(|error| Error::new(Cause::InvalidMessage, error.to_string()))
}

impl LaneService {
    /// Returns the background tasks.
    pub fn tasks(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        let this = Arc::clone(self);
        vec![Box::pin(async move {
            tokio::join!(biased; this.tend_lanes(), this.deliver_skipped());
        })]
    }

    async fn tend_lanes(&self) {
        loop {
            self.node.until_serving().await;
            let (lanes, mut has_more) = (
                Vec::from_iter(self.node.machine.state().lanes.iter().cloned()),
                false,
            );
            for lane in lanes {
                match self.pass_foreign(&lane).await {
                    Ok(has_moved) => has_more |= has_moved,
                    Err(error) => {
                        tracing::debug!(lane = lane.group, %error, "failed to move the offsets of a lane")
                    }
                }
            }
            if !(self.finish_removals().await || has_more) {
                sleep(self.node.until_tick(PASS_INTERVAL)).await;
            }
        }
    }

    /// Moves a lane past the messages of others. Returns whether it has stopped in the midst of them.
    async fn pass_foreign(&self, lane: &Lane) -> Result<bool, Error> {
        let mut has_more = false;
        for unread in self.backlog(lane).await?.unread {
            if self.is_left_to_consumers(lane, &unread) {
                continue;
            }
            let (mut next, mut reads) = (unread.offsets.start, 0);
            while next < unread.offsets.end && reads < READS_PER_PASS {
                let Some(found) = self.read(lane, &unread, next).await? else {
                    break;
                };
                (next, reads) = (
                    found.offsets.first().copied().unwrap_or(found.next),
                    reads + 1,
                );
                if found.messages > 0 {
                    break;
                }
            }
            if unread.committed != Some(next) {
                let pass = Pop::Take(self.passing(lane, &unread, next));
                let reply = self.node.propose(Command::Pop(pass)).await?;
                has_more |=
                    reads == READS_PER_PASS && reply == (Reply::Popped { taken: vec![true] });
            }
        }
        Ok(has_more)
    }

    /// The consumers of an open lane move its offsets themselves. Those of a closed one may not: a lite pull consumer
    /// commits only after a message. Passing would end a reset that a consumer has yet to follow.
    fn is_left_to_consumers(&self, lane: &Lane, unread: &Unread) -> bool {
        let (
            activity,
            group,
            Unread {
                topic, queue_id, ..
            },
        ) = (self.clients.activity(), &lane.group, unread);
        let reads = |way| activity.reads(group, topic, way, READS_WITHIN);
        let is_moving = self
            .node
            .machine
            .state()
            .moves
            .get(group, topic, *queue_id)
            .is_some();
        (reads(Way::Pull) || reads(Way::Pop) || activity.is_tended(group, topic, *queue_id))
            && (lane.closed.is_none() || is_moving)
    }

    async fn backlog(&self, lane: &Lane) -> Result<Backlog, Error> {
        let (machine, lane) = (Arc::clone(&self.node.machine), lane.clone());
        Ok(self
            .node
            .cold_reads
            .run(move || Backlog::of(&machine, &lane))
            .await?)
    }

    /// Reads on from an offset, and keeps the lane's messages. Returns `None` if this broker cannot get further now.
    async fn read(&self, lane: &Lane, unread: &Unread, from: u64) -> Result<Option<Found>, Error> {
        let (
            node,
            group,
            Unread {
                topic, queue_id, ..
            },
        ) = (&self.node, &lane.group, unread);
        let left = usize::try_from(unread.offsets.end - from).unwrap_or(usize::MAX);
        let range = Range {
            queue: unread.number,
            filter: None,
            offset: i64::try_from(from).unwrap_or(i64::MAX),
            messages_max: left.min(MESSAGES_MAX),
            bytes_max: BYTES_MAX,
        };
        let mut found = self.reader.look_at(range).await?;
        found.read(node).await?;
        if found.next <= from {
            return Ok(None);
        }
        if found.skips_purged() {
            if !purged::consumer_may_skip(node, topic, *queue_id).await {
                return Ok(None);
            }
            node.count_skipped(
                (group, topic, *queue_id),
                from..found.next.min(unread.offsets.end),
            )
            .await;
        }
        found.select(
            &Selection::default().after_read(node, group, topic),
            MESSAGES_MAX,
        );
        // The name of a retry topic may stand for two groups.
        leave_popped(group, topic, &mut found, MESSAGES_MAX);
        if found.messages > 0 && name::popped_topic(topic, group).is_some() {
            let is_own = |view: &MessageView<'_>| {
                view.property(PROPERTY_ORIGIN_GROUP)
                    .is_none_or(|origin| origin == group)
            };
            found.keep(is_own, MESSAGES_MAX);
        }
        Ok(Some(found))
    }

    /// Returns the pop of no message that moves a lane to `next`, unless its offset has changed.
    fn passing(&self, lane: &Lane, unread: &Unread, next: u64) -> PopTake {
        let part = PopPart {
            topic: unread.topic.clone(),
            queue_id: unread.queue_id,
            expected: unread.committed,
            next,
            places: Vec::new(),
        };
        PopTake {
            group: lane.group.clone(),
            popped_ms: self.node.clock.now_ms(),
            invisible_ms: 0,
            order: None,
            parts: vec![part],
        }
    }
}

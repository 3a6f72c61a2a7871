//! Keeps a leader from skipping messages that it has purged and another voter still has.
//!
//! Each replica purges for itself, so one with a fuller disk has a shorter log. Before a leader moves a consumer or a
//! delivery past missing messages, it asks the other voters where that queue begins. If one has more of it, nothing is
//! skipped, and that voter takes over. The lead only moves to longer logs, so it does not go back and forth. A voter
//! that does not answer may be restarting, so it is waited for, up to [`RETURN_TIMEOUT`].

use std::{fmt::Debug, sync::Arc, time::Duration};

use raftmq_telemetry::status::RaftStatus;
use tokio::time::{Instant, sleep};

use super::ranking::{self, Survey, Voter};
use crate::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    local::members::ask_each,
};

/// Longest wait for a voter. A healthy one answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a voter that has stopped answering may still bring messages back.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause after a failed hand-over, which holds up sends for a moment.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(3);
/// For how long after taking over a leader does not hand over to a full voter, which would stop the sends again.
const FULL_HOLDER_PAUSE: Duration = Duration::from_secs(30);

/// A leader's question where a queue begins in this member's log.
#[derive(Debug)]
pub struct QueueStart<'a> {
    pub topic: &'a str,
    pub queue_id: u32,
}

impl Operation for QueueStart<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// Like [`may_skip`], for a consumer, which has no claim to expired messages.
pub async fn consumer_may_skip(node: &Arc<Node>, topic: &str, queue_id: u32) -> bool {
    has_expired(node, topic) || may_skip(node, topic, queue_id, u64::MAX).await
}

/// Returns the offset below which consumers can no longer get the messages of a queue that this leader has purged; `None`
/// while a voter has not told.
///
/// Lags and previews leave out what only others have. So a better voter that has more is asked to take over, if it keeps up
/// and accepts messages.
pub async fn gone_for_consumers(node: &Arc<Node>, topic: &str, queue_id: u32) -> Option<u64> {
    let status = Arc::clone(&node.consensus.status().borrow());
    let own = min_offset(node, topic, queue_id).await?;
    if has_expired(node, topic) || status.voters.len() < 2 || own <= floor(node, topic, queue_id) {
        return Some(own);
    }
    let (holders, is_complete) = holders(node, &status, &(topic.to_owned(), queue_id), own).await;
    let keeps_up = |id: u64| holders.iter().any(|one| one.id == id && !one.is_behind);
    if holders.iter().any(|holder| !holder.is_behind) {
        let mut voters = Survey::take(node).await.better();
        voters.retain(|voter| keeps_up(voter.id) && voter.standing.has_room());
        if !voters.is_empty() {
            hand_over(node, async move { voters });
        }
    }
    is_complete.then(|| holders.iter().map(|holder| holder.min).fold(own, u64::min))
}

/// Whether all that this log has lost of a topic is older than the retention time.
fn has_expired(node: &Node, topic: &str) -> bool {
    let begin = node.machine.log().min_physical();
    let kept_ms = node.config().retention.reserved_ms();
    let expired_ms = node.time.expired_ms(kept_ms);
    let mut rolls = node.consensus.checkpoints().rolls().into_iter();
    let first = rolls.find(|roll| roll.physical_offset >= begin);
    let has_expired = first.is_some_and(|roll| roll.last_store_timestamp_ms <= expired_ms);
    let unread_ms = node.config().retention.unread.ms();
    has_expired && !node.machine.state().may_outlive_log(topic, unread_ms)
}

/// Returns whether an offset that a search by time has found is the first of its queue only in this leader's log.
/// A consumer that began there would skip messages.
pub async fn cuts_search_short(node: &Arc<Node>, topic: &str, queue_id: u32, found: u64) -> bool {
    found > 0
        && node.machine.log().purged_id().is_some()
        && min_offset(node, topic, queue_id)
            .await
            .is_none_or(|min| found <= min)
        && !consumer_may_skip(node, topic, queue_id).await
}

/// Refuses the result of a search by time while a voter with older messages takes over.
pub async fn check_complete(
    node: &Arc<Node>,
    topic: &str,
    queue_id: u32,
    found: u64,
) -> Result<(), Error> {
    if cuts_search_short(node, topic, queue_id, found).await {
        let text = "another broker has older messages and takes over, or is down and may have some; try again";
        return Err(Error::new(Cause::HandingOver, text));
    }
    Ok(())
}

/// Returns whether this leader may give up the messages of a queue that it has purged below the offset `below`.
/// Otherwise the caller tries again later; a voter that has some of them is asked to take over.
pub async fn may_skip(node: &Arc<Node>, topic: &str, queue_id: u32, below: u64) -> bool {
    let status = Arc::clone(&node.consensus.status().borrow());
    if below == 0 || status.voters.len() < 2 {
        return true;
    }
    let Some(own) = min_offset(node, topic, queue_id).await else {
        return false;
    };
    if own <= floor(node, topic, queue_id) {
        return true;
    }
    let (below, key) = (below.min(own), (topic.to_owned(), queue_id));
    let logs = &node.peer_logs;
    let gone = logs.with(&status, |known| known.gone_below.get(&key).copied());
    if below <= gone.unwrap_or(0) {
        return true;
    }
    let (holders, is_complete) = holders(node, &status, &key, below).await;
    if !holders.is_empty() {
        let led_since = logs.with(&status, |known| known.led_since);
        let is_new = led_since.is_some_and(|since| since.elapsed() < FULL_HOLDER_PAUSE);
        hand_over(node, in_order(Arc::clone(node), holders, is_new));
        return false;
    }
    if !is_complete {
        return false;
    }
    logs.with(&status, |known| known.gone_below.insert(key, below));
    true
}

/// A voter that has messages of a queue which this leader has purged.
#[derive(Debug)]
struct Holder {
    /// The longest log is often that of a voter which is stuck with a full disk.
    is_behind: bool,
    /// The first offset that it has.
    min: u64,
    id: u64,
}

/// Returns the other voters whose queue begins below an offset, and whether all voters have told.
async fn holders(
    node: &Node,
    status: &RaftStatus,
    queue: &(String, u32),
    below: u64,
) -> (Vec<Holder>, bool) {
    let others = status.voters.iter().map(|voter| voter.id);
    let others: Vec<u64> = others.filter(|id| *id != status.node_id).collect();
    let answers = ask_each(&others, |id| ask(node, status, id, queue)).await;
    let is_behind = |id| {
        let peer = status.peers.iter().find(|peer| peer.id == id);
        peer.is_none_or(|peer| peer.matched_index < status.applied_index)
    };
    let longer = answers.heard.iter().filter(|(_, min)| *min < below);
    let holders = Vec::from_iter(longer.map(|&(id, min)| Holder {
        is_behind: is_behind(id),
        min,
        id,
    }));
    (holders, answers.silent.is_empty())
}

/// Returns the holders in the order in which they are asked to lead, although they may be worse than this leader.
async fn in_order(node: Arc<Node>, holders: Vec<Holder>, skips_full: bool) -> Vec<Voter> {
    let holder = |voter: &Voter| holders.iter().find(|holder| holder.id == voter.id);
    let mut voters = Survey::take(&node).await.others();
    voters.retain(|voter| holder(voter).is_some() && !(skips_full && voter.standing.is_full));
    voters.sort_by_key(|voter| holder(voter).map(|holder| holder.is_behind));
    voters
}

/// Returns the first offset of a queue that a voter has: `u64::MAX` if there is none to wait for, and `None`
/// if the voter has not told, and is alive or may still return.
async fn ask(
    node: &Node,
    status: &RaftStatus,
    voter: u64,
    (topic, queue_id): &(String, u32),
) -> Option<u64> {
    let progress = status.peers.iter().find(|peer| peer.id == voter)?;
    let needs_snapshot =
        progress.matched_index.is_some() && progress.matched_index < status.purged_index;
    if needs_snapshot && !progress.answers {
        // It could not lead with the log that it has. One that answers has its snapshot in a moment, unless that is
        // withheld for these very messages.
        return Some(u64::MAX);
    }
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    match node
        .log_peers
        .min_offset(voter, topic, *queue_id, deadline)
        .await
    {
        Ok(offset) => offset,
        Err(_) => {
            let since = node
                .peer_logs
                .with(status, |known| known.silent_since.get(&voter).copied());
            (since?.elapsed() >= RETURN_TIMEOUT).then_some(u64::MAX)
        }
    }
}

/// Returns the offset below which the group has deleted the messages of a queue.
fn floor(node: &Node, topic: &str, queue_id: u32) -> u64 {
    let state = node.machine.state();
    let queue = state.topics.queue_or_lite(topic, queue_id);
    queue
        .and_then(|queue| state.kept.get(queue.number))
        .map_or(0, |kept| kept.floor)
}

/// Tells a leader where a queue begins on this node.
pub async fn answer(node: &Arc<Node>, asked: Authorized<'_, QueueStart<'_>>) -> Option<u64> {
    min_offset(node, asked.topic, asked.queue_id).await
}

/// Returns the first offset of a queue in this node's log, or 0 for an unknown queue; `None` if the disk is too busy.
async fn min_offset(node: &Arc<Node>, topic: &str, queue_id: u32) -> Option<u64> {
    let number = {
        let state = node.machine.state();
        let queue = state.topics.queue_or_lite(topic, queue_id);
        queue.map(|queue| queue.number)
    };
    let machine = Arc::clone(&node.machine);
    let read = move || number.map_or(0, |number| machine.bounds_in_log(number).0);
    node.cold_reads.run(read).await.ok()
}

/// Asks these voters to take over, in the background, unless that is under way.
pub fn hand_over(node: &Arc<Node>, voters: impl Future<Output = Vec<Voter>> + Send + 'static) {
    let turn = Arc::clone(&node.peer_logs.leaving).try_lock_owned();
    let Some(turn) = turn.ok().filter(|_| node.is_serving()) else {
        return;
    };
    let node = Arc::clone(node);
    tokio::spawn(async move {
        let why = "another node has messages that are needed and were purged here";
        ranking::hand_over(&node, voters.await, why).await;
        if node.is_serving() {
            sleep(HAND_OVER_PAUSE).await;
        }
        drop(turn);
    });
}

//! Deletes the oldest messages of the largest backlogs when the disks of a quorum are full of them.
//!
//! This is the only way in which a full disk costs a consumer group messages. The leader raises floors through the log,
//! so all members lose the same messages, and each then purges what the floors have freed.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use raftmq_node::{Node, error::Error, local::findings::Finding};
use raftmq_produce::timers::Upcoming;
use raftmq_state::kept::{PackedMessage, QueueName};
use raftmq_store::{
    StoreError,
    index::{IndexUnit, QueueIndex},
};
use tokio::time::sleep;

use super::{
    expiry::Expiry,
    floors::{self, Floors},
    needs::Protection,
    off_thread,
    plan::Planner,
    voter_disks::VoterDisks,
};

/// The leader deletes at most one segment's worth of backlog in this time.
const INTERVAL: Duration = Duration::from_secs(1);
const UNITS_AT_A_TIME: u64 = 64;
/// Most topics that the warning about a loss names.
const NAMED_MAX: usize = 10;

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>, timers: Arc<Upcoming>) {
    let mut end = 0;
    loop {
        node.until_serving().await;
        sleep(node.until_tick(INTERVAL)).await;
        let was = std::mem::replace(&mut end, node.machine.log().max_physical());
        let is_short = node.disk.used_percent() > node.config().retention.clean_forcibly_ratio;
        // An idle group does not ask its members.
        let may_matter = is_short || was != end || !node.accepts_message(0);
        if may_matter
            && may_delete(&node)
            && let Err(error) = trim(&node, &timers).await
        {
            tracing::warn!(%error, "failed to limit the backlog");
        }
    }
}

fn may_delete(node: &Node) -> bool {
    node.is_serving() && node.config().retention.clean_forcibly
}

async fn trim(node: &Arc<Node>, timers: &Arc<Upcoming>) -> Result<(), Error> {
    let disks = VoterDisks::ask(node).await?;
    let Some(room) = disks.quorum_room() else {
        return Ok(());
    };
    let settings = || node.machine.state().topics.version();
    let (before, expiry, timers) = (settings(), Expiry::of(node).await?, Arc::clone(timers));
    let floors = off_thread(move || choose(&expiry, &timers, room)).await?;
    // A topic may have got a `retention.time` meanwhile.
    if floors.is_empty() || !may_delete(node) || settings() != before {
        return Ok(());
    }
    let mut topics = Vec::from_iter(floors.iter().map(|(queue, _)| queue.topic.as_str()));
    topics.dedup();
    topics.truncate(NAMED_MAX);
    node.findings.set(Finding::UnreadAtRisk, true);
    tracing::warn!(
        topics = topics.join(", "),
        "the disk is full of unread messages; deleting the oldest of these topics"
    );
    floors::raise(node, floors).await
}

/// Returns the floors for one step toward a backlog that fits a log of `room` bytes. May wait for the disk.
fn choose(expiry: &Expiry, timers: &Upcoming, room: u64) -> Result<Floors, StoreError> {
    let (machine, planner) = (&expiry.node.machine, Planner::new(expiry, timers, true)?);
    let backlogs = planner.backlogs(Protection::Promised)?;
    let segment_bytes = machine.log().config().segment_bytes;
    let mut left = backlogs.excess(room).min(segment_bytes);
    let cuts = backlogs.cuts(left);
    let mut queues = BTreeMap::from_iter(cuts.iter().map(|(topic, _)| (*topic, Vec::new())));
    for need in planner.needs() {
        if let Some(of_topic) = queues.get_mut(&*need.backlog_name()) {
            let runs = Protection::Backlog.on(need);
            let runs = runs.map(|(offsets, _)| offsets.start..offsets.end.min(need.promised));
            of_topic.push(Cursor::new(&need.queue, runs));
        }
    }
    let mut floors = Floors::new();
    // Messages go whole, so among many equal topics the first ones may be enough.
    for (topic, bytes) in cuts {
        let cursors = queues.remove(topic).unwrap_or_default();
        let freed = pass_oldest(machine.index(), cursors, bytes.min(left), &mut floors)?;
        left = left.saturating_sub(freed);
    }
    Ok(floors)
}

/// Goes through the backlog of one queue, from its oldest message on.
struct Cursor<'a> {
    queue: &'a QueueName,
    /// The offsets that have not been read yet, last first.
    runs: Vec<Range<u64>>,
    /// The messages that have been read and not passed yet, last first.
    units: Vec<(u64, IndexUnit)>,
    floor: Option<u64>,
}

impl<'a> Cursor<'a> {
    fn new(queue: &'a QueueName, runs: impl Iterator<Item = Range<u64>>) -> Self {
        let mut runs = Vec::from_iter(runs.filter(|run| !run.is_empty()));
        runs.reverse();
        Self {
            queue,
            runs,
            units: Vec::new(),
            floor: None,
        }
    }

    /// Returns the address of the next message.
    fn peek(&mut self, index: &QueueIndex) -> Result<Option<u64>, StoreError> {
        while self.units.is_empty()
            && let Some(run) = self.runs.pop()
        {
            let count = UNITS_AT_A_TIME.min(run.end - run.start);
            let units = index.read_anywhere(self.queue.number, run.start, count as usize)?;
            let rest = run.start + units.len() as u64..run.end;
            // Without units, the run has been deleted meanwhile.
            if !units.is_empty() && !rest.is_empty() {
                self.runs.push(rest);
            }
            self.units.extend((run.start..).zip(units));
            self.units.reverse();
        }
        Ok(self.units.last().map(|(_, unit)| unit.physical_offset))
    }

    /// Passes the next message, and returns what it would take in a pack. Unit: bytes.
    fn pass(&mut self) -> u64 {
        self.units.pop().map_or(0, |(offset, unit)| {
            self.floor = Some(offset + 1);
            u64::from(unit.size) + PackedMessage::HEAD_BYTES as u64
        })
    }
}

/// Adds the floors that delete the oldest `bytes` of these queues, rounded up to whole messages. Returns that size.
fn pass_oldest(
    index: &QueueIndex,
    mut cursors: Vec<Cursor<'_>>,
    bytes: u64,
    floors: &mut Floors,
) -> Result<u64, StoreError> {
    let (mut by_address, mut freed) = (BTreeMap::new(), 0);
    for (at, cursor) in cursors.iter_mut().enumerate().filter(|_| bytes > 0) {
        by_address.extend(cursor.peek(index)?.map(|address| (address, at)));
    }
    while freed < bytes
        && let Some((_, at)) = by_address.pop_first()
    {
        freed += cursors[at].pass();
        by_address.extend(cursors[at].peek(index)?.map(|address| (address, at)));
    }
    let raised = |cursor: Cursor<'_>| Some((cursor.queue.clone(), cursor.floor?));
    floors.extend(cursors.into_iter().filter_map(raised));
    Ok(freed)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use raftmq_simulated_disk::disk::SimDisk;

    use super::*;

    #[test]
    fn the_oldest_backlog_of_all_queues_goes_and_consumed_messages_do_not_count() {
        let index =
            QueueIndex::open(Arc::new(SimDisk::default()), Path::new("/index"), None).unwrap();
        for number in 0..1_000 {
            let unit = IndexUnit {
                physical_offset: 100 * number,
                size: 100 - PackedMessage::HEAD_BYTES as u32,
                tags_code: 0,
                store_timestamp_ms: 1,
            };
            index.append(&[((number % 2) as u32, number / 2, unit)]);
        }
        let queues = [0, 1].map(|number| QueueName::new("T", number, number));
        let cut = |bytes| {
            let cursors = vec![
                Cursor::new(&queues[0], [5..6, 300..500].into_iter()),
                Cursor::new(&queues[1], std::iter::once(200..500)),
            ];
            let mut floors = Floors::new();
            let freed = pass_oldest(&index, cursors, bytes, &mut floors).unwrap();
            let floors = floors.iter().map(|(queue, floor)| (queue.queue_id, *floor));
            (freed, Vec::from_iter(floors))
        };
        assert_eq!(cut(0), (0, vec![]));
        assert_eq!(cut(1), (100, vec![(0, 6)]));
        assert_eq!(cut(10_100), (10_100, vec![(0, 6), (1, 300)]));
        assert_eq!(cut(10_300), (10_300, vec![(0, 301), (1, 301)]));
        assert_eq!(cut(u64::MAX), (50_100, vec![(0, 500), (1, 500)]));
    }
}

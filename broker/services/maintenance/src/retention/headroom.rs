//! Reserves the disk space that copying the backlog will take, and starts the copy while that space is still free.
//!
//! The backlog of a segment is copied before the segment is purged, so the log must grow before it can shrink. Starting
//! at `diskSpaceCleanForciblyRatio` is too late if a segment is larger than the space above that watermark, or if the
//! backlog consists of tiny messages, whose copies are much larger than the originals. The copy could not start, and
//! sends would be refused until the consumers have caught up.
//!
//! The headroom is the most by which the copies get ahead of the purges, sampled at about 16 coming purges (`SAMPLES`),
//! plus the working room of `packing.rs`. Sends and merges of the consume queue must leave the headroom free. An early
//! copy (`Pressure::Early`) is due when sends are within a margin of the headroom. The margin is the gap between
//! `diskSpaceCleanForciblyRatio` and `diskSpaceWarningLevelRatio`, from 1 % to 5 % (`MARGIN_PERCENT_MAX`) of the
//! volume, and at least the size of the largest message or of a segment, whichever is smaller.
//!
//! Sends go on during the copies, and a run of segments that hold only backlog frees nothing for them. So an early copy is
//! also due when the copies and those sends would come within the margin of `diskSpaceWarningLevelRatio`. It allows
//! for one byte sent for each ten that are copied, which is the worst ratio at which anything is copied at all.
//!
//! No early copy is made if it would free too little (`is_worth_copying`), or if it does not fit any more. Sends must then
//! reach `diskSpaceCleanForciblyRatio`, where the segments without a backlog are purged, so they leave only as much of the
//! headroom as lies above it. The headroom is 0 if `cleanFileForciblyEnable` is false.
//!
//! A task of its own recomputes the headroom every 10 s (`INTERVAL`), every 1 s while a copy is due
//! (`INTERVAL_WHILE_DUE`), and when the free space has changed by 1/4 of the margin (`MARGIN_PART`).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raftmq_node::{Node, error::Error};
use raftmq_produce::timers::Upcoming;
use raftmq_replica::{checkpoint::RollPoint, disk_guard::room};
use raftmq_state::kept::PackedMessage;
use raftmq_store::{CommitLog, DiskSpace, HEADER_BYTES, PAYLOAD_BYTES_MAX, StoreError};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{
    backlog::{Backlogs, COPIED_PERCENT_MAX, is_within},
    disk_space,
    expiry::Expiry,
    needs::Protection,
    off_thread,
    packing::working_room,
    plan::Planner,
};

/// What a message takes in the consume queue, and what a packed one takes. Unit: bytes.
const UNIT_BYTES: u64 = 28;
const INDEX_BYTES: u64 = 2 * UNIT_BYTES;
/// Copying begins when sends have this much of the volume left, or less if the watermarks are closer. Unit: percent.
pub(super) const MARGIN_PERCENT_MAX: u8 = 5;
/// The headroom is recomputed when the free space has changed by the margin divided by this number.
const MARGIN_PART: u64 = 4;
const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_WHILE_DUE: Duration = Duration::from_secs(1);
/// The headroom is computed for about this many of the coming purges.
const SAMPLES: usize = 16;

/// Tells the disk guard how much space sends must leave, and retention when to start an early copy. Runs as a task of
/// its own, because sends go on while retention copies and purges.
#[derive(Debug)]
pub(super) struct Headroom {
    node: Arc<Node>,
    timers: Arc<Upcoming>,
    is_due: AtomicBool,
    is_purging: AtomicBool,
    /// Held during an update and during a purge that makes room, so that the two never overlap.
    turn: Mutex<()>,
}

/// What copying the backlog will take if the disk goes on filling up.
#[derive(Clone, Copy, Debug, Default)]
struct Outlook {
    /// The space that sends must leave for copying the backlog. Unit: bytes.
    headroom: u64,
    is_due: bool,
    /// How much sends may still write when copying begins. Unit: bytes.
    margin: u64,
}

impl Headroom {
    pub(super) fn new(node: Arc<Node>, timers: Arc<Upcoming>) -> Self {
        Self {
            node,
            timers,
            is_due: AtomicBool::default(),
            is_purging: AtomicBool::default(),
            turn: Mutex::default(),
        }
    }

    /// Whether copying has to begin, because sends are about to reach the headroom.
    pub(super) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Relaxed)
    }

    /// Records whether a purge is running. During a purge, the log is already shorter while its space is not yet free.
    pub(super) fn note_purging(&self, is_purging: bool) {
        self.is_purging.store(is_purging, Ordering::SeqCst);
    }

    /// Follows the disk for as long as the process runs.
    pub(super) async fn run(self: Arc<Self>) {
        let (node, log) = (&*self.node, self.node.machine.log());
        let (mut next, mut last_room, mut step) = (Instant::now(), 0, 0);
        loop {
            sleep(disk_space::interval(node)).await;
            if Instant::now() < next && room(log).abs_diff(last_room) < step {
                continue;
            }
            last_room = room(log);
            let outlook = {
                let _turn = self.turn.lock().await;
                self.update().await
            };
            step = outlook.margin / MARGIN_PART;
            next = Instant::now()
                + if outlook.is_due {
                    INTERVAL_WHILE_DUE
                } else {
                    INTERVAL
                };
        }
    }

    /// Runs a purge on a disk that is short of space. Sends get none of the freed space until the headroom for the next
    /// copy is known, which cannot be computed while the log is shorter than its files.
    pub(super) async fn hold_during(
        self: &Arc<Self>,
        until: RollPoint,
        purge: impl Future<Output = bool>,
    ) -> bool {
        let _turn = self.turn.lock().await;
        let (node, log) = (&*self.node, self.node.machine.log());
        let freed = until.physical_offset.saturating_sub(log.min_physical());
        let most = headroom_upper_bound(node, &node.consensus.checkpoints().rolls());
        log.space()
            .set_headroom(most.min(log.space().headroom() + freed));
        let is_purged = purge.await;
        self.update().await;
        is_purged
    }

    /// Recomputes and publishes the headroom. The caller holds `turn`.
    async fn update(self: &Arc<Self>) -> Outlook {
        let log = self.node.machine.log();
        let mut outlook = Outlook::default();
        match self.look_ahead().await {
            Ok(found) => outlook = found,
            Err(error) => {
                tracing::warn!(%error, "failed to add up the unread messages");
                outlook.margin = u64::MAX;
            }
        }
        log.space().set_headroom(outlook.headroom);
        self.is_due.store(outlook.is_due, Ordering::Relaxed);
        outlook
    }

    async fn look_ahead(self: &Arc<Self>) -> Result<Outlook, Error> {
        let (this, expiry) = (Arc::clone(self), Expiry::of(&self.node).await?);
        off_thread(move || this.outlook(&expiry)).await
    }

    /// Computes the headroom from the present backlog and free space. May block on the disk.
    fn outlook(&self, expiry: &Expiry) -> Result<Outlook, StoreError> {
        let (node, log, config) = (&*self.node, self.node.machine.log(), self.node.config());
        let (retention, margin) = (&config.retention, margin(node)?);
        let mut outlook = Outlook {
            margin,
            ..Outlook::default()
        };
        let rolls = node.consensus.checkpoints().rolls();
        let has_rolls = purges(log.min_physical(), &rolls).next().is_some();
        if !has_rolls || !retention.clean_forcibly {
            return Ok(outlook);
        }
        let is_near = |headroom| node.disk.room_for_messages(log, headroom) < margin;
        // Passing `diskSpaceWarningLevelRatio` would stop the sends of all topics.
        let below_warning = node.disk.room_below_watermark(log);
        let would_stop_sends = |growth| below_warning < growth + margin;
        let log_bytes = log.max_physical().saturating_sub(log.min_physical());
        // Sends go on until the next computation, so this test looks one more margin ahead.
        let most = headroom_upper_bound(node, &rolls);
        let may_matter =
            is_near(most + margin) || would_stop_sends(most + sent_during(log_bytes) + margin);
        let above_watermark = room_above_watermark(node)?;
        // A fast producer may get further, and then stops at this bound.
        outlook.headroom = most.min(above_watermark);
        if !may_matter {
            return Ok(outlook);
        }
        let planner = Planner::new(expiry, &self.timers)?;
        let peak = peak(&planner, &rolls)?;
        let needed = peak.copies + working_room(log);
        outlook.headroom = if peak.copies > 0 {
            needed.min(above_watermark)
        } else {
            0
        };
        if peak.copies == 0 {
            return Ok(outlook);
        }
        let backlogs = planner.backlogs()?;
        if !is_worth_copying(&planner, &backlogs, margin)? {
            return Ok(outlook);
        }
        // A log that is nearly all backlog would be copied for ever.
        let spares_sends = would_stop_sends(peak.with_sends + working_room(log))
            && backlogs.is_worth_copying(log_bytes);
        let is_purging = self.is_purging.load(Ordering::SeqCst);
        log.look_at_space()?;
        // The figure is an estimate, so a copy that has begun goes on until it fails.
        let fits = needed <= room(log) || self.is_due();
        if fits || is_purging {
            (outlook.headroom, outlook.is_due) =
                (needed, fits && (is_near(needed) || spares_sends));
        }
        Ok(outlook)
    }
}

fn margin(node: &Node) -> Result<u64, StoreError> {
    let (config, volume) = (node.config(), node.machine.log().look_at_space()?);
    let retention = &config.retention;
    let percent = retention
        .warning_ratio
        .saturating_sub(retention.clean_forcibly_ratio)
        .clamp(1, MARGIN_PERCENT_MAX);
    let share = volume.total_bytes() / 100 * u64::from(percent);
    // A send that is refused for the headroom must make the copy due.
    Ok(share.max(largest_message(node)))
}

/// In practice, no message is larger than a segment. Unit: bytes.
fn largest_message(node: &Node) -> u64 {
    let segment_bytes = node.machine.log().config().segment_bytes;
    segment_bytes.min(node.config().max_message_size.into())
}

fn watermark(node: &Node, volume: DiskSpace) -> u64 {
    volume.total_bytes() / 100 * u64::from(node.config().retention.clean_forcibly_ratio)
}

/// Returns the largest headroom with which sends still pass `diskSpaceCleanForciblyRatio`.
fn room_above_watermark(node: &Node) -> Result<u64, StoreError> {
    let log = node.machine.log();
    let volume = log.look_at_space()?;
    let reach = volume.used_bytes + node.disk.room_for_messages(log, 0);
    Ok(reach.saturating_sub(watermark(node, volume) + largest_message(node)))
}

/// Whether an early copy frees enough, although copies are larger than their originals.
fn is_worth_copying(
    planner: &Planner,
    backlogs: &Backlogs,
    margin: u64,
) -> Result<bool, StoreError> {
    let (node, log) = (planner.node, planner.node.machine.log());
    let backlog = backlogs.promised + backlogs.backlog;
    let (log_bytes, messages) = (planner.log_bytes(u64::MAX), planner.backlog_messages());
    let pays_in = |log_bytes| is_within(backlog, COPIED_PERCENT_MAX, log_bytes);
    // The old consume queue entries of copied messages stay for a while.
    let index_growth = (messages * (UNIT_BYTES + INDEX_BYTES))
        .saturating_sub(node.machine.index().total_units() * UNIT_BYTES);

    let volume = log.look_at_space()?;
    let log_at_watermark =
        (log_bytes + watermark(node, volume)).saturating_sub(volume.used_bytes + index_growth);

    let next_headroom =
        backlog.min(log.config().segment_bytes) + working_room(log) + messages * UNIT_BYTES;
    let log_at_next_turn = (log_bytes + node.disk.room_for_messages(log, 0))
        .saturating_sub(index_growth + next_headroom + margin);
    let hardly_grows = messages * INDEX_BYTES <= margin;

    Ok((pays_in(log_bytes) || has_oversized_segment(log))
        && backlogs.is_worth_copying(log_at_watermark)
        && (hardly_grows || pays_in(log_at_next_turn)))
}

/// Whether a closed segment was written with a larger segment size than the present one. Copying such a segment is
/// worthwhile even if it frees nothing, because smaller segments need less headroom.
fn has_oversized_segment(log: &CommitLog) -> bool {
    let longest = log.config().segment_bytes + (HEADER_BYTES + PAYLOAD_BYTES_MAX) as u64;
    let bases = log.segment_bases();
    bases.windows(2).any(|pair| pair[1] - pair[0] > longest)
}

/// Returns the headroom if every message were backlog. Does not read the disk.
fn headroom_upper_bound(node: &Node, rolls: &[RollPoint]) -> u64 {
    let (log, index) = (node.machine.log(), node.machine.index());
    let longest = purges(log.min_physical(), rolls).map(|(from, to)| to.physical_offset - from);
    let growth = index.total_units() * (PackedMessage::HEAD_BYTES as u64 + INDEX_BYTES);
    longest.max().unwrap_or(0) + growth + working_room(log)
}

/// By how much the log grows at most during the coming purges. Unit: bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Peak {
    copies: u64,
    /// With the sends that arrive meanwhile.
    with_sends: u64,
}

/// Returns how much may be sent while this much is copied. Unit: bytes.
fn sent_during(copied: u64) -> u64 {
    copied / 100 * (100 - COPIED_PERCENT_MAX)
}

fn peak(planner: &Planner, rolls: &[RollPoint]) -> Result<Peak, StoreError> {
    let mut peak = Peak::default();
    for (from, to) in sampled(planner.node.machine.log().min_physical(), rolls) {
        let moves = planner.moves(to.physical_offset, Protection::Backlog)?;
        let messages = moves.iter().map(|one| one.offsets.end - one.offsets.start);
        let copied = planner.packed_bytes(&moves)? + messages.sum::<u64>() * INDEX_BYTES;
        let growth = |written: u64| written.saturating_sub(planner.log_bytes(from));
        peak.copies = peak.copies.max(growth(copied));
        peak.with_sends = peak.with_sends.max(growth(copied + sent_during(copied)));
    }
    Ok(peak)
}

/// Returns the address at which each purge begins, and the roll point at which it ends.
fn purges(begin: u64, rolls: &[RollPoint]) -> impl Iterator<Item = (u64, RollPoint)> {
    let ahead = rolls
        .iter()
        .filter(move |roll| roll.physical_offset > begin);
    ahead.scan(begin, |from, roll| {
        Some((std::mem::replace(from, roll.physical_offset), *roll))
    })
}

/// Returns the first and the last of the coming purges, all long purges, and an evenly spread sample of the others.
fn sampled(begin: u64, rolls: &[RollPoint]) -> Vec<(u64, RollPoint)> {
    let end = rolls.last().map_or(begin, |last| last.physical_offset);
    let stride = (end.saturating_sub(begin) / SAMPLES as u64).max(1);
    let is_chosen = |(from, to): &(u64, RollPoint)| {
        let crosses = (from - begin) / stride < (to.physical_offset - begin) / stride;
        *from == begin || to.physical_offset == end || crosses
    };
    purges(begin, rolls).filter(is_chosen).collect()
}

#[cfg(test)]
mod tests {
    use raftmq_store::LogId;

    use super::*;

    fn sampled_ends(begin: u64, ends: impl IntoIterator<Item = u64>) -> Vec<(u64, u64)> {
        let roll = |physical_offset| RollPoint {
            id: LogId {
                term: 1,
                node: 0,
                index: physical_offset,
            },
            physical_offset,
            last_store_timestamp_ms: 1,
        };
        let rolls = Vec::from_iter(ends.into_iter().map(roll));
        let ends = |(from, to): (u64, RollPoint)| (from, to.physical_offset);
        sampled(begin, &rolls).into_iter().map(ends).collect()
    }

    #[test]
    fn a_short_log_is_examined_at_each_purge() {
        assert_eq!(sampled_ends(10, [10, 20, 50]), [(10, 20), (20, 50)]);
        assert_eq!(sampled_ends(10, [5]), []);
    }

    #[test]
    fn a_sample_of_a_long_log_has_its_ends_and_its_large_segments() {
        let sample = sampled_ends(0, (1..=700).chain(801..=1_601));
        assert!(sample.len() <= SAMPLES + 2);
        for purge in [(0, 1), (700, 801), (1_600, 1_601)] {
            assert!(sample.contains(&purge), "{purge:?}");
        }
    }
}

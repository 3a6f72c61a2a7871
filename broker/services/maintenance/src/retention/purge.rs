//! The retention loop: decides up to which point this broker purges its log, and purges it.
//!
//! Raft can drop log entries only if a snapshot replaces them. So a purge ends at a roll point, a segment boundary with
//! a checkpoint, and that checkpoint becomes the snapshot. Disks differ, so every broker decides for itself. A pass
//! runs every 10 s (`CLEAN_INTERVAL`), and as soon as a measurement of the disk says that unexpired segments must go. A pass
//! that has only moved a backlog is followed by the next at once, and one that could not purge after 1 s (`RETRY_INTERVAL`).
//!
//! The base rules are RocketMQ's. A segment expires after `fileReservedTime`. Expired segments are purged in the hours
//! of `deleteWhen`, above `diskMaxUsedSpaceRatio`, or at an administrator's request. Above
//! `diskSpaceCleanForciblyRatio`, a pass purges up to the oldest roll point even if nothing has expired, unless
//! `cleanFileForciblyEnable` is false. Those rules alone would delete messages that are still to be delivered, so this
//! module adds the following:
//!
//! - Before a purge, `relocation.rs` copies the messages that must stay, and may postpone the purge. `headroom.rs` can
//!   start such purges below `diskSpaceCleanForciblyRatio`.
//! - Ages are checked against wrong clocks (`ages.rs`). The time between a backup and its restore does not count,
//!   unless an administrator asks for the purge.
//! - Segments that are not archived yet stay until the usage is above `diskSpaceCleanForciblyRatio` or an early copy is
//!   due. Then they go one roll point at a time: a gap in the archive is better than a broker that refuses sends.
//! - A damaged range that all peers have purged cannot be repaired. It is purged with everything before it, uncopied.
//!
//! Each pass also deletes damaged files of the consume queue. A leader with such damage transfers the leadership, at
//! most every 600 s (`TRANSFER_INTERVAL`).

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    error::Error,
    leadership::ranking::{Survey, hand_over},
};
use raftmq_replica::checkpoint::RollPoint;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{ages::Ages, disk_space, expiry::Expiry, plan::Pressure, relocation::Relocator};
use crate::archive::ArchiveService;

/// Interval between cleanups. RocketMQ's `cleanResourceInterval`, 10 s.
const CLEAN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval while unexpired or damaged segments have to be deleted, and cannot be.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Least interval between two leadership transfers because of a damaged consume queue: the other brokers may
/// elect this broker again.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(600);
const MS_PER_HOUR: u64 = 3_600_000;

/// Input of the decision.
#[derive(Clone, Copy, Debug)]
struct Situation {
    /// The time by which messages age. Unit: ms since 1970.
    now_ms: u64,
    /// Messages with a store time up to this time have expired; 0 while the clock cannot be trusted.
    expired_ms: u64,
    /// Whether the local hour is one of `deleteWhen`, or an administrator asks for a cleanup.
    delete_now: bool,
    /// Whether an administrator asks for a cleanup.
    is_asked: bool,
    /// Used space of the file system. Unit: percent.
    disk_used: u8,
    reserved_ms: u64,
    max_used: u8,
    /// Disk usage above which unexpired segments are deleted; `None` if never. Unit: percent.
    clean_forcibly: Option<u8>,
    /// End of the last damaged range that cannot be repaired.
    gone_until: Option<u64>,
}

/// Returns the point up to which the log should be purged now, if any. `rolls` is sorted, oldest first.
fn decide(situation: Situation, rolls: &[RollPoint], purged: Option<u64>) -> Option<RollPoint> {
    let candidates: Vec<&RollPoint> = rolls
        .iter()
        .filter(|roll| purged.is_none_or(|purged| roll.id.index > purged))
        .collect();
    if let Some(until) = situation.gone_until
        && let Some(roll) = candidates.iter().find(|roll| roll.physical_offset >= until)
    {
        return Some(**roll);
    }
    let expired = |roll: &&&RollPoint| {
        // Without messages, nothing expires and no space is gained.
        let has_messages = roll.last_store_timestamp_ms > 0;
        has_messages
            && roll
                .last_store_timestamp_ms
                .saturating_add(situation.reserved_ms)
                <= situation.now_ms
    };
    let newest_expired = candidates
        .iter()
        .rev()
        .find(expired)
        .filter(|_| situation.is_due());
    if let Some(roll) = newest_expired {
        return Some(**roll);
    }
    // Deleting expired segments does not help. Delete the oldest segment; or several, if the state is so
    // large that not every segment has a checkpoint.
    situation
        .clean_forcibly
        .filter(|limit| situation.disk_used > *limit)
        .and_then(|_| candidates.first().map(|roll| **roll))
}

/// Returns the unpurged roll points up to the address `archived`, where the archive ends. If `is_pressed`, the oldest
/// roll point is returned even if the archive lacks its segments.
fn limit_to_archived(
    mut rolls: Vec<RollPoint>,
    purged: Option<u64>,
    archived: u64,
    is_pressed: bool,
) -> Vec<RollPoint> {
    rolls.retain(|roll| purged.is_none_or(|purged| roll.id.index > purged));
    let spare = rolls.partition_point(|roll| roll.physical_offset <= archived);
    rolls.truncate(spare.max(is_pressed.into()));
    rolls
}

impl Situation {
    /// Whether expired segments are deleted now.
    fn is_due(&self) -> bool {
        self.delete_now || self.disk_used > self.max_used
    }
}

/// Cleans up for as long as the process runs, and at once when `asked` is notified.
pub(super) async fn run(
    node: Arc<Node>,
    archive: Arc<ArchiveService>,
    relocator: Relocator,
    asked: Arc<Notify>,
) {
    let mut cleaned = Instant::now();
    let mut ages = Ages::default();
    let (mut left, mut next_pause) = (None, None);
    loop {
        // The copies of another member fill this disk much faster than sends do.
        let pause = next_pause.take();
        let pause = pause.unwrap_or_else(|| disk_space::interval(&node));
        let asked = tokio::select! {
            biased;
            () = asked.notified() => true,
            () = sleep(pause) => false,
        };
        let situation = observe(&node, asked);
        let is_forced = matches!(
            pressure(&node, &situation, &relocator),
            Pressure::Lossless | Pressure::Early | Pressure::Forced
        );
        let is_damaged = situation.gone_until.is_some();
        if asked || is_forced || is_damaged || cleaned.elapsed() >= CLEAN_INTERVAL {
            let log = node.machine.log();
            let (start, end) = (log.min_physical(), log.max_physical());
            clean(
                &node,
                &relocator,
                &mut ages,
                situation,
                archive.needed_from(),
            )
            .await;
            // Sends go on while a backlog at the old end is moved, and only what lies behind it makes room for them.
            let (purged, written) = (
                log.min_physical().saturating_sub(start),
                log.max_physical().saturating_sub(end),
            );
            next_pause = match purged {
                0 => Some(node.until_tick(RETRY_INTERVAL)),
                _ => (is_forced && written > purged / 2).then_some(Duration::ZERO),
            };
            transfer_if_index_damaged(&node, &mut left).await;
            cleaned = Instant::now();
        }
    }
}

async fn clean(
    node: &Arc<Node>,
    relocator: &Relocator,
    ages: &mut Ages,
    mut situation: Situation,
    archived: Option<u64>,
) {
    let (log, consensus) = (node.machine.log(), &node.consensus);
    let mut rolls = consensus.checkpoints().rolls();
    let purged = log.purged_id().map(|id| id.index);
    let pressure = pressure(node, &situation, relocator);
    let times = (situation.expired_ms, situation.now_ms);
    if situation.is_due()
        && !situation.is_asked
        && let Err(error) = leave_out_time_in_archive(node, &mut rolls).await
    {
        tracing::warn!(%error, "failed to read when this log was restored, so no message expires for now");
        situation.expired_ms = 0;
    }
    ages.assign_times(node, &mut rolls, times, situation.is_due())
        .await;
    if let Some(archived) = archived.filter(|_| situation.gone_until.is_none()) {
        let is_pressed = pressure == Pressure::Early
            || situation.disk_used > node.config().retention.clean_forcibly_ratio;
        rolls = limit_to_archived(rolls, purged, archived, is_pressed);
    }
    let mut decided = decide(situation, &rolls, purged);
    let is_ahead = |roll: &RollPoint| purged.is_none_or(|purged| roll.id.index > purged);
    if matches!(pressure, Pressure::Lossless | Pressure::Early) {
        decided = decided.or(rolls.iter().copied().find(is_ahead));
    }
    rolls.retain(|roll| {
        is_ahead(roll) && decided.is_some_and(|last| roll.id.index <= last.id.index)
    });
    while let Some(&last) = rolls.last() {
        let evacuated = match situation.gone_until {
            // The brokers that have purged the damaged range have already copied what had to stay.
            Some(_) => Some(last),
            None => relocator.evacuate(&rolls, pressure).await,
        };
        let Some(evacuated) = evacuated else { break };
        let purging = purge(node, evacuated, situation.disk_used);
        let is_purged = if matches!(pressure, Pressure::Early | Pressure::Forced) {
            relocator.headroom.hold_during(evacuated, purging).await
        } else {
            relocator.headroom.note_purging(true);
            let is_purged = purging.await;
            relocator.headroom.note_purging(false);
            is_purged
        };
        if !is_purged {
            break;
        }
        rolls.retain(|roll| roll.id.index > evacuated.id.index);
    }
    node.machine.index().set_min_physical(log.min_physical());
    tidy(node).await;
    if matches!(
        pressure,
        Pressure::Lossless | Pressure::Early | Pressure::Forced
    ) {
        // The last measurement may include both the copies and the purged segment, which would look like a full disk.
        let node = Arc::clone(node);
        let _ = blocking(move || disk_space::look(&node)).await;
    }
}

fn pressure(node: &Node, situation: &Situation, relocator: &Relocator) -> Pressure {
    let is_full = situation.disk_used > node.config().retention.clean_forcibly_ratio;
    match situation.clean_forcibly {
        Some(_) if relocator.headroom.is_due() => Pressure::Early,
        Some(limit) if situation.disk_used > limit => Pressure::Forced,
        None if is_full => Pressure::Lossless,
        _ if situation.disk_used > situation.max_used => Pressure::AboveMaxUsed,
        _ => Pressure::None,
    }
}

/// Purges the log up to `roll`, and waits until the files are deleted. Returns whether the purge has succeeded.
async fn purge(node: &Arc<Node>, roll: RollPoint, disk_used: u8) -> bool {
    let (log, consensus) = (node.machine.log(), &node.consensus);
    tracing::info!(
        index = roll.id.index,
        physical_offset = roll.physical_offset,
        disk_used,
        "purging the log"
    );
    let before = log.segment_bases();
    let purged = consensus.begin_purge(roll.id.index).await;
    let begin = log.min_physical();
    // Consumers see the new start of the log at once, because deleting the files may take minutes. The next pass must
    // see the freed space, so this pass waits for the deletion.
    node.machine.index().set_min_physical(begin);
    consensus.await_removals().await;
    let pruner = Arc::clone(node);
    // A task that does not panic is lost only when the runtime shuts down.
    let _ = blocking(move || pruner.sizes.prune(pruner.machine.index())).await;
    let removed = before.iter().filter(|base| **base < begin).count();
    node.metrics
        .log
        .segments_removed_total
        .inc_by(removed as u64);
    purged
        .inspect_err(|error| tracing::warn!(%error, "failed to purge the log"))
        .is_ok()
}

/// Renews the disk reserve, and deletes damaged files of the consume queue.
async fn tidy(node: &Node) {
    let (checkpoints, index) = (
        Arc::clone(node.consensus.checkpoints()),
        Arc::clone(node.machine.index()),
    );
    let tidied = blocking(move || {
        checkpoints.hold_reserve();
        index.delete_damaged()
    });
    match tidied.await {
        Ok(Ok(0)) => {}
        Ok(Ok(files)) => {
            node.metrics.log.damages_total.inc_by(files as u64);
            tracing::error!(
                files,
                "the consume queue is damaged, and some messages cannot be pulled from this broker; restart it to \
                 rebuild the consume queue from the log"
            );
        }
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to delete damaged files of the consume queue");
        }
        Err(error) => {
            tracing::error!(%error, "failed to maintain the disk reserve and the consume queue");
        }
    }
}

/// Makes the messages of a restored log younger by the time from its last message to the restore, for each restore.
async fn leave_out_time_in_archive(node: &Arc<Node>, rolls: &mut [RollPoint]) -> Result<(), Error> {
    let restores = Expiry::of(node).await?.restores;
    for roll in rolls {
        // Also the roll points after a restore, as long as they have no newer message.
        let later = restores
            .iter()
            .filter(|(until_ms, _)| (1..=*until_ms).contains(&roll.last_store_timestamp_ms));
        let archived_ms: u64 = later
            .map(|(until_ms, since_ms)| since_ms.saturating_sub(*until_ms))
            .sum();
        roll.last_store_timestamp_ms += archived_ms;
    }
    Ok(())
}

/// Transfers the leadership if this node's consume queue is damaged, so that consumers cannot get some
/// messages here. Each node has its own consume queue. `left` is the time of the last attempt.
async fn transfer_if_index_damaged(node: &Node, left: &mut Option<Instant>) {
    let is_early = left.is_some_and(|left| left.elapsed() < TRANSFER_INTERVAL);
    if is_early || !node.is_serving() || !node.machine.index().is_damaged() {
        return;
    }
    let voters = Survey::take(node).await.better();
    if !voters.is_empty() {
        *left = Some(Instant::now());
        hand_over(node, voters, "the consume queue is damaged").await;
    }
}

fn observe(node: &Node, asked: bool) -> Situation {
    let config = node.config();
    let log = node.machine.log();
    let gone_until = log.damage().gone_until();
    let now_ms = node.clock.now_ms();
    let hour = (now_ms + node.clock.local_offset_ms()) / MS_PER_HOUR % 24;
    let retention = &config.retention;
    let is_delete_hour = retention
        .delete_when_hours
        .iter()
        .any(|when| u64::from(*when) == hour);
    let reserved_ms = retention.reserved_ms();
    let expired_ms = match asked {
        true => node.time.expired_on_request_ms(reserved_ms),
        false => node.time.expired_ms(reserved_ms),
    };
    Situation {
        now_ms: if expired_ms > 0 {
            expired_ms + reserved_ms
        } else {
            now_ms
        },
        expired_ms,
        delete_now: asked || is_delete_hour,
        is_asked: asked,
        disk_used: node.disk.used_percent(),
        reserved_ms,
        max_used: retention.max_used_ratio,
        clean_forcibly: retention
            .clean_forcibly
            .then_some(retention.clean_forcibly_ratio),
        gone_until: (gone_until > log.min_physical()).then_some(gone_until),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_store::LogId;

    use super::*;

    fn roll(index: u64, last_store_timestamp_ms: u64) -> RollPoint {
        let id = LogId {
            term: 1,
            node: 0,
            index,
        };
        RollPoint {
            id,
            physical_offset: index * 100,
            last_store_timestamp_ms,
        }
    }

    fn situation(delete_now: bool, disk_used: u8) -> Situation {
        Situation {
            now_ms: 1000,
            expired_ms: 900,
            delete_now,
            is_asked: false,
            disk_used,
            reserved_ms: 100,
            max_used: 75,
            clean_forcibly: Some(85),
            gone_until: None,
        }
    }

    #[test]
    fn expired_segments_go_at_the_hour_or_under_pressure() {
        let rolls = [roll(10, 500), roll(20, 900), roll(30, 950)];
        assert_eq!(decide(situation(true, 10), &rolls, None), Some(rolls[1]));
        assert_eq!(decide(situation(false, 76), &rolls, None), Some(rolls[1]));
        assert_eq!(decide(situation(false, 75), &rolls, None), None);
        assert_eq!(decide(situation(true, 10), &rolls, Some(20)), None);
    }

    #[test]
    fn a_point_whose_newest_message_is_unknown_is_never_expired() {
        assert_eq!(decide(situation(true, 80), &[roll(10, 0)], None), None);
    }

    #[test]
    fn what_nobody_can_mend_goes_with_what_lies_before_it() {
        let rolls = [roll(10, 990), roll(20, 995), roll(30, 996)];
        let damaged = Situation {
            gone_until: Some(1500),
            ..situation(false, 10)
        };
        assert_eq!(decide(damaged, &rolls, None), Some(rolls[1]));
        // There is no checkpoint behind it yet.
        assert_eq!(decide(damaged, &rolls[..1], None), None);
    }

    #[test]
    fn a_full_disk_gives_up_the_oldest_segment_only() {
        let rolls = [roll(10, 990), roll(20, 995)];
        assert_eq!(decide(situation(true, 85), &rolls, None), None);
        assert_eq!(decide(situation(false, 86), &rolls, None), Some(rolls[0]));
        assert_eq!(
            decide(situation(false, 86), &rolls, Some(10)),
            Some(rolls[1])
        );
        assert_eq!(decide(situation(false, 99), &rolls, Some(20)), None);
        let kept = Situation {
            clean_forcibly: None,
            ..situation(true, 99)
        };
        assert_eq!(decide(kept, &rolls, None), None);
    }

    #[test]
    fn what_the_archive_lacks_goes_only_under_pressure_and_one_segment_at_a_time() {
        let rolls = [1, 2, 3].map(|index| roll(index, 1));
        let spare = |purged, archived, is_pressed| {
            let spare = limit_to_archived(rolls.to_vec(), purged, archived, is_pressed);
            spare.iter().map(|roll| roll.id.index).collect::<Vec<_>>()
        };
        let second = rolls[1].physical_offset;
        assert_eq!(spare(None, second - 1, false), [1]);
        assert_eq!(spare(None, second, false), [1, 2]);
        assert_eq!(spare(None, second, true), [1, 2]);
        assert_eq!(spare(Some(1), 0, false), [0; 0]);
        assert_eq!(spare(Some(1), 0, true), [2]);
    }
}

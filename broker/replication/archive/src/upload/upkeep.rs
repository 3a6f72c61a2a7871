//! The leader's upkeep of its timeline: merges small slices, deletes what has expired, and has the rest checked. No step
//! lists more than a part of the log.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Archiver, MARK_INTERVALS, expire::expired, scrub::Round};
use crate::{
    chain::Chain,
    error::ArchiveError,
    object::{Mark, Meta, Slice},
    outline::Outline,
    repository::{meta_object, slice_object},
};

/// Longest time between two passes.
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// Fewest passes within the retention time.
const PASSES_MIN: u64 = 12;
/// Fewest slices that are worth merging. Without merging, a quiet group would leave 17,000 objects a day, and a restore
/// would spend its time on requests.
const MERGED_MIN: usize = 8;
/// How far before the end a new leader begins to merge. Unit: bytes.
const FIRST_MERGE_BYTES: u64 = 512 << 20;
/// Steps from one reading of the whole window to the next, at least: a day by default.
const READING_STEPS: u32 = 1_440;

/// How far the upkeep of a timeline has come.
#[derive(Default)]
struct Upkeep {
    timeline: String,
    tidied: Option<Instant>,
    merged: Option<u64>,
    listing: Round,
    reading: Round,
    /// When a reading was last due.
    read: Option<Instant>,
}

/// Returns the runs of slices to merge, each of at most `bytes_max` bytes.
fn runs(chain: &[Slice], bytes_max: u64) -> Vec<&[Slice]> {
    let mut runs = Vec::new();
    let mut rest = chain;
    while let Some(first) = rest.first() {
        let fitting =
            rest.partition_point(|slice| slice.end.physical - first.start.physical <= bytes_max);
        let run;
        (run, rest) = rest.split_at(if fitting >= MERGED_MIN { fitting } else { 1 });
        runs.extend((run.len() > 1).then_some(run));
    }
    runs
}

/// Returns the slices that lie within a larger one of the chain. Two leaders never delete each other's substitutes,
/// because the largest slices are within none.
fn redundant<'a>(slices: &'a [Slice], chain: &'a [Slice]) -> impl Iterator<Item = &'a Slice> {
    slices.iter().filter(|slice| {
        let around =
            chain.get(chain.partition_point(|link| link.end.physical < slice.end.physical));
        around.is_some_and(|around| {
            around.start.physical <= slice.start.physical && around.len() > slice.len()
        })
    })
}

impl Archiver {
    /// Runs for as long as this node leads.
    pub(super) async fn keep_up(&self) {
        let interval = INTERVAL_MAX.min(Duration::from_millis(self.retention_ms / PASSES_MIN));
        let step = self.interval * 2 * MARK_INTERVALS;
        let (mut upkeep, mut pause) = (Upkeep::default(), step);
        loop {
            sleep(pause).await;
            pause = step.min(interval);
            let known = self.known.borrow().outline.clone();
            // What is known from an earlier term may have expired since, which would look like a loss.
            let term = self.consensus.role_now().serving_term();
            let is_current = term.is_some() && self.known.borrow().term == term;
            let Some(uploaded) = known.filter(|_| is_current) else {
                continue;
            };
            if upkeep.timeline != uploaded.timeline.id {
                upkeep = Upkeep::default();
                upkeep.timeline.clone_from(&uploaded.timeline.id);
            }
            if upkeep.tidied.is_none_or(|at| at.elapsed() >= interval) {
                upkeep.tidied = Some(Instant::now());
                upkeep.listing.renew();
                if let Err(error) = self.tidy(&uploaded, &mut upkeep.merged).await {
                    self.count_failure("delete");
                    tracing::warn!(%error, "failed to delete what has expired in the archive");
                }
            }
            if upkeep
                .read
                .is_none_or(|at| at.elapsed() >= step * READING_STEPS)
            {
                upkeep.read = Some(Instant::now());
                upkeep.reading.renew();
            }
            if let Err(error) = self.scrub(&uploaded, &mut upkeep).await {
                self.count_failure("list");
                tracing::debug!(%error, "failed to check the archive; trying again");
            }
        }
    }

    /// Returns the small objects as they are now, with the head of the uploads.
    async fn listed(&self, uploaded: &Outline) -> Result<Outline, ArchiveError> {
        let mut outline = self.archive.meta(uploaded.timeline.clone()).await?;
        outline.head = uploaded.head;
        Ok(outline)
    }

    async fn scrub(&self, uploaded: &Outline, upkeep: &mut Upkeep) -> Result<(), ArchiveError> {
        if upkeep.listing.is_over() && upkeep.reading.is_over() || self.broken().is_some() {
            return Ok(());
        }
        let outline = self.listed(uploaded).await?;
        self.check_listing(&outline, &mut upkeep.listing).await?;
        self.check_content(&outline, &mut upkeep.reading).await
    }

    /// `merged` is the address up to which slices were merged.
    async fn tidy(&self, uploaded: &Outline, merged: &mut Option<u64>) -> Result<(), ArchiveError> {
        let (id, head) = (&uploaded.timeline.id, uploaded.end().0);
        let outline = self.listed(uploaded).await?;
        let Some(base) = outline.base_at(head) else {
            // Otherwise the upload has not caught up yet.
            if outline.bases.iter().all(|base| base.valid_from <= head) {
                self.replace_timeline(id);
            }
            return Ok(());
        };
        let timelines = self.archive.timelines().await?;
        if timelines.iter().all(|timeline| timeline.id != *id) {
            tracing::warn!(
                timeline = id,
                "the description of the timeline is missing; writing it again"
            );
            self.archive
                .begin_timeline(outline.timeline.clone())
                .await?;
        }
        self.expire(&outline).await?;
        let from = merged.unwrap_or(head.saturating_sub(FIRST_MERGE_BYTES));
        let from = from.max(base.at.physical);
        let slices = self.archive.slices(id, from..head).await?;
        if let Some(first) = slices.iter().find(|slice| slice.end.physical > from) {
            self.merge(id, &Chain::of(first.start.max(base.at), &slices).slices)
                .await?;
        }
        *merged = Some(head.saturating_sub(self.slice_bytes));
        Ok(())
    }

    async fn expire(&self, outline: &Outline) -> Result<(), ArchiveError> {
        let id = &outline.timeline.id;
        let expired = expired(outline, self.clock.now_ms(), self.retention_ms);
        for batch in [&expired.backups, &expired.meta] {
            let objects = batch.iter().map(|meta| meta_object(id, meta));
            self.archive.delete(objects.collect()).await?;
        }
        for range in expired.log {
            let slices = self.archive.slices(id, range.clone()).await?;
            let within = slices.iter();
            let within = within.filter(|slice| {
                range.start <= slice.start.physical && slice.end.physical <= range.end
            });
            self.archive
                .delete(within.map(|slice| slice_object(id, slice)).collect())
                .await?;
        }
        match expired.floor {
            Some(floor) => self.archive.put_meta(id, &Meta::Floor(floor)).await,
            None => Ok(()),
        }
    }

    /// Uploads runs of small slices again as one, from the log here, and deletes them.
    async fn merge(&self, id: &str, chain: &[Slice]) -> Result<(), ArchiveError> {
        let (Some(first), Some(last)) = (chain.first(), chain.last()) else {
            return Ok(());
        };
        let log = self.machine.log();
        // One slice that must stay as it is would keep its whole run from being compressed.
        let compressible = self.compressible_from();
        let (older, newer) =
            chain.split_at(chain.partition_point(|slice| slice.start.next_index < compressible));
        for run in [runs(older, self.slice_bytes), runs(newer, self.slice_bytes)].concat() {
            let (start, end) = (run[0].start, run[run.len() - 1].end);
            if start.next_index < log.first_index() || end.next_index > self.uploadable().0 {
                continue;
            }
            let from = Mark {
                at: start,
                time_ms: run[0].until_ms(),
            };
            let limits = (end.next_index, end.physical - start.physical);
            let compression = self.compression_at(start.next_index);
            let (slice, content) = self
                .read_slice(id, from, limits, start.physical, compression)
                .await?;
            self.put(slice_object(id, &slice), content).await?;
        }
        let slices = self
            .archive
            .slices(id, first.start.physical..last.end.physical)
            .await?;
        let merged = Chain::of(first.start, &slices).slices;
        let objects = redundant(&slices, &merged).map(|slice| slice_object(id, slice));
        self.archive.delete(objects.collect()).await
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::object::sample::{at, slice};

    #[test]
    fn only_many_small_slices_are_merged() {
        let small =
            |from: u64, count: u64| (from..from + count).map(|start| slice(start, start + 1));
        let chain: Vec<Slice> = [slice(0, 100)].into_iter().chain(small(100, 107)).collect();
        let merged = runs(&chain, 100)
            .into_iter()
            .map(|run| (run[0].start.physical, run.len()));
        assert_eq!(merged.collect::<Vec<_>>(), [(100, 100)]);
    }

    proptest! {
        #[test]
        fn leaders_that_delete_at_once_leave_the_log_whole(
            ranges in prop::collection::vec((0..40_u64, 1..20_u64, any::<bool>(), any::<bool>()), 0..30),
        ) {
            let whole = (0..12).map(|step| (step * 5, 5, true, true));
            let all: Vec<_> = whole.chain(ranges).collect();
            // Each has listed some of the slices, which may differ only in their names.
            let seen = |sees: fn(&(u64, u64, bool, bool)) -> bool| {
                let listed = (0..).zip(&all).filter(|(_, range)| sees(range));
                let listed = listed.map(|(time_ms, range)| Slice { time_ms, ..slice(range.0, range.0 + range.1) });
                let mut listed: Vec<Slice> = listed.collect();
                listed.sort_unstable();
                listed
            };
            let mut left = seen(|_| true);
            for listed in [seen(|range| range.2), seen(|range| range.3)] {
                let chain = Chain::of(at(0), &listed).slices;
                let gone: Vec<&Slice> = redundant(&listed, &chain).collect();
                left.retain(|slice| !gone.contains(&slice));
            }
            prop_assert_eq!(Chain::of(at(0), &left).end, at(60));
        }
    }
}

//! Verifies sealed segments in the background, so that damage is found while peers can still repair it. One step reads
//! about a megabyte; the caller decides how often it runs.

use std::sync::{Arc, Weak};

use crate::commit_log::CommitLog;
use crate::error::StoreError;
use crate::segment::{Cursor, ScanStop, Segment, scan_until};

/// Bytes verified in one step; it may be a little more, because the last entry is completed. Small, so that a step
/// takes little memory and does not keep the disk busy for long.
const STEP_BYTES: u64 = 1024 * 1024;
/// Bytes read at once.
const READ_BYTES: usize = 256 * 1024;

/// Progress of a pass over the log.
#[derive(Debug, Default)]
pub struct Scrub {
    /// The pass continues with the first sealed segment at or after this address.
    from: u64,
    /// The segment in progress. A purge frees a segment in steps only if nobody holds it.
    at: Option<(Weak<Segment>, Cursor)>,
}

/// Result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scrubbed {
    /// This many bytes are intact.
    Whole(u64),
    /// The entry at this address is damaged. It is recorded as if a read had found it. The rest of its segment is
    /// skipped, because the repair verifies it.
    Damaged(u64),
    /// The pass is complete; the next step begins another.
    Over,
}

impl Scrub {
    /// Verifies the sealed segment that begins at an address, in one go.
    pub(crate) fn finds_damage(log: &CommitLog, base: u64) -> Result<bool, StoreError> {
        let mut scrub = Self {
            from: base,
            at: None,
        };
        loop {
            match scrub.step(log)? {
                Scrubbed::Whole(_) if scrub.from == base => {}
                other => return Ok(matches!(other, Scrubbed::Damaged(_))),
            }
        }
    }

    /// Skips the rest of the segment in progress, which could not be read.
    pub fn skip_segment(&mut self) {
        self.from += 1;
        self.at = None;
    }

    /// Verifies the next entries of sealed segments.
    pub fn step(&mut self, log: &CommitLog) -> Result<Scrubbed, StoreError> {
        let sealed = {
            let state = log.state();
            let first = state.segments.partition_point(|one| one.base < self.from);
            let mut pairs = state.segments[first.min(state.segments.len())..].windows(2);
            pairs.next().map(|pair| (pair[0].clone(), pair[1].base))
        };
        let Some((segment, end)) = sealed else {
            *self = Self::default();
            return Ok(Scrubbed::Over);
        };
        self.from = segment.base;
        let mut cursor = match self.at.take() {
            Some((at, cursor)) if at.as_ptr() == Arc::as_ptr(&segment) => cursor,
            _ => Cursor {
                physical: segment.base,
                crc: segment.previous_crc,
                next_index: Some(segment.first_index),
                last: None,
            },
        };
        if segment.written() < end {
            // Sealed in memory, but still being written.
            *self = Self::default();
            return Ok(Scrubbed::Over);
        }
        let (from, epoch) = (cursor.physical, log.cut_epoch());
        let is_damaged = verify_some(log, &segment, &mut cursor, end);
        log.note_used(&segment);
        let is_damaged = is_damaged?;
        if log.cut_epoch() != epoch {
            return Ok(Scrubbed::Whole(0));
        }
        if is_damaged {
            self.from = segment.base + 1;
            log.damage().note(cursor.physical);
            return Ok(Scrubbed::Damaged(cursor.physical));
        }
        let bytes = cursor.physical - from;
        if cursor.physical >= end {
            self.from = segment.base + 1;
        } else {
            self.at = Some((Arc::downgrade(&segment), cursor));
        }
        Ok(Scrubbed::Whole(bytes))
    }
}

/// Verifies entries for one step. Returns whether the entry at the cursor is damaged.
fn verify_some(
    log: &CommitLog,
    segment: &Segment,
    cursor: &mut Cursor,
    end: u64,
) -> Result<bool, StoreError> {
    let mut reader = segment.reader(log.disk(), end, READ_BYTES)?;
    let until = cursor.physical.saturating_add(STEP_BYTES).min(end);
    let stop = scan_until(&mut reader, cursor, end, until, |_| ())?;
    Ok(stop != ScanStop::End)
}

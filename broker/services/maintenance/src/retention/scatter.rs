//! Finds needed messages that lie among finished ones: timers, open transactions, and popped messages.

use std::ops::Range;

use raftmq_store::{
    StoreError,
    index::{IndexUnit, QueueIndex},
};

const UNITS_AT_A_TIME: u64 = 4_096;
/// Most runs of a queue, since each becomes a pack. Beyond that, those with the smallest gaps are joined.
const RUNS_MAX: usize = 4_096;
/// A gap up to this size takes no more room than another pack. Unit: bytes.
const GAP_BYTES_MIN: u64 = 256;

/// Consecutive messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) offsets: Range<u64>,
    pub(super) bytes: u64,
    /// Size of the messages between the last run and this one; `None` if some of them are gone.
    gap_bytes: Option<u64>,
}

#[derive(Debug)]
struct Runs {
    all: Vec<Run>,
    /// Runs with gaps up to this size are joined.
    joined_bytes: u64,
    /// The offset after the last message, and the size of those since the last run.
    next: u64,
    gap_bytes: Option<u64>,
}

impl Runs {
    fn note(&mut self, offset: u64, bytes: u64, is_needed: bool) {
        let gap_bytes = self.gap_bytes.filter(|_| offset == self.next);
        self.next = offset + 1;
        self.gap_bytes = if is_needed {
            Some(0)
        } else {
            gap_bytes.map(|gap| gap + bytes)
        };
        if is_needed {
            self.push(Run {
                offsets: offset..self.next,
                bytes,
                gap_bytes,
            });
        }
    }

    fn push(&mut self, run: Run) {
        match self
            .all
            .last_mut()
            .zip(run.gap_bytes.filter(|gap| *gap <= self.joined_bytes))
        {
            Some((last, gap)) => {
                (last.offsets.end, last.bytes) = (run.offsets.end, last.bytes + gap + run.bytes)
            }
            None => self.all.push(run),
        }
    }

    fn limit(&mut self) {
        while self.all.len() > RUNS_MAX && self.all[1..].iter().any(|run| run.gap_bytes.is_some()) {
            self.joined_bytes *= 2;
            std::mem::take(&mut self.all)
                .into_iter()
                .for_each(|run| self.push(run));
        }
    }
}

/// Returns runs with all needed messages among these offsets that this node has. May wait for the disk.
pub(super) fn needed(
    index: &QueueIndex,
    queue: u32,
    offsets: Range<u64>,
    is_needed: impl Fn(u64, &IndexUnit) -> bool,
) -> Result<Vec<Run>, StoreError> {
    let mut runs = Runs {
        all: Vec::new(),
        joined_bytes: GAP_BYTES_MIN,
        next: 0,
        gap_bytes: None,
    };
    let (first, end) = index.bounds(queue);
    for part in index
        .islands(queue, first)
        .into_iter()
        .chain(std::iter::once(first..end))
    {
        let part = part.start.max(offsets.start)..part.end.min(offsets.end);
        for from in part.clone().step_by(UNITS_AT_A_TIME as usize) {
            let units =
                index.read_anywhere(queue, from, UNITS_AT_A_TIME.min(part.end - from) as usize)?;
            for (offset, unit) in (from..).zip(&units) {
                runs.note(offset, unit.size.into(), is_needed(offset, unit));
            }
            runs.limit();
        }
    }
    Ok(runs.all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(messages: impl Iterator<Item = (u64, u64, bool)>) -> Vec<(Range<u64>, u64)> {
        let mut runs = Runs {
            all: Vec::new(),
            joined_bytes: GAP_BYTES_MIN,
            next: 0,
            gap_bytes: None,
        };
        messages.for_each(|(offset, bytes, is_needed)| runs.note(offset, bytes, is_needed));
        runs.limit();
        runs.all
            .into_iter()
            .map(|run| (run.offsets, run.bytes))
            .collect()
    }

    #[test]
    fn small_gaps_are_joined_but_never_a_hole() {
        let messages = [
            (3, 10, true),
            (4, 200, false),
            (5, 10, true),
            (6, 900, false),
            (7, 10, true),
            (9, 10, true),
        ];
        assert_eq!(
            runs(messages.into_iter()),
            [(3..6, 220), (7..8, 10), (9..10, 10)]
        );
    }

    #[test]
    fn too_many_runs_lose_their_smallest_gaps() {
        let size = |offset| if offset == 5_001 { 1_000_000 } else { 1_000 };
        let found = runs((0..10_001).map(|offset| (offset, size(offset), offset % 2 == 0)));
        assert_eq!(found, [(0..5_001, 5_001_000), (5_002..10_001, 4_999_000)]);
    }
}

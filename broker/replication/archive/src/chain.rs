//! Finds the slices that make up the log from a boundary on. Slices overlap where a deposed leader has uploaded late,
//! or small ones were merged.

use raftmq_store::Boundary;

use crate::{error::LastPoint, object::Slice};

/// Slices of which each contains the end of the one before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) slices: Vec<Slice>,
    /// Where the log ends, or has a hole.
    pub(crate) end: Boundary,
}

impl Chain {
    /// Follows `slices`, which are sorted, from `from` on as far as they go, with as few as possible.
    pub(crate) fn of(from: Boundary, slices: &[Slice]) -> Self {
        let mut chain = Self {
            slices: Vec::new(),
            end: from,
        };
        let mut rest = slices;
        loop {
            let at = chain.end;
            let begun;
            (begun, rest) =
                rest.split_at(rest.partition_point(|slice| slice.start.physical <= at.physical));
            // Whether a slice that begins earlier is of the same log shows only when it is read.
            let continues = |slice: &&Slice| {
                slice.end.physical > at.physical
                    && (slice.start.physical < at.physical || slice.start == at)
            };
            let Some(next) = begun
                .iter()
                .filter(continues)
                .max_by_key(|slice| slice.end.physical)
            else {
                return chain;
            };
            chain.end = next.end;
            chain.slices.push(*next);
        }
    }

    /// Returns the end of the slices before the one at this position; `None` if there are none.
    pub(crate) fn point_before(&self, position: usize) -> Option<LastPoint> {
        let last = self.slices.get(position.checked_sub(1)?)?;
        Some(LastPoint {
            physical: last.end.physical,
            time_ms: last.until_ms(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::sample::{at, slice};

    fn ends(from: u64, ranges: &[(u64, u64)]) -> Vec<u64> {
        let slices: Vec<Slice> = ranges
            .iter()
            .map(|(start, end)| slice(*start, *end))
            .collect();
        let chain = Chain::of(at(from), &slices);
        chain
            .slices
            .iter()
            .map(|slice| slice.end.physical)
            .collect()
    }

    #[test]
    fn overlaps_are_passed_and_holes_are_not() {
        assert_eq!(ends(0, &[(0, 10), (10, 20), (30, 40)]), [10, 20]);
        assert_eq!(ends(15, &[(0, 10), (10, 20), (20, 40)]), [20, 40]);
        assert_eq!(ends(0, &[(0, 25), (0, 26), (25, 30)]), [26, 30]);
        assert_eq!(ends(0, &[(0, 5), (0, 20), (5, 10), (20, 30)]), [20, 30]);
        assert_eq!(ends(5, &[(10, 20)]), [0_u64; 0]);
    }

    #[test]
    fn a_slice_of_another_log_does_not_continue_it() {
        let mut foreign = slice(10, 30);
        foreign.start.crc += 1;
        let chain = Chain::of(at(0), &[slice(0, 10), slice(10, 20), foreign]);
        assert_eq!(chain.end, at(20));
    }
}

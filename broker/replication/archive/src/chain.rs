//! Chooses the slices of the archive from which the log can be read, starting at a given boundary. Slices can overlap,
//! because a former leader may upload late, and because small slices are merged into larger ones.

use raftmq_store::Boundary;

use crate::{error::LastPoint, object::Slice};

/// Slices that cover a part of the log without a hole: each begins at or before the end of the previous one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) slices: Vec<Slice>,
    /// The end of the last slice, or the starting boundary if there is none. The archive ends here, or has a hole.
    pub(crate) end: Boundary,
}

impl Chain {
    /// Returns the chain that reaches furthest from `from`, with the fewest slices. `slices` must be sorted by their
    /// start.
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
            // A slice that begins exactly here must have the same boundary, including its checksum. A slice that begins
            // earlier is accepted: only its reader can tell whether it belongs to the same log.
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

    /// Returns where the slice before `slices[position]` ends; `None` if there is no such slice.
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

//! A set of queue offsets that knows its size.

use std::ops::Range;

use bytes::BufMut;
use rangemap::RangeSet;

use crate::{
    codec::{DecodeError, Reader, put_length},
    pop_command::read_list,
};

/// Offsets of one queue, kept as runs of consecutive ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Offsets {
    runs: RangeSet<u64>,
    count: u64,
}

impl Offsets {
    pub fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn runs(&self) -> usize {
        self.runs.len()
    }

    pub fn contains(&self, offset: u64) -> bool {
        self.runs.contains(&offset)
    }

    /// Returns the first and the last offset.
    pub fn bounds(&self) -> Option<(u64, u64)> {
        Some((self.runs.first()?.start, self.runs.last()?.end - 1))
    }

    /// Returns the parts of the runs that lie in a range, in ascending order.
    pub fn within(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let (from, end) = (range.start, range.end);
        let runs = self.runs.overlapping(range);
        let parts = runs.map(move |run| run.start.max(from)..run.end.min(end));
        parts.filter(|part| !part.is_empty())
    }

    fn count_in(&self, range: Range<u64>) -> u64 {
        self.within(range).map(|run| run.end - run.start).sum()
    }

    /// Quick if few runs come after the offset.
    pub fn count_before(&self, offset: u64) -> u64 {
        self.count - self.count_in(offset..u64::MAX)
    }

    pub(super) fn insert(&mut self, run: Range<u64>) {
        if !run.is_empty() {
            self.count += run.end - run.start - self.count_in(run.clone());
            self.runs.insert(run);
        }
    }

    pub(super) fn remove(&mut self, run: Range<u64>) {
        if !run.is_empty() {
            self.count -= self.count_in(run.clone());
            self.runs.remove(run);
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        put_runs(out, self.runs.len(), self.runs.iter());
    }

    /// The runs must ascend with gaps between them, so that a set has one encoding.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let runs = read_runs(reader)?;
        let ascends = runs.windows(2).all(|pair| pair[0].end < pair[1].start);
        if runs.is_empty() || runs.iter().any(Range::is_empty) || !ascends {
            return Err(DecodeError::IllegalValue {
                field: "runs of skipped messages",
                value: runs.len() as u64,
            });
        }
        Ok(Self {
            count: runs.iter().map(|run| run.end - run.start).sum(),
            runs: runs.into_iter().collect(),
        })
    }
}

pub(super) fn put_runs<'a>(
    out: &mut impl BufMut,
    count: usize,
    runs: impl Iterator<Item = &'a Range<u64>>,
) {
    put_length(out, count);
    for run in runs {
        out.put_u64_le(run.start);
        out.put_u64_le(run.end);
    }
}

pub(super) fn read_runs(reader: &mut Reader<'_>) -> Result<Vec<Range<u64>>, DecodeError> {
    read_list(reader, 16, |reader| Ok(reader.u64()?..reader.u64()?))
}

//! Reads the records of one queue from the log, or from their packs, with as few reads as possible.

use bytes::Bytes;
use raftmq_replica::machine::Machine;
use raftmq_store::{StoreError, index::IndexUnit};

/// Largest gap between two records that one read spans. Unit: bytes.
const READ_GAP_MAX: u64 = 4 << 10;
/// Longest range read. Longer ones would cost more memory than the reads they save. Unit: bytes.
const READ_SPAN_MAX: u64 = 512 << 10;

/// Calls `visit` with the offset, the unit and the record of each message, in order. May wait for the disk.
pub fn read_records(
    machine: &Machine,
    queue: u32,
    chosen: &[(u64, IndexUnit)],
    mut visit: impl FnMut(u64, &IndexUnit, Bytes) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let (located, mut originals) = (located(machine, queue, chosen)?, chosen.iter());
    for run in runs(&located) {
        let (start, length) = range_of(run);
        let range = machine.log().read_bytes(start, length)?;
        for ((_, unit), (queue_offset, original)) in run.iter().zip(&mut originals) {
            let at = usize::try_from(unit.physical_offset - start).expect("inside the run");
            visit(
                *queue_offset,
                original,
                range.slice(at..at + unit.size as usize),
            )?;
        }
    }
    Ok(())
}

/// Returns the units with the places at which their records are now. One that has no copy keeps its purged address.
fn located(
    machine: &Machine,
    queue: u32,
    chosen: &[(u64, IndexUnit)],
) -> Result<Vec<(u64, IndexUnit)>, StoreError> {
    let (begin, mut located) = (machine.log().min_physical(), chosen.to_vec());
    let purged = chosen.partition_point(|(_, unit)| unit.physical_offset < begin);
    if let (Some((first, _)), Some((last, _))) = (chosen.first(), chosen[..purged].last()) {
        let locations = machine.index().locations(queue, *first..last + 1)?;
        for (offset, unit) in &mut located[..purged] {
            let location = locations.get((*offset - first) as usize);
            unit.physical_offset = location.copied().unwrap_or(unit.physical_offset);
        }
    }
    Ok(located)
}

/// Groups units that lie close together in the log.
fn runs(chosen: &[(u64, IndexUnit)]) -> impl Iterator<Item = &[(u64, IndexUnit)]> {
    let mut rest = chosen;
    std::iter::from_fn(move || {
        let (run, after) = rest.split_at(run_length(rest));
        rest = after;
        (!run.is_empty()).then_some(run)
    })
}

/// Returns the physical offset and length of a run.
fn range_of(run: &[(u64, IndexUnit)]) -> (u64, usize) {
    let start = run.first().map_or(0, |(_, unit)| unit.physical_offset);
    let end = run.last().map_or(start, |(_, unit)| end_of(unit));
    let length = usize::try_from(end - start).expect("a run is shorter than one record's limit");
    (start, length)
}

fn end_of(unit: &IndexUnit) -> u64 {
    unit.physical_offset + u64::from(unit.size)
}

/// Returns how many of the first units lie close together in the log; at least one unless `units` is empty.
fn run_length(units: &[(u64, IndexUnit)]) -> usize {
    let Some((_, first)) = units.first() else {
        return 0;
    };
    let is_near = |pair: &[(u64, IndexUnit)]| {
        let (_, before) = &pair[0];
        let (_, unit) = &pair[1];
        let gap = unit.physical_offset.checked_sub(end_of(before));
        let span = end_of(unit).saturating_sub(first.physical_offset);
        gap.is_some_and(|gap| gap <= READ_GAP_MAX) && span <= READ_SPAN_MAX
    };
    1 + units.windows(2).take_while(|pair| is_near(pair)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(physical_offset: u64, size: u32) -> (u64, IndexUnit) {
        (
            0,
            IndexUnit {
                physical_offset,
                size,
                tags_code: 0,
                store_timestamp_ms: 0,
            },
        )
    }

    #[test]
    fn runs_end_at_gaps_and_at_the_longest_span() {
        assert_eq!(run_length(&[]), 0);
        assert_eq!(run_length(&[unit(0, 100)]), 1);
        assert_eq!(
            run_length(&[unit(0, 100), unit(100, 100), unit(300, 100)]),
            3
        );
        assert_eq!(
            run_length(&[unit(0, 100), unit(101 + READ_GAP_MAX, 100)]),
            1
        );
        let large = 512 << 10;
        assert_eq!(
            run_length(&[unit(0, large), unit(u64::from(large), 100)]),
            1
        );
    }
}

//! Finds the first message of a queue that any of some filters selects.

use std::ops::Range;

use raftmq_node::records::read_records;
use raftmq_remoting::message::MessageView;
use raftmq_replica::machine::Machine;
use raftmq_store::{StoreError, index::IndexUnit};

use super::{Filter, wants};

/// Most messages that are read at a time. The first step reads one, since that is usually selected.
const STEP_MAX: u64 = 256;

/// Returns the end of `offsets` if no message is selected. One that cannot be read counts as selected. May wait for the
/// disk.
pub fn first_selected(
    machine: &Machine,
    filters: &[Filter],
    queue: u32,
    offsets: Range<u64>,
) -> u64 {
    let (mut next, mut step) = (offsets.start, 1);
    while next < offsets.end {
        let count = step.min(offsets.end - next);
        let units = machine
            .index()
            .read(queue, next, count as usize)
            .unwrap_or_default();
        let units = Vec::from_iter((next..).zip(units));
        match first_among(machine, filters, queue, &units) {
            Ok(Some(offset)) => return offset,
            Ok(None) if !units.is_empty() => next += units.len() as u64,
            _ => break,
        }
        step = STEP_MAX.min(4 * step);
    }
    next
}

fn first_among(
    machine: &Machine,
    filters: &[Filter],
    queue: u32,
    units: &[(u64, IndexUnit)],
) -> Result<Option<u64>, StoreError> {
    if filters.iter().all(|filter| filter.selector.is_none()) {
        let is_wanted = |unit: &IndexUnit| {
            filters
                .iter()
                .any(|filter| wants(&filter.tags, unit.tags_code))
        };
        return Ok(units
            .iter()
            .find(|(_, unit)| is_wanted(unit))
            .map(|(offset, _)| *offset));
    }
    let mut first = None;
    read_records(machine, queue, units, |offset, _, record| {
        let is_passed = |view: MessageView<'_>| {
            filters
                .iter()
                .all(|filter| !filter.selects(view.properties()))
        };
        if first.is_none() && !MessageView::new(&record).is_ok_and(is_passed) {
            first = Some(offset);
        }
        Ok(())
    })?;
    Ok(first)
}

//! Merges runs of keys into one.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;

use super::KeyUnit;
use super::run::{Cursor, Run, RunWriter};
use crate::error::StoreError;

/// Streams the units of `inputs` into `writer`, except those of purged messages.
pub(super) fn merge(
    inputs: &[Arc<Run>],
    min_address: u64,
    writer: &mut RunWriter<'_>,
) -> Result<(), StoreError> {
    let mut cursors: Vec<Cursor<'_>> = inputs.iter().map(|run| run.cursor()).collect();
    let mut heads: BinaryHeap<Reverse<(KeyUnit, usize)>> = BinaryHeap::new();
    for (number, cursor) in cursors.iter_mut().enumerate() {
        heads.extend(cursor.next()?.map(|unit| Reverse((unit, number))));
    }
    while let Some(mut head) = heads.peek_mut() {
        let Reverse((unit, number)) = *head;
        // Replaced in place, which reorders the heap once instead of twice.
        match cursors[number].next()? {
            Some(next) => *head = Reverse((next, number)),
            None => {
                PeekMut::pop(head);
            }
        }
        if unit.address >= min_address {
            writer.push(unit)?;
        }
    }
    Ok(())
}

//! Tells the consume queue of the floors and packs in the state.

use std::collections::BTreeSet;

use raftmq_state::{
    State,
    kept::{KeptOutput, PACKED_QUEUE, Packed},
};
use raftmq_store::index::{IndexUnit, PACKED, Pack, QueueIndex};

const _: () = assert!(PACKED == PACKED_QUEUE);

/// For an index that begins empty at this state. It has none of the packs so far.
pub(crate) fn begin(index: &QueueIndex, state: &State) {
    if state.kept.next_unit() > 0 {
        index.begin_queue(PACKED, state.kept.next_unit());
    }
    show_all(index, state);
}

pub(crate) fn show_all(index: &QueueIndex, state: &State) {
    for (queue, _) in state.kept.iter() {
        show(index, state, queue);
    }
}

/// Adds the units of new packs before the packs, so that readers find them.
pub(crate) fn apply(index: &QueueIndex, state: &State, output: &KeptOutput) {
    index.append_packed(output.messages.iter().map(
        |Packed {
             original,
             unit,
             location,
             ..
         }| {
            let original = IndexUnit {
                physical_offset: original.physical_offset,
                size: original.size,
                tags_code: original.tags_code,
                store_timestamp_ms: original.store_timestamp_ms,
            };
            (*unit, original, *location)
        },
    ));
    for queue in BTreeSet::from_iter(&output.queues) {
        show(index, state, *queue);
    }
}

fn show(index: &QueueIndex, state: &State, queue: u32) {
    let kept = state.kept.get(queue);
    let packs = kept.into_iter().flat_map(|kept| &kept.packs);
    let packs = packs.map(|pack| {
        Pack::new(
            pack.first..pack.end,
            pack.unit,
            pack.addresses,
            pack.times_ms,
        )
    });
    index.set_kept(queue, kept.map_or(0, |kept| kept.floor), packs.collect());
}

//! The messages that wait in the broker's own topics: for a delay level, for a timer, or for the end of their transaction.
//!
//! The functions may block on the disk.

use std::collections::BTreeSet;

use raftmq_node::{Node, records::read_records};
use raftmq_produce::timers::Upcoming;
use raftmq_remoting::{
    message::MessageView,
    name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::PROPERTY_REAL_TOPIC,
};
use raftmq_replica::{lag, machine::Machine};
use raftmq_state::{TimerPlace, kept::QueueName};
use raftmq_store::{StoreError, index::IndexUnit};
use raftmq_telemetry::health::BacklogKind;

use super::{
    backlog::Holder,
    needs::{Need, Protection, TopicQueues},
    scatter::{self, Run},
};

/// The topics in which messages wait.
pub(super) const TOPICS: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC];
/// A count reads at most this much, in about a second. Each message counts as at least [`RECORD_BYTES_MIN`].
const COUNTED_BYTES_MAX: u64 = 128 << 20;
const RECORD_BYTES_MIN: u64 = 1 << 10;
const UNITS_AT_A_TIME: u64 = 64;

fn timers_in(machine: &Machine, timers: &Upcoming, number: u32) -> Result<Vec<Run>, StoreError> {
    let index = machine.index();
    let (first, end) = index.bounds(number);
    let delivered = machine.state().timers.delivered();
    let (oldest, indexed) = timers.oldest(number);
    let from =
        indexed.min(oldest.map_or(Ok(end), |address| lag::first_from(machine, number, address))?);
    let waits = |_, unit: &IndexUnit| {
        let due_ms = u64::try_from(unit.tags_code).unwrap_or(0);
        TimerPlace {
            due_ms,
            physical_offset: unit.physical_offset,
        } > delivered
    };
    // Timers before the queue's first offset survive only in packs. They are few, and the due index may not have them yet.
    let mut runs = scatter::needed(index, number, 0..first, waits)?;
    runs.extend(scatter::needed(index, number, from.max(first)..end, waits)?);
    Ok(runs)
}

/// Returns the need of a queue of one of [`TOPICS`].
pub(super) fn need(node: &Node, timers: &Upcoming, queue: &QueueName) -> Result<Need, StoreError> {
    let (machine, number) = (&*node.machine, queue.number);
    let (index, topic) = (machine.index(), queue.topic.as_str());
    let (first, end) = index.bounds(number);
    let (next, scattered) = match topic {
        SCHEDULE_TOPIC => {
            let next = machine.state().schedule.get(queue.queue_id + 1);
            (
                next,
                scatter::needed(index, number, next..first, |_, _| true)?,
            )
        }
        TIMER_TOPIC => (end, timers_in(machine, timers, number)?),
        _ => {
            let open = BTreeSet::from_iter(
                machine
                    .state()
                    .half_messages
                    .iter_from(0)
                    .map(|(offset, _)| offset),
            );
            let from = open.first().copied().unwrap_or(end);
            (
                end,
                scatter::needed(index, number, from..end, |offset, _| open.contains(&offset))?,
            )
        }
    };
    // All delayed messages are one backlog.
    let (name, kind) = match topic {
        SCHEDULE_TOPIC | TIMER_TOPIC => (TIMER_TOPIC, BacklogKind::Delayed),
        _ => (TRANSACTION_HALF_TOPIC, BacklogKind::Transactions),
    };
    let next = next.clamp(first, end);
    Ok(Need {
        queue: queue.clone(),
        topic: name.to_owned(),
        holder: Holder::lasting(kind, None),
        first,
        end,
        promised: end,
        retained: next,
        backlog: next,
        unexpired: next,
        scattered,
        islands: Vec::new(),
    })
}

/// Returns how many waiting messages are meant for a topic, and how many more were not examined.
pub(super) fn count_for(
    node: &Node,
    timers: &Upcoming,
    topic: &str,
) -> Result<(u64, u64), StoreError> {
    let (machine, mut room, mut found, mut unread) = (&*node.machine, COUNTED_BYTES_MAX, 0, 0);
    let all = Vec::from_iter(
        TOPICS
            .iter()
            .filter_map(|one| TopicQueues::of(&machine.state(), one)),
    );
    for queue in all.iter().flat_map(|one| &one.queues) {
        let need = need(node, timers, queue)?;
        for (mut offsets, _) in Protection::Backlog.on(&need) {
            while !offsets.is_empty() && room > 0 {
                let count = UNITS_AT_A_TIME.min(offsets.end - offsets.start);
                let units =
                    machine
                        .index()
                        .read_anywhere(queue.number, offsets.start, count as usize)?;
                let chosen = Vec::from_iter((offsets.start..).zip(units));
                read_records(machine, queue.number, &chosen, |_, unit, record| {
                    let is_meant =
                        |view: MessageView<'_>| view.property(PROPERTY_REAL_TOPIC) == Some(topic);
                    found += u64::from(MessageView::new(&record).is_ok_and(is_meant));
                    room = room.saturating_sub(RECORD_BYTES_MIN.max(unit.size.into()));
                    Ok(())
                })?;
                // Without units, these have been deleted meanwhile.
                offsets.start += if chosen.is_empty() {
                    count
                } else {
                    chosen.len() as u64
                };
            }
            unread += offsets.end - offsets.start;
        }
    }
    Ok((found, unread))
}

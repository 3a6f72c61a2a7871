//! Finds the needed messages that this member does not have.
//!
//! Releases up to 0.5 let a member with a small volume purge its backlog, and a snapshot passes such a lack on. Nothing on
//! disk records it, so the offsets that are owed are compared with the first ones in the log. Timers have no such offset,
//! and are left out. A message can also become owed after its purge, as by a reset.

use raftmq_node::local::losses::Gap;
use raftmq_remoting::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};
use raftmq_state::kept::QueueName;
use raftmq_store::StoreError;

use super::{cursors::GroupCursors, expiry::Expiry, needs::TopicQueues};

/// The messages of a queue that are needed, and lie before those that this member has.
#[derive(Debug)]
pub(super) struct Lack {
    pub(super) queue: QueueName,
    /// The first offset that counts as backlog.
    pub(super) from: u64,
    /// The first offset that a committed position still waits for, unless its loss has been counted. Other messages, such
    /// as those of a topic without a consumer group, may have been consumed before their purge.
    pub(super) awaited_from: Option<u64>,
    /// The first offset that this member has.
    pub(super) until: u64,
}

/// One queue at this member.
struct Held<'a> {
    expiry: &'a Expiry,
    queue: &'a QueueName,
    floor: u64,
    first: u64,
}

impl Held<'_> {
    /// Returns the first offset from `from` to `until` that is neither deleted nor in this log.
    fn first_absent(&self, from: u64, until: u64) -> Option<u64> {
        let machine = &self.expiry.node.machine;
        let (offsets, start) = (
            from.max(self.floor)..until.min(self.first),
            machine.log().min_physical(),
        );
        let gaps = machine
            .state()
            .kept
            .unpacked(self.queue.number, offsets, start);
        gaps.first().map(|gap| gap.start)
    }

    /// Returns a time after which none of the messages before `first` was stored. Unit: ms since 1970.
    fn newest_absent_ms(&self, purged_ms: u64) -> Result<u64, StoreError> {
        let (machine, number) = (&self.expiry.node.machine, self.queue.number);
        let next = machine.index().read(number, self.first, 1)?.pop();
        let state = machine.state();
        let mut packs = state
            .kept
            .get(number)
            .into_iter()
            .flat_map(|kept| &kept.packs);
        let pack = packs.find(|pack| (pack.first..pack.end).contains(&(self.first - 1)));
        let limits = [
            next.map(|unit| unit.store_timestamp_ms),
            pack.map(|pack| pack.times_ms.1),
        ];
        Ok(limits.into_iter().flatten().fold(purged_ms, u64::min))
    }

    /// Returns the first absent offset of each claim on a queue of consumers, and whether that is awaited.
    fn of_groups(
        &self,
        topic: &TopicQueues,
        cursors: &GroupCursors,
        purged_ms: u64,
    ) -> Result<Vec<(u64, bool)>, StoreError> {
        let (node, queue) = (&self.expiry.node, self.queue);
        let life_ms = (topic.retention.time_ms).unwrap_or(node.config().retention.reserved_ms());
        let life_ms = life_ms.max(topic.retention.at_least_ms.unwrap_or(0));
        let newest_ms = self.newest_absent_ms(purged_ms)?;
        let is_alive = |age_ms: u64| newest_ms > self.expiry.expired_ms(age_ms);
        let mut claims = Vec::new();
        if topic.is_untracked(cursors, queue) && is_alive(life_ms) {
            claims.extend(self.first_absent(0, u64::MAX).map(|from| (from, false)));
        }
        let readers = (queue, cursors.of(queue.number));
        let dead_letter = topic.first_dead_letter(&node.machine, readers, 0..self.first);
        if let Some(from) = dead_letter.filter(|_| is_alive(life_ms)) {
            claims.extend(self.first_absent(from, u64::MAX).map(|from| (from, false)));
        }
        for cursor in cursors.of(queue.number) {
            let mut popped = cursor.popped.iter();
            let from = popped.find_map(|offset| self.first_absent(*offset, offset + 1));
            let from = from.or_else(|| self.first_absent(cursor.next, u64::MAX));
            let Some(from) = from
                .filter(|_| is_alive(life_ms.max(cursor.unread_ms(topic.retention).unwrap_or(0))))
            else {
                continue;
            };
            let committed =
                (node.machine.state()).consumer_offset(&cursor.group, &queue.topic, queue.queue_id);
            let gap = Gap {
                queue: queue.number,
                from,
                below: self.first,
            };
            let loss = node.loss(&cursor.group, &queue.topic).unwrap_or_default();
            claims.push((from, committed.is_some() && loss.uncounted(gap) > 0));
        }
        Ok(claims)
    }

    /// The same for a queue of delayed messages or of half messages.
    fn of_broker(&self) -> Vec<(u64, bool)> {
        let machine = &self.expiry.node.machine;
        let from = if self.queue.topic == SCHEDULE_TOPIC {
            let next = machine.state().schedule.get(self.queue.queue_id + 1);
            self.first_absent(next, u64::MAX)
        } else {
            let open = Vec::from_iter(machine.state().half_messages.iter_from(0).map(|(at, _)| at));
            open.into_iter()
                .find_map(|offset| self.first_absent(offset, offset + 1))
        };
        Vec::from_iter(from.map(|from| (from, true)))
    }
}

/// Returns the lacks of all queues. May block on the disk.
pub(super) fn find(expiry: &Expiry) -> Result<Vec<Lack>, StoreError> {
    let (node, mut lacks) = (&expiry.node, Vec::new());
    let (machine, start) = (&node.machine, node.machine.log().min_physical());
    let mut rolls = node.consensus.checkpoints().rolls().into_iter();
    let roll = rolls.find(|roll| roll.physical_offset >= start);
    let purged_ms = roll.map_or(u64::MAX, |roll| roll.last_store_timestamp_ms);
    let cursors = GroupCursors::of_topics(node, |_| true);
    for topic in TopicQueues::all(machine, |_| true) {
        for queue in &topic.queues {
            let first = machine.bounds_in_log(queue.number).0;
            let floor = (machine.state().kept.get(queue.number)).map_or(0, |kept| kept.floor);
            let held = Held {
                expiry,
                queue,
                floor,
                first,
            };
            let claims = match topic.topic.as_str() {
                _ if first <= floor => continue,
                TIMER_TOPIC => continue,
                SCHEDULE_TOPIC | TRANSACTION_HALF_TOPIC => held.of_broker(),
                _ => held.of_groups(&topic, &cursors, purged_ms)?,
            };
            let awaited = claims.iter().filter(|(_, is_awaited)| *is_awaited);
            lacks.extend(claims.iter().min().map(|(from, _)| Lack {
                queue: queue.clone(),
                from: *from,
                awaited_from: awaited.map(|(from, _)| *from).min(),
                until: first,
            }));
        }
    }
    Ok(lacks)
}

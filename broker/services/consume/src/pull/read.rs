//! Reads for pulls: units from the consume queue, records from the log, and RocketMQ's status for the outcome.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prometheus::IntGauge;
use raftmq_groups::filter::{Selection, Verdict, wants};
use raftmq_host::{
    budget::{Budget, Holder, Shown},
    framing::intake::REQUEST_COST_BYTES,
};
use raftmq_node::{
    Node,
    error::{Cause, Error},
    records::read_records,
};
use raftmq_remoting::message::{
    MESSAGE_BYTES_MIN, MessageView, patch_physical_offset, patch_queue_offset, views,
};
use raftmq_replica::{long_poll::TagFilter, machine::Machine};
use raftmq_store::{CachedReader, StoreError, index::IndexUnit};
use tokio::task::coop::consume_budget;

use super::units::KeptUnits;

/// Units examined for one pull. Beyond that the consumer is told where to continue, so that a
/// filter that matches nothing cannot keep a task busy.
const SCAN_UNITS_MAX: u64 = 16_384;
/// Units examined per step once the first step found too few matches.
const SCAN_STEP: usize = 512;
/// Most that one read takes from the page cache on its own task, while the other tasks of the thread wait. Unit: bytes.
const LOAD_BYTES_MAX: u64 = 1 << 20;

/// Units of a queue with their queue offsets.
type Chosen = Vec<(u64, IndexUnit)>;

/// Status of a read. The names are RocketMQ's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Found,
    NoMatchedMessage,
    MessageWasRemoving,
    NoMessageInQueue,
    OffsetOverflowOne,
    OffsetOverflowBadly,
    OffsetTooSmall,
    OffsetReset,
}

/// What a consumer does after a pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Messages,
    /// There may be more to read at once.
    PullAgain,
    AtEnd,
    /// Its offset is not valid: it drops what it has fetched, and continues at another.
    Moved,
}

/// Result of examining a queue, and of the read that may follow.
#[derive(Debug)]
pub struct Found {
    pub status: Status,
    /// Offset at which the consumer continues.
    pub next: u64,
    /// First offset of the queue.
    pub min: u64,
    /// Next offset of the queue.
    pub max: u64,
    /// Records to read, with their queue offsets.
    pub chosen: Chosen,
    /// Internal number of the queue.
    queue: u32,
    /// Number of records in the body.
    pub messages: usize,
    /// Their queue offsets.
    pub offsets: Vec<u64>,
    /// The records, concatenated, with their offsets patched; see [`Found::read`].
    pub body: Bytes,
    /// Physical offset of the last record; 0 if there is none.
    pub last_physical_offset: u64,
}

/// What becomes of a record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    Leave,
    /// The next read begins with it.
    Stop,
}

impl Decision {
    fn of(is_kept: bool) -> Self {
        if is_kept { Self::Keep } else { Self::Leave }
    }
}

/// The part of a queue to read.
#[derive(Debug)]
pub struct Range {
    /// Internal number of the queue.
    pub queue: u32,
    pub filter: TagFilter,
    /// Offset to start at.
    pub offset: i64,
    pub messages_max: usize,
    /// Limit on the total size; one message is always chosen.
    pub bytes_max: usize,
}

/// Reads queues for pulls and pops.
#[derive(Debug)]
pub struct QueueReader {
    node: Arc<Node>,
    budget: Arc<Budget>,
    kept: Arc<KeptUnits>,
}

impl QueueReader {
    pub fn new(node: Arc<Node>, budget: Arc<Budget>) -> Self {
        let kept = Arc::default();
        Self { node, budget, kept }
    }

    /// Chooses messages for one response. Runs inline when all units are in memory, otherwise on a thread that may
    /// block on the disk. Reads no messages.
    pub async fn look_at(&self, range: Range) -> Result<Found, Error> {
        let wanted = Wanted {
            machine: Arc::clone(&self.node.machine),
            kept: Arc::clone(&self.kept),
            range,
        };
        if let Some(found) = wanted.look(Reach::Memory)? {
            return Ok(found);
        }
        let look = self
            .node
            .cold_reads
            .run(move || wanted.look(Reach::Anywhere));
        // Only a look restricted to memory returns `None`.
        look.await??
            .ok_or_else(|| Error::new(Cause::Internal, "a read of the disk did not look there"))
    }

    /// Counts a call as waiting for messages until the result is dropped.
    pub fn parked(&self) -> Parked<'_> {
        let gauge = &self.node.metrics.requests.parked_pulls;
        gauge.inc();
        Parked {
            gauge,
            _shown: self.budget.show(Holder::Parked, REQUEST_COST_BYTES),
        }
    }
}

/// See [`QueueReader::parked`].
#[derive(Debug)]
pub struct Parked<'a> {
    gauge: &'a IntGauge,
    _shown: Shown,
}

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

/// Where a read may look for units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    Memory,
    Anywhere,
}

/// A read detached from its request, so that it can run on another thread.
#[derive(Debug)]
struct Wanted {
    machine: Arc<Machine>,
    kept: Arc<KeptUnits>,
    range: Range,
}

impl Wanted {
    /// Returns `None` when units are needed that `reach` excludes.
    fn look(&self, reach: Reach) -> Result<Option<Found>, StoreError> {
        let index = self.machine.index();
        // `u64::MAX` checks that the bounds of the queue are in memory.
        if reach == Reach::Memory && !index.is_in_memory(self.range.queue, u64::MAX) {
            return Ok(None);
        }
        let (min, max) = index.bounds(self.range.queue);
        let nothing = |status, next| Found {
            status,
            next,
            min,
            max,
            chosen: Vec::new(),
            queue: self.range.queue,
            messages: 0,
            offsets: Vec::new(),
            body: Bytes::new(),
            last_physical_offset: 0,
        };
        if max == 0 {
            return Ok(Some(nothing(Status::NoMessageInQueue, 0)));
        }
        let first = match u64::try_from(self.range.offset) {
            Ok(first) if first >= min => first,
            _ => return Ok(Some(nothing(Status::OffsetTooSmall, min))),
        };
        if first >= max {
            let one = first == max;
            let status = if one {
                Status::OffsetOverflowOne
            } else {
                Status::OffsetOverflowBadly
            };
            return Ok(Some(nothing(status, max)));
        }
        let Some((chosen, next)) = self.scan(first, max, reach)? else {
            return Ok(None);
        };
        if chosen.is_empty() {
            let is_purged = next == first;
            return Ok(Some(if is_purged {
                let next = index.bounds(self.range.queue).0.max(first);
                nothing(Status::MessageWasRemoving, next)
            } else {
                nothing(Status::NoMatchedMessage, next)
            }));
        }
        Ok(Some(Found {
            chosen,
            ..nothing(Status::Found, next)
        }))
    }

    /// Returns the units that match and fit, with their queue offsets, and where the next scan
    /// begins; `None` when some are out of `reach`.
    fn scan(&self, from: u64, max: u64, reach: Reach) -> Result<Option<(Chosen, u64)>, StoreError> {
        let mut chosen: Chosen = Vec::new();
        let (mut next, mut bytes, mut step) = (from, 0, self.range.messages_max);
        while next < max && next - from < SCAN_UNITS_MAX {
            let (index, queue) = (self.machine.index(), self.range.queue);
            let units = match reach {
                Reach::Memory => match self.kept.in_memory(index, queue, next, step)? {
                    Some(units) => units,
                    None => return Ok(None),
                },
                Reach::Anywhere => self.kept.anywhere(index, queue, next, step)?,
            };
            if units.is_empty() {
                break;
            }
            chosen.reserve(units.len().min(self.range.messages_max - chosen.len()));
            for unit in units {
                if wants(&self.range.filter, unit.tags_code) {
                    let size = unit.size as usize;
                    let is_full = chosen.len() >= self.range.messages_max
                        || (!chosen.is_empty() && bytes + size > self.range.bytes_max);
                    if is_full {
                        return Ok(Some((chosen, next)));
                    }
                    bytes += size;
                    chosen.push((next, unit));
                }
                next += 1;
            }
            if chosen.len() >= self.range.messages_max {
                break;
            }
            step = SCAN_STEP;
        }
        Ok(Some((chosen, next)))
    }
}

/// Appends records to `body` for as long as that needs no wait for the disk. Returns how many.
fn copy_cached(
    reader: &mut CachedReader<'_>,
    chosen: &[(u64, IndexUnit)],
    body: &mut BytesMut,
) -> usize {
    let is_copied = |(queue_offset, unit): &&(u64, IndexUnit)| {
        let record = reader.get(unit.physical_offset, unit.size as usize);
        append_record(body, record, *queue_offset, unit).is_some()
    };
    chosen.iter().take_while(is_copied).count()
}

/// Appends the records to `body`, and may wait for the disk.
fn copy_records(
    machine: &Machine,
    queue: u32,
    chosen: &[(u64, IndexUnit)],
    mut body: BytesMut,
) -> Result<BytesMut, StoreError> {
    read_records(machine, queue, chosen, |queue_offset, unit, record| {
        append_record(&mut body, Some(&record), queue_offset, unit)
            .ok_or_else(|| StoreError::decode("a message", "it is shorter than any record"))
    })?;
    Ok(body)
}

/// Appends a record and patches its offsets; `None` if it is missing or too short to have them.
fn append_record(
    body: &mut BytesMut,
    record: Option<&[u8]>,
    queue_offset: u64,
    unit: &IndexUnit,
) -> Option<()> {
    let record = record.filter(|record| record.len() >= MESSAGE_BYTES_MIN)?;
    let at = body.len();
    body.extend_from_slice(record);
    patch_queue_offset(&mut body[at..], queue_offset);
    patch_physical_offset(&mut body[at..], unit.physical_offset);
    Some(())
}

impl Status {
    /// Returns what this means for a consumer at `offset`.
    pub(super) fn outcome(self, offset: i64) -> Outcome {
        match self {
            Self::Found => Outcome::Messages,
            Self::NoMatchedMessage | Self::MessageWasRemoving => Outcome::PullAgain,
            Self::NoMessageInQueue if offset == 0 => Outcome::AtEnd,
            Self::OffsetOverflowOne => Outcome::AtEnd,
            Self::NoMessageInQueue
            | Self::OffsetOverflowBadly
            | Self::OffsetTooSmall
            | Self::OffsetReset => Outcome::Moved,
        }
    }
}

impl Found {
    /// Returns the result for a group that was reset and continues at `offset`.
    pub(super) fn reset(node: &Node, queue: u32, offset: u64) -> Self {
        let (min, max) = node.machine.index().bounds(queue);
        Self {
            status: Status::OffsetReset,
            next: offset,
            min,
            max,
            chosen: Vec::new(),
            queue,
            messages: 0,
            offsets: Vec::new(),
            body: Bytes::new(),
            last_physical_offset: 0,
        }
    }

    /// Returns the result for a consumer that stays at `offset`, and asks again at once.
    pub(super) fn again(node: &Node, queue: u32, offset: u64) -> Self {
        Self {
            status: Status::NoMatchedMessage,
            ..Self::reset(node, queue, offset)
        }
    }

    /// Whether `next` lies behind messages that this node has purged.
    pub(crate) fn skips_purged(&self) -> bool {
        matches!(
            self.status,
            Status::OffsetTooSmall | Status::MessageWasRemoving
        )
    }

    /// Total size of the chosen records.
    pub fn bytes(&self) -> usize {
        let sizes = self.chosen.iter().map(|(_, unit)| unit.size as usize);
        sizes.sum()
    }

    /// Reads the chosen records, on another thread if the disk is needed.
    pub async fn read(&mut self, node: &Node) -> Result<(), Error> {
        let mut body = BytesMut::with_capacity(self.bytes());
        let chosen = std::mem::take(&mut self.chosen);
        self.messages = chosen.len();
        self.offsets = chosen
            .iter()
            .map(|(queue_offset, _)| *queue_offset)
            .collect();
        self.last_physical_offset = chosen.last().map_or(0, |(_, unit)| unit.physical_offset);
        let from = chosen.first().map_or(0, |(queue_offset, _)| *queue_offset);
        let (cold_reads, backlog_reads) = (&node.cold_reads, &node.backlog_reads);
        // A miss starts the kernel's readahead, which would get around the limits of those queues.
        let load_bytes_max = if backlog_reads.is_congested() || cold_reads.is_congested() {
            0
        } else {
            LOAD_BYTES_MAX
        };
        let mut reader = CachedReader::new(node.machine.log(), load_bytes_max);
        let cached = copy_cached(&mut reader, &chosen, &mut body);
        let copied = if cached == chosen.len() {
            // A pop may read thousands of queues in a row: each 4 KiB counts as one operation of the task.
            for _ in 0..reader.loaded_bytes() >> 12 {
                consume_budget().await;
            }
            Ok(body)
        } else {
            let (machine, queue) = (Arc::clone(&node.machine), self.queue);
            let rest = move || copy_records(&machine, queue, &chosen[cached..], body);
            backlog_reads.run(rest).await?
        };
        match copied {
            Ok(body) => self.body = body.freeze(),
            // Retention deleted them between the look and the read.
            Err(StoreError::OutOfRange { .. }) => {
                let (machine, queue) = (Arc::clone(&node.machine), self.queue);
                let bounds = cold_reads.run(move || machine.bounds_in_log(queue));
                self.status = Status::MessageWasRemoving;
                self.next = bounds.await?.0.max(from);
                self.messages = 0;
                self.offsets.clear();
                self.last_physical_offset = 0;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Keeps up to `most` records for the consumer, and returns those that it passes although they are owed. The next
    /// read starts at the first record not examined. A doubtful selection stops at the first record that it does not deliver.
    pub fn select(&mut self, selection: &Selection, most: usize) -> Vec<(u64, Verdict)> {
        let mut skipped = Vec::new();
        if self.messages == 0 || !selection.needs_messages() {
            return skipped;
        }
        let decide = |view: &MessageView<'_>| match selection
            .judge(view.physical_offset(), view.properties())
        {
            Verdict::Delivered => Decision::Keep,
            Verdict::Foreign => Decision::Leave,
            _ if selection.is_doubtful() => Decision::Stop,
            Verdict::Unwanted => Decision::of(selection.is_extra(view.properties())),
            _ if selection.is_stopping() => Decision::Stop,
            verdict => {
                skipped.push((view.queue_offset(), verdict));
                Decision::of(selection.is_extra(view.properties()))
            }
        };
        self.sift(decide, most);
        skipped
    }

    /// Keeps up to `most` records for which `is_wanted` returns true.
    pub fn keep(&mut self, is_wanted: impl Fn(&MessageView<'_>) -> bool, most: usize) {
        self.sift(|view| Decision::of(is_wanted(view)), most);
    }

    fn sift(&mut self, mut decide: impl FnMut(&MessageView<'_>) -> Decision, most: usize) {
        // The kept records are the first `prefix` bytes, and then `others`. If none is left out, nothing is copied.
        let (mut prefix, mut others, mut at) = (0, Vec::<&[u8]>::new(), 0);
        self.offsets.clear();
        (self.messages, self.last_physical_offset) = (0, 0);
        for view in views(&self.body) {
            let Ok(view) = view else {
                // The log was verified when it was read. A record that cannot be decoded is kept.
                others.push(self.body.get(at..).unwrap_or_default());
                self.messages += 1;
                break;
            };
            let decision = match self.messages == most {
                true => Decision::Stop,
                false => decide(&view),
            };
            match decision {
                Decision::Stop => {
                    self.next = view.queue_offset();
                    break;
                }
                Decision::Keep if prefix == at => prefix += view.record().len(),
                Decision::Keep => others.push(view.record()),
                Decision::Leave => {}
            }
            at += view.record().len();
            if decision == Decision::Keep {
                self.messages += 1;
                self.offsets.push(view.queue_offset());
                self.last_physical_offset = view.physical_offset();
            }
        }
        if prefix < self.body.len() {
            others.insert(0, &self.body[..prefix]);
            self.body = Bytes::from(others.concat());
        }
        if self.messages == 0 {
            self.status = Status::NoMatchedMessage;
        }
    }

    /// Whether the first message at `offset` was neither delivered nor passed.
    pub(super) fn is_stuck_at(&self, offset: i64) -> bool {
        self.status == Status::NoMatchedMessage && u64::try_from(offset) == Ok(self.next)
    }

    /// Whether the response would reset the consumer's offset.
    pub(super) fn is_moved(&self, offset: i64) -> bool {
        self.status.outcome(offset) == Outcome::Moved
    }

    /// Whether waiting may help: the consumer is at the end of the queue, or ahead of a lagging replica.
    pub(super) fn may_wait(&self, node: &Node, offset: i64) -> bool {
        let is_ahead = self.is_moved(offset) && offset > 0 && self.next <= self.max;
        match self.status.outcome(offset) {
            Outcome::AtEnd => true,
            Outcome::Moved => {
                is_ahead && self.status != Status::OffsetTooSmall && !node.is_serving()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
#[path = "read_test.rs"]
mod tests;

#[cfg(test)]
#[path = "selector_test.rs"]
mod selector_tests;

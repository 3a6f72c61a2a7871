//! Progress of scheduled delivery for each delay level: the queue offset in the schedule topic up to which messages
//! were delivered.

use std::collections::BTreeMap;

use crate::apply::{Entry, find_queue};
use crate::codec::DecodeError;
use crate::command_body::DeliverBody;
use crate::limits::SCHEDULE_LEVELS_MAX;
use crate::output::{Output, Reject, Reply};
use crate::topic::TopicTable;
use crate::waiting_retries::WaitingRetries;

/// Progress by level.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScheduleProgress {
    pub(crate) levels: BTreeMap<u32, u64>,
    pub(crate) retries: WaitingRetries,
}

impl ScheduleProgress {
    /// Progress of a level; 0 before its first delivery.
    pub fn get(&self, level: u32) -> u64 {
        self.levels.get(&level).copied().unwrap_or(0)
    }

    /// Number of a group's retries that wait for their delay.
    pub fn waiting_retries(&self, group: &str) -> u64 {
        self.retries.of_group(group)
    }

    /// All (level, progress) pairs, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (u32, u64)> {
        let levels = self.levels.iter();
        levels.map(|(level, progress)| (*level, *progress))
    }

    /// Advances the progress of a level and stores the messages that are due, as one step.
    pub(crate) fn deliver(
        &mut self,
        topics: &mut TopicTable,
        entry: &Entry<'_>,
        body: DeliverBody<'_>,
        out: &mut Output,
    ) -> Result<Result<Reply, Reject>, DecodeError> {
        let DeliverBody {
            level,
            expected,
            next,
            mut records,
        } = body;
        // D1: progress and messages move together or not at all.
        if let Err(reason) = self.advance(level, expected, next) {
            return Ok(Err(reason));
        }
        while let Some((tags_code, record)) = records.next()? {
            self.retries.note_delivered(level, record);
            // A message whose topic was deleted must not block those after it.
            match find_queue(topics, record) {
                Ok(queue) => out.appended.push(entry.place(queue, tags_code, record)),
                Err(_) => out.undeliverable += 1,
            }
        }
        self.retries.note_progress(level, next);
        Ok(Ok(Reply::Done))
    }

    /// Advances a level from `expected` to `next`. Progress never moves back, so if a delivery is proposed twice (by an
    /// old and a new leader, or after a timeout), the second one does not match and is rejected (invariant D1).
    fn advance(&mut self, level: u32, expected: u64, next: u64) -> Result<(), Reject> {
        if self.get(level) != expected {
            return Err(Reject::StaleDelivery);
        }
        if next <= expected {
            return Err(Reject::InvalidCommand);
        }
        if !self.levels.contains_key(&level) && self.levels.len() >= SCHEDULE_LEVELS_MAX {
            return Err(Reject::LimitReached);
        }
        self.levels.insert(level, next);
        Ok(())
    }
}

//! Where a queue begins and ends, and which offset belongs to a time. As in RocketMQ, an unknown queue is empty.

use std::sync::Arc;

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::Error,
    leadership::purged,
    lookup,
};

use super::OffsetService;

/// Which message a search by time finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boundary {
    /// The first one at or after the time.
    Lower,
    /// The last one at or before it.
    Upper,
}

/// Finds an offset by time.
#[derive(Debug)]
pub struct SearchOffset<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
    pub timestamp_ms: i64,
    pub boundary: Boundary,
}

impl Operation for SearchOffset<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Subscribe, self.topic).or(&[Action::Get])]
    }
}

/// Reads the next offset of a queue.
#[derive(Debug)]
pub struct GetMaxOffset<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
}

impl Operation for GetMaxOffset<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Subscribe, self.topic).or(&[Action::Get])]
    }
}

/// Reads the first offset of a queue.
#[derive(Debug)]
pub struct GetMinOffset<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
}

impl Operation for GetMinOffset<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Subscribe, self.topic).or(&[Action::Get])]
    }
}

/// Reads the store time of a queue's first message.
#[derive(Debug)]
pub struct GetEarliestTime<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
}

impl Operation for GetEarliestTime<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Get, self.topic)]
    }
}

impl OffsetService {
    pub async fn search(&self, request: Authorized<'_, SearchOffset<'_>>) -> Result<u64, Error> {
        let Some(queue) = lookup::queue_number(&self.node, request.topic, request.queue_id) else {
            return Ok(0);
        };
        let node = Arc::clone(&self.node);
        let (timestamp_ms, is_upper) = (request.timestamp_ms, request.boundary == Boundary::Upper);
        let search = move || lookup::offset_at(&node, queue, timestamp_ms, is_upper);
        let offset = self.node.cold_reads.run(search).await??;
        purged::check_complete(
            &self.node,
            request.topic,
            request.queue_id.unsigned_abs(),
            offset,
        )
        .await?;
        Ok(offset)
    }

    pub async fn max(&self, request: Authorized<'_, GetMaxOffset<'_>>) -> Result<u64, Error> {
        Ok(self.bounds(request.topic, request.queue_id).await?.1)
    }

    pub async fn min(&self, request: Authorized<'_, GetMinOffset<'_>>) -> Result<u64, Error> {
        Ok(self.bounds(request.topic, request.queue_id).await?.0)
    }

    /// Returns `None` for an empty queue. Unit: ms since 1970.
    pub async fn earliest_time(
        &self,
        request: Authorized<'_, GetEarliestTime<'_>>,
    ) -> Result<Option<u64>, Error> {
        let Some(queue) = lookup::queue_number(&self.node, request.topic, request.queue_id) else {
            return Ok(None);
        };
        let index = Arc::clone(self.node.machine.index());
        let read = move || index.read(queue, index.bounds(queue).0, 1);
        let units = self.node.cold_reads.run(read).await??;
        Ok(units.first().map(|unit| unit.store_timestamp_ms))
    }

    async fn bounds(&self, topic: &str, queue_id: i32) -> Result<(u64, u64), Error> {
        match lookup::queue_number(&self.node, topic, queue_id) {
            Some(queue) => lookup::bounds_of(&self.node, queue).await,
            None => Ok((0, 0)),
        }
    }
}

//! An administrator commits a transaction, rolls it back, or has its producers asked now.
//!
//! The commands in the log are those that a producer's end causes. The state applies only the first of them (invariant T1),
//! so a producer that answers at the same moment does no harm, and the result says who was first.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
    lookup::find_record,
};
use raftmq_remoting::{
    body::{Decided, Decision},
    message::MessageRecord,
    name::{TRANSACTION_CHECK_MAX_TOPIC, TRANSACTION_HALF_TOPIC},
    properties::PROPERTY_UNIQ_KEY,
};
use tokio::time::Instant;

use super::{
    CheckResult, Resolution, TransactionService, records::real_topic, undecided::original_address,
};

/// Decides the transaction that was listed with this physical offset.
#[derive(Debug)]
pub struct DecideTransaction<'a> {
    pub topic: &'a str,
    pub physical_offset: i64,
    pub decision: Decision,
}

impl Operation for DecideTransaction<'_> {
    const AUDITS_ITSELF: bool = true;

    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::topic(Action::Update, self.topic)]
    }
}

impl TransactionService {
    pub fn decide<'a>(
        &'a self,
        request: Authorized<'a, DecideTransaction<'a>>,
    ) -> BoxFuture<'a, Result<Decided, Error>> {
        Box::pin(async move {
            let found = find_record(&self.node, request.physical_offset).await?;
            let is_meant = |record: &MessageRecord| {
                [TRANSACTION_HALF_TOPIC, TRANSACTION_CHECK_MAX_TOPIC].contains(&&*record.topic)
                    && real_topic(record) == request.topic
            };
            let Some(record) = found.filter(is_meant) else {
                let text = format!("there is no such transaction of topic {}", request.topic);
                return Err(Error::new(Cause::MessageNotFound, text));
            };
            let id = record.properties.get(PROPERTY_UNIQ_KEY).unwrap_or_default();
            let (decision, topic) = (request.decision, request.topic);
            request.record_change(&format!("{} {id} of topic {topic}", decision.name()));
            match decision {
                Decision::Commit => self.end_by_hand(record, Resolution::Commit).await,
                Decision::Rollback => self.end_by_hand(record, Resolution::Rollback).await,
                _ => self.check_now(record).await,
            }
        })
    }

    /// `record` is a half message, or the copy of a given-up one.
    async fn end_by_hand(
        &self,
        mut record: MessageRecord,
        resolution: Resolution,
    ) -> Result<Decided, Error> {
        if record.topic == TRANSACTION_CHECK_MAX_TOPIC {
            let address = original_address(&record);
            let found = self.node.machine.state().half_messages.given_up_at(address);
            let Some(half_offset) = found else {
                return Ok(Decided::Overtaken);
            };
            (record.queue_offset, record.physical_offset) = (half_offset, address);
        }
        let place = (record.queue_offset, record.physical_offset);
        let prepared = self.encode(record, resolution, true)?;
        self.carry_out(prepared, place, Instant::now()).await
    }

    /// This check does not count, so that asking cannot make the broker give a transaction up.
    async fn check_now(&self, record: MessageRecord) -> Result<Decided, Error> {
        let half_offset = match record.topic.as_str() {
            TRANSACTION_HALF_TOPIC => Some(record.queue_offset),
            // Without an address, nothing would keep it from being opened twice.
            _ if original_address(&record) == 0 => None,
            _ => self.reopen(record).await?,
        };
        let Some(pending) = self.pending(half_offset.into_iter()).pop().flatten() else {
            return Ok(Decided::Overtaken);
        };
        let mut numbered = pending;
        numbered.1.checks = pending.1.checks.saturating_add(1);
        let mut results = self.check_here(vec![Some(numbered)]).await;
        if results != [CheckResult::Sent] {
            results = self
                .check_at_members(&[pending], &mut BTreeSet::new())
                .await;
        }
        Ok(match results == [CheckResult::Sent] {
            true => Decided::Asked,
            false => Decided::NoProducer,
        })
    }
}

//! EndTransaction. The id of a transaction says where its half message is, so no member has to remember the send.

use std::{fmt, sync::Arc};

use raftmq_node::{
    access::{Action, Permission},
    error::Cause,
    leadership::router::Repeat,
};
use raftmq_produce::transactions::{EndTransaction, Resolution};
use raftmq_proto::v2::{
    Code, EndTransactionRequest, EndTransactionResponse, TransactionResolution, TransactionSource,
};

use crate::{
    call::Call,
    gateway::Gateway,
    relay::LeaderCall,
    status::{self, Failure},
    validation,
};

/// Written as `half_offset-physical_offset-broker_name`.
pub(crate) struct TransactionId<'a> {
    pub broker_name: &'a str,
    pub(crate) half_offset: u64,
    pub physical_offset: u64,
}

impl<'a> TransactionId<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Failure> {
        let parse = || {
            let mut parts = text.splitn(3, '-');
            Some(Self {
                half_offset: parts.next()?.parse().ok()?,
                physical_offset: parts.next()?.parse().ok()?,
                broker_name: parts.next()?,
            })
        };
        parse().ok_or_else(unknown_id)
    }
}

impl fmt::Display for TransactionId<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}-{}-{}",
            self.half_offset, self.physical_offset, self.broker_name
        )
    }
}

fn unknown_id() -> Failure {
    Failure::new(
        Code::InvalidTransactionId,
        "the topic has no transaction with this id",
    )
}

pub(crate) async fn end(
    gateway: &Arc<Gateway>,
    call: &Call,
    request: EndTransactionRequest,
) -> Result<EndTransactionResponse, Failure> {
    validation::topic(&request.topic)?;
    let id = TransactionId::parse(&request.transaction_id)?;
    gateway.at_leader(id.broker_name, call, &request).await
}

impl LeaderCall for EndTransactionRequest {
    type Response = EndTransactionResponse;
    const METHOD: &'static str = "EndTransaction";
    const REPEAT: Repeat = Repeat::Always;

    async fn serve(&self, gateway: &Arc<Gateway>, call: &Call) -> Result<Self::Response, Failure> {
        let (topic, id) = (
            validation::topic(&self.topic)?,
            TransactionId::parse(&self.transaction_id)?,
        );
        call.caller
            .require(Permission::topic(Action::Publish, topic))?;
        let end = call.caller.authorize(EndTransaction {
            // These clients have no producer groups.
            producer_group: topic,
            half_offset: id.half_offset.cast_signed(),
            physical_offset: id.physical_offset.cast_signed(),
            resolution: match self.resolution() {
                TransactionResolution::Commit => Resolution::Commit,
                TransactionResolution::Rollback => Resolution::Rollback,
                TransactionResolution::Unspecified => Resolution::Unknown,
            },
            from_check: self.source() == TransactionSource::SourceServerCheck,
            waits_for_slaves: true,
        })?;
        match gateway.broker.services.transactions.end(end).await {
            Ok(()) => Ok(EndTransactionResponse {
                status: Some(status::ok()),
            }),
            Err(error) if matches!(error.cause, Cause::MessageNotFound | Cause::Conflict) => {
                Err(unknown_id())
            }
            Err(error) => Err(error.into()),
        }
    }
}

//! Transactions: 37 END_TRANSACTION, 323 RESUME_CHECK_HALF_MESSAGE.

use raftmq_node::access::Caller;
use raftmq_peers::broker::Broker;
use raftmq_produce::transactions::{EndTransaction, PreparedEnd, Resolution, ResumeCheck};
use raftmq_remoting::{
    RemotingCommand, ResponseCode, message_id,
    sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK},
};

use super::{Handled, Refusal, Request, success};

pub(super) async fn end(broker: &Broker, request: &Request) -> Handled {
    let end = request.authorize(end_of(&request.command)?)?;
    broker.services.transactions.end(end).await?;
    Ok(success(request))
}

/// Returns `None` if the request needs a task.
pub(crate) fn prepare_end(
    broker: &Broker,
    caller: &Caller,
    command: &RemotingCommand,
) -> Result<Option<PreparedEnd>, Refusal> {
    let end = caller.authorize(end_of(command)?)?;
    Ok(broker.services.transactions.prepare_end(end)?)
}

fn end_of(command: &RemotingCommand) -> Result<EndTransaction<'_>, Refusal> {
    let fields = &command.ext_fields;
    let producer_group = fields.required_str("producerGroup")?;
    let half_offset = fields.required_i64("tranStateTableOffset")?;
    let physical_offset = fields.required_i64("commitLogOffset")?;
    let decision = fields.required_i32("commitOrRollback")?;
    let from_check = fields.optional_bool("fromTransactionCheck")?;
    Ok(EndTransaction {
        producer_group,
        half_offset,
        physical_offset,
        resolution: match decision {
            0 => Resolution::Unknown,
            TRANSACTION_COMMIT => Resolution::Commit,
            TRANSACTION_ROLLBACK => Resolution::Rollback,
            _ => return Err(malformed("commitOrRollback field wrong")),
        },
        from_check: from_check.unwrap_or(false),
        waits_for_slaves: !command.is_oneway(),
    })
}

pub(super) async fn resume_check(broker: &Broker, request: &Request) -> Handled {
    let id = request.command.ext_fields.required_str("msgId")?;
    let (_, physical_offset) = message_id::decode(id)
        .map_err(|_| malformed(format!("msgId {id} is not an offset message id")))?;
    let resume = request.authorize(ResumeCheck { physical_offset })?;
    broker.services.transactions.resume_check(resume).await?;
    Ok(success(request))
}

fn malformed(remark: impl Into<String>) -> Refusal {
    Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
}

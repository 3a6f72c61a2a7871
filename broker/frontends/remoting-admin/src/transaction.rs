//! RaftMQ's own requests about transactions: the list of the undecided ones, and the decision about one.

use raftmq_peers::broker::Broker;
use raftmq_produce::transactions::{DecideTransaction, ListTransactions};
use raftmq_remoting::{
    ResponseCode,
    body::{self, Decision},
};

use super::{Handled, Refusal, Request, success};

pub(super) async fn list(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(ListTransactions(request.body()?))?;
    let page = broker.services.transactions.list(asked).await?;
    Ok(success(request).with_body(body::encode(&page)))
}

pub(super) async fn decide(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let Some(decision) = Decision::named(fields.required_str("decision")?) else {
        let remark = "the decision must be check, commit or rollback";
        return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
    };
    let asked = request.authorize(DecideTransaction {
        topic: fields.required_str("topic")?,
        physical_offset: fields.required_i64("offset")?,
        decision,
    })?;
    let result = broker.services.transactions.decide(asked).await?;
    Ok(success(request).with_body(body::encode(&result)))
}

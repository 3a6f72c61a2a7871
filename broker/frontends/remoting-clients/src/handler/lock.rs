//! Queue locks of orderly consumers: 41 LOCK_BATCH_MQ, 42 UNLOCK_BATCH_MQ.

use raftmq_groups::locks::{LockQueues, UnlockQueues};
use raftmq_peers::broker::Broker;
use raftmq_remoting::body::{self, LockBatchRequest, LockBatchResponse};

use super::{Handled, Request, success};

pub(super) async fn lock(broker: &Broker, request: &Request) -> Handled {
    let asked: LockBatchRequest = request.body()?;
    let lock = request.authorize(LockQueues {
        group: &asked.consumer_group,
        client_id: &asked.client_id,
        queues: &asked.mq_set,
    })?;
    let lock_ok_mq_set = broker.services.locks.lock(lock).await?;
    Ok(success(request).with_body(body::encode(&LockBatchResponse { lock_ok_mq_set })))
}

pub(super) async fn unlock(broker: &Broker, request: &Request) -> Handled {
    let asked: LockBatchRequest = request.body()?;
    let unlock = request.authorize(UnlockQueues {
        group: &asked.consumer_group,
        client_id: &asked.client_id,
        queues: &asked.mq_set,
    })?;
    broker.services.locks.unlock(unlock).await?;
    Ok(success(request))
}

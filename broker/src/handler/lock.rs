//! Queue locks of orderly consumers: 41 LOCK_BATCH_MQ, 42 UNLOCK_BATCH_MQ. They are replicated, so
//! that a new leader honours the locks its predecessor granted.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_remoting::body::{self, LockBatchRequest, LockBatchResponse, MessageQueue};
use raftmq_state::{Command, Reply};

use super::{Handled, Request, propose, success};
use crate::broker::Broker;

/// Most queues in one command. A command is applied as a whole, which holds up everything else that Raft does.
const QUEUES_AT_A_TIME: usize = 1024;

/// Locks queues for a client. The response lists those it now holds.
pub(super) async fn lock(broker: &Arc<Broker>, request: &Request) -> Handled {
    let asked: LockBatchRequest = request.body()?;
    let mut held = BTreeSet::new();
    for queues in parts_of(&asked.mq_set) {
        let command = Command::LockQueues {
            group: asked.consumer_group.clone(),
            client_id: asked.client_id.clone(),
            queues,
            now_ms: lock_time_ms(broker),
        };
        if let Reply::Locked(queues) = propose(&broker.node, command).await? {
            held.extend(queues);
        }
    }
    let is_held = |queue: &MessageQueue| key_of(queue).is_some_and(|key| held.contains(&key));
    let lock_ok_mq_set = asked.mq_set.into_iter().filter(is_held).collect();
    Ok(success(request).with_body(body::encode(&LockBatchResponse { lock_ok_mq_set })))
}

/// Unlocks queues.
pub(super) async fn unlock(broker: &Arc<Broker>, request: &Request) -> Handled {
    let asked: LockBatchRequest = request.body()?;
    for queues in parts_of(&asked.mq_set) {
        let command = Command::UnlockQueues {
            group: asked.consumer_group.clone(),
            client_id: asked.client_id.clone(),
            queues,
        };
        propose(&broker.node, command).await?;
    }
    Ok(success(request))
}

/// Returns the time by which the leader expires locks.
pub(super) fn lock_time_ms(broker: &Broker) -> u64 {
    let role = broker.consensus().role().borrow().clone();
    // Before it serves, this node may not know the newest lock. At time 0 no lock expires.
    if !role.serving {
        return 0;
    }
    broker.lock_time.now_ms(role.term).unwrap_or_else(|| {
        let newest = broker.machine.state().locks.newest_ms();
        let begin_ms = newest.unwrap_or_else(|| broker.node.clock.now_ms());
        broker.lock_time.begin(role.term, begin_ms);
        begin_ms
    })
}

fn key_of(queue: &MessageQueue) -> Option<(String, u32)> {
    Some((queue.topic.clone(), u32::try_from(queue.queue_id).ok()?))
}

/// Splits the queues into one part per command, without duplicates and in order.
fn parts_of(queues: &[MessageQueue]) -> Vec<Vec<(String, u32)>> {
    let unique: BTreeSet<_> = queues.iter().filter_map(key_of).collect();
    let unique: Vec<_> = unique.into_iter().collect();
    unique.chunks(QUEUES_AT_A_TIME).map(<[_]>::to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_each_legal_queue_once_and_not_too_many() {
        let queue = |queue_id| MessageQueue {
            topic: "T".into(),
            queue_id,
            ..Default::default()
        };
        let queues = parts_of(&[queue(2), queue(-1), queue(0), queue(2)]);
        assert_eq!(queues, [[("T".to_owned(), 0), ("T".to_owned(), 2)]]);
        assert!(parts_of(&[]).is_empty());
        let many: Vec<MessageQueue> = (0..2500).map(queue).collect();
        let lengths: Vec<usize> = parts_of(&many).iter().map(Vec::len).collect();
        assert_eq!(lengths, [1024, 1024, 452]);
    }
}

//! Queue locks of orderly consumers. They are replicated, so that a new leader honours the locks its predecessor
//! granted.

mod clock;

use std::{collections::BTreeSet, iter::once, sync::Arc};

use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    error::Error,
};
use raftmq_remoting::body::MessageQueue;
use raftmq_state::{Command, Reply};

use self::clock::LockClock;

/// Most queues in one command. A command is applied as a whole, which holds up everything else that Raft does.
const QUEUES_AT_A_TIME: usize = 1024;

/// Locks queues for a client, or renews its locks.
#[derive(Debug)]
pub struct LockQueues<'a> {
    pub group: &'a str,
    pub client_id: &'a str,
    pub queues: &'a [MessageQueue],
}

impl Operation for LockQueues<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        to_consume(self.group, self.queues)
    }
}

/// Releases a client's locks.
#[derive(Debug)]
pub struct UnlockQueues<'a> {
    pub group: &'a str,
    pub client_id: &'a str,
    pub queues: &'a [MessageQueue],
}

impl Operation for UnlockQueues<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        to_consume(self.group, self.queues)
    }
}

fn to_consume<'a>(
    group: &'a str,
    queues: &'a [MessageQueue],
) -> impl Iterator<Item = Permission<'a>> {
    let topics = queues
        .iter()
        .map(|queue| Permission::topic(Action::Subscribe, &queue.topic));
    once(Permission::group(Action::Subscribe, group)).chain(topics)
}

/// Grants and releases locks on the leader.
#[derive(Debug)]
pub struct LockService {
    node: Arc<Node>,
    clock: LockClock,
}

impl LockService {
    pub fn new(node: Arc<Node>) -> Self {
        let clock = LockClock::default();
        Self { node, clock }
    }

    /// Returns those of the queues that the client now holds.
    pub async fn lock(
        &self,
        request: Authorized<'_, LockQueues<'_>>,
    ) -> Result<Vec<MessageQueue>, Error> {
        let mut held = BTreeSet::new();
        for queues in parts_of(request.queues) {
            let command = Command::LockQueues {
                group: request.group.to_owned(),
                client_id: request.client_id.to_owned(),
                queues,
                now_ms: self.now_ms(),
            };
            if let Reply::Locked(queues) = self.node.propose(command).await? {
                held.extend(queues);
            }
        }
        let is_held = |queue: &&MessageQueue| key_of(queue).is_some_and(|key| held.contains(&key));
        Ok(request.queues.iter().filter(is_held).cloned().collect())
    }

    pub async fn unlock(&self, request: Authorized<'_, UnlockQueues<'_>>) -> Result<(), Error> {
        for queues in parts_of(request.queues) {
            let command = Command::UnlockQueues {
                group: request.group.to_owned(),
                client_id: request.client_id.to_owned(),
                queues,
            };
            self.node.propose(command).await?;
        }
        Ok(())
    }

    /// Returns the time by which the leader expires locks.
    pub fn now_ms(&self) -> u64 {
        let role = self.node.consensus.role().borrow().clone();
        // Before it serves, this node may not know the newest lock. At time 0 no lock expires.
        if !role.serving {
            return 0;
        }
        self.clock.now_ms(role.term).unwrap_or_else(|| {
            let newest = self.node.machine.state().locks.newest_ms();
            let begin_ms = newest.unwrap_or_else(|| self.node.clock.now_ms());
            self.clock.begin(role.term, begin_ms);
            begin_ms
        })
    }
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

//! Gives back the messages that a pop has taken and no consumer gets, without counting that as a delivery.
//!
//! A take whose outcome is unknown may still be committed, also by the next leader. A leader puts the return behind that
//! entry in its log, so the return finds exactly the messages that were taken.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
};
use raftmq_state::{Command, Pop, PopChange, PopTake};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use super::PopService;

/// Timeout for another leader's answer, which comes after a commit.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A former leader's request to give back the messages of an encoded take.
#[derive(Debug)]
pub struct GiveBack(pub Bytes);

impl Operation for GiveBack {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// A take that may have been applied. Dropping it gives the messages of its parts back.
pub(super) struct Unsent<'a> {
    node: &'a Arc<Node>,
    pub take: PopTake,
}

impl<'a> Unsent<'a> {
    pub(super) fn new(node: &'a Arc<Node>, take: PopTake) -> Self {
        Self { node, take }
    }

    /// Call it if the messages go to a consumer, or were certainly not taken.
    pub(super) fn dismiss(mut self) {
        self.take.parts.clear();
    }
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        // There is no runtime while the process ends.
        if self.take.parts.iter().any(|part| !part.places.is_empty())
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(give_back(Arc::clone(self.node), self.take.clone()));
        }
    }
}

/// Tries until a leader has done it, or the messages are due anyway.
async fn give_back(node: Arc<Node>, take: PopTake) {
    let due = Instant::now() + Duration::from_millis(take.invisible_ms.into());
    loop {
        let leader = node.consensus.role_now().leader.as_ref().map(|(id, _)| *id);
        let is_done = match leader {
            _ if node.is_serving() => propose_return(&node, &take).await,
            Some(leader) => {
                let command = Bytes::copy_from_slice(take.encode().as_bytes());
                let deadline = Instant::now() + ANSWER_TIMEOUT;
                node.log_peers.give_back(leader, command, deadline).await
            }
            None => false,
        };
        if is_done || Instant::now() >= due {
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Returns whether the log has taken it. A message that is not in flight under this take stays as it is.
async fn propose_return(node: &Node, take: &PopTake) -> bool {
    if !node.is_serving() || !node.accepts_metadata() {
        return false;
    }
    let (now_ms, mut proposed) = (node.clock.now_ms(), Vec::new());
    for part in &take.parts {
        for queue_offset in part.places.iter().flat_map(|places| places.offsets()) {
            let change = Pop::Change(PopChange {
                group: take.group.clone(),
                topic: part.topic.clone(),
                queue_id: part.queue_id,
                queue_offset,
                popped_ms: take.popped_ms,
                popped_again_ms: now_ms,
                invisible_ms: 0,
                keeps_count: true,
            });
            proposed.push(node.proposer.propose(change.encode()));
        }
    }
    join_all(proposed).await.iter().all(Result::is_ok)
}

impl PopService {
    /// Returns whether it is done.
    pub async fn give_back(&self, request: Authorized<'_, GiveBack>) -> bool {
        match Command::decode(&request.0) {
            Ok(Command::Pop(Pop::Take(take))) => propose_return(&self.parts.node, &take).await,
            _ => false,
        }
    }
}

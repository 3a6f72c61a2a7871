//! Messages popped while the leader's clock was far ahead. Their invisible time would end only when the real time gets
//! there, perhaps in a year. In an orderly queue they would block all further messages of the group.

use std::time::Duration;

use futures::future::join_all;
use raftmq_node::Node;
use raftmq_state::{Command, DuePop, Pop, PopChange};
use tokio::time::Instant;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After a longer pause between checks, another node may have led meanwhile, so observation starts again.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Most messages made visible per check.
const MESSAGES_MAX: usize = 256;

/// What a leader has observed of messages popped ahead of its clock, except orderly ones.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    looked: Option<Instant>,
    /// When such messages were first seen. They were popped before that.
    since: Option<Instant>,
}

impl Ahead {
    /// Makes such messages visible once their invisible time has passed since they were first seen.
    /// Until then consumers can acknowledge them as usual.
    pub(super) async fn end(&mut self, node: &Node) {
        if !self.looks() {
            return;
        }
        let now_ms = node.clock.now_ms();
        let found = node.machine.state().pops.popped_ahead(now_ms, MESSAGES_MAX);
        let changes = self.over(found).into_iter().map(|message| PopChange {
            group: message.queue.group.clone(),
            topic: message.queue.topic.clone(),
            queue_id: message.queue.queue_id,
            queue_offset: message.queue_offset,
            popped_ms: message.popped_ms,
            popped_again_ms: now_ms,
            invisible_ms: 0,
            keeps_count: message.keeps_count,
        });
        propose_all(node, changes.collect()).await;
    }

    /// Whether a check is due.
    fn looks(&mut self) -> bool {
        let pause = self.looked.map(|looked| looked.elapsed());
        if pause.is_some_and(|pause| pause < CHECK_INTERVAL) {
            return false;
        }
        if pause.is_some_and(|pause| pause > PAUSE_MAX) {
            self.since = None;
        }
        self.looked = Some(Instant::now());
        true
    }

    /// Returns the messages whose invisible time has passed.
    fn over(&mut self, mut found: Vec<DuePop>) -> Vec<DuePop> {
        if found.is_empty() {
            self.since = None;
            return found;
        }
        let passed = self.since.get_or_insert_with(Instant::now).elapsed();
        found.retain(|one| {
            Duration::from_millis(one.due_ms.saturating_sub(one.popped_ms)) <= passed
        });
        found
    }
}

/// Restarts the invisible time of the orderly messages a group holds of a queue, if they were
/// popped ahead of the clock.
pub(super) async fn begin_again(node: &Node, queue: (&str, &str, u32)) {
    let now_ms = node.clock.now_ms();
    let changes = {
        let state = node.machine.state();
        state.offsets.ordered.popped_ahead(queue, now_ms)
    };
    propose_all(node, changes).await;
}

async fn propose_all(node: &Node, changes: Vec<PopChange>) {
    let all = changes
        .into_iter()
        .map(|change| node.propose(Command::Pop(Pop::Change(change))));
    for error in join_all(all).await.into_iter().filter_map(Result::err) {
        // Usually the message was acknowledged meanwhile.
        tracing::debug!(
            %error,
            "failed to restart the invisible time of a popped message"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raftmq_state::PopQueue;
    use tokio::time::advance;

    use super::*;

    fn popped(invisible_ms: u64) -> DuePop {
        let queue = PopQueue {
            group: "g".to_owned(),
            topic: "T".to_owned(),
            queue_id: 0,
        };
        DuePop {
            queue: Arc::new(queue),
            queue_offset: 7,
            popped_ms: 1_000_000,
            due_ms: 1_000_000 + invisible_ms,
            keeps_count: false,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_consumer_keeps_its_time_although_the_clock_was_ahead() {
        let mut ahead = Ahead::default();
        let found = || vec![popped(5_000), popped(60_000)];
        assert!(ahead.looks());
        assert!(!ahead.looks(), "just now");
        assert!(ahead.over(found()).is_empty());
        advance(Duration::from_secs(5)).await;
        assert!(ahead.looks());
        assert_eq!(ahead.over(found()), [popped(5_000)]);
        // Another node may have led: the messages there now may have been popped recently.
        advance(Duration::from_secs(60)).await;
        assert!(ahead.looks());
        assert!(ahead.over(found()).is_empty());
        advance(Duration::from_secs(5)).await;
        assert!(ahead.over(Vec::new()).is_empty());
        assert!(ahead.over(found()).is_empty(), "others");
    }
}

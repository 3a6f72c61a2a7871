//! Which lite topics a pop reads.

use std::{
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
};

use raftmq_node::Node;
use raftmq_remoting::pop::PopSource;
use raftmq_state::lite::SubscriberId;

use crate::pop::sources::Source;

/// Most free lite topics offered to one pop: enough for it even while three others are choosing among the same.
const SOURCES_MAX: usize = 128;
/// Lite topics searched for the batches of a repeated attempt. Any beyond return after their invisible time.
const SEARCHED: usize = 2_048;

/// The subscriber behind a pop.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    pub id: &'a SubscriberId,
    /// The queue name after which to begin.
    pub after: String,
}

impl Reader<'_> {
    /// Returns lite topics that have messages and are not held up, in turn. Those of the same attempt come first.
    pub(in crate::pop) fn sources(&self, node: &Node, attempt_id: &str) -> Vec<Source> {
        let now_ms = node.clock.now_ms();
        let state = node.machine.state();
        let Some(subscriber) = state.lite_subscriptions.get(self.id) else {
            return Vec::new();
        };
        let (names, after, ordered) = (
            &subscriber.unfinished,
            self.after.as_str(),
            &state.offsets.ordered,
        );
        let later = names.range::<str, _>((Excluded(after), Unbounded));
        let earlier = names.range::<str, _>((Unbounded, Included(after)));
        let (mut first, mut free) = (Vec::new(), Vec::new());
        for (searched, name) in later.chain(earlier).enumerate() {
            if searched >= SEARCHED && free.len() >= SOURCES_MAX {
                break;
            }
            let queue = (self.id.group.as_str(), &**name, 0);
            if ordered.until_ms(queue, "", now_ms).is_none() {
                free.push(name);
            } else if ordered.until_ms(queue, attempt_id, now_ms).is_none()
                // The pop corrects deadlines that were set by a wrong clock.
                || !ordered.popped_ahead(queue, now_ms).is_empty()
            {
                first.push(name);
            }
        }
        let chosen = first.into_iter().chain(free).take(SOURCES_MAX);
        let sources = chosen.filter_map(|name| {
            let queue = state.topics.lite.get(name)?.queue.number;
            Some(Source {
                is_hidden: false,
                kind: PopSource::Topic,
                topic: Arc::clone(name),
                queue_id: 0,
                queue,
                is_consumed: false,
            })
        });
        sources.collect()
    }

    /// Returns when the first lite topic that was held up at `since_ms` becomes free. Unit: ms since 1970.
    pub(in crate::pop) fn free_at_ms(&self, node: &Node, since_ms: u64) -> Option<u64> {
        let state = node.machine.state();
        let names = state.lite_subscriptions.get(self.id)?.unfinished.iter();
        names
            .filter_map(|name| {
                state
                    .offsets
                    .ordered
                    .until_ms((&self.id.group, name, 0), "", since_ms)
            })
            .min()
    }
}

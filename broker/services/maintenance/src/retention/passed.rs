//! Notes which messages running consumer groups pass without committing an offset.
//!
//! A lite pull consumer commits only after a match. With a filter that rarely matches, it would seem to have a backlog, and
//! would stop its topic in the end. So the messages from a group's offset to the first that one of its members selects count
//! as consumed. A group without members passes nothing more, because it may return with any filter.

use std::{sync::Arc, time::Duration};

use raftmq_groups::{
    clients::{filters::Asker, session::Sessions, subscriptions},
    filter::{Filter, FilterParser, Subscription, first_selected},
};
use raftmq_host::process::blocking;
use raftmq_node::{Node, local::backlogs::Passed};
use raftmq_remoting::name;
use raftmq_replica::lag;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs for as long as the process does.
pub(super) async fn run(node: Arc<Node>, sessions: Arc<Sessions>) {
    let parser = Arc::new(FilterParser::new(Arc::clone(&node)));
    loop {
        sleep(node.until_tick(INTERVAL)).await;
        let (reader, sessions, parser) = (
            Arc::clone(&node),
            Arc::clone(&sessions),
            Arc::clone(&parser),
        );
        // A task that does not panic is lost only when the runtime shuts down.
        if let Ok(passed) = blocking(move || look(&reader, &sessions, &parser)).await {
            node.backlogs.passed.store(Arc::new(passed));
        }
    }
}

/// Returns the filters of a group in a topic; `None` if it has no members there, or may select every message.
fn filters_of(
    node: &Node,
    (sessions, parser): (&Sessions, &FilterParser),
    (group, topic): (&str, &str),
) -> Option<Vec<Filter>> {
    let mut all = sessions
        .subscribers(group, topic, Asker::Unknown)
        .clustering
        .to_vec();
    if all.is_empty() || name::is_retry_topic(topic) {
        return None;
    }
    let stored = subscriptions::stored(&node.machine.state(), group, topic);
    all.extend(stored.as_ref().map(Subscription::new));
    let narrow = |one: &Arc<Subscription>| {
        parser
            .of_subscription(one)
            .ok()
            .filter(|filter| !filter.is_all())
    };
    all.iter().map(narrow).collect()
}

fn look(node: &Node, sessions: &Sessions, parser: &FilterParser) -> Passed {
    let (machine, known, mut passed) = (&*node.machine, node.backlogs.passed.load(), Passed::new());
    let groups = lag::groups(&machine.state());
    for group in groups {
        for topic in lag::topics_of(machine, &group) {
            let filters = filters_of(node, (sessions, parser), (&group, &topic));
            let reads_lite_topics = lag::parent_of(&machine.state(), &group) == Some(&topic);
            if reads_lite_topics || filters.is_none() && known.is_empty() {
                continue;
            }
            for queue in lag::queues_of(machine, &group, &topic) {
                if queue.first_skipped.is_some() {
                    continue;
                }
                let (key, next) = ((group.clone(), queue.number), queue.committed.unwrap_or(0));
                let before = known.get(&key).filter(|before| before.start == next);
                let mut until = before.map_or(next, |before| before.end);
                if let Some(filters) = filters
                    .as_ref()
                    .filter(|_| queue.is_readable && until < queue.end)
                {
                    let (first, end) = machine.index().bounds(queue.number);
                    if until >= first || machine.index().islands(queue.number, first).is_empty() {
                        until =
                            first_selected(machine, filters, queue.number, until.max(first)..end);
                    }
                }
                passed.extend((next < until).then_some((key, next..until)));
            }
        }
    }
    passed
}

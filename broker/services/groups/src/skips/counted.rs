//! Counts skipped messages below feature level 22, in the format of release 0.6.0.
//!
//! ```text
//! key   := group "@" topic
//! value := a list of Skip as JSON, one for each filter that has skipped
//! ```
//! A record that cannot be stored, for lack of room or of the feature level, stays in the memory of this node.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use raftmq_node::{Node, error::Error};
use raftmq_state::{Command, level::LEVEL_SKIPS};

use super::Skip;
use crate::filter::Subscription;

const NAMESPACE: &str = "skipped";
/// Most keys and bytes in the table, which other subjects need too.
const KEYS_MAX: usize = 2_048;
const BYTES_MAX: usize = 1 << 20;
/// Longest value. Unit: bytes.
const VALUE_BYTES_MAX: usize = 32 << 10;
/// Most keys in memory.
const UNSTORED_MAX: usize = 16_384;
/// Most filters of a key that have a record of their own. Further ones share one, whose type is [`SEVERAL`].
const FILTERS_MAX: usize = 8;
const SEVERAL: &str = "SEVERAL";

impl Skip {
    fn widen(&mut self, queue: u32, (first, last): (u64, u64)) {
        let span = self.queues.entry(queue).or_insert((first, last));
        *span = (span.0.min(first), span.1.max(last));
    }

    fn has_filter_of(&self, other: &Self) -> bool {
        self.expression_type == other.expression_type && self.expression == other.expression
    }
}

/// Messages of one queue that a consumer is about to skip.
#[derive(Debug, Clone)]
pub(super) struct Counting {
    pub filter: Arc<Subscription>,
    /// The internal number of the queue.
    pub queue: u32,
    pub offsets: Vec<u64>,
}

/// Adds the messages that are not counted yet, and returns whether there are any.
fn add(skips: &mut Vec<Skip>, skipping: &Counting, now_ms: u64) -> bool {
    let mut blank = Skip {
        expression_type: skipping.filter.key().0.to_owned(),
        expression: skipping.filter.label(),
        ..Skip::default()
    };
    let place =
        |skips: &[Skip], blank: &Skip| skips.iter().position(|one| one.has_filter_of(blank));
    if skips.len() >= FILTERS_MAX && place(skips, &blank).is_none() {
        blank.expression_type = SEVERAL.to_owned();
        blank.expression.clear();
    }
    let at = place(skips, &blank).unwrap_or(skips.len());
    let mut skip = skips.get(at).cloned().unwrap_or(blank);
    let offsets = skipping.offsets.iter().copied();
    let new = Vec::from_iter(offsets.filter(|offset| !skip.spans(skipping.queue, *offset)));
    let (Some(first), Some(last)) = (new.first(), new.last()) else {
        return false;
    };
    skip.widen(skipping.queue, (*first, *last));
    skip.messages += new.len() as u64;
    skip.last_ms = now_ms;
    match skips.get_mut(at) {
        Some(known) => *known = skip,
        None => skips.push(skip),
    }
    true
}

/// Another leader may have stored more since this node counted.
fn merged(mut stored: Vec<Skip>, unstored: Vec<Skip>) -> Vec<Skip> {
    for skip in unstored {
        let Some(known) = stored.iter_mut().find(|known| known.has_filter_of(&skip)) else {
            stored.push(skip);
            continue;
        };
        known.messages = known.messages.max(skip.messages);
        known.last_ms = known.last_ms.max(skip.last_ms);
        for (queue, span) in skip.queues {
            known.widen(queue, span);
        }
    }
    stored
}

/// The part of the records that only this process has. Whoever changes records must have the [`super::SkipsTurn`].
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// What callers want recorded while they wait for their turn, each with its key.
    waiting: Mutex<Vec<(String, Counting)>>,
    unstored: Mutex<BTreeMap<String, Vec<Skip>>>,
}

fn key_of((group, topic): (&str, &str)) -> String {
    format!("{group}@{topic}")
}

impl Counts {
    pub(super) fn of(&self, node: &Node, reader: (&str, &str)) -> Vec<Skip> {
        self.at(node, &key_of(reader))
    }

    fn at(&self, node: &Node, key: &str) -> Vec<Skip> {
        // In this order, because a record leaves the memory once it is stored.
        let unstored = self.unstored.lock().get(key).cloned();
        let state = node.machine.state();
        let stored = state.key_values.get(NAMESPACE, key);
        let stored = stored.and_then(|value| serde_json::from_str(value).ok());
        merged(stored.unwrap_or_default(), unstored.unwrap_or_default())
    }

    /// Returns each group and topic that has records: all, or those of one group. Some may come twice.
    pub(super) fn readers(&self, node: &Node, group: Option<&str>) -> Vec<(String, String)> {
        let prefix = group.map(|group| key_of((group, ""))).unwrap_or_default();
        let mut keys = Vec::from_iter(self.unstored.lock().keys().cloned());
        keys.retain(|key| key.starts_with(&prefix));
        let state = node.machine.state();
        let stored = state.key_values.keys_with_prefix(NAMESPACE, &prefix);
        keys.extend(stored.map(str::to_owned));
        let pairs = keys.iter().filter_map(|key| key.split_once('@'));
        Vec::from_iter(pairs.map(|(group, topic)| (group.to_owned(), topic.to_owned())))
    }

    /// Leaves messages to the next [`Self::store`].
    pub(super) fn enqueue(&self, reader: (&str, &str), counting: Counting) {
        self.waiting.lock().push((key_of(reader), counting));
    }

    /// Stores the records that are only in memory, as far as there is room.
    pub(super) async fn store(&self, node: &Node) -> Result<(), Error> {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for (key, counting) in waiting {
            let mut skips = self.at(node, &key);
            if add(&mut skips, &counting, node.clock.now_ms()) {
                self.remember(node, key, skips);
            }
        }
        if node.machine.level() < LEVEL_SKIPS || !node.is_serving() && node.has_lost_master() {
            return Ok(());
        }
        let mut keys = Vec::from_iter(self.unstored.lock().keys().cloned());
        let mut commands = Vec::new();
        keys.retain(|key| {
            let command = put(node, key, &self.at(node, key));
            command.map(|command| commands.push(command)).is_some()
        });
        let outcome = node.propose_all(commands).await;
        // After an error the consumers stay where they are. A later leader counts what they skip then.
        let mut unstored = self.unstored.lock();
        for key in &keys {
            unstored.remove(key);
        }
        outcome
    }

    pub(super) async fn forget(
        &self,
        node: &Node,
        reader: (&str, &str),
        gone: &Skip,
    ) -> Result<(), Error> {
        let (key, mut kept) = (key_of(reader), self.of(node, reader));
        kept.retain(|one| !one.has_filter_of(gone));
        let put = put(node, &key, &kept).filter(|_| !kept.is_empty());
        let is_stored = put.is_some();
        let had_any = (node.machine.state().key_values.get(NAMESPACE, &key)).is_some();
        let delete = had_any.then(|| Command::DeleteKv {
            namespace: NAMESPACE.to_owned(),
            key: key.clone(),
        });
        if let Some(command) = put.or(delete) {
            node.propose(command).await?;
        }
        self.unstored.lock().remove(&key);
        if !is_stored && !kept.is_empty() {
            self.remember(node, key, kept);
        }
        Ok(())
    }

    fn remember(&self, node: &Node, key: String, skips: Vec<Skip>) {
        let mut unstored = self.unstored.lock();
        if unstored.len() < UNSTORED_MAX || unstored.contains_key(&key) {
            unstored.insert(key, skips);
        } else {
            node.metrics.limit_reached("metadata");
        }
    }
}

/// Returns the command that stores the records of a key; `None` without room or the feature level.
fn put(node: &Node, key: &str, skips: &[Skip]) -> Option<Command> {
    let value = serde_json::to_string(skips).expect("skips are plain data");
    if value.len() > VALUE_BYTES_MAX || !node.accepts_metadata() {
        return None;
    }
    let state = node.machine.state();
    let (table, level) = (&state.key_values, state.level());
    let others = || table.iter(NAMESPACE).filter(|(other, _)| *other != key);
    let has_room = level >= LEVEL_SKIPS
        && others().count() < KEYS_MAX
        && others().map(|(_, value)| value.len()).sum::<usize>() + value.len() <= BYTES_MAX
        && table.has_room(level, NAMESPACE, key, &value);
    has_room.then(|| Command::PutKv {
        namespace: NAMESPACE.to_owned(),
        key: key.to_owned(),
        value,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipping(tags: &str, queue: u32, offsets: &[u64]) -> Counting {
        Counting {
            filter: Subscription::of_expression(None, tags),
            queue,
            offsets: offsets.to_vec(),
        }
    }

    #[test]
    fn a_message_is_counted_once_however_often_it_is_pulled() {
        let mut skips = Vec::new();
        assert!(add(&mut skips, &skipping("C||A", 7, &[3, 5]), 1));
        assert!(!add(&mut skips, &skipping("A || C", 7, &[3, 5]), 2));
        assert!(add(&mut skips, &skipping("A||C", 7, &[1, 3, 5, 9]), 3));
        assert!(add(&mut skips, &skipping("A||C", 8, &[0]), 4));
        let stored = r#"[{"expressionType":"TAG","expression":"A || C","messages":5,"lastMs":4,"queues":{"7":[1,9],"8":[0,0]}}]"#;
        assert_eq!(serde_json::to_string(&skips).unwrap(), stored);
    }

    #[test]
    fn further_filters_share_a_record_that_concerns_everybody() {
        let mut skips = Vec::new();
        for offset in 0..100 {
            add(
                &mut skips,
                &skipping(&format!("t{offset}"), 0, &[offset]),
                0,
            );
        }
        assert_eq!(skips.len(), FILTERS_MAX + 1);
        assert_eq!(skips.iter().map(|skip| skip.messages).sum::<u64>(), 100);
        assert!(Subscription::of_expression(None, "t99").may_want(&skips[FILTERS_MAX].skipper()));
    }

    #[test]
    fn a_record_concerns_only_filters_that_select_more() {
        let long = "t".repeat(5_000);
        let mut skips = Vec::new();
        add(&mut skips, &skipping("A || B", 0, &[0]), 0);
        add(&mut skips, &skipping(&long, 0, &[1]), 0);
        let concerns = |at: usize, tags| {
            Subscription::of_expression(None, tags).may_want(&skips[at].skipper())
        };
        assert!(concerns(0, "A || C") && concerns(0, "*") && concerns(1, "A"));
        assert!(!concerns(0, "B||A") && !concerns(0, "B") && !concerns(1, &long));
    }

    #[test]
    fn records_of_two_leaders_keep_the_first_offset() {
        let (mut stored, mut unstored) = (Vec::new(), Vec::new());
        add(&mut unstored, &skipping("A", 0, &[2]), 1);
        add(&mut stored, &skipping("A", 0, &[8, 9]), 2);
        let all = merged(stored, unstored);
        assert_eq!((all[0].messages, all[0].queues[&0]), (2, (2, 9)));
    }
}

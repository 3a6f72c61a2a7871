//! A group that does not begin with the oldest message may be owed more: a broker name that could not be asked then, because it
//! was down or refused, may tell later that the group had begun there before. The group is then moved back.
//!
//! So each such beginning is in the key-value table, with the names that did answer, for as long as the messages that it
//! has passed last.

use std::{collections::BTreeMap, sync::Arc};

use raftmq_node::error::Error;
use raftmq_state::{Command, MoveKind, State, level::LEVEL_LATE_STARTS};

use super::{SLACK_MS, StartList, Starts};
use crate::offsets::OffsetService;

/// A key is a group and a topic. A value is a time, broker names, and the words below if they apply. Spaces separate them.
const NAMESPACE: &str = "begun-at-end";
/// The time is that of a start that was known, or to which the group was moved back.
const MOVED: &str = "*moved";
/// Precedes the name of the group whose offsets this one was cloned from, and whose starts count for it.
const CLONE_OF: &str = "*clone:";
/// Precedes the id of a queue in which the group's position was set on purpose.
const RESET: &str = "*reset:";
/// Leaves most of the table to others. The oldest beginning makes room.
const KEYS_MAX: usize = 4_096;

fn key_of(group: &str, topic: &str) -> String {
    format!("{group} {topic}")
}

fn forget(key: String) -> Command {
    let namespace = NAMESPACE.to_owned();
    Command::DeleteKv { namespace, key }
}

/// Returns the command after which no late start moves a group in a topic.
pub fn forget_beginning(group: &str, topic: &str) -> Command {
    forget(key_of(group, topic))
}

/// Unit: ms since 1970.
fn time_of(value: &str) -> u64 {
    let first = value.split(' ').next();
    first.and_then(|time| time.parse().ok()).unwrap_or(0)
}

fn words_of(value: &str) -> impl Iterator<Item = &str> {
    value.split(' ').skip(1)
}

fn original_of(value: &str) -> Option<&str> {
    words_of(value).find_map(|word| word.strip_prefix(CLONE_OF))
}

/// Returns the groups that have a beginning, by the key of the group that they were cloned from.
fn clones(state: &State) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (key, value) in state.key_values.iter(NAMESPACE) {
        if let Some(((group, topic), original)) = key.split_once(' ').zip(original_of(value)) {
            all.entry(key_of(original, topic))
                .or_default()
                .push(group.to_owned());
        }
    }
    all
}

impl Starts {
    /// Records that a group begins at a known start, or else now. Its consumer does not wait for a log that is full or slow to
    /// recover, so a failure is only reported.
    pub(super) async fn note_beginning(&self, group: &str, topic: &str, start_ms: Option<u64>) {
        let node = &self.node;
        let is_wanted = node.machine.level() >= LEVEL_LATE_STARTS && super::is_told(group, topic);
        if !is_wanted || !node.is_serving() || self.beginning(group, topic).is_some() {
            return;
        }
        let value = if let Some(start_ms) = start_ms {
            format!("{start_ms} {MOVED}")
        } else {
            let mut words = vec![node.clock.now_ms().to_string()];
            words.extend(self.ask_all(group, topic).await.answered);
            words.join(" ")
        };
        if let Err(error) = self.put_beginning(key_of(group, topic), value).await {
            tracing::warn!(group, topic, %error, "failed to record where a group begins");
        }
    }

    fn beginning(&self, group: &str, topic: &str) -> Option<String> {
        let state = self.node.machine.state();
        state
            .key_values
            .get(NAMESPACE, &key_of(group, topic))
            .map(str::to_owned)
    }

    async fn put_beginning(&self, key: String, value: String) -> Result<(), Error> {
        let oldest = {
            let table = &self.node.machine.state().key_values;
            let is_full =
                table.count(NAMESPACE) >= KEYS_MAX && table.get(NAMESPACE, &key).is_none();
            let all = table.iter(NAMESPACE).take_while(|_| is_full);
            all.min_by_key(|(_, value)| time_of(value))
                .map(|(key, _)| forget(key.to_owned()))
        };
        let namespace = NAMESPACE.to_owned();
        let put = Command::PutKv {
            namespace,
            key,
            value,
        };
        self.node
            .propose_all(oldest.into_iter().chain([put]).collect())
            .await
    }

    /// A clone has passed what its original has passed.
    pub(in crate::offsets) async fn copy_beginning(
        &self,
        from: &str,
        to: &str,
        topic: &str,
    ) -> Result<(), Error> {
        let Some(mut value) = self.beginning(from, topic) else {
            return self.spare_topic(to, topic).await;
        };
        if original_of(&value).is_none() {
            value = format!("{value} {CLONE_OF}{from}");
        }
        self.put_beginning(key_of(to, topic), value).await
    }

    /// Records that a group was moved back to a start. Another name may tell a still earlier one.
    async fn note_moved(&self, group: &str, topic: &str, start_ms: u64) -> Result<(), Error> {
        let Some(value) = self.beginning(group, topic) else {
            return Ok(());
        };
        let kept = words_of(&value).filter(|word| word.starts_with('*') && *word != MOVED);
        let moved = kept.fold(format!("{start_ms} {MOVED}"), |text, word| {
            text + " " + word
        });
        self.put_beginning(key_of(group, topic), moved).await
    }

    /// For a group whose position was set on purpose.
    pub(in crate::offsets) async fn spare_topic(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<(), Error> {
        if self.beginning(group, topic).is_some() {
            self.node.propose(forget_beginning(group, topic)).await?;
        }
        Ok(())
    }

    /// The same for one queue.
    pub(in crate::offsets) async fn spare_queue(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> Result<(), Error> {
        let word = format!("{RESET}{queue_id}");
        match self
            .beginning(group, topic)
            .filter(|value| words_of(value).all(|other| other != word))
        {
            Some(value) => {
                self.put_beginning(key_of(group, topic), format!("{value} {word}"))
                    .await
            }
            None => Ok(()),
        }
    }

    /// Forgets the beginnings that can have passed no message that is still there.
    pub(super) async fn forget_old_beginnings(&self) -> Result<(), Error> {
        let node = &self.node;
        let expired_ms = node.clock.now_ms().saturating_sub(node.message_life_ms());
        let old: Vec<Command> = {
            let state = node.machine.state();
            let is_old = |(key, value): &(&str, &str)| {
                let (group, topic) = key.split_once(' ').unwrap_or_default();
                let is_gone = state.group(group).is_none() || state.topic(topic).is_none();
                is_gone || time_of(value) < expired_ms && !state.may_outlive_log(topic)
            };
            let old = state.key_values.iter(NAMESPACE).filter(is_old);
            old.map(|(key, _)| forget(key.to_owned())).collect()
        };
        node.propose_all(old).await
    }
}

impl OffsetService {
    /// Moves back the groups that began later here than under this name, which has told `list` at `asked_ms`.
    pub(super) async fn honour_late_starts(
        &self,
        name: &str,
        list: &StartList,
        asked_ms: u64,
    ) -> Result<(), Error> {
        let clones = clones(&self.node.machine.state());
        for (group, topic, age_ms) in &list.starts {
            let Some(start_ms) = age_ms.map(|age_ms| asked_ms.saturating_sub(age_ms)) else {
                continue;
            };
            let clones = clones.get(&key_of(group, topic)).into_iter().flatten();
            // A clone's offsets were set on purpose, so its own earlier starts no longer count.
            let value = self.starts.beginning(group, topic);
            let own = value
                .filter(|value| original_of(value).is_none())
                .map(|_| group);
            for group in clones.chain(own) {
                self.honour_start(name, (group, topic), start_ms).await?;
            }
        }
        Ok(())
    }

    async fn honour_start(
        &self,
        name: &str,
        (group, topic): (&str, &str),
        start_ms: u64,
    ) -> Result<(), Error> {
        let Some(value) = self.starts.beginning(group, topic) else {
            return Ok(());
        };
        // There the group may have begun just after the answer, or this is the start that it began at. Neither is a reason
        // for repeats.
        let is_known = words_of(&value).any(|word| word == name || word == MOVED);
        let begun_ms = time_of(&value);
        if start_ms + if is_known { SLACK_MS } else { 0 } >= begun_ms {
            return Ok(());
        }
        let mut targets = self.passed(group, topic, (start_ms, begun_ms)).await?;
        let reset = words_of(&value).filter_map(|word| word.strip_prefix(RESET)?.parse().ok());
        let reset: Vec<u32> = reset.collect();
        targets.retain(|(queue_id, _)| !reset.contains(queue_id));
        if !targets.is_empty() {
            tracing::warn!(
                group,
                topic,
                name,
                "the group had begun under that broker name before it began here; it goes back to the messages that it has \
                 passed"
            );
            self.commits.epochs.advance(&self.node, group).await?;
            self.mover
                .put((group, topic), MoveKind::Start, &targets)
                .await?;
            self.commits.flush(&self.node).await;
            // Without an offset, a consumer is free to begin earlier still.
            targets.retain(|&(queue_id, target)| {
                let state = self.node.machine.state();
                state.consumer_offset(group, topic, queue_id) > Some(target)
            });
            self.mover.set((group, topic), &targets).await?;
        }
        self.starts.note_moved(group, topic, start_ms).await
    }

    /// Returns the first offset of each queue that has got messages between two times, unless the group is before it.
    async fn passed(
        &self,
        group: &str,
        topic: &str,
        (start_ms, begun_ms): (u64, u64),
    ) -> Result<Vec<(u32, u64)>, Error> {
        let queues: Vec<(u32, u32, Option<u64>)> = {
            let state = self.node.machine.state();
            let found = state.topic(topic);
            let all = (0..).zip(found.into_iter().flat_map(|topic| &topic.queues));
            all.map(|(id, queue)| (id, queue.number, state.consumer_offset(group, topic, id)))
                .collect()
        };
        let node = Arc::clone(&self.node);
        let find = move || -> Result<Vec<(u32, u64)>, Error> {
            let mut firsts = Vec::new();
            for (queue_id, number, committed) in queues {
                let offset = node.offset_since(number, start_ms)?;
                let is_passed = offset < node.offset_since(number, begun_ms + SLACK_MS)?;
                if is_passed && committed.is_none_or(|committed| offset <= committed) {
                    firsts.push((queue_id, offset));
                }
            }
            Ok(firsts)
        };
        self.node.cold_reads.run(find).await?
    }
}

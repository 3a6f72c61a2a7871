//! A group that begins at the end of a topic may be owed more: a broker name that could not be asked then, because it
//! was down or refused, may tell later that the group had begun there before. The group is then moved back.
//!
//! So each such beginning is in the key-value table, with the names that did answer, for as long as the messages that it
//! has passed last.

use std::sync::Arc;

use raftmq_state::{Command, CommitMode, OffsetCommit, State, level::LEVEL_LATE_STARTS};

use super::{SLACK_MS, StartList, Starts};
use crate::{
    error::Error,
    offsets::{OffsetService, ResetOffsets},
};

/// A key is a group and a topic. A value is a time, broker names, and [`PULLS`] if so. Spaces separate them.
const NAMESPACE: &str = "begun-at-end";
/// The consumer has an offset of its own, and would undo a move that it is not told of.
const PULLS: &str = "*pulls";
/// Leaves most of the table to others. The oldest beginning makes room.
const KEYS_MAX: usize = 4_096;

fn key_of(group: &str, topic: &str) -> String {
    format!("{group} {topic}")
}

fn forget(key: String) -> Command {
    let namespace = NAMESPACE.to_owned();
    Command::DeleteKv { namespace, key }
}

/// Unit: ms since 1970.
fn time_of(value: &str) -> u64 {
    let first = value.split(' ').next();
    first.and_then(|time| time.parse().ok()).unwrap_or(0)
}

/// Returns when a group began at the end of a topic, and whether that was recorded with this word.
fn beginning(state: &State, word: &str, group: &str, topic: &str) -> Option<(u64, bool)> {
    let value = state.key_values.get(NAMESPACE, &key_of(group, topic))?;
    Some((
        time_of(value),
        value.split(' ').skip(1).any(|other| other == word),
    ))
}

impl Starts {
    /// Records that a group begins at the end of a topic. Its consumer does not wait for a log that is full or slow to
    /// recover, so a failure is only reported.
    pub(crate) async fn note_begun_at_end(&self, group: &str, topic: &str, pulls: bool) {
        let (node, key) = (&self.node, key_of(group, topic));
        let is_wanted = {
            let state = node.machine.state();
            state.level() >= LEVEL_LATE_STARTS
                && state.group(group).is_some()
                && state.key_values.get(NAMESPACE, &key).is_none()
        };
        if !is_wanted || !node.is_serving() || !super::is_told(group, topic) {
            return;
        }
        let mut words = vec![node.clock.now_ms().to_string()];
        words.extend(self.ask_all(group, topic).await.answered);
        words.extend(pulls.then(|| PULLS.to_owned()));
        let put = Command::PutKv {
            namespace: NAMESPACE.to_owned(),
            key,
            value: words.join(" "),
        };
        let oldest = {
            let table = &node.machine.state().key_values;
            let is_full = table.count(NAMESPACE) >= KEYS_MAX;
            let all = table.iter(NAMESPACE).take_while(|_| is_full);
            all.min_by_key(|(_, value)| time_of(value))
                .map(|(key, _)| forget(key.to_owned()))
        };
        if let Err(error) = node
            .propose_all(oldest.into_iter().chain([put]).collect())
            .await
        {
            tracing::warn!(group, topic, %error, "failed to record that a group begins at the end");
        }
    }

    /// For a group whose position was set on purpose.
    pub(in crate::offsets) async fn forget_beginning(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<(), Error> {
        let (node, key) = (&self.node, key_of(group, topic));
        let is_there = node
            .machine
            .state()
            .key_values
            .get(NAMESPACE, &key)
            .is_some();
        if is_there {
            node.propose(forget(key)).await?;
        }
        Ok(())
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
                is_gone || time_of(value) < expired_ms
            };
            let old = state.key_values.iter(NAMESPACE).filter(is_old);
            old.map(|(key, _)| forget(key.to_owned())).collect()
        };
        node.propose_all(old).await
    }
}

impl OffsetService {
    /// Forgets the beginnings of the groups that have been told of their move. Until then, a new leader repeats it.
    pub(super) async fn forget_told_moves(&self) -> Result<(), Error> {
        let moved = self.starts.known().moved.clone();
        for (pair, (term, queues)) in moved {
            let (group, topic) = &pair;
            let is_waiting = |id: &u32| {
                self.commits
                    .resets()
                    .is_waiting(|| Some(term), group, topic, *id)
            };
            if self.node.serving_term() == Some(term) {
                if queues.iter().any(is_waiting) {
                    continue;
                }
                self.starts.forget_beginning(group, topic).await?;
            }
            self.starts.known().moved.remove(&pair);
        }
        Ok(())
    }

    /// Moves back the groups that began at the end here, although they had begun under this name, which has told `list`
    /// at `asked_ms`.
    pub(super) async fn honour_late_starts(
        &self,
        name: &str,
        list: &StartList,
        asked_ms: u64,
    ) -> Result<(), Error> {
        for (group, topic, age_ms) in &list.starts {
            let begun = beginning(&self.node.machine.state(), name, group, topic);
            let start_ms = age_ms.map(|age_ms| asked_ms.saturating_sub(age_ms));
            let Some((start_ms, (begun_ms, had_answered))) = start_ms.zip(begun) else {
                continue;
            };
            // There the group may have begun just after the answer, which is no reason for repeats.
            if start_ms + if had_answered { SLACK_MS } else { 0 } >= begun_ms {
                continue;
            }
            let pair = (group.clone(), topic.clone());
            if self.starts.known().moved.contains_key(&pair) {
                continue;
            }
            let commits = self.passed(group, topic, (start_ms, begun_ms)).await?;
            if !commits.is_empty() {
                tracing::warn!(
                    group,
                    topic,
                    name,
                    "the group began at the end here while that broker name could not be asked, where it had begun \
                     before; it goes back to the messages that it has passed"
                );
                let reset = ResetOffsets {
                    group,
                    topic,
                    queue_id: None,
                    offset: None,
                    timestamp_ms: i64::try_from(start_ms).ok(),
                    is_force: true,
                };
                let pulls = beginning(&self.node.machine.state(), PULLS, group, topic)
                    .is_some_and(|(_, pulls)| pulls);
                let offsets = Vec::from_iter(
                    commits
                        .iter()
                        .map(|commit| (commit.queue_id, commit.offset)),
                );
                // Also if no member is known now: one may be cut off.
                let term = self.node.serving_term().filter(|_| pulls);
                if let Some(term) = term {
                    self.commits.resets().put(group, topic, &offsets, term);
                }
                self.move_group(&reset, commits).await?;
                if let Some(term) = term {
                    let queues = offsets.into_iter().map(|(id, _)| id).collect();
                    self.starts.known().moved.insert(pair, (term, queues));
                    continue;
                }
            }
            self.starts.forget_beginning(group, topic).await?;
        }
        Ok(())
    }

    /// Returns the first offset of each queue that has got messages between two times, unless the group is before it.
    async fn passed(
        &self,
        group: &str,
        topic: &str,
        (start_ms, begun_ms): (u64, u64),
    ) -> Result<Vec<OffsetCommit>, Error> {
        let queues: Vec<(u32, u32, Option<u64>)> = {
            let state = self.node.machine.state();
            let found = state.topic(topic);
            let all = (0..).zip(found.into_iter().flat_map(|topic| &topic.queues));
            all.map(|(id, queue)| (id, queue.number, state.consumer_offset(group, topic, id)))
                .collect()
        };
        let (node, group, topic) = (Arc::clone(&self.node), group.to_owned(), topic.to_owned());
        let find = move || -> Result<Vec<OffsetCommit>, Error> {
            let mut commits = Vec::new();
            for (queue_id, number, committed) in queues {
                let offset = node.offset_since(number, start_ms)?;
                let is_passed = offset < node.offset_since(number, begun_ms + SLACK_MS)?;
                if is_passed && committed.is_none_or(|committed| offset <= committed) {
                    commits.push(OffsetCommit {
                        group: group.clone(),
                        topic: topic.clone(),
                        queue_id,
                        offset,
                        mode: CommitMode::Set,
                    });
                }
            }
            Ok(commits)
        };
        self.node.cold_reads.run(find).await?
    }
}

//! The rules that decide where a backlog begins and which starts are adopted. They neither wait nor read a clock:
//! `starts.rs` and `adoption.rs` collect the facts, and carry out the results. All times are ms since 1970.

use std::collections::BTreeMap;

use raftmq_node::names::registry::{StartList, Untold};
use raftmq_remoting::name::is_system_group;
use raftmq_replica::raft::{has_ancestor, is_restored};
use raftmq_state::{AdoptedStart, Start, State};

/// Tolerance when starts are compared: they are computed from ages, and vary with network delay. Unit: ms.
pub(super) const SLACK_MS: u64 = 10_000;
/// A broker name that the name servers have dropped counts as silent for this long after its last answer. Unit: ms.
const UNLISTED_SILENT_MS: u64 = 600_000;
/// For this long after a restore, a consumer group that looks new may have lost its offsets in the restore. Unit: ms.
const AFTER_RESTORE_MS: u64 = 86_400_000;

/// What the other broker names report about one consumer group and topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RemoteStart {
    /// The earliest moment at which the consumer group has started under those broker names, or may have.
    pub start_ms: Option<u64>,
    /// The broker names that have answered.
    pub answered: Vec<String>,
}

impl RemoteStart {
    /// Combines the replies to a question that was asked at `asked_ms`. `last_answers` says when this process last
    /// adopted the starts of each broker name.
    pub(super) fn of(
        replies: &BTreeMap<String, Result<StartList, Untold>>,
        last_answers: &BTreeMap<String, u64>,
        asked_ms: u64,
    ) -> Self {
        let of_listed = replies.iter().filter_map(|(name, reply)| {
            let last_answer = last_answers.get(name).copied();
            match reply {
                Ok(list) => Some(asked_ms.saturating_sub(list.starts.first()?.2?)),
                // A broker name that has always refused may belong to somebody else.
                Err(Untold::Refused) => last_answer,
                Err(_) => last_answer.or(Some(0)),
            }
        });
        let of_dropped = last_answers.iter().filter_map(|(name, &last_answer)| {
            let is_recent = asked_ms.saturating_sub(last_answer) < UNLISTED_SILENT_MS;
            (is_recent && !replies.contains_key(name)).then_some(last_answer)
        });
        let answered = replies.iter().filter(|(_, reply)| reply.is_ok());
        Self {
            start_ms: of_listed.chain(of_dropped).min(),
            answered: answered.map(|(name, _)| name.clone()).collect(),
        }
    }
}

/// The point at which the log was restored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restore {
    address: u64,
    /// When the first entry after it was written; `None` until then.
    time_ms: Option<u64>,
}

impl Restore {
    /// Returns `None` unless the log with this formation id was restored from the archive of another one.
    pub(super) fn of(formation: &str, address: u64, time_ms: Option<u64>) -> Option<Self> {
        (is_restored(formation) && has_ancestor(formation)).then_some(Self { address, time_ms })
    }
}

/// Where the backlog of a consumer group begins in a topic: at the first message that is at or after `address` in the
/// log, or that was stored at or after `since_ms`. With neither, the consumer group is new.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Backlog {
    pub address: Option<u64>,
    pub since_ms: Option<u64>,
    /// The earliest known start under any broker name.
    pub start_ms: Option<u64>,
}

impl Backlog {
    /// Combines the start under this broker name, the one under others, and a restore.
    pub(super) fn of(
        group: &str,
        own: Option<Start>,
        remote_ms: Option<u64>,
        restore: Option<Restore>,
        now_ms: u64,
    ) -> Self {
        let began_ms = own.map_or(now_ms, |own| own.time_ms);
        let is_soon_after = |restored_ms| began_ms < restored_ms + AFTER_RESTORE_MS;
        let restore = restore
            .filter(|restore| restore.time_ms.is_none_or(is_soon_after) && !is_system_group(group));
        let addresses = [
            own.map(|own| own.physical_offset),
            restore.map(|restore| restore.address),
        ];
        Self {
            address: earliest(addresses),
            since_ms: remote_ms,
            start_ms: earliest([own.map(|own| own.time_ms), remote_ms]),
        }
    }
}

/// Returns the smaller of the values that are known.
pub(super) fn earliest(values: [Option<u64>; 2]) -> Option<u64> {
    values.into_iter().flatten().min()
}

/// A consumer group, a topic, and the start to adopt for them; `None` removes the adopted one.
pub(super) type Change = (String, String, Option<AdoptedStart>);

/// The times that turn the ages in an answer into starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub at_ms: u64,
    /// The previous answer of that broker name, or else the start of this process. A start of unknown age counts from then.
    pub(crate) previous_ms: u64,
}

/// Returns the starts in the answer of a broker name that matter here, and are earlier than the adopted ones.
pub(super) fn to_adopt(state: &State, name: &str, list: &StartList, asked: Asked) -> Vec<Change> {
    let changes = list.starts.iter().filter_map(|(group, topic, age_ms)| {
        let time_ms = age_ms.map_or(asked.previous_ms, |age| asked.at_ms.saturating_sub(age));
        let is_earlier = state.claims.adopted(group, topic).is_none_or(|adopted| {
            // The same start comes with a slightly different time in each answer.
            let is_same_source = adopted.broker_name == name;
            time_ms + if is_same_source { SLACK_MS } else { 0 } < adopted.time_ms
        });
        let has_room = state.topic(topic).is_some() || state.claims.has_spare_room();
        let start = || Some(AdoptedStart::new(name, time_ms));
        (is_earlier && has_room && lacks_offset(state, group, topic))
            .then(|| (group.clone(), topic.clone(), start()))
    });
    changes.collect()
}

/// Removes the adopted starts of consumer groups that have an offset in every queue.
pub(super) fn to_drop(state: &State) -> Vec<Change> {
    let all = state.claims.all_adopted();
    all.filter(|(group, topic, _)| !lacks_offset(state, group, topic))
        .map(|(group, topic, _)| (group.to_owned(), topic.to_owned(), None))
        .collect()
}

/// Gives the starts that were adopted from a broker name to a source that no longer exists. A new Raft group under that
/// name knows nothing of them, and must not be able to withdraw them.
pub(super) fn to_disown(state: &State, name: &str) -> Vec<Change> {
    let all = state.claims.all_adopted();
    all.filter(|(.., start)| start.broker_name == name)
        .map(|(group, topic, start)| {
            let former = AdoptedStart::new(&format!("{name} (former)"), start.time_ms);
            (group.to_owned(), topic.to_owned(), Some(former))
        })
        .collect()
}

/// Whether a consumer group lacks an offset in some queue of a topic. A topic that does not exist may be created later.
fn lacks_offset(state: &State, group: &str, topic: &str) -> bool {
    let offsets = state.offsets.in_topic(group, topic);
    let count = offsets.map_or(0, BTreeMap::len);
    state
        .topic(topic)
        .is_none_or(|topic| count < topic.queues.len())
}

#[cfg(test)]
#[path = "plan_test.rs"]
mod tests;

//! The filters of the consumers that are connected to the other brokers of this Raft group.
//!
//! Consumers behind an access port stay with whichever broker they reach, those of gRPC are known only to the leader,
//! and a broker that has just started has heard nobody. Without this, a broker would let its own consumer pass messages
//! that one at another broker subscribes to, and count nothing. So each broker asks the others for the distinct filters of
//! their clustering members. The answer is empty while those have not changed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    local::members::ask_each,
};
use raftmq_state::level::LEVEL_SKIPS;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    ClientService,
    members::{FIRST_HEARTBEATS_MS, MEMBERS_TIMEOUT},
};
use crate::filter::Subscription;

/// Interval between two questions. A filter is unknown to the other brokers for this long, and for the time of one answer.
pub(super) const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the filters of a silent broker count. By then its consumers have sent a heartbeat to another.
const SILENCE_MAX: Duration = Duration::from_millis(FIRST_HEARTBEATS_MS);
/// Longest answer, and what a filter takes in it besides its names and its expression. Unit: bytes.
const LIST_BYTES_MAX: usize = 4 << 20;
const FILTER_BYTES: usize = 32;

/// When a broker has started, and how often its filters have changed since.
type Revision = (u64, u64);

/// Another broker asks for the filters of the consumers that are connected here.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ListLocalFilters {
    /// That of the list which it has.
    known: Option<Revision>,
}

impl Operation for ListLocalFilters {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalFilters {
    revision: Revision,
    /// Each a group, a topic, a type and an expression. `None` if the asker has this revision.
    filters: Option<Vec<[String; 4]>>,
}

/// Distinct filters by group and topic.
pub(super) type FiltersByReader = BTreeMap<String, BTreeMap<String, Vec<Arc<Subscription>>>>;

/// The last list of one broker.
#[derive(Debug)]
struct Heard {
    revision: Revision,
    filters: Vec<[String; 4]>,
    at: Instant,
}

/// What the other brokers have told, by node id.
#[derive(Debug, Default)]
pub(super) struct OtherBrokers(BTreeMap<u64, Heard>);

impl OtherBrokers {
    /// Takes in the answers of one round, and returns whether the filters have changed.
    fn hear(&mut self, answers: Vec<(u64, LocalFilters)>) -> bool {
        let mut has_changed = false;
        for (member, LocalFilters { revision, filters }) in answers {
            let before = self.0.remove(&member).map(|known| known.filters);
            let before = before.unwrap_or_default();
            has_changed |= filters.as_ref().is_some_and(|filters| *filters != before);
            let heard = Heard {
                revision,
                filters: filters.unwrap_or(before),
                at: Instant::now(),
            };
            self.0.insert(member, heard);
        }
        let count = self.0.len();
        self.0.retain(|_, heard| heard.at.elapsed() < SILENCE_MAX);
        has_changed || self.0.len() < count
    }

    fn merged(&self) -> FiltersByReader {
        let mut all = Vec::from_iter(self.0.values().flat_map(|heard| &heard.filters));
        all.sort_unstable();
        all.dedup();
        let mut merged = FiltersByReader::new();
        for [group, topic, kind, text] in all {
            let topics = merged.entry(group.clone()).or_default();
            let filters = topics.entry(topic.clone()).or_default();
            filters.push(Subscription::of_expression(Some(kind), text));
        }
        merged
    }
}

impl ClientService {
    pub fn list_local_filters(&self, request: Authorized<'_, ListLocalFilters>) -> LocalFilters {
        let revision = (self.started_ms, self.sessions.filter_changes());
        let list = || {
            let (mut filters, mut room) = (Vec::new(), LIST_BYTES_MAX);
            self.sessions.visit_filters(|group, topic, filter| {
                let (kind, text) = filter.key();
                let words = [group, topic, kind, text];
                let bytes = FILTER_BYTES + words.map(str::len).iter().sum::<usize>();
                if let Some(left) = room.checked_sub(bytes) {
                    room = left;
                    filters.push(words.map(str::to_owned));
                }
            });
            filters
        };
        LocalFilters {
            revision,
            filters: (request.known != Some(revision)).then(list),
        }
    }

    /// Brings the filters of the other brokers up to date, as far as they answer.
    pub async fn exchange_filters(&self) {
        if self.node.machine.level() < LEVEL_SKIPS {
            return;
        }
        let mut others = self.other_brokers.lock().await;
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        let ask = |member| {
            let known = others.0.get(&member).map(|heard| heard.revision);
            self.peers
                .filters(member, &ListLocalFilters { known }, deadline)
        };
        let answers = ask_each(&self.node.other_members(), ask).await.heard;
        if others.hear(answers) {
            self.sessions.set_filters_elsewhere(others.merged());
        }
        let status = Arc::clone(&self.node.consensus.status().borrow());
        if let Some(leader) = status.leader_id {
            let knows = leader == status.node_id || others.0.contains_key(&leader);
            self.sessions.set_knows_leaders_filters(knows);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn answer(member: u64, tags: Option<&str>) -> (u64, LocalFilters) {
        let filters = tags.map(|tags| vec![["g", "T", "TAG", tags].map(str::to_owned)]);
        let revision = (0, 0);
        (member, LocalFilters { revision, filters })
    }

    #[tokio::test(start_paused = true)]
    async fn the_filters_of_a_silent_broker_count_until_its_consumers_have_found_another() {
        let mut others = OtherBrokers::default();
        let count = |others: &OtherBrokers| others.merged()["g"]["T"].len();
        assert!(others.hear(vec![
            answer(1, Some("A")),
            answer(2, Some("B")),
            answer(3, Some("A"))
        ]));
        advance(SILENCE_MAX / 2).await;
        assert!(!others.hear(vec![answer(1, None), answer(3, Some("A"))]));
        assert_eq!(count(&others), 2);
        advance(SILENCE_MAX / 2).await;
        assert!(others.hear(vec![answer(1, None), answer(3, None)]));
        assert_eq!(count(&others), 1);
    }
}

//! Answers another broker name that asks for the starts of consumer groups.

use std::collections::BTreeMap;

use raftmq_node::names::registry::{ListStarts, StartList, start_list::has_shared_start};
use raftmq_state::{Drain, State};

/// Most starts in one answer.
const STARTS_MAX: usize = 10_000;

/// A consumer group, a topic, and the age of the start if it is known. Unit: ms.
type Row = (String, String, Option<u64>);

/// What an answer is made from.
pub(super) struct Listing<'a> {
    pub state: &'a State,
    /// Unit: ms since 1970.
    pub now_ms: u64,
    pub is_leader: bool,
    /// Whether a drain finds nothing left here.
    pub is_emptied: bool,
    /// The other broker names at the name servers; `None` until this process has asked for them.
    pub listed: Option<&'a BTreeMap<String, Vec<String>>>,
}

impl Listing<'_> {
    pub(super) fn answer(&self, asked: &ListStarts) -> StartList {
        let state = self.state;
        let is_closed = state.drain() == Some(Drain::Closed);
        let mut list = StartList {
            is_retiring: self.is_emptied && is_closed,
            is_closed,
            ..StartList::default()
        };
        if let Some((group, topic)) = &asked.only {
            let own = state.offsets.in_topic(group, topic);
            let own = own.and_then(|_| self.own(group, topic));
            // A consumer waits for this answer, and the source of an adopted start may have vanished just now.
            let is_for_consumer = asked.from.is_none();
            let adopted = self.passed_on(group, topic, is_for_consumer);
            let named = state.named.get(group, topic).filter(|_| is_for_consumer);
            let named = named.map(|one| {
                (
                    group.clone(),
                    topic.clone(),
                    Some(self.now_ms.saturating_sub(one.time_ms)),
                )
            });
            let all = own.into_iter().chain(adopted).chain(named);
            list.starts.extend(all.max_by_key(|(.., age_ms)| *age_ms));
            let knows = self.is_leader && self.listed.is_some() && state.topic(topic).is_some();
            list.is_refuted = knows && list.starts.is_empty();
            return list;
        }
        let adopted = state.claims.all_adopted();
        let adopted = adopted.filter_map(|(group, topic, _)| self.passed_on(group, topic, false));
        let adopted = Vec::from_iter(adopted.take(STARTS_MAX));
        list.version = Some(format!("{} {}", version_of(state), adopted.len()));
        if asked.known != list.version {
            if asked.is_for_all() {
                list.starts = adopted;
            }
            let before = list.starts.len();
            let pairs = state.offsets.after(&asked.after.0, &asked.after.1);
            let rows = pairs.filter_map(|(group, topic, _)| self.own(group, topic));
            list.starts.extend(rows.take(STARTS_MAX));
            list.has_more = list.starts.len() - before == STARTS_MAX;
        }
        list
    }

    /// Returns the row of a consumer group that has an offset in the topic.
    fn own(&self, group: &str, topic: &str) -> Option<Row> {
        let start = self.state.start_of(group, topic);
        let age_ms = start.map(|start| self.now_ms.saturating_sub(start.time_ms));
        let is_lane = self.state.lanes.span(group, topic).is_some();
        (self.state.group(group).is_some() && !is_lane && has_shared_start(group, topic))
            .then(|| (group.to_owned(), topic.to_owned(), age_ms))
    }

    /// Returns the row of an adopted start, if the broker name that it came from is gone or `is_always`.
    fn passed_on(&self, group: &str, topic: &str, is_always: bool) -> Option<Row> {
        let start = self.state.claims.adopted(group, topic)?;
        let age_ms = Some(self.now_ms.saturating_sub(start.time_ms));
        (is_always || !self.listed?.contains_key(&start.broker_name))
            .then(|| (group.to_owned(), topic.to_owned(), age_ms))
    }
}

/// Changes when a start is recorded, and when a consumer group is created or deleted.
fn version_of(state: &State) -> String {
    let (formation, groups) = (state.formation(), state.groups.version().counter);
    let revision = state.claims.revision();
    format!("{} {revision} {groups}", formation.unwrap_or_default())
}

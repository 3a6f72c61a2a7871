//! What requests and monitoring ask the sessions about the filters of members.
//!
//! A request reads [`Sessions::filter_changes`] before it looks at the filters. If the number is the same at the end of
//! its read, so are the filters, and it need not take the lock again.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use raftmq_remoting::{
    body::{MemberFilters, SubscriptionData, TopicFilter},
    name,
};
use tokio::time::Instant;

use super::{CLIENT_EXPIRY, Inner, Sessions, of_id};
use crate::{
    clients::{
        activity::Way,
        differences::Difference,
        elsewhere::FiltersByReader,
        filters::{Asker, Seat, Subscribers},
    },
    filter::Subscription,
};

/// A group counts as popping a topic for this long after a pop.
const POPS_FOR: Duration = Duration::from_secs(60);
/// Longest description of the members of a group, and what a member or a filter takes besides its texts. Unit: bytes.
const DESCRIBED_BYTES_MAX: usize = 1 << 20;
const DESCRIPTION_BYTES: usize = 96;

impl Sessions {
    /// Counts how often members of any group have got or lost filters.
    pub fn filter_changes(&self) -> u64 {
        self.filter_changes.load(Ordering::Acquire)
    }

    /// Whether the filters of any group differ, or did so lately. A request that was sent before a change still carries
    /// the former filter.
    pub fn has_unsettled_filters(&self) -> bool {
        self.has_unsettled.load(Ordering::Acquire)
    }

    /// Returns each group whose filters differ or did so lately, with the newest subscriptions of its remoting members.
    pub(in crate::clients) fn unsettled_subscriptions(
        &self,
    ) -> Vec<(String, Vec<SubscriptionData>)> {
        let inner = self.lock();
        let newest = |name: &String| {
            let group = inner.consumers.get(name)?;
            let topics = group.subscriptions.keys();
            let all = topics.filter_map(|topic| group.filters.newest(topic));
            Some((name.clone(), all.collect()))
        };
        inner.unsettled.keys().filter_map(newest).collect()
    }

    /// Whether the filters of the consumers at the leader are among those that this broker knows.
    pub fn knows_leaders_filters(&self) -> bool {
        self.knows_leaders_filters.load(Ordering::Acquire)
    }

    pub(in crate::clients) fn set_knows_leaders_filters(&self, knows: bool) {
        self.knows_leaders_filters.store(knows, Ordering::Release);
    }

    pub fn subscribers(&self, group: &str, topic: &str, asker: Asker<'_>) -> Subscribers {
        let inner = self.lock();
        let found = inner.consumers.get(group).map(|group| {
            let connection = match asker {
                Asker::Channel(id) => Some(id),
                Asker::Client(id) => of_id(&group.clients, id).map(|one| one.connection.id()),
                Asker::Unknown => None,
            };
            Subscribers {
                group_broadcasts: Some(group.is_broadcasting()),
                ..group.filters.subscribers(topic, connection)
            }
        });
        let mut found = found.unwrap_or_default();
        if (found.clustering.is_empty() || !inner.unsettled.is_empty())
            && let Some(there) = inner
                .elsewhere
                .get(group)
                .and_then(|topics| topics.get(topic))
        {
            let here = &found.clustering;
            let new = there.iter().filter(|filter| !here.contains(filter));
            if new.clone().next().is_some() {
                found.clustering = here.iter().chain(new).cloned().collect();
            }
        }
        found
    }

    /// Returns the topics to which the clustering members of a group subscribe, at any broker.
    pub(in crate::clients) fn clustering_topics(&self, group: &str) -> BTreeSet<String> {
        let inner = self.lock();
        let here = inner.consumers.get(group).into_iter();
        let here = here.flat_map(|group| group.filters.clustering().map(|(topic, _)| topic));
        let there = inner.elsewhere.get(group).into_iter().flatten();
        let all = here.chain(there.map(|(topic, _)| topic.as_str()));
        all.map(str::to_owned).collect()
    }

    /// Returns the labels of the filters in the first topic for which the members of a group differ.
    pub fn differing_filters(&self, group: &str) -> Option<(String, Vec<String>)> {
        let topic = self.differing_topics(group).into_iter().next()?;
        let filters = self.subscribers(group, &topic, Asker::Unknown).clustering;
        Some((topic, filters.iter().map(|one| one.label()).collect()))
    }

    /// Calls `visit` with each group, topic and distinct filter of the clustering members that are connected here.
    pub(in crate::clients) fn visit_filters(
        &self,
        mut visit: impl FnMut(&str, &str, &Subscription),
    ) {
        for (name, group) in &self.lock().consumers {
            let topics = group.filters.clustering();
            for (topic, filters) in topics.filter(|(topic, _)| !name::is_retry_topic(topic)) {
                filters.iter().for_each(|filter| visit(name, topic, filter));
            }
        }
    }

    pub(in crate::clients) fn set_filters_elsewhere(&self, filters: FiltersByReader) {
        let mut inner = self.lock();
        let _former = std::mem::replace(&mut inner.elsewhere, filters);
        let groups = inner.elsewhere.keys();
        let divided = groups.filter(|group| !inner.differing_topics(group).is_empty());
        for group in Vec::from_iter(divided.cloned()) {
            inner.unsettled.insert(group, Instant::now());
            self.has_unsettled.store(true, Ordering::Release);
        }
        self.filter_changes.fetch_add(1, Ordering::Release);
    }

    /// Notes a pull that names a version from before its member changed the filter. Returns whether it is the first
    /// such pull of its queue.
    pub fn note_late_pull(
        &self,
        (group, topic, queue_id): (&str, &str, i32),
        channel: u64,
    ) -> bool {
        let mut inner = self.lock();
        let group = inner.consumers.get_mut(group);
        group.is_some_and(|group| group.filters.note_late_pull(channel, topic, queue_id))
    }

    pub(in crate::clients) fn take_refiltered(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.lock().refiltered)
    }

    /// Returns the topics for which clustering members of a group have different filters, at any broker.
    pub(crate) fn differing_topics(&self, group: &str) -> Vec<String> {
        self.lock().differing_topics(group)
    }

    /// Whether a group has members that have named their topics, and none of them has named this one.
    pub fn has_left(&self, group: &str, topic: &str) -> bool {
        let has_left = self.with_group(group, |group| {
            !group.subscriptions.is_empty() && !group.subscriptions.contains_key(topic)
        });
        has_left.unwrap_or(false)
    }

    /// Returns how the members of each group differ, with the client ids of the odd ones.
    pub fn differences(&self) -> Vec<(String, Difference, Vec<String>)> {
        let popped = self.activity.all(Way::Pop, POPS_FOR);
        let groups = self.groups_of_several();
        let mut found = Vec::new();
        // One group at a time, so that requests get the lock in between.
        for name in groups {
            let topics = popped.binary_search_by(|(group, _)| group.cmp(&name)).ok();
            let is_popped = |topic: &str| {
                topics.is_some_and(|at| popped[at].1.iter().any(|popped| popped == topic))
            };
            let differences = self.with_group(&name, |group| group.differences(is_popped));
            for (difference, ids) in differences.unwrap_or_default() {
                found.push((name.clone(), difference, ids));
            }
        }
        found
    }

    /// Returns the groups with more than one connection.
    fn groups_of_several(&self) -> Vec<String> {
        let inner = self.lock();
        let groups = inner.consumers.iter();
        let several = groups.filter(|(_, group)| group.clients.len() > 1);
        several.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the members of a group as administrators see them, each with its own filters. Of a very large group,
    /// those are the first by client id.
    pub(crate) fn member_filters(&self, group: &str) -> Vec<MemberFilters> {
        let Some(group) = self.listed_group(group) else {
            return Vec::new();
        };
        let filter = |seat: &Seat| {
            let subscription = &seat.filter.subscription;
            TopicFilter::new(seat.topic(), subscription.key().0, subscription.label())
        };
        let members = group.clients.values().filter_map(|client| {
            let key = (client.connection.id(), client.client_id.clone());
            let (member, mut shown) =
                (group.filters.members().get(&key)?, MemberFilters::default());
            shown.client_id = key.1;
            shown.address = client.connection.address().to_string();
            shown.message_model.clone_from(&member.message_model);
            shown.consume_type.clone_from(&member.consume_type);
            shown.subscriptions = member.seats.iter().map(filter).collect();
            Some(shown)
        });
        let mut room = DESCRIBED_BYTES_MAX;
        let fits = |member: &MemberFilters| {
            let filters = member.subscriptions.iter();
            let texts =
                filters.map(|one| DESCRIPTION_BYTES + one.topic.len() + one.expression.len());
            room = room
                .saturating_sub(DESCRIPTION_BYTES + member.client_id.len() + texts.sum::<usize>());
            room > 0
        };
        members.take_while(fits).collect()
    }
}

impl Inner {
    pub(super) fn differing_topics(&self, group: &str) -> Vec<String> {
        let here = self.consumers.get(group).map(|group| &group.filters);
        let mut topics = BTreeSet::from_iter(here.iter().flat_map(|here| here.differing_topics()));
        for (topic, there) in self.elsewhere.get(group).into_iter().flatten() {
            let own = here.map(|here| here.subscribers(topic, None).clustering);
            let differs = |filter: &Arc<Subscription>| Some(filter) != there.first();
            if there
                .iter()
                .chain(own.iter().flat_map(|own| own.iter()))
                .any(differs)
            {
                topics.insert(topic);
            }
        }
        topics.into_iter().map(str::to_owned).collect()
    }

    /// Forgets the groups whose filters have been the same for longer than any request waits.
    pub(super) fn forget_settled(&mut self, now: Instant) {
        let mut unsettled = std::mem::take(&mut self.unsettled);
        unsettled.retain(|group, seen| {
            if !self.differing_topics(group).is_empty() {
                *seen = now;
            }
            *seen + CLIENT_EXPIRY > now
        });
        self.unsettled = unsettled;
    }
}

#[cfg(test)]
#[path = "subscribers_test.rs"]
mod tests;

//! How the members of a consumer group differ in ways that cost it messages or leave them waiting.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raftmq_remoting::name;

use super::{
    filters::{Member, Seat},
    session::ConsumerGroup,
};

/// How long two connections must both have sent heartbeats with one client id. After a reconnect, the old connection
/// may stay open for as long, but it sends none.
const SHARED_FOR: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    /// Members skip messages that others want.
    Filters,
    /// Every member is given queues of each topic, because the list of consumers names no topic. Those of a member that
    /// does not subscribe to the topic are not read.
    Topics,
    /// The same goes for the queues of a member that broadcasts.
    Models,
    /// A pull consumer beside push consumers may not read its share either.
    ConsumeTypes,
    /// Processes with one client id take the same queues.
    SharedId,
}

/// A member with its client id.
type Named<'a> = (&'a str, &'a Member);

/// Returns the ids of the members that differ in `feature` from most others; none if all agree.
fn odd<'a, T: Ord>(members: &[Named<'a>], feature: impl Fn(&'a Member) -> T) -> Vec<&'a str> {
    let mut by_feature = BTreeMap::<T, Vec<&str>>::new();
    for (id, member) in members {
        by_feature.entry(feature(member)).or_default().push(id);
    }
    let mut sides = Vec::from_iter(by_feature.into_values());
    sides.sort_by_key(Vec::len);
    sides.pop();
    sides.concat()
}

impl ConsumerGroup {
    /// Returns each difference with the client ids of the odd members. `is_popped` tells whether the group pops a topic:
    /// members that pop get no share of its queues.
    pub(super) fn differences(
        &self,
        is_popped: impl Fn(&str) -> bool,
    ) -> Vec<(Difference, Vec<String>)> {
        if self.is_uniform() {
            return Vec::new();
        }
        let all = self.filters.members().iter();
        let all = Vec::from_iter(all.map(|((_, id), member)| (id.as_str(), member)));
        let only = |is_kept: &dyn Fn(&Member) -> bool| {
            Vec::from_iter(all.iter().copied().filter(|(_, member)| is_kept(member)))
        };
        let pulled = |member| pulled_topics(member, &is_popped);
        let shares = |member: &Member| {
            // A push consumer that has unsubscribed from its only topic still names its retries.
            let mut topics = member.seats.iter().map(Seat::topic);
            let is_emptied = !member.seats.is_empty() && topics.all(name::is_retry_topic);
            !member.is_grpc
                && member.consume_type != "CONSUME_POP"
                && (is_emptied || !pulled_topics(member, &is_popped).is_empty())
        };
        let mut by_filters = Vec::new();
        for topic in self.filters.differing_topics() {
            let members = only(&|member| member.is_clustering() && member.seat(topic).is_some());
            by_filters.extend(odd(&members, |member| {
                member
                    .seat(topic)
                    .map(|seat| seat.filter.subscription.key())
            }));
        }
        let clustering = only(&|member| member.is_clustering() && shares(member));
        let broadcasting = only(&|member| !member.is_grpc && !member.is_clustering());
        let broadcasting = broadcasting.iter().filter(|_| !clustering.is_empty());
        // A pull consumer that is given its queues by hand announces no topic, but is in the list all the same.
        let listed = only(&|member| {
            let is_assigned = !member.is_grpc && member.seats.is_empty();
            member.is_clustering() && (shares(member) || is_assigned)
        });
        let is_pull = |member: &Member| member.consume_type == "CONSUME_ACTIVELY";
        let found = [
            (Difference::Filters, by_filters),
            (Difference::Topics, odd(&clustering, pulled)),
            (
                Difference::Models,
                broadcasting.map(|(id, _)| *id).collect(),
            ),
            (Difference::ConsumeTypes, odd(&listed, is_pull)),
            (Difference::SharedId, self.shared_ids(shares)),
        ];
        let found = found.into_iter().filter(|(_, ids)| !ids.is_empty());
        Vec::from_iter(found.map(|(difference, mut ids)| {
            ids.sort_unstable();
            ids.dedup();
            (difference, ids.into_iter().map(str::to_owned).collect())
        }))
    }

    /// Whether all members are alike, and each has its own id. Most groups are, and this is quick even for large ones.
    fn is_uniform(&self) -> bool {
        let members = || self.filters.members().values();
        let is_alike = |(one, next): (&Member, &Member)| {
            let mut seats = one.seats.iter().zip(&next.seats);
            (&one.message_model, &one.consume_type, one.seats.len())
                == (&next.message_model, &next.consume_type, next.seats.len())
                && seats.all(|(one, next)| {
                    Arc::ptr_eq(&one.filter.subscription, &next.filter.subscription)
                })
        };
        let ids = || self.clients.keys().map(|(id, _)| id);
        members().zip(members().skip(1)).all(is_alike)
            && ids().zip(ids().skip(1)).all(|(one, next)| one != next)
    }

    fn shared_ids(&self, shares: impl Fn(&Member) -> bool) -> Vec<&str> {
        let direct = self.clients.values().filter(|client| client.is_direct());
        let mut spans = BTreeMap::<&str, Vec<_>>::new();
        for client in direct {
            let key = (client.connection.id(), client.client_id.clone());
            let member = self.filters.members().get(&key);
            if let Some(member) = member.filter(|one| one.is_clustering() && shares(one)) {
                let of_id = spans.entry(&client.client_id).or_default();
                of_id.push((member.joined, client.seen));
            }
        }
        spans.retain(|_, spans| {
            spans.sort_unstable();
            let mut latest_seen = None;
            spans.iter().any(|&(joined, seen)| {
                let both_seen = latest_seen.map(|earlier| seen.min(earlier));
                latest_seen = latest_seen.max(Some(seen));
                both_seen.is_some_and(|both| both >= joined + SHARED_FOR)
            })
        });
        spans.into_keys().collect()
    }
}

fn pulled_topics<'a>(member: &'a Member, is_popped: &impl Fn(&str) -> bool) -> Vec<&'a str> {
    let topics = member.seats.iter().map(Seat::topic);
    Vec::from_iter(topics.filter(|topic| !name::is_retry_topic(topic) && !is_popped(topic)))
}

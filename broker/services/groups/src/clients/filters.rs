//! The filter of each member of one consumer group, and the distinct filters of each topic.
//!
//! Members with the same filter share it. So a request finds all that it needs without visiting the members, and a
//! heartbeat costs time only for the distinct filters of its topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use raftmq_host::budget::Permit;
use raftmq_remoting::body::{ConsumerData, SubscriptionData};
use tokio::time::Instant;

use super::session::Client;
use crate::filter::Subscription;

/// Connection and client id.
pub(super) type MemberKey = (u64, String);

/// Whose request it is.
#[derive(Debug, Clone, Copy)]
pub enum Asker<'a> {
    /// The id of a remoting connection.
    Channel(u64),
    /// The client id of a gRPC client, whose calls do not come through its channel.
    Client(&'a str),
    /// Another broker has forwarded it.
    Unknown,
}

/// What the members of a group subscribe to in one topic, as far as a request depends on it.
#[derive(Debug, Default)]
pub struct Subscribers {
    /// Whether the asker shares the group's offsets; `None` if it is not known as a member.
    pub is_clustering: Option<bool>,
    /// Whether the last heartbeat of the group said that it broadcasts; `None` without members.
    pub group_broadcasts: Option<bool>,
    pub own: Option<OwnFilter>,
    /// The highest version that a connected remoting member has announced, with its filter.
    pub newest: Option<(i64, Arc<Subscription>)>,
    /// The distinct filters of the members that share the group's offsets, at any broker.
    pub clustering: Arc<[Arc<Subscription>]>,
}

/// The filter of one member for one topic.
#[derive(Debug, Clone)]
pub struct OwnFilter {
    pub subscription: Arc<Subscription>,
    /// The value of [`super::session::Sessions::filter_changes`] from which the member has had it.
    pub since_change: u64,
    /// If it has replaced another filter, the version with which it did; otherwise 0.
    pub since_version: i64,
}

#[derive(Debug, Clone)]
pub(super) struct Seat {
    pub filter: OwnFilter,
    /// The queues in which a pull has come late, with a version below `since_version`.
    late_queues: BTreeSet<i32>,
}

impl Seat {
    pub(super) fn topic(&self) -> &str {
        &self.filter.subscription.data().topic
    }
}

#[derive(Debug, Clone)]
pub(super) struct Member {
    pub message_model: String,
    pub consume_type: String,
    pub is_grpc: bool,
    /// The time of its first heartbeat.
    pub joined: Instant,
    /// Sorted by topic.
    pub seats: Vec<Seat>,
    /// Accounts for the seats. A heartbeat without subscriptions does not replace them.
    memory: Arc<Permit>,
}

impl Member {
    /// Members that broadcast have their own offsets, and those of lite topics have no filters.
    pub(super) fn is_clustering(&self) -> bool {
        !matches!(&*self.message_model, "BROADCASTING" | "LITE_SELECTIVE")
    }

    fn place(&self, topic: &str) -> Option<usize> {
        let place = self.seats.binary_search_by(|seat| seat.topic().cmp(topic));
        place.ok()
    }

    pub(super) fn seat(&self, topic: &str) -> Option<&Seat> {
        self.seats.get(self.place(topic)?)
    }
}

/// One wording of a filter, and how many members use it.
#[derive(Debug, Clone)]
struct Variant {
    subscription: Arc<Subscription>,
    /// The highest with which it was announced.
    version: i64,
    members: usize,
    clustering: usize,
    remoting: usize,
}

/// Has at least one variant.
#[derive(Debug, Clone, Default)]
struct Topic {
    variants: Vec<Variant>,
    /// Index of the variant with the highest version. Those of remoting members come first: the versions of gRPC
    /// clients are made up here.
    newest: usize,
    clustering: Arc<[Arc<Subscription>]>,
}

impl Topic {
    fn variant(&mut self, subscription: &Arc<Subscription>) -> Option<&mut Variant> {
        let mut variants = self.variants.iter_mut();
        variants.find(|one| Arc::ptr_eq(&one.subscription, subscription))
    }

    fn newest_remoting(&self) -> Option<&Variant> {
        self.variants
            .get(self.newest)
            .filter(|one| one.remoting > 0)
    }

    /// Returns the shared form of a filter, which is added without members if it is new.
    fn share(&mut self, said: &SubscriptionData) -> Arc<Subscription> {
        let mut variants = self.variants.iter_mut();
        if let Some(known) = variants.find(|one| one.subscription.is_repeated_by(said)) {
            known.version = known.version.max(said.sub_version);
            return Arc::clone(&known.subscription);
        }
        let subscription = Subscription::new(said);
        self.variants.push(Variant {
            subscription: Arc::clone(&subscription),
            version: said.sub_version,
            members: 0,
            clustering: 0,
            remoting: 0,
        });
        subscription
    }

    /// Adds a member of a variant if `step` is 1, and removes it if `step` is -1.
    fn count(&mut self, subscription: &Arc<Subscription>, member: &Member, step: isize) {
        let Some(variant) = self.variant(subscription) else {
            return;
        };
        let was_clustering = variant.clustering > 0;
        for (count, applies) in [
            (&mut variant.members, true),
            (&mut variant.clustering, member.is_clustering()),
            (&mut variant.remoting, !member.is_grpc),
        ] {
            *count = count.saturating_add_signed(if applies { step } else { 0 });
        }
        if was_clustering != (variant.clustering > 0) {
            let shared = self.variants.iter().filter(|one| one.clustering > 0);
            let by_key = shared.map(|one| (one.subscription.key(), &one.subscription));
            self.clustering = BTreeMap::from_iter(by_key).into_values().cloned().collect();
        }
        self.variants.retain(|one| one.members > 0);
        let ranked = self.variants.iter().enumerate().rev();
        let newest = ranked.max_by_key(|(_, one)| (one.remoting > 0, one.version));
        self.newest = newest.map_or(0, |(at, _)| at);
    }
}

/// What a heartbeat or a leaving member has done to the filters.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Whether a member has got or lost a filter.
    pub has_changed: bool,
    /// Whether clustering members have different filters for a topic, or a member has replaced its own.
    pub has_differed: bool,
    /// The topics for which the member has replaced its filter.
    pub(crate) refiltered: Vec<String>,
    /// Whether the group has got or lost a topic.
    pub(crate) has_other_topics: bool,
}

/// The newest subscription to each topic, as tools are shown it.
type Shown = BTreeMap<String, SubscriptionData>;

#[derive(Debug, Clone, Default)]
pub(super) struct FilterTable {
    members: BTreeMap<MemberKey, Member>,
    topics: BTreeMap<String, Topic>,
}

impl FilterTable {
    /// Applies a heartbeat. `said` is `None` if it leaves the subscriptions out. `change` numbers what it changes.
    pub(super) fn announce(
        &mut self,
        client: &Client,
        consumer: &ConsumerData,
        said: Option<&[SubscriptionData]>,
        change: u64,
        shown: &mut Shown,
    ) -> Effects {
        let key = (client.connection.id(), client.client_id.clone());
        let (before, mut effects) = (self.members.remove(&key), Effects::default());
        let mut member = Member {
            message_model: consumer.message_model.clone(),
            consume_type: consumer.consume_type.clone(),
            is_grpc: client.is_grpc(),
            joined: before.as_ref().map_or(client.seen, |before| before.joined),
            seats: Vec::new(),
            memory: Arc::clone(&client.memory),
        };
        match (said, &before) {
            (Some(said), _) => {
                let by_topic = BTreeMap::from_iter(said.iter().map(|one| (&one.topic, one)));
                member.seats.reserve_exact(by_topic.len());
                for (topic, said) in by_topic {
                    let former = before.as_ref().and_then(|before| before.seat(topic));
                    let seat = self.seat(said, former, change, &mut effects);
                    member.seats.push(seat);
                }
            }
            (None, Some(before)) => {
                member.seats.clone_from(&before.seats);
                member.memory = Arc::clone(&before.memory);
            }
            (None, None) => {}
        }
        self.count(&member, 1, shown, &mut effects);
        if let Some(before) = before {
            effects.has_changed |= before.seats.len() != member.seats.len()
                || before.is_clustering() != member.is_clustering();
            self.count(&before, -1, shown, &mut effects);
        }
        self.members.insert(key, member);
        effects
    }

    pub(super) fn remove(&mut self, key: &MemberKey, shown: &mut Shown) {
        if let Some(member) = self.members.remove(key) {
            self.count(&member, -1, shown, &mut Effects::default());
        }
    }

    fn seat(
        &mut self,
        said: &SubscriptionData,
        former: Option<&Seat>,
        change: u64,
        effects: &mut Effects,
    ) -> Seat {
        let topic = self.topics.entry(said.topic.clone()).or_default();
        let subscription = topic.share(said);
        if let Some(former) = former.filter(|former| former.filter.subscription == subscription) {
            let mut seat = former.clone();
            seat.filter.subscription = subscription;
            return seat;
        }
        effects.has_changed = true;
        if former.is_some() {
            effects.refiltered.push(said.topic.clone());
        }
        Seat {
            filter: OwnFilter {
                subscription,
                since_change: change,
                since_version: former.map_or(0, |_| said.sub_version),
            },
            late_queues: BTreeSet::new(),
        }
    }

    fn count(&mut self, member: &Member, step: isize, shown: &mut Shown, effects: &mut Effects) {
        for seat in &member.seats {
            let name = seat.topic();
            let Some(topic) = self.topics.get_mut(name) else {
                continue;
            };
            topic.count(&seat.filter.subscription, member, step);
            effects.has_differed |= topic.clustering.len() > 1;
            let Some(newest) = topic.variants.get(topic.newest) else {
                self.topics.remove(name);
                shown.remove(name);
                effects.has_other_topics = true;
                continue;
            };
            match shown.get_mut(name) {
                Some(known) if newest.subscription.is_repeated_by(known) => {
                    known.sub_version = newest.version;
                }
                _ => {
                    let replaced = shown.insert(name.to_owned(), newest.data());
                    effects.has_other_topics |= replaced.is_none();
                }
            }
        }
    }

    pub(super) fn members(&self) -> &BTreeMap<MemberKey, Member> {
        &self.members
    }

    /// Returns the topics for which clustering members have different filters.
    pub(super) fn differing_topics(&self) -> impl Iterator<Item = &str> {
        let differing = self
            .topics
            .iter()
            .filter(|(_, one)| one.clustering.len() > 1);
        differing.map(|(name, _)| name.as_str())
    }

    /// Returns each topic with the distinct filters of its clustering members.
    pub(super) fn clustering(&self) -> impl Iterator<Item = (&str, &[Arc<Subscription>])> {
        let topics = self.topics.iter();
        topics.map(|(name, topic)| (name.as_str(), &topic.clustering[..]))
    }

    /// Returns the newest subscription of the remoting members.
    pub(super) fn newest(&self, topic: &str) -> Option<SubscriptionData> {
        self.topics.get(topic)?.newest_remoting().map(Variant::data)
    }

    /// Allocates nothing.
    pub(super) fn subscribers(&self, topic: &str, connection: Option<u64>) -> Subscribers {
        let mut found = Subscribers::default();
        for member in connection.into_iter().flat_map(|id| self.at(id)) {
            found.is_clustering = Some(member.is_clustering());
            found.own = member.seat(topic).map(|seat| seat.filter.clone());
            if found.own.is_some() {
                break;
            }
        }
        if let Some(topic) = self.topics.get(topic) {
            let newest = topic.newest_remoting();
            found.newest = newest.map(|one| (one.version, Arc::clone(&one.subscription)));
            found.clustering = Arc::clone(&topic.clustering);
        }
        found
    }

    /// Returns whether this is the first late pull of a queue since the member has changed its filter.
    pub(super) fn note_late_pull(&mut self, connection: u64, topic: &str, queue_id: i32) -> bool {
        let from = self.members.range_mut((connection, String::new())..);
        let mut members = from.take_while(|((id, _), _)| *id == connection);
        let seat = members.find_map(|(_, member)| {
            let at = member.place(topic)?;
            member.seats.get_mut(at)
        });
        seat.is_some_and(|seat| seat.late_queues.insert(queue_id))
    }

    fn at(&self, connection: u64) -> impl Iterator<Item = &Member> {
        let from = self.members.range((connection, String::new())..);
        let own = from.take_while(move |((id, _), _)| *id == connection);
        own.map(|(_, member)| member)
    }
}

impl Variant {
    fn data(&self) -> SubscriptionData {
        SubscriptionData {
            sub_version: self.version,
            ..self.subscription.data().clone()
        }
    }
}

//! Connected clients: producers and consumers by group, as reported in their heartbeats. Volatile and never
//! replicated; every broker knows the clients connected to it.
//!
//! What happens to one client costs time for its own groups only, however many other clients there are.

mod subscribers;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use raftmq_host::budget::Permit;
use raftmq_node::channel::ClientChannel;
use raftmq_remoting::body::{ConsumerData, HeartbeatData, SubscriptionData};
use raftmq_state::limits::{CLIENT_ID_BYTES_MAX, NAME_BYTES_MAX};
use tokio::time::Instant;

use super::{
    activity::ConsumerActivity,
    elsewhere::FiltersByReader,
    filters::{Effects, FilterTable},
};

/// Silence after which a client is dropped. Source: RocketMQ's channel expiry, 120 s; heartbeats come every
/// 30 s.
pub const CLIENT_EXPIRY: Duration = Duration::from_secs(120);
/// Memory for one group of a heartbeat, not counting its strings. Unit: bytes.
const GROUP_BYTES: usize = 1792;
/// The same for one subscription.
const SUBSCRIPTION_BYTES: usize = 512;

/// Refuses names that are too long to be valid. Group names are sent on to the group's members, and the
/// client id is kept with each of its groups.
///
/// # Errors
/// A description of the problem, for the client.
pub fn check_names(data: &HeartbeatData) -> Result<(), String> {
    let id_bytes = data.client_id.len();
    if id_bytes > CLIENT_ID_BYTES_MAX {
        return Err(format!(
            "the clientID has {id_bytes} bytes, more than the limit of {CLIENT_ID_BYTES_MAX}"
        ));
    }
    let consumers = data.consumer_data_set.iter().map(|group| &group.group_name);
    let producers = data.producer_data_set.iter().map(|group| &group.group_name);
    let longest = consumers.chain(producers).map(String::len).max();
    match longest.filter(|bytes| *bytes > NAME_BYTES_MAX) {
        Some(bytes) => Err(format!(
            "the name of a group has {bytes} bytes, more than the limit of {NAME_BYTES_MAX}"
        )),
        None => Ok(()),
    }
}

/// Returns the memory held for a client after a heartbeat with a body of `body_bytes`. Unit: bytes.
pub fn bytes_of(data: &HeartbeatData, body_bytes: usize) -> usize {
    let groups = data.producer_data_set.len() + data.consumer_data_set.len();
    // Each group stores the client with its id, and the id is also in its key and in two indexes.
    let of_groups = groups * (GROUP_BYTES + 4 * data.client_id.len());
    let consumers = data.consumer_data_set.iter();
    let subscriptions = consumers.flat_map(|consumer| &consumer.subscription_data_set);
    // A filter is kept in a comparable form too, with a hash for each tag.
    let of_filters = subscriptions.map(|one| {
        let text = &one.sub_string;
        SUBSCRIPTION_BYTES + text.len() + text.matches("||").count() * size_of::<i64>()
    });
    of_groups + of_filters.sum::<usize>() + 2 * body_bytes
}

/// One connected client of a group.
#[derive(Clone, Debug)]
pub struct Client {
    /// `ip@pid`, or an id that the client chose.
    pub client_id: String,
    /// Its connection; requests to the client go there.
    pub connection: Arc<dyn ClientChannel>,
    /// Language code of its heartbeat.
    pub language: u8,
    /// Version ordinal of its heartbeat.
    pub version: i32,
    /// Time of its last heartbeat, for display. Unit: ms since 1970.
    pub last_update_ms: u64,
    /// The same time on the monotonic clock.
    pub seen: Instant,
    /// Accounts for the memory of the heartbeat until a later one replaces it.
    pub memory: Arc<Permit>,
}

/// Clients by id and connection. A client that reconnects may be here twice for a while, and is gone when its
/// last connection is.
type Clients = BTreeMap<ClientKey, Client>;
type ClientKey = (String, u64);

/// A consumer group with its members and their subscriptions.
#[derive(Clone, Debug, Default)]
pub struct ConsumerGroup {
    /// `CONSUME_ACTIVELY` or `CONSUME_PASSIVELY`.
    pub consume_type: String,
    /// `CLUSTERING` or `BROADCASTING`.
    pub message_model: String,
    /// `CONSUME_FROM_LAST_OFFSET` and so on.
    pub consume_from_where: String,
    pub clients: Clients,
    /// Subscriptions by topic: of those that its members have, the one with the newest version.
    pub subscriptions: BTreeMap<String, SubscriptionData>,
    /// Number of `clients` that use the remoting protocol.
    remoting_clients: usize,
    /// When a member last said that it does not broadcast.
    clustered: Option<Instant>,
    pub(super) filters: FilterTable,
}

#[derive(Debug, Default)]
struct ProducerGroup {
    clients: Clients,
    /// The member whose turn it was last.
    last_turn: Option<ClientKey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Consumer,
    Producer,
}

/// A client in one group. Sorts by connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Membership {
    connection: u64,
    role: Role,
    group: String,
    client_id: String,
}

impl Membership {
    fn new(role: Role, group: &str, client_id: &str, connection: u64) -> Self {
        Self {
            connection,
            role,
            group: group.to_owned(),
            client_id: client_id.to_owned(),
        }
    }

    fn of(role: Role, group: &str, client: &Client) -> Self {
        Self::new(role, group, &client.client_id, client.connection.id())
    }
}

/// No group is empty.
#[derive(Debug, Default)]
struct Inner {
    consumers: BTreeMap<String, ConsumerGroup>,
    producers: BTreeMap<String, ProducerGroup>,
    /// Every client of every group.
    memberships: BTreeSet<Membership>,
    /// Every client of every producer group, with the name of that group.
    producers_by_id: BTreeSet<(ClientKey, String)>,
    /// The filters of the clustering members at the other brokers.
    elsewhere: FiltersByReader,
    /// The consumer groups whose filters have differed within [`CLIENT_EXPIRY`], and when that was last seen.
    unsettled: BTreeMap<String, Instant>,
    /// The topics whose waiting pulls should look at their filters again.
    refiltered: BTreeSet<String>,
}

/// All sessions of this broker. Owns its lock, which is held for map operations only.
#[derive(Debug, Default)]
pub struct Sessions {
    inner: Mutex<Inner>,
    /// These two change under the lock, and let requests do without it.
    filter_changes: AtomicU64,
    has_unsettled: AtomicBool,
    knows_leaders_filters: AtomicBool,
    /// What consumers have recently read. It has its own locks.
    pub activity: Arc<ConsumerActivity>,
    /// What members with different filters have passed. It has its own locks too.
    pub skips: crate::skips::Skips,
}

/// What a heartbeat or a leaving client changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Groups whose members or subscriptions changed: their members must rebalance.
    pub groups: BTreeSet<String>,
}

impl Client {
    pub(super) fn is_grpc(&self) -> bool {
        self.connection.grpc_version().is_some()
    }

    /// Whether it has dialled this broker, and is meant to stay.
    pub(super) fn is_direct(&self) -> bool {
        !self.connection.is_relayed() && !self.connection.is_leaving()
    }

    fn is_alive(&self, now: Instant) -> bool {
        // The task of a connection may have been cancelled with its port, before it could remove its clients. A
        // client that was sent to another broker still counts until that broker has heard of it
        // (`server/farewell.rs`).
        let is_gone = self.connection.is_closed() && !self.connection.is_leaving();
        !is_gone && (self.is_grpc() || self.seen + CLIENT_EXPIRY > now)
    }

    fn key(&self) -> ClientKey {
        (self.client_id.clone(), self.connection.id())
    }
}

/// Returns the client with its newest connection.
fn of_id<'a>(clients: &'a Clients, client_id: &str) -> Option<&'a Client> {
    let mut all = clients.range((client_id.to_owned(), 0)..=(client_id.to_owned(), u64::MAX));
    all.next_back().map(|(_, client)| client)
}

/// Returns the clients as administrators see them. After a failover, a client also reaches this broker through the address
/// of the dead one, and such a connection is not another member. Two direct connections with one id are both listed,
/// because they show processes that were given the same id.
fn listed(clients: &Clients) -> impl Iterator<Item = &Client> {
    clients.values().filter(move |client| {
        let id = &client.client_id;
        let same_id = || clients.range((id.clone(), 0)..=(id.clone(), u64::MAX));
        let best = || same_id().max_by_key(|(_, other)| other.is_direct());
        client.is_direct() || best().is_some_and(|(key, _)| key.1 == client.connection.id())
    })
}

impl ConsumerGroup {
    /// Leaves out the connections that only repeat a member; see [`listed`].
    fn into_listed(mut self) -> Self {
        let kept = listed(&self.clients).map(|client| (client.key(), client.clone()));
        self.clients = kept.collect();
        self
    }

    fn member_count(&self) -> usize {
        // A client that reconnects may be there twice, under adjacent keys.
        let mut ids: Vec<&String> = self.clients.keys().map(|(id, _)| id).collect();
        ids.dedup();
        ids.len()
    }

    /// Whether its members commit their offsets to the broker. Broadcasting consumers keep them locally, and
    /// pull consumers may do so.
    pub fn commits_offsets(&self) -> bool {
        self.message_model == "CLUSTERING" && self.consume_type == "CONSUME_PASSIVELY"
    }

    fn is_broadcasting(&self) -> bool {
        self.message_model == "BROADCASTING"
    }

    /// Whether members have different subscriptions, so that one may skip messages that another wants.
    pub fn is_divided(&self) -> bool {
        self.filters.differing_topics().next().is_some()
    }

    /// Returns whether the client is new.
    fn insert(&mut self, client: Client) -> bool {
        let is_remoting = !client.is_grpc();
        let is_new = self.clients.insert(client.key(), client).is_none();
        self.remoting_clients += usize::from(is_new && is_remoting);
        is_new
    }

    /// Applies `data`. `with_topics`: the heartbeat carries the subscriptions. `change` numbers what it changes.
    fn update(
        &mut self,
        data: &ConsumerData,
        client: Client,
        with_topics: bool,
        change: u64,
    ) -> Effects {
        // Members that pull depend on what the group says here.
        if !client.is_grpc() || self.remoting_clients == 0 {
            self.consume_type.clone_from(&data.consume_type);
            self.message_model.clone_from(&data.message_model);
            if !self.is_broadcasting() {
                self.clustered = Some(client.seen);
            }
            self.consume_from_where.clone_from(&data.consume_from_where);
        }
        let said = with_topics.then_some(&data.subscription_data_set[..]);
        let shown = &mut self.subscriptions;
        let effects = self.filters.announce(&client, data, said, change, shown);
        self.insert(client);
        effects
    }
}

impl Sessions {
    /// Applies a heartbeat of `client`.
    pub fn heartbeat(&self, data: &HeartbeatData, client: &Client) -> Changed {
        let mut inner = self.lock();
        let mut changed = Changed::default();
        for producer in &data.producer_data_set {
            let name = &producer.group_name;
            let group = inner.producers.entry(name.clone()).or_default();
            if group.clients.insert(client.key(), client.clone()).is_none() {
                inner
                    .memberships
                    .insert(Membership::of(Role::Producer, name, client));
                inner.producers_by_id.insert((client.key(), name.clone()));
            }
        }
        for consumer in &data.consumer_data_set {
            let name = &consumer.group_name;
            let group = inner.consumers.entry(name.clone()).or_default();
            let before = group.clients.len();
            let (with_topics, change) = (!data.is_without_sub(), self.filter_changes() + 1);
            let effects = group.update(consumer, client.clone(), with_topics, change);
            let is_new = group.clients.len() > before;
            let concerns_queues = !client.is_grpc() || group.remoting_clients == 0;
            if concerns_queues && (is_new || effects.has_other_topics) {
                changed.groups.insert(name.clone());
            }
            if effects.has_differed
                || effects.has_changed && !inner.differing_topics(name).is_empty()
            {
                inner.unsettled.insert(name.clone(), client.seen);
                self.has_unsettled.store(true, Ordering::Release);
            }
            if effects.has_changed {
                self.filter_changes.store(change, Ordering::Release);
            }
            inner.refiltered.extend(effects.refiltered);
            if is_new {
                inner
                    .memberships
                    .insert(Membership::of(Role::Consumer, name, client));
            }
        }
        changed
    }

    /// Removes a connection of a client from the given groups.
    pub fn unregister(
        &self,
        client_id: &str,
        connection: u64,
        producer_group: Option<&str>,
        consumer_group: Option<&str>,
    ) -> Changed {
        let groups = [
            (Role::Producer, producer_group),
            (Role::Consumer, consumer_group),
        ];
        let left = groups
            .into_iter()
            .filter_map(|(role, group)| Some(Membership::new(role, group?, client_id, connection)));
        self.remove(&mut self.lock(), left)
    }

    /// Removes all clients of a closed connection.
    pub fn connection_closed(&self, connection: u64) -> Changed {
        let mut inner = self.lock();
        let left: Vec<Membership> = inner.of_connection(connection).cloned().collect();
        self.remove(&mut inner, left)
    }

    fn remove(&self, inner: &mut Inner, left: impl IntoIterator<Item = Membership>) -> Changed {
        let changed = inner.remove(left);
        if !changed.groups.is_empty() {
            self.filter_changes.fetch_add(1, Ordering::Release);
        }
        changed
    }

    /// Removes clients from groups for which they have been silent for [`CLIENT_EXPIRY`]: some clients leave
    /// a group without unregistering. Closes connections without any live client.
    pub fn expire(&self, now: Instant) -> Changed {
        let mut inner = self.lock();
        let (mut left, mut silent) = (Vec::new(), BTreeMap::new());
        for (role, group, clients) in inner.groups() {
            for client in clients.values().filter(|client| !client.is_alive(now)) {
                left.push(Membership::of(role, group, client));
                silent.insert(client.connection.id(), Arc::clone(&client.connection));
            }
        }
        let changed = self.remove(&mut inner, left);
        inner.forget_settled(now);
        let has_unsettled = !inner.unsettled.is_empty();
        self.has_unsettled.store(has_unsettled, Ordering::Release);
        silent.retain(|id, _| inner.of_connection(*id).next().is_none());
        drop(inner);
        for connection in silent.into_values() {
            connection.close();
        }
        changed
    }

    /// Returns the client ids of a consumer group, sorted and without duplicates: every member computes the
    /// same assignment of queues from them. gRPC clients take no part in that.
    #[must_use]
    pub fn consumer_ids(&self, group: &str) -> Vec<String> {
        let mut ids: Vec<String> = self
            .with_group(group, |group| {
                let sharing = group.clients.values().filter(|client| !client.is_grpc());
                sharing.map(|client| client.client_id.clone()).collect()
            })
            .unwrap_or_default();
        ids.dedup();
        ids
    }

    /// Returns the client ids of the gRPC members of a consumer group.
    #[must_use]
    pub fn grpc_consumer_ids(&self, group: &str) -> Vec<String> {
        self.with_group(group, |group| {
            let members = group.clients.values().filter(|client| client.is_grpc());
            members.map(|client| client.client_id.clone()).collect()
        })
        .unwrap_or_default()
    }

    /// Returns the newest subscription to `topic` among the remoting members of a consumer group.
    #[must_use]
    pub fn subscription(&self, group: &str, topic: &str) -> Option<SubscriptionData> {
        self.with_group(group, |group| group.filters.newest(topic))
            .flatten()
    }

    pub fn member_count(&self, group: &str) -> usize {
        self.with_group(group, ConsumerGroup::member_count)
            .unwrap_or(0)
    }

    /// Returns the number of members of every consumer group that has any.
    pub fn member_counts(&self) -> BTreeMap<String, usize> {
        let inner = self.lock();
        let groups = inner.consumers.iter();
        groups
            .map(|(name, group)| (name.clone(), group.member_count()))
            .collect()
    }

    /// Returns by queue id the client id of the member that has last pulled from it. Members that pop share the queues, and
    /// broadcasting ones each read all.
    pub fn queue_consumers(&self, group: &str, topic: &str) -> BTreeMap<u32, String> {
        let pullers = self.activity.pullers(group, topic);
        let inner = self.lock();
        let members = inner
            .consumers
            .get(group)
            .filter(|group| !group.is_broadcasting());
        let members = members.into_iter().flat_map(|group| group.clients.values());
        let ids =
            BTreeMap::from_iter(members.map(|one| (one.connection.address(), &one.client_id)));
        let named = pullers
            .into_iter()
            .filter_map(|(queue_id, address)| Some((queue_id, (*ids.get(&address)?).clone())));
        named.collect()
    }

    /// Whether a consumer group has members here.
    #[must_use]
    pub fn has_consumers(&self, group: &str) -> bool {
        self.with_group(group, |_| ()).is_some()
    }

    /// Whether every member of a consumer group receives every message.
    #[must_use]
    pub fn is_broadcasting(&self, group: &str) -> bool {
        self.with_group(group, ConsumerGroup::is_broadcasting)
            .unwrap_or(false)
    }

    /// Whether a member of a consumer group has lately said that it does not broadcast, whatever the others say.
    pub fn has_clustering_member(&self, group: &str) -> bool {
        let last = self.with_group(group, |group| group.clustered).flatten();
        last.is_some_and(|last| last.elapsed() < CLIENT_EXPIRY)
    }

    /// Whether the members of a consumer group are push consumers that say that they begin at the end of a queue. A lite pull
    /// consumer always says so, whatever it is set to.
    pub(crate) fn begins_at_end(&self, group: &str) -> bool {
        let says_so = |group: &ConsumerGroup| {
            let start = &group.consume_from_where;
            group.commits_offsets() && start.starts_with("CONSUME_FROM_LAST_OFFSET")
        };
        self.with_group(group, says_so).unwrap_or(false)
    }

    /// Whether the members of a consumer group are push consumers that say that they begin at a time.
    pub(crate) fn begins_at_time(&self, group: &str) -> bool {
        let says_so = |group: &ConsumerGroup| group.consume_from_where == "CONSUME_FROM_TIMESTAMP";
        self.with_group(group, says_so).unwrap_or(false)
    }

    /// Whether the members of a consumer group are remoting pull consumers. Those read no retries by themselves.
    pub fn is_pulled_by_hand(&self, group: &str) -> bool {
        let says_so = |group: &ConsumerGroup| {
            group.remoting_clients > 0 && group.consume_type == "CONSUME_ACTIVELY"
        };
        self.with_group(group, says_so).unwrap_or(false)
    }

    /// Whether the members of a consumer group say that they pop.
    pub fn pops(&self, group: &str) -> bool {
        self.with_group(group, |group| group.consume_type == "CONSUME_POP")
            .unwrap_or(false)
    }

    /// Whether a member of a consumer group subscribes to a topic, by any protocol.
    pub fn subscribes(&self, group: &str, topic: &str) -> bool {
        let has = |group: &ConsumerGroup| group.subscriptions.contains_key(topic);
        self.with_group(group, has).unwrap_or(false)
    }

    /// Whether the members of a consumer group commit their offsets to the broker.
    pub fn commits_offsets(&self, group: &str) -> bool {
        self.with_group(group, ConsumerGroup::commits_offsets)
            .unwrap_or(false)
    }

    /// Returns the connections of the members that divide the queues of a group among themselves, if there are any and
    /// `is_wanted` accepts their number. Those that broadcast or use gRPC have nothing to divide.
    pub(super) fn rebalancing(
        &self,
        group: &str,
        is_wanted: impl FnOnce(usize) -> bool,
    ) -> Vec<Arc<dyn ClientChannel>> {
        let connections = |group: &ConsumerGroup| {
            let count = group.remoting_clients;
            if group.is_broadcasting() || count == 0 || !is_wanted(count) {
                return Vec::new();
            }
            let sharing = group.clients.values().filter(|client| !client.is_grpc());
            sharing
                .map(|client| Arc::clone(&client.connection))
                .collect()
        };
        self.with_group(group, connections).unwrap_or_default()
    }

    /// Returns a copy of a consumer group.
    #[must_use]
    pub fn consumer_group(&self, group: &str) -> Option<ConsumerGroup> {
        self.with_group(group, Clone::clone)
    }

    /// Like [`Self::consumer_group`], for display: each member is there once.
    pub fn listed_group(&self, group: &str) -> Option<ConsumerGroup> {
        self.consumer_group(group).map(ConsumerGroup::into_listed)
    }

    /// Returns a member of a consumer group.
    #[must_use]
    pub fn consumer(&self, group: &str, client_id: &str) -> Option<Client> {
        self.with_group(group, |group| of_id(&group.clients, client_id).cloned())
            .flatten()
    }

    /// Returns the names of the groups that subscribe to `topic`.
    #[must_use]
    pub fn groups_of_topic(&self, topic: &str) -> Vec<String> {
        let inner = self.lock();
        inner
            .consumers
            .iter()
            .filter(|(_, group)| group.subscriptions.contains_key(topic))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Returns a producer of any group. Any client can claim an id, so it belongs to the user of its oldest connection.
    #[must_use]
    pub fn producer(&self, client_id: &str) -> Option<Client> {
        let inner = self.lock();
        let first = ((client_id.to_owned(), 0), String::new());
        let claims = || {
            let all = inner.producers_by_id.range(&first..);
            all.take_while(|((id, _), _)| id == client_id)
                .filter_map(|(key, group)| inner.producers.get(group)?.clients.get(key))
        };
        let owner = claims()
            .min_by_key(|client| client.connection.id())?
            .connection
            .user();
        claims()
            .filter(|client| client.connection.user() == owner)
            .max_by_key(|client| client.connection.id())
            .cloned()
    }

    /// Returns the members of a producer group.
    #[must_use]
    pub fn producers(&self, group: &str) -> Vec<Client> {
        let inner = self.lock();
        inner
            .producers
            .get(group)
            .map(|group| listed(&group.clients).cloned().collect())
            .unwrap_or_default()
    }

    /// Returns the connections of a producer group one by one, each at most once. The next call goes on after the last
    /// one that was taken.
    pub fn producers_in_turn<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = Arc<dyn ClientChannel>> + 'a {
        let (count, mut last) = match self.lock().producers.get(group) {
            Some(group) => (group.clients.len(), group.last_turn.clone()),
            None => (0, None),
        };
        (0..count).map_while(move |_| {
            let mut inner = self.lock();
            let group = inner.producers.get_mut(group)?;
            let after = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let next = group.clients.range((after, Bound::Unbounded)).next();
            let (key, client) = next.or_else(|| group.clients.first_key_value())?;
            last = Some(key.clone());
            group.last_turn.clone_from(&last);
            Some(Arc::clone(&client.connection))
        })
    }

    /// Returns all producer groups with their members.
    #[must_use]
    pub fn all_producers(&self) -> BTreeMap<String, Vec<Client>> {
        let inner = self.lock();
        inner
            .producers
            .iter()
            .map(|(name, group)| (name.clone(), listed(&group.clients).cloned().collect()))
            .collect()
    }

    fn with_group<T>(&self, group: &str, read: impl FnOnce(&ConsumerGroup) -> T) -> Option<T> {
        let inner = self.lock();
        inner.consumers.get(group).map(read)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn groups(&self) -> impl Iterator<Item = (Role, &String, &Clients)> {
        let (consumers, producers) = (self.consumers.iter(), self.producers.iter());
        let consumers = consumers.map(|(name, group)| (Role::Consumer, name, &group.clients));
        consumers.chain(producers.map(|(name, group)| (Role::Producer, name, &group.clients)))
    }

    fn of_connection(&self, connection: u64) -> impl Iterator<Item = &Membership> {
        let first = Membership::new(Role::Consumer, "", "", connection);
        let all = self.memberships.range(first..);
        all.take_while(move |membership| membership.connection == connection)
    }

    fn remove(&mut self, left: impl IntoIterator<Item = Membership>) -> Changed {
        let mut changed = Changed::default();
        for membership in left {
            if !self.memberships.remove(&membership) {
                continue;
            }
            let (key, name) = (
                (membership.client_id, membership.connection),
                membership.group,
            );
            match membership.role {
                Role::Producer => self.remove_producer(key, name),
                Role::Consumer => {
                    self.remove_consumer(&key, &name);
                    changed.groups.insert(name);
                }
            }
        }
        changed
    }

    fn remove_producer(&mut self, key: ClientKey, name: String) {
        if let Some(group) = self.producers.get_mut(&name) {
            group.clients.remove(&key);
            if group.clients.is_empty() {
                self.producers.remove(&name);
            }
        }
        self.producers_by_id.remove(&(key, name));
    }

    fn remove_consumer(&mut self, key: &ClientKey, name: &str) {
        if let Some(group) = self.consumers.get_mut(name)
            && let Some(client) = group.clients.remove(key)
        {
            group.remoting_clients -= usize::from(!client.is_grpc());
            let member = (key.1, client.client_id);
            group.filters.remove(&member, &mut group.subscriptions);
            if group.clients.is_empty() {
                self.consumers.remove(name);
            }
        }
    }
}

#[cfg(test)]
#[path = "session_test.rs"]
mod tests;

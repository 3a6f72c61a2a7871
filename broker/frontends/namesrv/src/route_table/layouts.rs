//! Keeps the keys of ordered topics on their queues while a broker name has no leader, or is down.
//!
//! Producers choose a key's queue from those of the names that have a master. So a route in which one lacks it also has
//! `orderTopicConf`, which lists all of them: a send to that name then fails, and no key moves. A name leaves the list when
//! it registers the topic as not writable, or when its write permission is wiped.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_host::limits::NAMESRV_TOPIC_ROWS_MAX;
use raftmq_remoting::body::{BrokerData, PERM_WRITE, QueueData, TopicRouteData};
use serde::{Deserialize, Serialize};

use super::{LEADER_BROKER_ID, Queues, Registration};

/// For this long, routes keep the last master of a name that has other members. A producer that got a route without one
/// could not send to that name until its next route. Unit: ms.
const ELECTION_MS: u64 = 5_000;

/// Go's client needs an address for a name whose master this name server has never seen. Nothing listens at this one.
const NO_ADDRESS: &str = "0.0.0.0:0";

/// Returns the queues over which keys are spread, if there are any; 0 if the layout that other names declare tells that.
/// Those of another cluster do not.
fn keyed(name: &str, queues: &Queues, is_one_cluster: bool) -> Option<u32> {
    if let Some(layout) = &queues.layout {
        let own = || layout.queues().remove(name).unwrap_or(0);
        return Some(if is_one_cluster { 0 } else { own() });
    }
    let takes_keys = queues.is_ordered && queues.perm & PERM_WRITE != 0;
    Some(queues.write_queue_nums).filter(|count| takes_keys && *count > 0)
}

/// The last master of a broker name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Master {
    cluster: String,
    address: String,
    external_addresses: BTreeMap<String, String>,
    /// When a route first lacked it. Unit: ms.
    #[serde(skip)]
    missed_ms: Option<u64>,
}

impl Master {
    fn address_at(&self, listener: Option<&str>) -> Option<&String> {
        listener.map_or(Some(&self.address), |name| {
            self.external_addresses.get(name)
        })
    }
}

/// Who asks for a route.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker<'a> {
    pub(crate) listener: Option<&'a str>,
    /// Go's client ignores `orderTopicConf`, so each name needs a master's address.
    pub(crate) needs_masters: bool,
    pub(crate) now_ms: u64,
}

/// What the route table no longer has. As a file, it has the registered names too, since a restart drops them all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Layouts {
    /// The number of queues of names that are not registered, by topic and name.
    topics: BTreeMap<String, BTreeMap<String, u32>>,
    masters: BTreeMap<String, Master>,
}

type Rows = BTreeMap<String, BTreeMap<String, Queues>>;

impl Layouts {
    /// Takes note of a registration. From the first one of a name on, its own topics count.
    pub(super) fn register(&mut self, registration: &Registration, is_first: bool) {
        let name = &registration.broker_name;
        if is_first {
            self.drop_where(|_, other| other == name);
        }
        if registration.broker_id == LEADER_BROKER_ID {
            let master = Master {
                cluster: registration.cluster_name.clone(),
                address: registration.broker_address.clone(),
                external_addresses: registration.external_addresses.clone(),
                missed_ms: None,
            };
            self.masters.insert(name.clone(), master);
        }
    }

    /// Keeps the queues of the names that `goes` selects, in the topics that are ordered over several names.
    pub(super) fn keep(&mut self, rows: &Rows, goes: impl Fn(&str) -> bool) {
        let mut count: usize = self.topics.values().map(BTreeMap::len).sum();
        for (topic, on) in rows
            .iter()
            .filter(|(_, on)| on.values().any(|queues| queues.is_ordered))
        {
            let clusters = on
                .keys()
                .filter_map(|name| Some(&self.masters.get(name)?.cluster));
            let is_one_cluster = BTreeSet::from_iter(clusters).len() < 2;
            let all = on
                .iter()
                .filter_map(|(name, queues)| Some((name, keyed(name, queues, is_one_cluster)?)));
            let all = Vec::from_iter(all);
            if all.len() < 2 && !self.topics.contains_key(topic) || count >= NAMESRV_TOPIC_ROWS_MAX
            {
                continue;
            }
            for (name, queues) in all.into_iter().filter(|(name, _)| goes(name)) {
                self.topics
                    .entry(topic.clone())
                    .or_default()
                    .insert(name.clone(), queues);
                count += 1;
            }
        }
    }

    /// Drops the masters of names that have no queues here, unless they are `wanted`.
    pub(super) fn trim(&mut self, is_wanted: impl Fn(&str) -> bool) {
        let kept = BTreeSet::from_iter(self.topics.values().flat_map(BTreeMap::keys));
        self.masters
            .retain(|name, _| kept.contains(name) || is_wanted(name));
    }

    /// Drops the queues that `goes` selects by topic and name, and returns in how many topics there were some.
    pub(super) fn drop_where(&mut self, goes: impl Fn(&str, &str) -> bool) -> usize {
        let mut count = 0;
        self.topics.retain(|topic, on| {
            let before = on.len();
            on.retain(|name, _| !goes(topic, name));
            count += usize::from(on.len() < before);
            !on.is_empty()
        });
        count
    }

    pub(super) fn has(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// Forgets a topic, everywhere or in one cluster.
    pub(super) fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) {
        let Some(on) = self.topics.get_mut(topic) else {
            return;
        };
        let of_other = |name: &String| {
            let master = self.masters.get(name);
            cluster
                .zip(master)
                .is_some_and(|(cluster, master)| master.cluster != cluster)
        };
        on.retain(|name, _| of_other(name));
        if on.is_empty() {
            self.topics.remove(topic);
        }
    }

    /// Completes the route of an ordered topic. `declared` has the names of its declared layout that are not registered.
    pub(super) fn steady(
        &mut self,
        topic: &str,
        (route, declared): (&mut TopicRouteData, &BTreeMap<String, u32>),
        asker: Asker<'_>,
    ) {
        let is_reached = |name: &String| {
            let master = self.masters.get(name);
            master.is_none_or(|master| master.address_at(asker.listener).is_some())
        };
        let absent = self.topics.get(topic).into_iter().flatten();
        let absent = absent
            .chain(declared)
            .filter(|(name, count)| **count > 0 && is_reached(name));
        let present = route.queue_datas.iter();
        let present =
            present.filter(|data| data.perm & PERM_WRITE != 0 && data.write_queue_nums > 0);
        let present = present.map(|data| (&data.broker_name, &data.write_queue_nums));
        let layout: BTreeMap<String, u32> = absent
            .chain(present)
            .map(|(name, count)| (name.clone(), *count))
            .collect();
        let id = LEADER_BROKER_ID.cast_signed();
        let has_master = |name: &String| {
            let mut brokers = route.broker_datas.iter();
            brokers.any(|data| data.broker_name == *name && data.broker_addrs.contains_key(&id))
        };
        let masterless = Vec::from_iter(layout.iter().filter(|(name, _)| !has_master(name)));
        if layout.len() < 2
            || masterless.is_empty()
            || layout.keys().any(|name| name.contains([':', ';']))
        {
            return;
        }
        let parts = Vec::from_iter(layout.iter().map(|(name, count)| format!("{name}:{count}")));
        route.order_topic_conf.get_or_insert(parts.join(";"));
        for (name, count) in masterless {
            if let Some(master) = self.masters.get_mut(name) {
                add_master(route, (name, *count), master, asker);
            } else if asker.needs_masters {
                let mut nobody = Master {
                    address: NO_ADDRESS.to_owned(),
                    ..Master::default()
                };
                add_master(
                    route,
                    (name, *count),
                    &mut nobody,
                    Asker {
                        listener: None,
                        ..asker
                    },
                );
            }
        }
    }
}

fn add_master(
    route: &mut TopicRouteData,
    (name, queues): (&String, u32),
    master: &mut Master,
    asker: Asker<'_>,
) {
    let is_recent = asker.now_ms < *master.missed_ms.get_or_insert(asker.now_ms) + ELECTION_MS;
    let Some(address) = master.address_at(asker.listener) else {
        return;
    };
    let entry = (LEADER_BROKER_ID.cast_signed(), address.clone());
    match route
        .broker_datas
        .binary_search_by(|data| data.broker_name.cmp(name))
    {
        Ok(at) if is_recent || asker.needs_masters => {
            route.broker_datas[at].broker_addrs.extend([entry])
        }
        Err(at) if asker.needs_masters => {
            let broker = BrokerData {
                cluster: master.cluster.clone(),
                broker_name: name.clone(),
                broker_addrs: [entry].into(),
                ..BrokerData::default()
            };
            let queues = QueueData {
                broker_name: name.clone(),
                perm: PERM_WRITE,
                write_queue_nums: queues,
                ..QueueData::default()
            };
            route.broker_datas.insert(at, broker);
            route.queue_datas.insert(at, queues);
        }
        Ok(_) | Err(_) => {}
    }
}

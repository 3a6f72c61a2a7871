//! Routes for clients that stay within their zone.
//!
//! An ordered topic keeps all its broker names, so that no key moves. A client that knows such a route sends its heartbeats
//! to the brokers of all zones, and so is in their lists of consumers. Those lists name no topic. If its other routes were
//! narrowed, the consumers of another zone would leave it a share of queues that it cannot see, and nobody would read them.
//! So a connection that has looked up an ordered topic gets whole routes from then on ([`ZoneLimit`]).

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use raftmq_host::limits::NAMESRV_NAME_BYTES_MAX;
use raftmq_remoting::{
    ExtFields, LanguageCode, RemotingCommand, RequestCode, body::TopicRouteData,
};

use crate::access_addresses;

/// Field of a registration and of a lookup: the zone of its sender.
const ZONE_NAME: &str = "__ZONE_NAME";
/// Field of a lookup: `true` if its sender wants only that zone.
const ZONE_MODE: &str = "__ZONE_MODE";
/// Field of a registration from RaftMQ: the broker would tell its zone, and has none.
const NO_ZONE: &str = "noZone";
/// Field of the answer to a lookup that was limited to a zone: the route is whole, because the topic is ordered.
pub(super) const ALL_ZONES: &str = "allZones";

/// Whether the lookups of one connection are still limited to the zone that they name.
#[derive(Debug, Default)]
pub struct ZoneLimit {
    is_lifted: AtomicBool,
}

impl ZoneLimit {
    /// Makes a lookup ask for all zones if the limit is lifted. Other requests stay as they are.
    pub fn apply(&self, request: &mut RemotingCommand) {
        let is_lookup = request.code == RequestCode::GET_ROUTEINFO_BY_TOPIC.0;
        // An access port passes on the lookups of many clients, and has a limit for each of them.
        let is_passed_on = request.ext_fields.contains(access_addresses::FIELD);
        if is_lookup && !is_passed_on && self.is_lifted.load(Ordering::Relaxed) {
            request.ext_fields.remove(ZONE_MODE);
        }
    }

    /// Lifts the limit if this response has the route of an ordered topic.
    pub fn learn(&self, response: &RemotingCommand) {
        if response.ext_fields.contains(ALL_ZONES) {
            self.is_lifted.store(true, Ordering::Relaxed);
        }
    }
}

/// Where a broker is.
#[derive(Clone, Debug)]
pub(crate) enum Zone {
    Named(String),
    Nowhere,
    /// Its release registers no zone. It counts for all of them, so that no route is empty during a rolling upgrade.
    Unknown,
}

impl Zone {
    pub(crate) fn of(registration: &RemotingCommand) -> Self {
        let fields = &registration.ext_fields;
        match of_sender(fields) {
            Some(name) if name.len() <= NAMESRV_NAME_BYTES_MAX => Self::Named(name.to_owned()),
            None if registration.language == LanguageCode::RUST && !fields.contains(NO_ZONE) => {
                Self::Unknown
            }
            _ => Self::Nowhere,
        }
    }

    pub(crate) fn name(&self) -> Option<String> {
        match self {
            Self::Named(name) => Some(name.clone()),
            Self::Nowhere | Self::Unknown => None,
        }
    }

    fn serves(&self, wanted: &str) -> bool {
        match self {
            Self::Named(name) => name.to_lowercase() == wanted,
            Self::Nowhere => false,
            Self::Unknown => true,
        }
    }
}

pub(super) fn with_zone(registration: RemotingCommand, zone: Option<&str>) -> RemotingCommand {
    match zone {
        Some(zone) => registration.with_ext(ZONE_NAME, zone),
        None => registration.with_ext(NO_ZONE, true),
    }
}

fn of_sender(fields: &ExtFields) -> Option<&str> {
    fields.get(ZONE_NAME).filter(|zone| !zone.trim().is_empty())
}

/// Returns the zone to which a lookup is limited, in lower case.
pub(super) fn wanted(fields: &ExtFields) -> Option<String> {
    let is_limited = fields.text(ZONE_MODE).eq_ignore_ascii_case("true");
    of_sender(fields)
        .filter(|_| is_limited)
        .map(str::to_lowercase)
}

/// Keeps the broker names whose leader is in a zone, and those without a leader, whose backlog somebody has to consume.
pub(super) fn narrow<'a>(
    route: &mut TopicRouteData,
    wanted: &str,
    zone_of_leader: impl Fn(&str) -> Option<&'a Zone>,
) {
    let brokers = &mut route.broker_datas;
    brokers.retain(|broker| {
        zone_of_leader(&broker.broker_name).is_none_or(|zone| zone.serves(wanted))
    });
    let kept = BTreeSet::from_iter(brokers.iter().map(|broker| &broker.broker_name));
    route
        .queue_datas
        .retain(|queues| kept.contains(&queues.broker_name));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broker_that_cannot_tell_its_zone_serves_every_zone() {
        let earlier = RemotingCommand::request(RequestCode::REGISTER_BROKER);
        let mut rocketmq = earlier.clone();
        rocketmq.language = LanguageCode::JAVA;
        let [east, west, none] =
            [Some("East"), Some("west"), None].map(|zone| with_zone(earlier.clone(), zone));
        let serves = [east, earlier, west, none, rocketmq].map(|one| Zone::of(&one).serves("east"));
        assert_eq!(serves, [true, true, false, false, false]);
    }
}

//! The topics of a run: their names, their creation, and their division among connections.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use raftmq_client::{Access, Connector, Place, Router};
use raftmq_host::net::TcpNet;

use crate::BenchError;
use crate::args::CommonArgs;
use crate::window::SLOTS_MAX;

/// Topics that are looked up or created at a time.
const AT_A_TIME: usize = 32;

/// The names of the topics; at least one.
#[derive(Debug, Clone)]
pub(crate) struct Topics {
    all: Arc<[String]>,
    /// The broker names that have them, which connections take in turn.
    brokers: usize,
}

impl Topics {
    pub(crate) fn new(name: &str, count: u32) -> Self {
        let all: Arc<[String]> = match count {
            0 | 1 => Arc::new([name.to_owned()]),
            _ => (0..count).map(|n| format!("{name}-{n}")).collect(),
        };
        Self { all, brokers: 1 }
    }

    /// Returns the same topics, at these broker names.
    pub(crate) fn at(self, places: &[Place]) -> Self {
        let brokers = places.len().max(1);
        Self { brokers, ..self }
    }

    /// Returns how many connections read: at least one for each broker name. Fails if so few would leave some of several
    /// topics unread. One connection reads from one broker name, and `is_each_alone` if only one topic.
    pub(crate) fn readers(&self, connections: u32, is_each_alone: bool) -> Result<u32, BenchError> {
        let least = self.brokers * if is_each_alone { self.all.len() } else { 1 };
        match self.all.len() > 1 && least > connections as usize {
            true => Err(BenchError::TooFewConnections(least)),
            false => Ok(connections.max(self.brokers as u32)),
        }
    }

    pub(crate) fn all(&self) -> &[String] {
        &self.all
    }

    /// Returns the topics of one connection. Those of a broker name divide all topics among them, and each has a topic.
    pub(crate) fn of(&self, connection: usize, connections: u32) -> impl Iterator<Item = &str> {
        let (rank, broker) = (connection / self.brokers, connection % self.brokers);
        let at_broker = (connections as usize - broker).div_ceil(self.brokers);
        let own = self.all.iter().skip(rank % self.all.len());
        own.step_by(at_broker).map(String::as_str)
    }
}

/// Finds the topics, creating them if necessary. They must have the same queues, so that one route serves for all.
pub(crate) async fn prepare(
    common: &CommonArgs,
    access: Access,
) -> Result<(Vec<Place>, Arc<Router>, Connector), BenchError> {
    let (target, connector) = common.target.resolve(&common.security)?;
    let topics = common.topics();
    let find = |topic: &String| {
        let net = Arc::new(TcpNet);
        let router = Router::new(net, target.clone(), topic, access, common.queues);
        let mut router = router.via(connector.clone());
        async move { router.prepare().await.map(|places| (places, router)) }
    };
    let (first, others) = topics.all().split_first().expect("there is a topic");
    let (places, router) = find(first).await?;
    let queues: usize = places.iter().map(|place| place.queues as usize).sum();
    if queues * topics.all().len() > SLOTS_MAX as usize {
        return Err(BenchError::TooManyQueues);
    }
    let finding: Vec<_> = others.iter().map(find).collect();
    let mut found = stream::iter(finding).buffered(AT_A_TIME);
    for other in others {
        let own = found.try_next().await?.map(|(places, _)| places);
        if !own.is_some_and(|own| layout(&own).eq(layout(&places))) {
            return Err(BenchError::UnlikeTopics(first.clone(), other.clone()));
        }
    }
    drop(found);
    Ok((places, Arc::new(router), connector))
}

fn layout(places: &[Place]) -> impl Iterator<Item = (&str, u32)> {
    let places = places.iter();
    places.map(|place| (place.broker_name.as_str(), place.queues))
}

/// The queues of one broker name that one connection reads.
#[derive(Debug, Clone)]
pub(crate) struct Share {
    pub broker_name: String,
    /// The number of the topic, and the id of the queue.
    pub queues: Vec<(usize, u32)>,
}

/// Distributes the queues of every broker over the connections; every broker gets at least one connection.
pub(crate) fn shares(places: &[Place], topics: usize, connections: u32) -> Vec<Share> {
    let mut shares = Vec::new();
    for (rank, place) in (0u32..).zip(places) {
        let brokers = u32::try_from(places.len()).unwrap_or(u32::MAX);
        let own = (connections / brokers + u32::from(rank < connections % brokers)).max(1) as usize;
        let all = (0..topics).flat_map(|topic| (0..place.queues).map(move |id| (topic, id)));
        let all: Vec<_> = all.collect();
        shares.extend((0..own.min(all.len())).map(|first| Share {
            broker_name: place.broker_name.clone(),
            queues: all[first..].iter().step_by(own).copied().collect(),
        }));
    }
    shares
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_queue_is_read_by_exactly_one_connection() {
        let place = |name: &str, queues| Place {
            broker_name: name.to_owned(),
            address: String::new(),
            queues,
        };
        let places = [place("a", 8), place("b", 3)];
        for (topics, connections) in [(1, 1), (1, 2), (1, 5), (1, 64), (7, 1), (7, 5), (7, 999)] {
            let mut read = Vec::new();
            for share in shares(&places, topics, connections) {
                assert!(!share.queues.is_empty());
                let queues = share.queues.iter();
                read.extend(queues.map(|queue| (share.broker_name.clone(), *queue)));
            }
            assert_eq!(read.len(), 11 * topics);
            assert_eq!(BTreeSet::from_iter(&read).len(), read.len());
            let exists = |name: &str, id| id < if name == "a" { 8 } else { 3 };
            assert!(
                read.iter()
                    .all(|(name, (topic, id))| *topic < topics && exists(name, *id))
            );
        }
    }

    #[test]
    fn no_topic_and_no_connection_is_left_out() {
        for (count, connections, brokers) in [
            (1, 1, 1),
            (1, 4, 2),
            (2, 2, 2),
            (3, 4, 1),
            (4, 7, 3),
            (200, 3, 1),
        ] {
            let topics = Topics {
                brokers,
                ..Topics::new("T", count)
            };
            let mut used = BTreeSet::new();
            for connection in 0..connections as usize {
                assert!(topics.of(connection, connections).next().is_some());
                let own = topics.of(connection, connections);
                used.extend(own.map(|topic| (connection % brokers, topic)));
            }
            assert_eq!(used.len(), brokers * count as usize);
        }
    }
}

//! Polls the load of a cluster. It may have more topics and groups than can be asked for each time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use raftmq_client::MASTER_ID;
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::name;
use raftmq_telemetry::health::{NameView, View, judge};

use super::Overview;
use super::load::BrokerLoad;
use crate::brokers::BrokerArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::group::{GroupLag, group_lag};
use crate::topic::{TopicStats, is_of_users, topic_stats};

/// Time limit for the topics, and again for the groups, of one short poll. A local broker answers for a thousand of
/// them in that time.
pub(super) const BUDGET: Duration = Duration::from_millis(250);

/// Age at which the names of topics and groups are refreshed: with their settings they may be megabytes.
const NAMES_AGE: Duration = Duration::from_secs(30);

/// Number of topics or groups that are polled first each time, as they matter most.
const FIRST: usize = 10;

/// Minimum polled each time, however long it takes, so that every one has its turn.
const AT_LEAST: usize = 2 * FIRST;

/// What is known about a cluster.
#[derive(Debug, Default)]
pub(super) struct Survey {
    view: View,
    brokers: Vec<BrokerLoad>,
    topics: Turns<TopicStats>,
    groups: Turns<GroupLag>,
    /// When the names of topics and groups were last refreshed, and from which brokers.
    named: Option<(Instant, BTreeSet<String>)>,
}

impl Survey {
    /// Polls all brokers, and as many topics and groups as the time limit allows; all of them without a limit.
    pub(super) async fn go_on(
        &mut self,
        context: &mut Context,
        wanted: &BrokerArgs,
        budget: Option<Duration>,
    ) -> Result<(), CliError> {
        // The view names what is down.
        context.down.is_ignored = true;
        if wanted.names_brokers() {
            context.broker_names(wanted).await?;
        }
        let survey = context.survey(wanted).await?;
        self.view = judge(&survey);
        let load = |name: &NameView| {
            let own = survey.names.iter().filter(|one| one.name == name.broker);
            let mut answering = own
                .flat_map(|one| &one.contacts)
                .filter(|one| one.vitals.is_some());
            let listed = answering.find(|one| one.broker_id == Some(MASTER_ID));
            BrokerLoad::of(name, listed.map(|one| one.address.clone()))
        };
        let brokers = Vec::from_iter(self.view.brokers.iter().map(load));
        let led = brokers.iter().filter(|broker| broker.leader.is_some());
        let led: BTreeSet<String> = led.map(|broker| broker.broker.clone()).collect();
        self.brokers = brokers;
        let is_named = self
            .named
            .as_ref()
            .is_some_and(|(at, brokers)| at.elapsed() < NAMES_AGE && *brokers == led);
        if !is_named {
            self.name(context, &led).await;
            self.named = Some((Instant::now(), led.clone()));
        }
        let missing = self.missing();
        let stats = async |context: &mut Context, brokers: &[String], topic: &str| {
            let stats = topic_stats(context, brokers, topic).await;
            stats.map(TopicStats::without_queues)
        };
        self.topics.go_on(context, &led, budget, stats).await;
        let lag = async |context: &mut Context, brokers: &[String], group: &str| {
            let mut lag = group_lag(context, brokers, group, None).await?;
            lag.missing_brokers.clone_from(&missing);
            Ok(lag.without_queues())
        };
        self.groups.go_on(context, &led, budget, lag).await;
        Ok(())
    }

    /// Returns the broker names that have no leader to ask, so that their part of all figures is missing.
    pub(super) fn missing(&self) -> BTreeSet<String> {
        let without_leader = self.brokers.iter().filter(|broker| broker.leader.is_none());
        without_leader.map(|broker| broker.broker.clone()).collect()
    }

    /// Refreshes the names of topics and groups.
    async fn name(&mut self, context: &mut Context, brokers: &BTreeSet<String>) {
        let (mut topics, mut groups) = (BrokersOf::new(), BrokersOf::new());
        for broker in brokers {
            // A broker that has failed since is noticed by the next poll.
            let found = context.table::<TopicConfig>(broker).await;
            for topic in found.unwrap_or_default().into_keys() {
                if is_of_users(&topic) {
                    topics.entry(topic).or_default().push(broker.clone());
                }
            }
            let found = context.table::<SubscriptionGroupConfig>(broker).await;
            for group in found.unwrap_or_default().into_keys() {
                if !name::is_system_group(&group) {
                    groups.entry(group).or_default().push(broker.clone());
                }
            }
        }
        self.topics.name(topics);
        self.groups.name(groups);
    }

    /// Returns the current state, with at most `limit` topics and groups.
    pub(super) fn overview(&self, limit: usize) -> Overview {
        let mut topics = self.topics.told();
        topics.sort_by(|one, two| two.rate().total_cmp(&one.rate()));
        topics.truncate(limit);
        let mut groups = self.groups.told();
        groups.sort_by_key(|group| std::cmp::Reverse(group.lag()));
        groups.truncate(limit);
        Overview {
            verdict: self.view.verdict,
            problems: self.view.problems.clone(),
            troubles: crate::health::in_short(&self.view),
            brokers: self.brokers.clone(),
            topics,
            groups,
        }
    }
}

/// The brokers that have a topic or a group, by its name.
type BrokersOf = BTreeMap<String, Vec<String>>;

/// A topic or a group.
#[derive(Debug)]
struct Known<T> {
    brokers: Vec<String>,
    /// The last answer; `None` until its first turn.
    told: Option<T>,
}

/// Topics or groups: the most important ones are polled each time, the others in turn.
#[derive(Debug)]
struct Turns<T> {
    all: BTreeMap<String, Known<T>>,
    /// Name of the one polled last in turn.
    last: String,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            last: String::new(),
        }
    }
}

/// The importance of a topic or a group; 0 for an idle one.
trait Weight {
    fn weight(&self) -> f64;
}

impl Weight for TopicStats {
    fn weight(&self) -> f64 {
        self.rate()
    }
}

impl Weight for GroupLag {
    fn weight(&self) -> f64 {
        self.lag() as f64
    }
}

impl<T: Weight + Clone> Turns<T> {
    /// Replaces the set of names, keeping the answers for those that remain.
    fn name(&mut self, brokers_of: BrokersOf) {
        let mut before = std::mem::take(&mut self.all);
        let known = |(name, brokers): (String, Vec<String>)| {
            let told = before.remove(&name).and_then(|known| known.told);
            (name, Known { brokers, told })
        };
        self.all = brokers_of.into_iter().map(known).collect();
    }

    /// Returns the answers, ordered by name.
    fn told(&self) -> Vec<T> {
        let told = self.all.values().filter_map(|known| known.told.as_ref());
        told.cloned().collect()
    }

    /// Returns all names in polling order.
    fn order(&self) -> Vec<String> {
        let weights = self.all.iter().filter_map(|(name, known)| {
            let weight = known.told.as_ref()?.weight();
            (weight > 0.0).then_some((name, weight))
        });
        let mut first: Vec<(&String, f64)> = weights.collect();
        first.sort_by(|one, two| two.1.total_cmp(&one.1));
        first.truncate(FIRST);
        let first: Vec<&String> = first.into_iter().map(|(name, _)| name).collect();
        let others = self.all.keys().filter(|name| !first.contains(name));
        let (before, behind): (Vec<&String>, Vec<&String>) =
            others.partition(|name| **name <= self.last);
        let order = first.iter().copied().chain(behind).chain(before);
        order.cloned().collect()
    }

    /// Polls the brokers that have a leader.
    async fn go_on(
        &mut self,
        context: &mut Context,
        led: &BTreeSet<String>,
        budget: Option<Duration>,
        mut ask: impl AsyncFnMut(&mut Context, &[String], &str) -> Result<T, CliError>,
    ) {
        let begun = Instant::now();
        for (asked, name) in self.order().into_iter().enumerate() {
            let is_late = budget.is_some_and(|budget| begun.elapsed() >= budget);
            if is_late && asked >= AT_LEAST {
                return;
            }
            let Some(known) = self.all.get_mut(&name) else {
                continue;
            };
            let brokers = known.brokers.iter().filter(|broker| led.contains(*broker));
            let brokers: Vec<String> = brokers.cloned().collect();
            if brokers.is_empty() {
                continue;
            }
            match ask(context, &brokers, &name).await {
                Ok(told) => known.told = Some(told),
                // The broker has just failed: the remaining requests would wait for it too.
                Err(CliError::Client { error }) if error.is_transient() => return,
                // It was deleted, or its statistics cannot be read.
                Err(_) => known.told = None,
            }
            if asked >= FIRST {
                self.last = name;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Weight for f64 {
        fn weight(&self) -> f64 {
            *self
        }
    }

    fn turns(weights: &[(&str, f64)]) -> Turns<f64> {
        let mut turns = Turns::default();
        let brokers_of = |(name, _): &(&str, f64)| ((*name).to_owned(), vec!["b".to_owned()]);
        turns.name(weights.iter().map(brokers_of).collect());
        for (name, weight) in weights {
            turns.all.get_mut(*name).unwrap().told = Some(*weight);
        }
        turns
    }

    #[test]
    fn those_that_matter_come_first_and_the_others_go_on_where_they_were() {
        let mut turns = turns(&[("a", 0.0), ("b", 1.0), ("c", 0.0), ("d", 5.0), ("e", 0.0)]);
        assert_eq!(turns.order(), ["d", "b", "a", "c", "e"]);
        turns.last = "a".to_owned();
        assert_eq!(turns.order(), ["d", "b", "c", "e", "a"]);
        // The one polled last was deleted meanwhile.
        turns.last = "cc".to_owned();
        assert_eq!(turns.order(), ["d", "b", "e", "a", "c"]);
    }

    #[test]
    fn of_many_only_the_heaviest_come_first() {
        let names: Vec<String> = (0..2 * FIRST)
            .map(|number| format!("t{number:02}"))
            .collect();
        let weights = names.iter().map(|name| (name.as_str(), 1.0));
        let mut turns = turns(&weights.collect::<Vec<_>>());
        turns.all.get_mut("t19").unwrap().told = Some(2.0);
        turns.last = "t12".to_owned();
        let order = turns.order();
        assert_eq!((order[0].as_str(), order[FIRST].as_str()), ("t19", "t13"));
        assert_eq!(order.len(), names.len());
    }

    #[test]
    fn what_was_told_stays_when_the_names_are_asked_for_again() {
        let mut turns = turns(&[("a", 1.0), ("b", 2.0)]);
        let brokers_of = ["b", "c"].map(|name| (name.to_owned(), Vec::new()));
        turns.name(BTreeMap::from(brokers_of));
        assert_eq!(turns.told(), [2.0]);
        assert_eq!(turns.order(), ["b", "c"]);
    }
}

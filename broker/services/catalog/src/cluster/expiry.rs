//! Deletes consumer groups that nobody has used for the time that `groupExpiry` gives them.
//!
//! Each leader adds up for how long a group has had no member, pull, pop or commit at any broker of its name. Nothing is
//! stored, so a new leader begins again. Time counts only between two looks in which all members have answered, so neither
//! downtime nor a wrong clock deletes a group.
//!
//! The owner of the catalog collects the groups whose time is up under some broker name, and deletes those that every
//! broker name confirms. A name that is silent, below the feature level or outside of the catalog prevents that. Without
//! a catalog, only a broker name that is alone deletes groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::try_join_all;
use raftmq_node::{
    error::Error,
    names::{
        records::roster,
        registry::exchange::{Exchange, Expired, ExpiryStep},
    },
};
use raftmq_remoting::{body::SubscriptionGroupConfig, name::is_system_group};
use raftmq_replica::lag;
use raftmq_state::{
    State, catalog::Kind, lane::settings::LaneSettings, level::LEVEL_LANES, retention,
};
use tokio::time::{Instant, sleep};

use super::{CatalogService, Reach};

/// The attribute of a group, and its one value, that keep it from expiring.
pub(crate) const EXPIRY: &str = "expiry";
pub(crate) const NEVER: &str = "never";

const INTERVAL: Duration = Duration::from_secs(5);
/// Most groups that one broker name lists in a round.
const LISTED_MAX: usize = 4_096;
/// Groups that are deleted by one call, which must end within the timeout of an exchange.
const DELETED_AT_A_TIME: usize = 16;

/// The settings of a group at a look. One that was changed, or deleted and created again, has other settings than these,
/// even if they are equal.
type Settings = Option<Arc<SubscriptionGroupConfig>>;

/// For how long the groups that can expire have been idle.
#[derive(Debug, Default)]
pub(super) struct Idle {
    groups: BTreeMap<String, (Settings, Duration)>,
    /// When the last look was, if all members answered it.
    looked: Option<Instant>,
}

impl Idle {
    /// Takes in the groups that a look has found unused. With a silent member, they may have been used there.
    fn note(&mut self, unused: Vec<(String, Settings)>, is_complete: bool, now: Instant) {
        let looked = std::mem::replace(&mut self.looked, is_complete.then_some(now));
        // A process that was suspended has not seen its clients.
        let passed = looked
            .filter(|_| is_complete)
            .map_or(Duration::ZERO, |looked| (now - looked).min(2 * INTERVAL));
        let idle_for = |(group, settings): (String, Settings)| {
            let before = self
                .groups
                .get(&group)
                .filter(|(known, _)| is_same(known, &settings));
            let time = before.map_or(Duration::ZERO, |(_, time)| *time + passed);
            (group, (settings, time))
        };
        self.groups = unused.into_iter().map(idle_for).collect();
    }

    fn has_lasted(&self, (group, settings): (&str, &Settings), time: Duration) -> bool {
        let is_due =
            |(known, idle): &(Settings, Duration)| is_same(known, settings) && *idle >= time;
        self.looked.is_some() && self.groups.get(group).is_some_and(is_due)
    }
}

fn is_same(one: &Settings, other: &Settings) -> bool {
    one.as_ref().map(Arc::as_ptr) == other.as_ref().map(Arc::as_ptr)
}

fn is_exempt(state: &State, group: &str) -> bool {
    let is_kept = state.group(group).is_some_and(|config| {
        !config.consume_enable
            || LaneSettings(config).has_any()
            || config.attributes.contains_key(EXPIRY)
    });
    let has_record = state.lanes.get(group).is_some() || !state.lanes.of_base(group).is_empty();
    is_kept || has_record || is_system_group(group)
}

/// Whether this broker name has a group, or owes it messages.
fn is_known(state: &State, group: &str) -> bool {
    state.group(group).is_some()
        || state
            .claims
            .adopted_topics(group)
            .any(|topic| state.topic(topic).is_some())
}

impl CatalogService {
    /// Looks at the groups for as long as this node leads.
    pub(super) async fn run_expiry(&self) {
        loop {
            sleep(self.node.until_tick(INTERVAL)).await;
            let config = Arc::clone(&self.node.config());
            if config.group_expiry.is_off() || self.node.machine.level() < LEVEL_LANES {
                self.known().idle = Idle::default();
                continue;
            }
            let mut groups = lag::groups(&self.node.machine.state());
            groups.retain(|group| {
                config.group_expiry.time_of(group).is_some()
                    && !is_exempt(&self.node.machine.state(), group)
            });
            let (unused, is_complete) = self.clients.unused_groups(groups).await;
            let with_settings = |group: String| {
                let settings = self.node.group(&group);
                (group, settings)
            };
            let unused = unused.into_iter().map(with_settings).collect();
            self.known().idle.note(unused, is_complete, Instant::now());
            if let Err(error) = self.expire().await {
                tracing::debug!(%error, "no group expires for now");
            }
        }
    }

    async fn expire(&self) -> Result<(), Error> {
        if self.is_on() && !self.is_owner() {
            return Ok(());
        }
        let listed = self.ask_step(ExpiryStep::List).await?;
        let due = BTreeSet::from_iter(listed.into_iter().flat_map(|answer| answer.groups));
        if due.is_empty() || !self.speaks_for_all().await {
            return Ok(());
        }
        let (began, due) = (Instant::now(), Vec::from_iter(due));
        let due = of_all(&self.ask_step(ExpiryStep::Confirm(due)).await?);
        // The next look must come before a short use of a group is forgotten.
        for some in due
            .chunks(DELETED_AT_A_TIME)
            .take_while(|_| began.elapsed() < INTERVAL)
        {
            let confirmed = of_all(&self.ask_step(ExpiryStep::Confirm(some.to_vec())).await?);
            let answers = self.ask_step(ExpiryStep::Delete(confirmed)).await?;
            let mut shared = of_all(&answers);
            shared.retain(|group| self.has_group(group));
            let shared = Vec::from_iter(shared.iter().map(String::as_str));
            self.delete(Kind::Group, &shared, Reach::Everywhere, true)
                .await?;
            for topic in BTreeSet::from_iter(answers.iter().flat_map(|answer| &answer.topics)) {
                self.registry.forget_route(topic).await;
            }
        }
        Ok(())
    }

    /// Whether every broker name at which a group may be in use is asked.
    async fn speaks_for_all(&self) -> bool {
        let (Some(listed), members) = (self.list_names().await, self.member_names()) else {
            return false;
        };
        let (state, expired_ms) = (
            self.node.machine.state(),
            self.node
                .clock
                .now_ms()
                .saturating_sub(self.node.message_life_ms()),
        );
        let met = state
            .key_values
            .iter(roster::NAMESPACE)
            .filter_map(|(name, value)| {
                let (met, _) = roster::parse(value)?;
                (!met.is_retiring && met.at_ms >= expired_ms).then_some(name)
            });
        let mut others = listed.keys().map(String::as_str).chain(met);
        others.all(|name| members.iter().any(|member| member == name))
    }

    async fn ask_step(&self, step: ExpiryStep) -> Result<Vec<Expired>, Error> {
        let asked = Exchange {
            expiry: Some(step),
            ..Exchange::default()
        };
        let answers = self
            .ask_all_names(asked, "groups that expire need")
            .await?
            .into_iter();
        Ok(answers
            .map(|(_, answer)| answer.expiry.unwrap_or_default())
            .collect())
    }

    /// Answers the owner of the catalog.
    pub(super) async fn take_expiry_step(&self, step: &ExpiryStep) -> Result<Expired, Error> {
        let mut groups = match step {
            ExpiryStep::List => Vec::from_iter(self.known().idle.groups.keys().cloned()),
            ExpiryStep::Confirm(groups) | ExpiryStep::Delete(groups) => groups.clone(),
        };
        groups.retain(|group| self.may_go(group));
        let mut topics = Vec::new();
        match step {
            ExpiryStep::List => groups.truncate(LISTED_MAX),
            ExpiryStep::Confirm(_) => {
                let (unused, is_complete) = self.clients.unused_groups(groups).await;
                groups = if is_complete { unused } else { Vec::new() };
            }
            ExpiryStep::Delete(_) => {
                topics = try_join_all(groups.iter().map(|group| self.remove_expired(group)))
                    .await?
                    .concat();
            }
        }
        Ok(Expired {
            groups: groups.into_iter().collect(),
            topics,
        })
    }

    /// Whether a group has been idle here for its time, or is unknown here.
    fn may_go(&self, group: &str) -> bool {
        let (is_exempt, is_known) = {
            let state = self.node.machine.state();
            (is_exempt(&state, group), is_known(&state, group))
        };
        let time = self.node.config().group_expiry.time_of(group);
        let settings = self.node.group(group);
        // Its backlog goes with it.
        let unread_ms = settings.as_deref().and_then(retention::unread_ms);
        let time = time.map(|time| time.max(Duration::from_millis(unread_ms.unwrap_or(0))));
        let is_due =
            time.is_some_and(|time| self.known().idle.has_lasted((group, &settings), time));
        !is_exempt && (is_due || !is_known) && !self.clients.is_used_here(group)
    }

    /// Deletes a group here, and returns its topics. Of a group in the catalog, it deletes only those.
    async fn remove_expired(&self, group: &str) -> Result<Vec<String>, Error> {
        let (machine, name) = (Arc::clone(&self.node.machine), group.to_owned());
        let count = move || {
            let topics = lag::topics_of(&machine, &name);
            let queues = topics
                .iter()
                .flat_map(|topic| lag::queues_of(&machine, &name, topic));
            let lag: u64 = queues.map(|queue| queue.messages(&machine)).sum();
            (lag, raftmq_produce::dead_letters::waiting(&machine, &name))
        };
        let (lag, dead_letters) = self.node.cold_reads.run(count).await?;
        let is_known = is_known(&self.node.machine.state(), group);
        let topics = self
            .tables
            .remove_expired(group, !self.has_group(group))
            .await?;
        if is_known {
            tracing::info!(
                group,
                lag,
                dead_letters,
                "a consumer group has expired (groupExpiry)"
            );
        }
        Ok(topics)
    }
}

/// Returns the groups that are in every answer.
fn of_all(answers: &[Expired]) -> Vec<String> {
    let first = answers.iter().take(1).flat_map(|answer| &answer.groups);
    first
        .filter(|group| answers.iter().all(|answer| answer.groups.contains(*group)))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use raftmq_node::testing::state_with;
    use raftmq_state::Command;

    use super::*;

    /// Returns for how many seconds `g` counts as idle after these looks, each with its time, whether `g` was unused, and
    /// whether all members answered.
    fn idle_after(looks: &[(u64, bool, bool)]) -> Option<u64> {
        let (mut idle, begin) = (Idle::default(), Instant::now());
        for (seconds, is_unused, is_complete) in looks {
            let unused = Vec::from_iter(is_unused.then(|| ("g".to_owned(), None)));
            idle.note(unused, *is_complete, begin + Duration::from_secs(*seconds));
        }
        (0..=3_600).rfind(|seconds| idle.has_lasted(("g", &None), Duration::from_secs(*seconds)))
    }

    #[test]
    fn a_use_begins_the_time_again() {
        assert_eq!(
            idle_after(&[(0, true, true), (5, true, true), (10, true, true)]),
            Some(10)
        );
        assert_eq!(
            idle_after(&[(0, true, true), (5, false, true), (10, true, true)]),
            Some(0)
        );
    }

    #[test]
    fn a_group_that_was_created_again_begins_its_time_again() {
        let (mut idle, begin) = (Idle::default(), Instant::now());
        let [old, new] = [(); 2].map(|()| Some(Arc::new(SubscriptionGroupConfig::new("g"))));
        for looks in 0..2 {
            idle.note(
                vec![("g".to_owned(), old.clone())],
                true,
                begin + looks * INTERVAL,
            );
        }
        assert!(idle.has_lasted(("g", &old), INTERVAL) && !idle.has_lasted(("g", &new), INTERVAL));
        idle.note(
            vec![("g".to_owned(), new.clone())],
            true,
            begin + 2 * INTERVAL,
        );
        assert!(!idle.has_lasted(("g", &new), INTERVAL));
    }

    #[test]
    fn neither_a_silent_member_nor_a_suspended_process_lets_time_pass() {
        assert_eq!(
            idle_after(&[(0, true, true), (5, true, true), (10, true, false)]),
            None
        );
        assert_eq!(
            idle_after(&[(0, true, true), (5, true, false), (10, true, true)]),
            Some(0)
        );
        assert_eq!(
            idle_after(&[(0, true, true), (3_000, true, true)]),
            Some(10)
        );
    }

    #[test]
    fn paused_and_declared_groups_lanes_and_bases_are_exempt() {
        let exempts = |consume_enable, attribute: Option<(&str, &str)>| {
            let attributes = attribute.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let attributes = attributes.into_iter().collect();
            let config = SubscriptionGroupConfig {
                consume_enable,
                attributes,
                ..SubscriptionGroupConfig::new("g")
            };
            is_exempt(
                &state_with(&[Command::PutGroup {
                    config,
                    only_if_absent: false,
                }]),
                "g",
            )
        };
        assert!(!exempts(true, None) && exempts(false, None));
        for attribute in [
            (EXPIRY, NEVER),
            ("lane.l", "env:gray"),
            ("lane.of.base", "b"),
        ] {
            assert!(exempts(true, Some(attribute)), "{attribute:?}");
        }
        assert!(is_exempt(&State::new(), "TOOLS_CONSUMER"));
    }
}

//! The decisions of a resize. The caller passes in the answers of broker names and name servers, and the time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raftmq_node::names::registry::exchange::{Backlog, Served};
use raftmq_state::{
    State,
    catalog::{Layout, Phase},
};
use tokio::time::Instant;

use crate::cluster::{records::has_ever_joined, topics::Counts};

/// Bounds of the wait before a topic is sealed again. The wait doubles each time consumers do not finish in time.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(80);
/// How long a name server that is cut off keeps the routes of brokers. Source: RocketMQ, and its scan.
const ROUTES_EXPIRE: Duration = Duration::from_secs(130);

/// What the owner does next for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Begin,
    Prepare,
    SwitchOrUnseal,
    AwaitRoutes,
    /// The present queues are wanted again.
    Cancel,
}

pub(super) fn next_step(layout: &Layout, wanted: &Counts) -> Step {
    match layout.phase {
        // Producers must have this layout before another one follows.
        Phase::Switched => Step::AwaitRoutes,
        _ if *wanted == layout.queues => Step::Cancel,
        Phase::Open => Step::Begin,
        Phase::Sealed => Step::SwitchOrUnseal,
        _ => Step::Prepare,
    }
}

/// Whether the name servers serve a layout to producers.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Routes {
    /// Why it cannot be checked that producers get the layout.
    Foreign(String),
    /// Who does not serve the layout yet.
    Awaited(Vec<String>),
}

/// Returns the broker names in the routes that have never joined the catalog.
pub(super) fn outside_names<'a>(
    all: &'a [(String, Served)],
    state: &State,
) -> BTreeSet<&'a String> {
    let routed = all.iter().filter_map(|(_, served)| match served {
        Served::Layout(_, names) => Some(names),
        _ => None,
    });
    routed
        .flatten()
        .filter(|name| !has_ever_joined(state, name))
        .collect()
}

/// Judges what the name servers serve. `silent` has, by address, since when one has not answered.
pub(super) fn routes(
    all: &[(String, Served)],
    number: u64,
    outside: &BTreeSet<&String>,
    (silent, now): (&mut BTreeMap<String, Instant>, Instant),
) -> Routes {
    let mut waits = Vec::new();
    for (address, served) in all {
        let since = silent.remove(address);
        let is_awaited = match served {
            Served::Foreign => {
                return Routes::Foreign(format!(
                    "name server {address} is RocketMQ's or of an earlier release, or has an orderTopicConf of its own"
                ));
            }
            Served::Layout(served, names) => {
                if let Some(name) = names.iter().find(|name| outside.contains(name)) {
                    return Routes::Foreign(format!(
                        "broker name {name} has the topic, and is not in the catalog"
                    ));
                }
                *served < number
            }
            Served::Nothing => false,
            // `Served::Unknown`.
            _ => {
                let since = since.unwrap_or(now);
                silent.insert(address.clone(), since);
                now - since < ROUTES_EXPIRE
            }
        };
        waits.extend(is_awaited.then(|| format!("name server {address}")));
    }
    if waits.is_empty()
        && !all.is_empty()
        && !all.iter().any(|(_, one)| matches!(one, Served::Layout(..)))
    {
        waits.push("a name server".to_owned());
    }
    Routes::Awaited(waits)
}

/// How far a topic is in use. Of several broker names, the highest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    None,
    /// It has never had a message, but a producer may have fetched its route.
    Expected,
    /// Also if a name does not tell.
    Used,
}

impl Usage {
    /// Only a topic that no producer can know need not wait for routes.
    pub(super) fn phase_after_switch(self) -> Phase {
        match self {
            Self::None => Phase::Open,
            Self::Expected | Self::Used => Phase::Switched,
        }
    }
}

/// Returns, in words, the silent broker names and lagging consumer groups, and whether the topic is in use. A consumer
/// group does not count as lagging while its oldest unconsumed message is no older than `tolerated`.
pub(super) fn backlogs<'a>(
    answers: impl IntoIterator<Item = (&'a str, Option<Backlog>)>,
    tolerated: Option<Duration>,
) -> (Vec<String>, Usage) {
    let (mut waits, mut groups, mut usage) = (Vec::new(), BTreeSet::new(), Usage::None);
    for (name, backlog) in answers {
        let Some(backlog) = backlog else {
            waits.push(format!("broker name {name}"));
            usage = Usage::Used;
            continue;
        };
        usage = usage.max(match (backlog.is_unused, backlog.has_producers) {
            (false, _) => Usage::Used,
            (true, true) => Usage::Expected,
            (true, false) => Usage::None,
        });
        for (group, age_ms) in backlog.behind {
            if tolerated.is_none_or(|tolerated| Duration::from_millis(age_ms) > tolerated) {
                groups.insert(group);
            }
        }
    }
    let catching_up = |group| format!("consumer group {group} to catch up");
    waits.extend(groups.into_iter().map(catching_up));
    (waits, usage)
}

/// The timers of one resize. They are in memory only, so a new leader starts them again.
#[derive(Default)]
pub(super) struct Timers {
    /// The wait after the last seal that has failed.
    backoff: Duration,
    /// The number of a layout, and since when all name servers serve it.
    served: Option<(u64, Instant)>,
    /// The name servers that served it at the last look.
    servers: BTreeSet<String>,
}

impl Timers {
    /// Returns how long to wait after a seal that has failed.
    pub(super) fn back_off(&mut self) -> Duration {
        self.backoff = (2 * self.backoff).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.backoff
    }

    pub(super) fn reset_backoff(&mut self) {
        self.backoff = Duration::ZERO;
    }

    /// Whether all name servers have served this layout at some time.
    pub(super) fn was_served(&self, number: u64) -> bool {
        self.served.is_some_and(|(served, _)| served == number)
    }

    /// Returns for how long the same name servers have served a layout.
    pub(super) fn served_for(
        &mut self,
        all: &[(String, Served)],
        number: u64,
        now: Instant,
    ) -> Duration {
        let serving = all.iter().filter(|(_, served)| match served {
            Served::Layout(own, _) => *own >= number,
            other => *other == Served::Foreign,
        });
        let servers = BTreeSet::from_iter(serving.map(|(address, _)| address.clone()));
        // A producer that has asked in vain keeps its old route until its next turn.
        let is_steady = servers == self.servers && (all.is_empty() || !servers.is_empty());
        self.servers = servers;
        let since = self
            .served
            .filter(|(served, _)| *served == number && is_steady);
        now - self.served.insert(since.unwrap_or((number, now))).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn serves(number: u64) -> Served {
        Served::Layout(number, BTreeSet::from(["a".to_owned()]))
    }

    fn servers(answers: &[Served]) -> Vec<(String, Served)> {
        let numbered = (1..).zip(answers.iter().cloned());
        numbered.map(|(at, one)| (format!("n{at}"), one)).collect()
    }

    fn judged(answers: &[Served]) -> Routes {
        routes(
            &servers(answers),
            5,
            &BTreeSet::from([&"b".to_owned()]),
            (&mut BTreeMap::new(), Instant::now()),
        )
    }

    fn awaited(words: &[&str]) -> Routes {
        Routes::Awaited(words.iter().copied().map(str::to_owned).collect())
    }

    fn backlog(behind: &[(&str, u64)]) -> Option<Backlog> {
        let behind = behind.iter().map(|(group, ms)| ((*group).to_owned(), *ms));
        Some(Backlog {
            behind: behind.collect(),
            ..Backlog::default()
        })
    }

    #[test]
    fn a_resize_can_be_taken_back_until_it_has_switched() {
        let counts = |count| Counts::from([("a".to_owned(), count)]);
        let steps = |wanted| {
            [
                Phase::Open,
                Phase::Preparing,
                Phase::Sealed,
                Phase::Switched,
            ]
            .map(|phase| next_step(&Layout::new(1, counts(4), phase), &counts(wanted)))
        };
        assert_eq!(
            steps(8),
            [
                Step::Begin,
                Step::Prepare,
                Step::SwitchOrUnseal,
                Step::AwaitRoutes
            ]
        );
        assert_eq!(
            steps(4),
            [Step::Cancel, Step::Cancel, Step::Cancel, Step::AwaitRoutes]
        );
    }

    #[test]
    fn a_seal_tolerates_young_messages_and_a_switch_none() {
        let answers = || {
            [
                ("a", backlog(&[("g", 1_000), ("h", 1_001)])),
                ("b", backlog(&[("h", 0)])),
            ]
        };
        assert_eq!(
            backlogs(answers(), Some(SECOND)).0,
            ["consumer group h to catch up"]
        );
        assert_eq!(
            backlogs(answers(), None).0,
            [
                "consumer group g to catch up",
                "consumer group h to catch up"
            ]
        );
    }

    #[test]
    fn a_silent_broker_name_is_waited_for_and_may_have_messages() {
        let unused = Some(Backlog {
            is_unused: true,
            ..Backlog::default()
        });
        let (waits, usage) = backlogs([("a", unused), ("b", None)], None);
        assert_eq!(
            (waits, usage),
            (vec!["broker name b".to_owned()], Usage::Used)
        );
    }

    #[test]
    fn only_a_topic_without_messages_and_producers_opens_at_once() {
        let phase = |is_unused, has_producers| {
            let backlog = Backlog {
                is_unused,
                has_producers,
                ..Backlog::default()
            };
            backlogs([("a", Some(backlog))], None)
                .1
                .phase_after_switch()
        };
        assert_eq!(phase(true, false), Phase::Open);
        assert_eq!(phase(true, true), Phase::Switched);
        assert_eq!(phase(false, false), Phase::Switched);
    }

    #[test]
    fn every_running_name_server_must_serve_the_layout_and_one_must_run() {
        assert_eq!(
            judged(&[serves(5), serves(4), serves(6)]),
            awaited(&["name server n2"])
        );
        assert_eq!(judged(&[serves(5), Served::Nothing]), awaited(&[]));
        assert_eq!(judged(&[Served::Nothing]), awaited(&["a name server"]));
    }

    #[test]
    fn routes_that_no_layout_governs_are_foreign() {
        let outside = Served::Layout(5, BTreeSet::from(["b".to_owned()]));
        for other in [Served::Foreign, outside] {
            assert!(matches!(judged(&[serves(4), other]), Routes::Foreign(_)));
        }
    }

    #[test]
    fn a_silent_name_server_is_waited_for_until_its_routes_have_expired() {
        let (mut silent, begin) = (BTreeMap::new(), Instant::now());
        let mut after = |seconds: u32, second: Served| {
            let all = servers(&[serves(5), second]);
            routes(
                &all,
                5,
                &BTreeSet::new(),
                (&mut silent, begin + seconds * SECOND),
            )
        };
        assert_eq!(after(0, Served::Unknown), awaited(&["name server n2"]));
        assert_eq!(after(129, Served::Unknown), awaited(&["name server n2"]));
        assert_eq!(after(130, Served::Unknown), awaited(&[]));
        assert_eq!(after(131, serves(5)), awaited(&[]));
        assert_eq!(after(132, Served::Unknown), awaited(&["name server n2"]));
    }

    #[test]
    fn the_wait_for_producers_begins_again_when_a_name_server_comes_or_goes() {
        let (mut timers, begin) = (Timers::default(), Instant::now());
        let mut after = |seconds: u32, second: Served| {
            let all = servers(&[serves(5), second]);
            timers
                .served_for(&all, 5, begin + seconds * SECOND)
                .as_secs()
        };
        assert_eq!([after(0, serves(5)), after(10, serves(5))], [0, 10]);
        assert_eq!(
            [after(11, Served::Nothing), after(20, Served::Nothing)],
            [0, 9]
        );
        assert_eq!(after(21, serves(5)), 0);
        assert!(timers.was_served(5) && !timers.was_served(6));
    }

    #[test]
    fn the_wait_between_seals_doubles_up_to_its_limit() {
        let mut timers = Timers::default();
        assert_eq!(
            [(); 6].map(|()| timers.back_off().as_secs()),
            [5, 10, 20, 40, 80, 80]
        );
        timers.reset_backoff();
        assert_eq!(timers.back_off(), BACKOFF_MIN);
    }
}

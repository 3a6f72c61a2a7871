//! Changes the queues of an ordered topic without reordering the messages of any key.
//!
//! A new layout (`layout.rs`) maps keys to other queues. If it took effect at once, a key's next message could be
//! consumed from the new queue while earlier messages still wait in the old queue. Stopping sends until consumers have
//! caught up could take hours. So the owner of the catalog stops sends only when little is left, and only briefly:
//!
//! 1. `Open` to `Preparing`: the wanted queues differ from the layout. Sends continue with the old layout.
//! 2. `Preparing` to `Sealed`: the name servers serve the layout, all old and new broker names answer, and no consumer
//!    group has an unconsumed message older than half the pause. The pause is the topic attribute `resize.pause`, by
//!    default 2 s (`PAUSE_DEFAULT`). While the topic is sealed, all sends are refused.
//! 3. `Sealed` to `Switched`: every old and new broker name has logged the seal and reports no backlog. The layout gets
//!    the new queues. If that does not happen within the pause, less 400 ms (`PUBLISH_TIME`), the topic returns to
//!    `Preparing`, and the next attempt waits 5 s, doubling up to 80 s (`BACKOFF_MIN`, `BACKOFF_MAX`).
//! 4. `Switched` to `Open`: the name servers have served the new layout for `resize.wait`, by default 35 s
//!    (`WAIT_DEFAULT`), because RocketMQ's clients refresh their routes every 30 s. Until then, sends are refused if
//!    the producer has chosen the queue and waits for a response. gRPC sends, for which a broker chooses, resume at
//!    once.
//!
//! A stopped consumer group with a backlog holds up the resize; a broadcasting one does not. A topic that has never had
//! a message goes from `Sealed` straight to `Open` if no producer is connected. A name server that does not answer is
//! waited for up to 130 s (`ROUTES_EXPIRE`). If a name server cannot serve layouts, or a broker name outside the
//! catalog has the topic, the resize continues with a warning that keys may be reordered.
//!
//! Each phase is a catalog record, so a new leader or a new owner continues from that phase, and only the timers start
//! again. Step 4 needs no coordination, so each broker name also takes it locally, and sends resume even if the owner
//! is down. In the other steps only the owner acts: a sealed topic stays sealed while there is no working owner.
//!
//! This file asks and writes. What follows from the answers is decided in `resize/decide.rs`.

mod decide;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use raftmq_node::{
    error::{Cause, Error},
    names::registry::exchange::{Backlog, Exchange, Served},
};
use raftmq_remoting::name::is_system_group;
use raftmq_replica::{
    lag::{self, unread_lite_topics},
    machine::Machine,
};
use raftmq_state::{
    State,
    catalog::{Kind, Layout, Phase, Version},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

pub(super) use self::decide::Routes;
use self::decide::{Step, Timers, Usage};
use super::{
    CatalogService,
    records::{self, Draft, Members},
    topics::{Counts, Timing, TopicRecord},
};

/// The attribute of a topic that says how long a seal may hold up its sends, and its highest value. Unit: seconds.
pub(crate) const PAUSE: &str = "resize.pause";
pub(crate) const PAUSE_SECONDS_MAX: u64 = 60;
const PAUSE_DEFAULT: Duration = Duration::from_secs(2);
/// The part of the pause that is reserved for writing the next phase and pushing it to all broker names.
const PUBLISH_TIME: Duration = Duration::from_millis(400);
/// Interval between checks of a resize, and between checks of the backlogs while the topic is sealed.
const POLL: Duration = Duration::from_secs(1);
const SEAL_POLL: Duration = Duration::from_millis(25);
/// The attribute of a topic that says how long after the name servers all producers have a route, and its highest value.
/// Unit: seconds.
pub(crate) const WAIT: &str = "resize.wait";
pub(crate) const WAIT_SECONDS_MAX: u64 = 3_600;
/// Source: RocketMQ's clients ask every 30 s.
const WAIT_DEFAULT: Duration = Duration::from_secs(35);
/// How long a tool may take from one name to the next while it creates a topic.
const CREATION_TIME: Duration = Duration::from_secs(2);
/// Topics that are looked at or sealed at a time.
const TOPICS_AT_A_TIME: usize = 16;
/// Most consumer groups with a backlog that one broker name reports.
const NAMED_MAX: usize = 10;

/// A topic that is being resized, or whose layout differs from the wanted queues.
#[derive(Debug)]
pub(super) struct Resize {
    version: Version,
    pub layout: Layout,
    pub wanted: Counts,
    pause: Duration,
    wait: Duration,
}

impl Resize {
    pub(super) fn of(state: &State, members: &Members, topic: &str) -> Option<Self> {
        let layout = state.catalog.layout(topic)?;
        let record: TopicRecord = records::read(state, Kind::Topic, topic)?;
        let wanted = Some(record.wanted(members)).filter(|wanted| !wanted.is_empty());
        let wanted = wanted.unwrap_or_else(|| layout.queues.clone());
        let duration = |key: &str| {
            let seconds = raftmq_node::autocreate::seconds(record.settings.attributes.get(key)?)?;
            Some(Duration::from_secs(seconds))
        };
        (layout.phase != Phase::Open || wanted != layout.queues).then(|| Self {
            version: state.catalog.version(Kind::Layout, topic),
            layout: layout.clone(),
            wanted,
            pause: duration(PAUSE).unwrap_or(PAUSE_DEFAULT),
            wait: duration(WAIT).unwrap_or(WAIT_DEFAULT),
        })
    }
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Open => "open",
        Phase::Sealed => "sealed",
        Phase::Switched => "switched",
        _ => "preparing",
    }
}

impl CatalogService {
    /// Resizes topics for as long as this node leads. Unless its name is the owner, it only opens them.
    pub(super) async fn run_resizes(&self) {
        let (mut changes, turns) = (
            self.node.machine.metadata_changes(),
            Semaphore::new(TOPICS_AT_A_TIME),
        );
        let (mut running, mut topics, mut seen) = (FuturesUnordered::new(), BTreeSet::new(), 0);
        loop {
            changes.borrow_and_update();
            for topic in self.changed_since(&mut seen) {
                if topics.insert(topic.clone()) {
                    running.push(self.resize(topic, &turns));
                }
            }
            tokio::select! {
                biased;
                Some(topic) = running.next() => {
                    self.known().waits.remove(&topic);
                    topics.remove(&topic);
                }
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns the topics that need a resize because of a change after `seen`.
    fn changed_since(&self, seen: &mut u64) -> Vec<String> {
        let state = self.node.machine.state();
        let mut topics = BTreeSet::new();
        for (_, record) in state
            .catalog
            .since(std::mem::replace(seen, state.catalog.sequence()))
        {
            if matches!(record.kind, Kind::Member | Kind::Owner) {
                topics.extend(state.catalog.all(Kind::Layout).map(|one| &one.name));
                break;
            }
            if matches!(record.kind, Kind::Topic | Kind::Layout)
                && state.catalog.layout(&record.name).is_some()
            {
                topics.insert(&record.name);
            }
        }
        let members = if topics.is_empty() {
            Members::new()
        } else {
            records::members(&state)
        };
        topics.retain(|topic| Resize::of(&state, &members, topic).is_some());
        topics.into_iter().cloned().collect()
    }

    /// Returns the resize of a topic, if this name has something to do for it.
    fn pending_resize(&self, topic: &str) -> Option<Resize> {
        let resize = {
            let state = self.node.machine.state();
            Resize::of(&state, &records::members(&state), topic)?
        };
        let layout = &resize.layout;
        let is_closed_here = layout.phase == Phase::Switched
            && layout.queues.contains_key(&self.name)
            && !self.node.opened.has(topic, layout);
        (is_closed_here || self.is_owner()).then_some(resize)
    }

    fn note_waits(&self, topic: &str, waits: Vec<String>) {
        self.known().waits.insert(topic.to_owned(), waits);
    }

    async fn resize(&self, topic: String, turns: &Semaphore) -> String {
        let mut timers = Timers::default();
        while let Some(resize) = self.pending_resize(&topic) {
            let queues = &resize.layout.queues;
            // The semaphore is never closed. A seal is not left waiting.
            let turn = match resize.layout.phase {
                Phase::Sealed => None,
                _ => turns.acquire().await.ok(),
            };
            let pause = match decide::next_step(&resize.layout, &resize.wanted) {
                Step::AwaitRoutes => self.await_routes(&topic, &resize, &mut timers).await,
                Step::Cancel => self
                    .step(&topic, &resize, queues, Phase::Open)
                    .await
                    .map(|()| Duration::ZERO),
                // Tools that go from name to name get the time to finish.
                Step::Begin => self
                    .step(&topic, &resize, queues, Phase::Preparing)
                    .await
                    .map(|()| POLL),
                Step::SwitchOrUnseal => {
                    self.switch_or_unseal(&topic, &resize, Instant::now(), &mut timers)
                        .await
                }
                Step::Prepare => self.prepare(&topic, &resize, &mut timers).await,
            };
            drop(turn);
            let pause = pause.unwrap_or_else(|error| {
                self.note_waits(&topic, vec![format!("the catalog: {error}")]);
                POLL / 4
            });
            // A change of the topic ends a long backoff.
            let (until, before) = (Instant::now() + pause, self.records_of(&keys_of(&topic)));
            while Instant::now() < until && before == self.records_of(&keys_of(&topic)) {
                sleep(POLL.min(until - Instant::now())).await;
            }
        }
        topic
    }

    /// Replaces the layout that a resize was looking at, and tells all names.
    async fn step(
        &self,
        topic: &str,
        from: &Resize,
        queues: &Counts,
        phase: Phase,
    ) -> Result<(), Error> {
        self.write_step(topic, from, queues, phase).await?;
        let counts = Vec::from_iter(queues.iter().map(|(name, count)| format!("{name}:{count}")));
        tracing::info!(
            topic,
            phase = phase_name(phase),
            queues = counts.join(" "),
            "resize"
        );
        let push = self.push(self.records_of(&keys_of(topic)));
        futures::future::join(push, self.apply()).await.1
    }

    async fn write_step(
        &self,
        topic: &str,
        from: &Resize,
        queues: &Counts,
        phase: Phase,
    ) -> Result<(), Error> {
        let edit = |draft: &mut Draft<'_>| {
            let catalog = &draft.state.catalog;
            if catalog.version(Kind::Layout, topic) != from.version {
                return Err(Error::new(
                    Cause::Conflict,
                    "the topic was changed meanwhile",
                ));
            }
            let mut layout = from.layout.clone();
            layout.phase = phase;
            if *queues != layout.queues {
                layout.queues.clone_from(queues);
                (layout.number, layout.resized_ms) = (catalog.number() + 1, draft.time_ms);
            }
            draft.set(Kind::Layout, topic, &layout);
            Ok(())
        };
        self.commit(&edit).await.map(drop)
    }

    /// Seals the topic once its consumer groups have nearly caught up. Returns the time to wait before the next step,
    /// as the functions for the other phases do.
    async fn prepare(
        &self,
        topic: &str,
        resize: &Resize,
        timers: &mut Timers,
    ) -> Result<Duration, Error> {
        let (mut waits, foreign) = match self.routes(topic, resize.layout.number).await {
            Routes::Awaited(waits) => (waits, None),
            // The consumers are still waited for. Only the producers' routes cannot be checked.
            Routes::Foreign(why) => (Vec::new(), Some(why)),
        };
        let names = BTreeSet::from_iter(resize.layout.queues.keys().chain(resize.wanted.keys()));
        let (behind, _) = self
            .probe_backlogs(topic, names, Some(resize.pause / 2))
            .await;
        waits.extend(behind);
        if !waits.is_empty() {
            self.note_waits(topic, waits);
            return Ok(POLL);
        }
        if let Some(why) = foreign {
            tracing::warn!(topic, "keys may be reordered when they move: {why}");
        }
        let began = Instant::now();
        // Not pushed: the probes carry the seal to the broker names that matter, so a slow one delays no other.
        self.write_step(topic, resize, &resize.layout.queues, Phase::Sealed)
            .await?;
        match self
            .pending_resize(topic)
            .filter(|sealed| sealed.layout.phase == Phase::Sealed)
        {
            Some(sealed) if sealed.wanted == resize.wanted => {
                self.switch_or_unseal(topic, &sealed, began, timers).await
            }
            _ => Ok(Duration::ZERO),
        }
    }

    /// Switches to the new queues if all consumer groups catch up in time, and unseals the topic otherwise.
    async fn switch_or_unseal(
        &self,
        topic: &str,
        resize: &Resize,
        began: Instant,
        timers: &mut Timers,
    ) -> Result<Duration, Error> {
        let (deadline, old) = (
            began + resize.pause.saturating_sub(PUBLISH_TIME),
            &resize.layout.queues,
        );
        let names = BTreeSet::from_iter(old.keys().chain(resize.wanted.keys()));
        let mut waits = vec!["all broker names to answer".to_owned()];
        while let Ok((behind, usage)) =
            timeout_at(deadline, self.probe_backlogs(topic, names.clone(), None)).await
        {
            if behind.is_empty() {
                self.note_waits(topic, Vec::new());
                self.step(topic, resize, &resize.wanted, usage.phase_after_switch())
                    .await?;
                return Ok(Duration::ZERO);
            }
            waits = behind;
            if Instant::now() + SEAL_POLL >= deadline {
                break;
            }
            sleep(SEAL_POLL).await;
        }
        self.step(topic, resize, old, Phase::Preparing).await?;
        let seconds = resize.pause.as_secs();
        let late = |what| format!("{what} within a pause of {seconds} s (attribute {PAUSE})");
        self.note_waits(topic, waits.into_iter().map(late).collect());
        Ok(timers.back_off())
    }

    /// Opens the topic to all producers once they have the new route.
    async fn await_routes(
        &self,
        topic: &str,
        resize: &Resize,
        timers: &mut Timers,
    ) -> Result<Duration, Error> {
        let (number, all) = (resize.layout.number, self.registry.served(topic).await);
        if let Routes::Awaited(waits) = self.check_routes(&all, number)
            && !waits.is_empty()
            && !timers.was_served(number)
        {
            self.note_waits(topic, waits);
            return Ok(POLL / 4);
        }
        let served_for = timers.served_for(&all, number, Instant::now());
        if served_for < resize.wait {
            let seconds = resize.wait.as_secs();
            let what =
                format!("producers to fetch the new route, for {seconds} s (attribute {WAIT})");
            self.note_waits(topic, vec![what]);
            return Ok(POLL.min(resize.wait - served_for));
        }
        self.node
            .opened
            .add(&self.node.machine.state(), topic, &resize.layout);
        if !self.is_owner() {
            return Ok(Duration::ZERO);
        }
        timers.reset_backoff();
        self.step(topic, resize, &resize.layout.queues, Phase::Open)
            .await
            .map(|()| Duration::ZERO)
    }

    /// Asks the name servers whether they serve a layout.
    pub(super) async fn routes(&self, topic: &str, number: u64) -> Routes {
        self.check_routes(&self.registry.served(topic).await, number)
    }

    fn check_routes(&self, all: &[(String, Served)], number: u64) -> Routes {
        let outside = decide::outside_names(all, &self.node.machine.state());
        let silent = &mut self.known().silent_servers;
        decide::routes(all, number, &outside, (silent, Instant::now()))
    }

    /// Records when an ordered topic that this broker name lacks was changed. A tool may be creating it name by name.
    pub(super) fn note_creation_elsewhere(&self, topic: &str) {
        let is_elsewhere = {
            let state = self.node.machine.state();
            state.catalog.layout(topic).is_some() && state.topic(topic).is_none()
        };
        if is_elsewhere {
            let recent = &mut self.known().created_elsewhere;
            if recent.len().is_power_of_two() {
                recent.retain(|_, at| at.elapsed() < CREATION_TIME);
            }
            recent.insert(topic.to_owned(), Instant::now());
        }
    }

    /// Returns when a change of a topic may move its keys: at once only if no name has had a message of it.
    pub(super) async fn timing(&self, topic: &str) -> Timing {
        let names = {
            let state = self.node.machine.state();
            match state.catalog.layout(topic) {
                None => return Timing::AtOnce,
                Some(_) if state.messages_of(topic) > 0 => return Timing::InOrder,
                Some(layout) => layout.queues.clone(),
            }
        };
        let changed = self.known().created_elsewhere.get(topic).copied();
        let is_being_created = changed.is_some_and(|at| at.elapsed() < CREATION_TIME);
        match self
            .probe_backlogs(topic, names.keys().collect(), None)
            .await
            .1
        {
            Usage::None => Timing::AtOnce,
            // Tools create a topic name by name.
            Usage::Expected if is_being_created && !names.contains_key(&self.name) => {
                Timing::AtOnce
            }
            _ => Timing::InOrder,
        }
    }

    /// Sends the records of a topic to these broker names, and judges their backlogs by [`decide::backlogs`].
    async fn probe_backlogs(
        &self,
        topic: &str,
        names: BTreeSet<&String>,
        tolerated: Option<Duration>,
    ) -> (Vec<String>, Usage) {
        let asked = Exchange {
            records: self.records_of(&keys_of(topic)),
            applies: tolerated.is_some(),
            probe: Some(topic.to_owned()),
            ..Exchange::default()
        };
        let answers = join_all(names.iter().map(|name| self.ask(name, asked.clone()))).await;
        let backlogs = answers.into_iter().map(|answer| answer.ok()?.backlog);
        decide::backlogs(
            names.into_iter().map(String::as_str).zip(backlogs),
            tolerated,
        )
    }

    pub(super) async fn backlog(&self, topic: &str) -> Result<Backlog, Error> {
        self.commits.flush(&self.node).await;
        let sessions = self.clients.sessions();
        let mut groups = BTreeSet::from_iter(sessions.groups_of_topic(topic));
        groups.retain(|group| sessions.commits_offsets(group) && !is_system_group(group));
        let (machine, topic, now_ms) = (
            Arc::clone(&self.node.machine),
            topic.to_owned(),
            self.node.clock.now_ms(),
        );
        let has_producers = !sessions.all_producers().is_empty();
        let count = move || {
            let is_unused = {
                let state = machine.state();
                let is_consumer = |group: &String| {
                    let has_begun = state.has_started(group, &topic)
                        || lag::parent_of(&state, group) == Some(&topic);
                    has_begun && !state.claims.is_broadcasting(group)
                };
                groups.extend(lag::groups(&state).into_iter().filter(is_consumer));
                state.messages_of(&topic) == 0
            };
            let age = |group: String| {
                let oldest_ms = oldest_unfinished_ms(&machine, &group, &topic)?;
                Some((group, now_ms.saturating_sub(oldest_ms)))
            };
            let mut behind = Vec::from_iter(groups.into_iter().filter_map(age));
            behind.sort_by_key(|(_, age_ms)| std::cmp::Reverse(*age_ms));
            behind.truncate(NAMED_MAX);
            Backlog {
                behind,
                is_unused,
                has_producers,
            }
        };
        Ok(self.node.cold_reads.run(count).await?)
    }
}

fn keys_of(topic: &str) -> [(Kind, String); 2] {
    [Kind::Topic, Kind::Layout].map(|kind| (kind, topic.to_owned()))
}

/// Returns when the oldest message was stored that a group has not finished. One that cannot be read counts as old.
fn oldest_unfinished_ms(machine: &Machine, group: &str, topic: &str) -> Option<u64> {
    let queues = lag::queues_of(machine, group, topic).into_iter();
    let firsts = queues.filter_map(|queue| Some((queue.number, queue.oldest(machine)?)));
    let stored_ms =
        firsts
            .chain(unread_lite_topics(machine, group, topic))
            .map(|(number, first)| {
                let units = machine.index().read(number, first, 1).unwrap_or_default();
                units.first().map_or(0, |unit| unit.store_timestamp_ms)
            });
    stored_ms.min()
}

//! A seeded story of one application. Each of its lanes goes through rounds, from the opening to the end, while the base is
//! restarted now and then. When the life ends, all messages are judged.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use raftmq_remoting::body::LaneChange;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::app::{App, MARKS, PROPERTY};
use super::consumer::{Consumer, Role, Way};
use super::staff::{Admin, INTERVAL, produce};
use crate::sim::names::world::NAMES;
use crate::sim::random::Random;

/// Even a short life opens each lane again.
const ROUNDS_MIN: u64 = 2;
const BASE_FAILS_ONE_IN: u64 = 10;
/// Longest time for which the base runs, and for which it is down. Unit: ms.
const BASE_MS: (u64, u64) = (60_000, 10_000);
/// Time limit for what is due to arrive: a delayed message is late by twice a jump of a clock at most.
const DELIVERED: Duration = Duration::from_secs(1_300);
/// Time in which the witness reads the last copies.
const WITNESSED: Duration = Duration::from_secs(6);

pub(super) async fn tell(app: Arc<App>, mut random: Random) {
    while !app.scene.names().contains(&0) {
        sleep(INTERVAL / 4).await;
    }
    let mut admin = Admin::new(&app, app.base.clone());
    admin.create(16).await;
    admin.subscribe().await;
    // Broker names tell each other starts as ages, so moments that are close together may be confused.
    sleep(2 * INTERVAL).await;
    // The other lanes get the settings of the base.
    Admin::new(&app, app.lane(0)).create(1).await;
    // A set aborts its tasks when it is dropped.
    let (mut producers, mut base) = (JoinSet::new(), JoinSet::new());
    for name in 0..NAMES.len() {
        producers.spawn(produce(
            Arc::clone(&app),
            name,
            Random::new(random.number()),
        ));
    }
    base.spawn(run_base(Arc::clone(&app), Random::new(random.number())));
    let _witness = Consumer::start(&app, Role::Witness, Way::Pull, &mut random);
    let lanes = (0..MARKS.len()).map(|lane| Lane::new(&app, lane, random.number()).run());
    let _forgotten = join_all(lanes).await;
    drop(producers);
    let deadline = Instant::now() + DELIVERED;
    while app.facts().dues.missing().is_some() && Instant::now() < deadline {
        sleep(INTERVAL).await;
    }
    sleep(WITNESSED).await;
    let facts = app.facts();
    let problems = [facts.dues.missing(), facts.dues.misled(app.scene.is_calm)];
    for problem in problems.into_iter().flatten() {
        app.complain(&problem);
    }
}

async fn run_base(app: Arc<App>, mut random: Random) {
    let way = Way::any(&mut random);
    loop {
        let consumer = Consumer::start(&app, Role::Base, way, &mut random);
        consumer.fail_one_in(BASE_FAILS_ONE_IN);
        sleep(Duration::from_millis(random.below(BASE_MS.0))).await;
        drop(consumer);
        app.note(&app.base, "BaseRestart");
        sleep(Duration::from_millis(random.below(BASE_MS.1))).await;
    }
}

struct Lane {
    app: Arc<App>,
    number: usize,
    group: String,
    admin: Admin,
    canary: Option<Consumer>,
    random: Random,
}

impl Lane {
    fn new(app: &Arc<App>, number: usize, seed: u64) -> Self {
        Self {
            app: Arc::clone(app),
            number,
            group: app.lane(number),
            admin: Admin::new(app, app.lane(number)),
            canary: None,
            random: Random::new(seed),
        }
    }

    /// Returns the canary, if it was forgotten.
    async fn run(mut self) -> Option<Consumer> {
        let mut rounds = 0;
        while rounds < ROUNDS_MIN || !self.app.scene.world.facts().is_ending {
            self.pause().await;
            self.open().await;
            self.try_version().await;
            match self.random.once_in(2) {
                true => self.promote().await,
                false => self.remove().await,
            }
            while self.admin.dead_letters().await.is_some() {
                sleep(INTERVAL).await;
            }
            self.note("LaneEnded");
            self.admin.check_ended().await;
            self.app.facts().waits.remove(&self.group);
            if self.random.once_in(2) {
                self.canary = None;
            } else if self.canary.is_some() {
                self.note("CanaryForgotten");
            }
            rounds += 1;
        }
        self.canary
    }

    fn note(&self, what: &str) {
        self.app.note(&self.group, what);
    }

    async fn pause(&mut self) {
        let most_ms = [100, 3_000, 12_000][self.random.below(3) as usize];
        sleep(Duration::from_millis(self.random.below(most_ms))).await;
    }

    async fn open(&mut self) {
        let Self { app, number, .. } = self;
        app.facts().dues.begin_round(*number, app.scene.now_ms());
        let open = LaneChange::Open {
            base: app.base.clone(),
            lane: self.group.clone(),
            property: PROPERTY.to_owned(),
            value: MARKS[*number].to_owned(),
            force: false,
        };
        self.admin.change(&open).await;
        app.facts().dues.round(*number).opened = app.scene.now_ms();
        self.note("LaneOpened");
    }

    /// Starts a canary unless one runs.
    fn run_canary(&mut self, fails_one_in: u64) {
        let (role, way) = (Role::Canary(self.number), Way::any(&mut self.random));
        let start = || Consumer::start(&self.app, role, way, &mut self.random);
        let canary = self.canary.get_or_insert_with(start);
        canary.fail_one_in(fails_one_in);
    }

    /// Canaries come and go, if any comes at all.
    async fn try_version(&mut self) {
        for _ in 0..self.random.below(4) {
            let fails_one_in = [0, 0, 5, 1][self.random.below(4) as usize];
            self.run_canary(fails_one_in);
            self.pause().await;
            if self.random.once_in(3) {
                self.canary = None;
                self.note("CanaryStopped");
                self.pause().await;
            }
        }
        self.pause().await;
    }

    async fn close(&mut self, change: LaneChange) {
        let Self { app, number, .. } = self;
        let note_first = |moment: &mut u64| *moment = app.scene.now_ms().min(*moment);
        note_first(&mut app.facts().dues.round(*number).closing);
        self.admin.change(&change).await;
        note_first(&mut app.facts().dues.round(*number).closed);
    }

    /// Lets a canary finish what the lane has. Only a removal takes its dead letters.
    async fn promote(&mut self) {
        let lane = self.group.clone();
        self.close(LaneChange::Close { lane }).await;
        self.note("LaneClosed");
        self.pause().await;
        self.run_canary(0);
        while let Some(dead_letters) = self.admin.dead_letters().await {
            if dead_letters > 0 {
                return self.remove().await;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn remove(&mut self) {
        let (lane, now_ms) = (self.group.clone(), self.app.scene.now_ms());
        self.app.facts().dues.round(self.number).removing = now_ms;
        self.close(LaneChange::Stop { lane }).await;
        self.note("LaneRemoved");
        // The command may end early. The brokers hand over the rest, and what a paused canary still sends back.
        for _ in 0..self.random.below(3) {
            self.admin.hand_over().await;
            sleep(2 * INTERVAL).await;
        }
        while self.admin.dead_letters().await.is_some() {
            sleep(2 * INTERVAL).await;
        }
    }
}

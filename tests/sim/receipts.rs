//! A life that checks the accounting of pops. Models of RocketMQ's gRPC consumers call the gRPC ports of two broker
//! names, while an administrator pauses their groups and skips their backlogs.
//!
//! In lives with an even seed, brokers stop gracefully and followers stall, and every attempt must be accounted for. In
//! the others, brokers also crash, which may cost an attempt.

mod admin;
mod consumer;
pub(super) mod sdk;
mod tally;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use self::tally::{GROUPS, Tally};
use super::cluster::STEP_MS;
use super::names::{Names, world::World};
use super::random::Random;
use super::trial::{Plan, Report};

const NAME_COUNT: usize = 2;
const SETTINGS: [&str; 3] = [
    "grpcServerPort=8081",
    "defaultInvisibleTimeMills=6000",
    "quotaReceiveMessagesPerTopic=unlimited;limited=4",
];
/// Mean time between two faults. Unit: ms.
const FAULT_MS: u64 = 6_000;
/// Time after a fault in which none follows, so that the cluster has one at a time. Unit: ms.
const RECOVERY_MS: u64 = 8_000;
/// Time limit for the first topics, and for the last messages. Unit: ms.
const END_MS: u64 = 900_000;

/// What the clients share.
struct Scene {
    world: Arc<World>,
    tally: Mutex<Tally>,
}

impl Scene {
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("a panic ends the simulation")
    }
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut names = Names::new(plan.seed, NAME_COUNT, 256 << 10, &SETTINGS);
    let world = Arc::clone(&names.world);
    let scene = Arc::new(Scene {
        tally: Mutex::new(Tally::new(Arc::clone(&world))),
        world: Arc::clone(&world),
    });
    let mut random = Random::new(names.random.number());
    finish(&mut names, admin::open(Arc::clone(&scene)));
    names.cluster.with_clients(|| {
        let mut seed = || Random::new(random.number());
        for (number, group) in GROUPS.iter().enumerate() {
            tokio::spawn(admin::produce(Arc::clone(&scene), number, seed()));
            tokio::spawn(admin::administrate(Arc::clone(&scene), number, seed()));
            for _ in 0..group.members {
                tokio::spawn(consumer::consume(Arc::clone(&scene), number, seed()));
            }
        }
    });
    let (end_ms, mut calm_until_ms) = (names.cluster.now_ms + plan.faults_ms, 0);
    while names.cluster.now_ms < end_ms {
        if names.cluster.now_ms >= calm_until_ms && random.once_in(FAULT_MS / STEP_MS) {
            calm_until_ms = names.cluster.now_ms + RECOVERY_MS;
            strike(&mut names, &scene, &mut random);
        }
        names.step();
    }
    world.facts().is_ending = true;
    finish(&mut names, admin::read_dead_letters(Arc::clone(&scene)));
    scene.tally().check_end();
    names.report()
}

/// Runs a client to its end, or until the time limit.
fn finish(names: &mut Names, client: impl Future<Output = ()> + Send + 'static) {
    let task = names.cluster.with_clients(|| tokio::spawn(client));
    let end_ms = names.cluster.now_ms + END_MS;
    while !task.is_finished() && names.cluster.now_ms < end_ms {
        names.step();
    }
}

fn strike(names: &mut Names, scene: &Scene, random: &mut Random) {
    if !names.world.is_calm && random.once_in(2) {
        return names.crash();
    }
    let Some(leader) = names.leader() else { return };
    let (cluster, members) = (&mut names.cluster, 0..3);
    if random.once_in(2) {
        cluster.nodes[random.below(3) as usize].ask_to_stop();
        return names.world.count("Stop");
    }
    let ms = 500 + random.below(4_000);
    for follower in members.filter(|at| *at != leader) {
        cluster.pause(follower, ms);
    }
    let awake = cluster.nodes[leader].client_address();
    cluster.with_clients(|| scene.tally().note_stall(awake, Duration::from_millis(ms)));
    names.world.count("Stall");
}

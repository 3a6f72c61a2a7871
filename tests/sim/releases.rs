//! A life in which applications are released. Members of consumer groups come and go with wider and narrower filters and
//! other topics, over pulls, pops and gRPC, while producers send and the leader of the first broker name changes.
//!
//! Each group has topics and a seeded story of its own. Brokers stop gracefully, and with an odd seed they also crash.

mod connection;
mod dues;
mod filter;
mod group;
mod grpc;
mod leaders;
mod member;
mod reader;
mod remoting;
mod staff;
mod story;

use std::sync::{
    Arc, Mutex, MutexGuard,
    atomic::{AtomicU64, Ordering},
};

use raftmq_telemetry::status::RaftRole;

use self::leaders::Leaders;
use super::{
    cluster::STEP_MS,
    names::{Names, world::World},
    random::Random,
    trial::{Plan, Report},
};

const NAME_COUNT: usize = 2;
const SETTINGS: [&str; 3] = [
    "grpcServerPort=8081",
    "enablePropertyFilter=true",
    "defaultInvisibleTimeMills=10000",
];
/// Stories that run at the same time.
const STORIES: usize = 6;
/// Mean time between two faults. Unit: ms.
const FAULT_MS: u64 = 15_000;
/// Time after a fault in which none follows. Unit: ms.
const RECOVERY_MS: u64 = 8_000;
/// Time between two looks at the brokers. Unit: ms.
const LOOK_MS: u64 = 10;
/// Time limit for the stories that are still running at the end. Unit: ms.
const END_MS: u64 = 1_200_000;

/// What all stories share.
struct Scene {
    world: Arc<World>,
    /// The addresses of all brokers: those of the first name, and then the single one of the second.
    brokers: Vec<String>,
    leaders: Mutex<Leaders>,
    now_ms: AtomicU64,
}

impl Scene {
    fn leaders(&self) -> MutexGuard<'_, Leaders> {
        lock(&self.leaders)
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the simulation")
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut names = Names::new(plan.seed, NAME_COUNT, 256 << 10, &SETTINGS);
    let world = Arc::clone(&names.world);
    let scene = Arc::new(Scene {
        world: Arc::clone(&world),
        brokers: Vec::from_iter(names.brokers().map(|(_, node)| node.client_address())),
        leaders: Mutex::default(),
        now_ms: AtomicU64::new(0),
    });
    let mut random = Random::new(names.random.number());
    let stories = names.cluster.with_clients(|| {
        let tell = |_| story::tell_many(Arc::clone(&scene), Random::new(random.number()));
        Vec::from_iter((0..STORIES).map(tell).map(tokio::spawn))
    });
    let mut calm_until_ms = RECOVERY_MS;
    while names.cluster.now_ms < plan.faults_ms {
        if names.cluster.now_ms >= calm_until_ms && random.once_in(FAULT_MS / STEP_MS) {
            calm_until_ms = names.cluster.now_ms + RECOVERY_MS;
            strike(&mut names, &mut random);
            look(&names, &scene);
        }
        step(&mut names, &scene);
    }
    world.facts().is_ending = true;
    while !stories.iter().all(tokio::task::JoinHandle::is_finished) {
        if names.cluster.now_ms > plan.faults_ms + END_MS {
            world.complain("V1: a story does not end".to_owned());
            break;
        }
        step(&mut names, &scene);
    }
    names.report()
}

fn step(names: &mut Names, scene: &Scene) {
    names.step();
    scene.now_ms.store(names.cluster.now_ms, Ordering::Relaxed);
    if names.cluster.now_ms.is_multiple_of(LOOK_MS) {
        look(names, scene);
    }
}

/// Notes which brokers run, and which of them lead.
fn look(names: &Names, scene: &Scene) {
    let mut leaders = scene.leaders();
    for (broker, (name, node)) in names.brokers().enumerate() {
        leaders.note_process(broker, node.is_up());
        if node.status().is_some_and(|it| it.role == RaftRole::Leader) {
            leaders.note_leader(name, broker, scene.now_ms());
        }
    }
}

fn strike(names: &mut Names, random: &mut Random) {
    if !names.world.is_calm && random.once_in(2) {
        return names.crash();
    }
    let any = random.below(names.cluster.nodes.len() as u64) as usize;
    let at = names.leader().filter(|_| random.once_in(2)).unwrap_or(any);
    tracing::info!(at, "a broker is asked to stop");
    names.cluster.nodes[at].ask_to_stop();
    names.world.count("Stop");
}

//! A life in which applications try new versions in lanes. Each lane is opened, closed or removed, and opened again, while
//! marked messages are sent.
//!
//! The first broker name suffers the usual faults. The others crash and are cut off, and one or both of them join late. With an
//! odd seed the last one is drained and removed at the end. One life in four has no faults.

mod app;
mod consumer;
mod dues;
mod staff;
mod story;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::JoinHandle;

use self::app::{App, Scene};
pub(super) use self::consumer::heartbeat;
use super::classes::Classes;
use super::cluster::STEP_MS;
use super::names::{
    Names,
    world::{NAMES, SEGMENT_BYTES},
};
use super::nemesis::Nemesis;
use super::random::Random;
use super::trial::{Plan, Report};

const SETTINGS: [&str; 2] = ["grpcServerPort=8081", "messageDelayLevel=1s 1s 1s 2s 5s"];
/// Applications, each with a topic, a base and its lanes.
const APPS: usize = 3;
/// The broker name that joins last, and may be drained.
const LAST: usize = NAMES.len() - 1;
/// Time for the first topics and groups, without faults. Unit: ms.
const START_MS: u64 = 8_000;
/// Mean time between two crashes or partitions of whole broker names, and the longest partition. Unit: ms.
const STRIKE_MS: u64 = 30_000;
const CUT_MS: u64 = 20_000;
/// Time limit for each step at the end: a retry is late by twice a jump of a clock at most. Unit: ms.
const END_MS: u64 = 1_800_000;
/// Time in which the witnesses read the last copies under a drained name. Unit: ms.
const WITNESSED_MS: u64 = 10_000;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the simulation")
}

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut names = Names::new(plan.seed, NAMES.len(), 4 * SEGMENT_BYTES, &SETTINGS);
    let mut random = Random::new(names.random.number());
    for name in 1..NAMES.len() {
        if name == LAST || random.once_in(2) {
            names.start_at(name, START_MS + random.below(plan.faults_ms + 1));
        }
    }
    let is_calm = plan.seed.is_multiple_of(4);
    let (scene, apps, stories) = names.cluster.with_clients(|| {
        let scene = Arc::new(Scene::new(&names, is_calm));
        tokio::spawn(staff::watch_names(Arc::clone(&scene)));
        let apps = Vec::from_iter((0..APPS).map(|_| Arc::new(App::new(&scene))));
        let tell = |app| story::tell(Arc::clone(app), Random::new(random.number()));
        let stories = Vec::from_iter(apps.iter().map(tell).map(tokio::spawn));
        (scene, apps, stories)
    });
    names.step_until(START_MS, |_| false);
    let mean_ms = [4_000, 15_000][random.below(2) as usize];
    // With damage no machine is replaced, so the name servers keep their addresses.
    let mut nemesis = Nemesis::new(random.number(), mean_ms, true, Classes::default());
    match is_calm {
        true => drop(names.step_until(plan.faults_ms, |_| false)),
        false => suffer(&mut names, &mut nemesis, &mut random, plan.faults_ms),
    }
    let mut ended = Ok(());
    if !names.step_until(END_MS, |_| apps.iter().all(|app| app.has_all_names())) {
        ended = Err("V1: a broker name does not join".to_owned());
    } else if !plan.seed.is_multiple_of(2) {
        ended = drain(&mut names, &scene);
    }
    names.world.facts().is_ending = true;
    let have_ended = |_: &Names| stories.iter().all(JoinHandle::is_finished);
    if let Err(problem) = ended {
        names.world.complain(problem);
    } else if !names.step_until(END_MS, have_ended) {
        let unfinished = apps.iter().zip(&stories);
        for (app, _) in unfinished.filter(|(_, story)| !story.is_finished()) {
            app.complain_of_waiting();
        }
    }
    let mut report = names.report();
    for (fault, times) in &nemesis.done {
        *report.faults.entry(format!("{fault:?}")).or_default() += times;
    }
    report
}

fn suffer(names: &mut Names, nemesis: &mut Nemesis, random: &mut Random, ms: u64) {
    // A jump of a clock delays retries for many minutes, which makes a life long.
    let (has_jumps, mut cut) = (random.once_in(8), None);
    for _ in 0..ms / STEP_MS {
        let now_ms = names.cluster.now_ms;
        nemesis.act(&mut names.cluster);
        if !has_jumps {
            let nodes = names.cluster.nodes.iter();
            nodes.for_each(|node| node.set_clock(0));
        }
        if random.once_in(STRIKE_MS / STEP_MS) {
            names.crash();
        }
        if let Some((name, _)) = cut.take_if(|(_, until_ms)| *until_ms <= now_ms) {
            names.cut_off(name, false);
        } else if cut.is_none() && random.once_in(STRIKE_MS / STEP_MS) {
            let name = 1 + random.below(LAST as u64) as usize;
            names.cut_off(name, true);
            names.world.count("NameCutOff");
            cut = Some((name, now_ms + random.below(CUT_MS)));
        }
        names.step();
    }
    (1..NAMES.len()).for_each(|name| names.cut_off(name, false));
    names.cluster.heal();
    let nodes = names.cluster.nodes.iter();
    nodes.for_each(|node| node.set_clock(0));
}

/// Drains the last name while the stories go on, and removes it once it says that it may go.
fn drain(names: &mut Names, scene: &Scene) -> Result<(), String> {
    let status = |names: &Names| names.single(LAST).admin()?.drain();
    let is_draining = |names: &Names| {
        let is_asked = status(names).is_some();
        if !is_asked {
            names.single(LAST).administrate(|admin| async move {
                // It is asked again until it drains.
                let _ = admin.set_drain(Some(Duration::from_secs(1))).await;
            });
        }
        is_asked
    };
    let is_drained = |names: &Names| status(names).is_some_and(|drain| drain.drained);
    if !names.step_until(END_MS, is_draining) || !names.step_until(END_MS, is_drained) {
        return Err(format!("L7: the drain does not end: {:?}", status(names)));
    }
    names.step_until(WITNESSED_MS, |_| false);
    scene.note_removed(LAST);
    names.remove(LAST);
    names.world.count("Drained");
    Ok(())
}

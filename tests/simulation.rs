//! Whole clusters in simulated time; `sim/trial.rs` has the course of a run. A seed decides
//! everything; the first one runs twice and must produce the same network traffic, unless `RAFTMQ_SIM_REPEAT=0`.
//!
//! `RAFTMQ_SIM_SEEDS` sets the number of seeds, `RAFTMQ_SIM_SEED` the first one, `RAFTMQ_SIM_SECONDS`
//! how long each has faults, in simulated time, `RAFTMQ_SIM_JOBS` how many run in parallel. With
//! `RAFTMQ_SIM_MODE=master-slave` the brokers are a master and its slaves, and `delivery`, `positions`,
//! `receipts`, `releases`, `lanes`, `expiry`, `retention` and `backlogs` run the lives of the files with these names in `sim`.
//! Use the dev profile, whose line tables `sim/cost.rs` needs:
//!
//!     RAFTMQ_SIM_SEEDS=200 RAFTMQ_SIM_SECONDS=1800 cargo run -p raftmq-tests --bin simulation
//!
//! Each seed has its own process, because libraries have global counters, and gets its random numbers
//! from `sim/hash_keys.rs`. `RAFTMQ_SIM_LOG=raftmq=debug` prints the log of the brokers.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test program: whatever is not as expected ends it"
)]

#[path = "sim/counting.rs"]
mod counting;
#[path = "sim/hash_keys.rs"]
mod hash_keys;

use std::{
    collections::BTreeMap,
    process::{Command, ExitCode, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use raftmq_config::BrokerRole;
use raftmq_tests::sim::{
    backlogs,
    classes::Classes,
    cluster::{STEP_MS, STEPS},
    delivery, expiry, lanes, positions, receipts, releases, retention,
    trial::{Plan, Report, run},
};

/// Environment variable with the seed of a child process.
const CHILD: &str = "RAFTMQ_SIM_CHILD";
/// Real time without a step after which a life hangs. The checks at its end take seconds.
const HANGS_AFTER: Duration = Duration::from_secs(180);

fn setting(name: &str, default: u64) -> u64 {
    let given = std::env::var(name).ok();
    given.map_or(default, |text| text.parse().expect("a number"))
}

/// Returns `brokerRole` of the master for this seed; `None` if all brokers vote.
fn master_of(seed: u64) -> Option<BrokerRole> {
    let mode = std::env::var("RAFTMQ_SIM_MODE").ok();
    match mode.as_deref() {
        None
        | Some(
            "group" | "delivery" | "positions" | "receipts" | "releases" | "lanes" | "expiry"
            | "retention" | "backlogs",
        ) => None,
        Some("master-slave") if seed.is_multiple_of(2) => Some(BrokerRole::AsyncMaster),
        Some("master-slave") => Some(BrokerRole::SyncMaster),
        Some(other) => {
            panic!(
                "RAFTMQ_SIM_MODE is group, master-slave, delivery, positions, receipts, releases, lanes, expiry, retention or backlogs, not {other}"
            )
        }
    }
}

/// Returns the life of this mode, and the word that results have for it.
fn kind_of_life() -> (fn(Plan) -> Report, &'static str) {
    match std::env::var("RAFTMQ_SIM_MODE").as_deref() {
        Ok("delivery") => (delivery::run, "delivery "),
        Ok("positions") => (positions::run, "positions "),
        Ok("receipts") => (receipts::run, "receipts "),
        Ok("releases") => (releases::run, "releases "),
        Ok("lanes") => (lanes::run, "lanes "),
        Ok("expiry") => (expiry::run, "expiry "),
        Ok("retention") => (retention::run, "retention "),
        Ok("backlogs") => (backlogs::run, "backlogs "),
        _ => (run, ""),
    }
}

fn main() -> ExitCode {
    let seconds = setting("RAFTMQ_SIM_SECONDS", 20);
    if let Ok(seed) = std::env::var(CHILD) {
        return live(seed.parse().unwrap(), seconds);
    }
    let first = setting("RAFTMQ_SIM_SEED", 1);
    let seeds = setting("RAFTMQ_SIM_SEEDS", 3);
    let jobs = setting("RAFTMQ_SIM_JOBS", 2);
    let begin = Instant::now();
    // As cargo's tests say it. What is announced and never reported counts as failed in `tests/run`.
    // A repetition is a life and a comparison. The last test is that there was load.
    let repeats = setting("RAFTMQ_SIM_REPEAT", 1).min(1);
    println!("running {} tests", seeds + 2 * repeats + 1);
    // Number 0 repeats the first seed.
    let next = AtomicU64::new(1 - repeats);
    let results = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number > seeds {
                        return;
                    }
                    let seed = first + number.saturating_sub(1);
                    let lines = child(seed);
                    tell_life(seed, &lines);
                    results.lock().unwrap().insert(number, lines);
                }
            });
        }
    });
    let results = results.into_inner().unwrap();
    tell(&results, begin.elapsed())
}

/// Runs one seed in its own process; returns its output.
fn child(seed: u64) -> Vec<String> {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.env(CHILD, seed.to_string()).stdin(Stdio::null());
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    if !output.status.success() && problems(&lines).next().is_none() {
        lines.push(format!("problem it ended with {}", output.status));
    }
    lines
}

/// The child process: runs the seed and prints the results, one per line.
fn live(seed: u64, seconds: u64) -> ExitCode {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        // Tokio would catch the panic as the end of one task.
        hook(info);
        println!("problem a panic: {info}");
        std::process::exit(101);
    }));
    if let Ok(filter) = std::env::var("RAFTMQ_SIM_LOG") {
        raftmq_tests::sim::log::start(&filter);
    }
    std::thread::spawn(end_if_it_hangs);
    let begin = Instant::now();
    // On its own thread, whose hash keys have not been drawn yet, so that logging changes nothing.
    let life = std::thread::spawn(move || {
        hash_keys::SEED.set(seed);
        let (run, _) = kind_of_life();
        run(Plan {
            seed,
            faults_ms: seconds * 1_000,
            classes: Classes::chosen(std::env::var("RAFTMQ_SIM_FAULTS").ok().as_deref()),
            master: master_of(seed),
        })
    });
    let report = life.join().expect("a panic ends the process");
    write(&report, begin.elapsed());
    if report.problems.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Ends the process when simulated time stands still, which it does while a task is always ready to run (V12).
fn end_if_it_hangs() {
    let mut steps = 0;
    loop {
        // In pieces, so that the time for which `tests/run` pauses this process does not count.
        for _ in 0..HANGS_AFTER.as_secs() {
            std::thread::sleep(Duration::from_secs(1));
        }
        let before = std::mem::replace(&mut steps, STEPS.load(Ordering::Relaxed));
        if steps == before {
            let ms = steps * STEP_MS;
            println!("problem V12: time stands still at {ms} ms: a task never waits");
            std::process::exit(1);
        }
    }
}

fn write(report: &Report, took: Duration) {
    println!("simulated_ms {}", report.simulated_ms);
    println!("real_ms {}", took.as_millis());
    println!("operations {}", report.operations);
    println!("acknowledged {}", report.acknowledged);
    println!("deferred {}", report.deferred);
    println!("popped {}", report.popped);
    println!("segments {}", report.trace.1);
    println!("recovered_ms {}", report.recovered_ms);
    println!("membership_changes {}", report.membership_changes);
    println!("guards_ended {}", report.guards_ended);
    println!("turn_bytes {}", report.turn_bytes);
    println!("trace {:016x}", report.trace.0);
    for (fault, times) in &report.faults {
        println!("fault {fault} {times}");
    }
    for (what, times) in &report.archive {
        println!("archive {what} {times}");
    }
    for (reason, times) in &report.ends {
        println!("end {times} {reason}");
    }
    for problem in report.problems.iter().take(20) {
        println!("problem {problem}");
    }
}

/// Returns the number after a name in the output of a child.
fn value(lines: &[String], name: &str) -> u64 {
    let line = lines.iter().find_map(|line| line.strip_prefix(name));
    line.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

fn problems(lines: &[String]) -> impl Iterator<Item = &String> {
    lines.iter().filter(|line| line.starts_with("problem "))
}

/// Prints the result of one life.
fn tell_life(seed: u64, lines: &[String]) {
    let (_, other) = kind_of_life();
    let mode = master_of(seed).map_or(other, |_| "master-slave ");
    let problems: String = problems(lines).map(|line| format!("\n  {line}")).collect();
    println!(
        "test {mode}seed {seed}: {} simulated s in {} ms, {} operations ... {}{problems}",
        value(lines, "simulated_ms ") / 1_000,
        value(lines, "real_ms "),
        value(lines, "operations "),
        if problems.is_empty() { "ok" } else { "FAILED" },
    );
}

/// Prints the checks of all lives together, and the totals.
fn tell(results: &BTreeMap<u64, Vec<String>>, took: Duration) -> ExitCode {
    let mut failed = 0;
    let mut sums = BTreeMap::new();
    for lines in results.values() {
        failed += u64::from(problems(lines).next().is_some());
        add(&mut sums, lines);
    }
    let trace = |number: u64| {
        let lines = results.get(&number)?;
        let trace = lines.iter().find(|line| line.starts_with("trace "))?;
        Some((trace, value(lines, "turn_bytes ")))
    };
    let repeats = results.contains_key(&0);
    if repeats {
        let same = trace(0).is_some() && trace(0) == trace(1);
        let state = if same { "ok" } else { "FAILED" };
        println!("test an equal seed runs equally ... {state}");
        failed += u64::from(!same);
    }
    // Without load no promise can be broken.
    let is_loaded = sums["acknowledged"] > 0;
    let state = if is_loaded { "ok" } else { "FAILED" };
    println!("test producers send messages ... {state}");
    failed += u64::from(!is_loaded);
    for (name, sum) in &sums {
        println!("{name}: {sum}");
    }
    let simulated = Duration::from_millis(sums["simulated_ms"]);
    println!(
        "{:.2} simulated days in {:.0} s, {:.1} times as fast as real time",
        simulated.as_secs_f64() / 86_400.0,
        took.as_secs_f64(),
        simulated.as_secs_f64() / took.as_secs_f64(),
    );
    let passed = results.len() as u64 + u64::from(repeats) + 1 - failed;
    let state = if failed == 0 { "ok" } else { "FAILED" };
    println!("test result: {state}. {passed} passed; {failed} failed");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Adds the results of one seed.
fn add(sums: &mut BTreeMap<String, u64>, lines: &[String]) {
    for name in [
        "simulated_ms",
        "real_ms",
        "operations",
        "acknowledged",
        "deferred",
        "popped",
        "segments",
        "membership_changes",
        "guards_ended",
    ] {
        *sums.entry(name.to_owned()).or_default() += value(lines, &format!("{name} "));
    }
    let longest = sums.entry("longest recovery, ms".to_owned()).or_default();
    *longest = value(lines, "recovered_ms ").max(*longest);
    let most = sums.entry("most bytes of one turn".to_owned());
    let most = most.or_default();
    *most = value(lines, "turn_bytes ").max(*most);
    for line in lines {
        let Some((kind, rest)) = line.split_once(' ') else {
            continue;
        };
        let (times, name) = match kind {
            "fault" | "archive" => rest.rsplit_once(' ').map_or(("0", rest), |(a, b)| (b, a)),
            "end" => rest.split_once(' ').unwrap_or(("0", rest)),
            _ => continue,
        };
        let name = match kind {
            "fault" => format!("fault {name}"),
            "archive" => format!("archive, {name}"),
            _ => format!("process ended: {}", without_path(name)),
        };
        *sums.entry(name).or_default() += times.parse().unwrap_or(0);
    }
}

/// Removes the path from a reason, which differs each time.
fn without_path(reason: &str) -> String {
    match (reason.split_once('/'), reason.rsplit_once(": ")) {
        (Some((before, _)), Some((_, cause))) => format!("{before}*: {cause}"),
        _ => reason.to_owned(),
    }
}

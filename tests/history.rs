//! Runs the clients and the oracle of the simulation against real brokers, while `e2e/history.py` injects faults.
//!
//! `RAFTMQ_HISTORY_BROKERS` lists the brokers as `host:port`, separated by commas; `RAFTMQ_HISTORY_SECONDS` is the
//! duration of the load. If a promise is broken, the history is written to the file `RAFTMQ_HISTORY_FILE`.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test program: whatever is not as expected ends it"
)]

use std::{
    process::ExitCode,
    sync::{Arc, Mutex},
    time::Duration,
};

use raftmq_host::net::{Net, TcpNet};
use raftmq_tests::sim::{
    drain::{catch_up, drain},
    oracle::judge,
    workload::{Load, Workload},
};

/// How long clients may take to finish their current operation.
const CLIENTS_END: Duration = Duration::from_secs(8);
/// Maximum comparisons until all replicas are equal; there are ten a second.
const LOOKS: u32 = 300;

fn main() -> ExitCode {
    let brokers =
        std::env::var("RAFTMQ_HISTORY_BROKERS").expect("RAFTMQ_HISTORY_BROKERS names the brokers");
    let brokers: Vec<String> = brokers.split(',').map(str::to_owned).collect();
    let seconds = std::env::var("RAFTMQ_HISTORY_SECONDS").unwrap();
    let time = Duration::from_secs(seconds.parse().unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (workload, problems) = runtime.block_on(load(brokers, time));
    let history = workload.history();
    println!(
        "{} operations, {} attempts to send",
        history.operations(),
        history.sends.len()
    );
    if problems.is_empty() {
        println!("PASS no promise to clients is broken");
        return ExitCode::SUCCESS;
    }
    for problem in problems.iter().take(20) {
        println!("  {problem}");
    }
    if let Ok(file) = std::env::var("RAFTMQ_HISTORY_FILE") {
        std::fs::write(&file, format!("{history:#?}")).unwrap();
        println!("the history is in {file}");
    }
    println!(
        "FAIL no promise to clients is broken: {} problems",
        problems.len()
    );
    ExitCode::FAILURE
}

/// Loads the brokers for a while, reads everything and checks the history.
async fn load(brokers: Vec<String>, time: Duration) -> (Arc<Workload>, Vec<String>) {
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let load = Load {
        producers: 16,
        pullers: 4,
        pause_ms: 5,
        deletes: false,
        drops: false,
        deferrers: 2,
        poppers: 2,
    };
    let addresses = Arc::new(Mutex::new(brokers.clone()));
    let workload = Workload::new(Arc::clone(&addresses), addresses, load);
    workload.start(&net, u64::from(std::process::id()));
    tokio::time::sleep(time).await;
    workload.stop();
    tokio::time::sleep(CLIENTS_END).await;
    let queues = workload.queues() as u32;
    let mut problems = Vec::new();
    match catch_up(Arc::clone(&net), brokers.clone(), queues, LOOKS).await {
        None => problems.push("V2: replicas differ".to_owned()),
        Some(ends) => {
            for broker in &brokers {
                match drain(Arc::clone(&net), broker, &ends).await {
                    Ok(drain) => workload.history().drains.push(drain),
                    Err(problem) => problems.push(format!("V3: {broker}: {problem}")),
                }
            }
        }
    }
    problems.extend(judge(&workload.history()));
    if workload.history().operations() == 0 {
        problems.push("V1: nothing was done".to_owned());
    }
    (workload, problems)
}

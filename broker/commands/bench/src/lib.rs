//! `raftmq bench`: a load generator on the remoting protocol, and in the module `grpc` on gRPC.
//!
//! ```text
//! args ─► run (threads, progress, end) ─► produce | consume | pop (one task per connection)
//!                                             │ window: requests in flight
//!                                             │ template: a send, encoded once
//!                                             │ schedule: when a message is due (open loop)
//!                                             ▼
//!         report ◄─ stats ◄───────────── connections of `raftmq_client` ◄─► broker, name server
//! ```
//!
//! Closed loop: every connection keeps `--in-flight` requests outstanding, and the latency of one
//! counts from when it was sent. Open loop (`--rate`): every message has a due time and its
//! latency counts from there, whether or not the generator could send it then.

mod args;
mod bodies;
mod consume;
mod grpc;
mod message_log;
mod pop;
mod process;
mod produce;
mod report;
mod run;
mod schedule;
mod signer;
mod skim;
mod stamp;
mod stats;
mod template;
mod topics;
mod transaction;
mod window;

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::Notify;

pub use self::args::BenchCommand;
use self::args::{CommonArgs, ConsumeArgs, OutputFormat, PopArgs, ProduceArgs};
use self::bodies::Bodies;
use self::consume::{Consumer, Reading};
use self::message_log::MessageLog;
use self::pop::{Popper, Popping};
use self::produce::{Load, PRODUCER_GROUP, Producer};
use self::report::{
    Consumed, EndToEnd, Percentiles, Report, failures_by_name, millis, ratio, weak_by_name,
};
use self::run::{Measured, Run, connections_of, observe, on_thread};
use self::schedule::Schedule;
use self::stats::Tally;
use self::topics::{Share, prepare, shares};
use raftmq_cli::{CliError, refusal_advice};
use raftmq_client::{Access, ClientError};
use raftmq_host::clock::{Clock, SystemClock};
use raftmq_remoting::properties::{
    PROPERTY_PRODUCER_GROUP, PROPERTY_TRANSACTION_PREPARED, Properties,
};

/// Why a run could not start or finish. Errors that brokers answer during a run are counted
/// instead.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error(transparent)]
    Settings(#[from] CliError),
    #[error("{error}{}", refusal_advice(error))]
    Client {
        #[from]
        error: ClientError,
    },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "a batch holds at most 4 MiB, and 32 KiB of properties per message; lower --batch or --size"
    )]
    BatchTooLarge,
    #[error(
        "--stamp needs a --size of at least {}, or lines as long",
        stamp::BYTES
    )]
    NoRoomForStamp,
    #[error("the topics {0} and {1} have different queues")]
    UnlikeTopics(String, String),
    #[error("the topics have more than {} queues together", window::SLOTS_MAX)]
    TooManyQueues,
    #[error("to pop these topics at all their broker names, --connections must be at least {0}")]
    TooFewConnections(usize),
    #[error("start a thread: {0}")]
    Thread(io::Error),
    #[error("a generator thread ended early")]
    ThreadDied,
    #[error("listen for Ctrl-C: {0}")]
    Signal(io::Error),
    #[error("write the report: {0}")]
    Report(#[from] serde_json::Error),
    #[error("write to standard output: {0}")]
    Output(io::Error),
    /// No request succeeded: the brokers refused all of them, or none could be reached.
    #[error("no request succeeded ({0})")]
    Vain(String),
    /// `--until-empty` has met failures, and has not reached the end.
    #[error("some queues were not read to their end ({0})")]
    Unfinished(String),
    /// The credentials, the rights or the TLS settings do not fit.
    #[error("{0}")]
    Denied(String),
}

/// Runs one benchmark and prints its report.
///
/// # Errors
/// Why the run could not start or finish.
pub async fn run(command: &BenchCommand) -> Result<(), BenchError> {
    let (report, format) = match command {
        BenchCommand::Produce(args) if !args.grpc.is_empty() => {
            (grpc::produce(args).await?, args.common.format)
        }
        BenchCommand::Pop(args) if !args.grpc.is_empty() => {
            (grpc::pop(args).await?, args.common.format)
        }
        BenchCommand::Produce(args) => (produce(args).await?, args.common.format),
        BenchCommand::Consume(args) => (consume(args).await?, args.common.format),
        BenchCommand::Pop(args) => (pop(args).await?, args.common.format),
    };
    match format {
        OutputFormat::Text => write!(io::stdout(), "{report}"),
        OutputFormat::Json => writeln!(io::stdout(), "{}", serde_json::to_string(&report)?),
    }
    .map_err(BenchError::Output)?;
    report.failure().map_or(Ok(()), Err)
}

async fn produce(args: &ProduceArgs) -> Result<Report, BenchError> {
    let common = &args.common;
    let connections = common.connections;
    let mut load = Load {
        topics: common.topics(),
        serialize: common.serialize(),
        bodies: Bodies::of(args)?,
        batch: args.batch,
        stamp: args.stamp,
        keys: args.keys.clone(),
        properties: properties(args).as_str().to_owned(),
        transactions: args.transactions,
        in_flight: args.in_flight(),
        timeout: args.timeout(),
        schedule: args.rate.map(|rate| Schedule {
            rate: rate / f64::from(args.batch),
            connections: u64::from(connections),
        }),
        messages: common.messages,
        connections,
        key_prefix: SystemClock.now_ms() << 16,
    };
    load.check()?;
    let (places, router, connector) = prepare(common, Access::Write).await?;
    load.topics = load.topics.at(&places);
    let ack_log = MessageLog::open(args.ack_log.as_deref())?;
    let wakers: Vec<Arc<Notify>> = (0..connections).map(|_| Arc::default()).collect();
    let run = Arc::new(Run::start(connector, common, &places));
    if let Some(schedule) = load.schedule {
        run.start_pacer(schedule, wakers.clone())?;
    }
    let mut threads = Vec::new();
    for thread in 0..common.threads {
        let own = connections_of(thread, common.threads, connections);
        let (run, load, ack_log) = (run.clone(), load.clone(), ack_log.clone());
        let (router, wakers) = (router.clone(), wakers.clone());
        let producer = move |index: usize, tally: &Rc<RefCell<Tally>>| Producer {
            index,
            run: run.clone(),
            load: load.of_connection(index),
            router: router.clone(),
            tally: tally.clone(),
            due: wakers[index].clone(),
            ack_log: ack_log.clone(),
        };
        threads.push(on_thread(move |tally| {
            let tasks = own.into_iter().map(|index| producer(index, &tally).drive());
            tasks.map(FutureExt::boxed_local).collect()
        })?);
    }
    let measured = observe(&run, common, threads).await?;
    run.check_admitted()?;
    if let Some(log) = &ack_log {
        log.finish()?;
    }
    let mut report = report("produce", common, &run, measured);
    report.size_bytes = report.size_or(&load.bodies);
    report.in_flight = args.in_flight();
    report.batch = (args.batch > 1).then_some(args.batch);
    report.rate = args.rate;
    Ok(report)
}

async fn consume(args: &ConsumeArgs) -> Result<Report, BenchError> {
    let common = &args.common;
    let (places, router, connector) = prepare(common, Access::Read).await?;
    let reading = Reading {
        topics: common.topics(),
        group: args.group.clone(),
        serialize: common.serialize(),
        from: args.from,
        batch: args.batch,
        until_empty: args.until_empty,
        commit: !args.no_commit,
        lag_ms: args.lag_ms,
        messages: common.messages,
    };
    let shares = shares(&places, reading.topics.all().len(), common.connections);
    let message_log = MessageLog::open(args.message_log.as_deref())?;
    let run = Arc::new(Run::start(connector, common, &places));
    let mut threads = Vec::new();
    for thread in 0..common.threads {
        let connections = u32::try_from(shares.len()).unwrap_or(u32::MAX);
        let own = connections_of(thread, common.threads, connections);
        let own: Vec<_> = own.into_iter().map(|index| shares[index].clone()).collect();
        let (run, reading, message_log) = (run.clone(), reading.clone(), message_log.clone());
        let router = router.clone();
        let consumer = move |share: Share, tally: &Rc<RefCell<Tally>>| Consumer {
            run: run.clone(),
            reading: reading.clone(),
            router: router.clone(),
            tally: tally.clone(),
            message_log: message_log.clone(),
            share,
        };
        threads.push(on_thread(move |tally| {
            let tasks = own.into_iter().map(|share| consumer(share, &tally).drive());
            tasks.map(FutureExt::boxed_local).collect()
        })?);
    }
    let measured = observe(&run, common, threads).await?;
    run.check_admitted()?;
    if let Some(log) = &message_log {
        log.finish()?;
    }
    let consumed = Consumed::of(&measured, args.until_empty);
    let mut report = report("consume", common, &run, measured);
    report.in_flight = shares
        .iter()
        .map(|share| share.queues.len() as u32)
        .max()
        .unwrap_or(0);
    report.consumed = Some(consumed);
    Ok(report)
}

async fn pop(args: &PopArgs) -> Result<Report, BenchError> {
    let common = &args.common;
    let (places, router, connector) = prepare(common, Access::Read).await?;
    let topics = common.topics().at(&places);
    let connections = topics.readers(common.connections, true)?;
    let message_log = MessageLog::open(args.message_log.as_deref())?;
    let popping = Popping {
        message_log: message_log.clone(),
        group: args.group.clone(),
        sql: args.sql.clone(),
        batch: args.batch,
        until_empty: args.until_empty,
        messages: common.messages,
    };
    let run = Arc::new(Run::start(connector, common, &places));
    let mut threads = Vec::new();
    for thread in 0..common.threads {
        let own = connections_of(thread, common.threads, connections);
        let (run, popping, router) = (run.clone(), popping.clone(), router.clone());
        let topics = topics.clone();
        let popper = move |index: usize, tally: &Rc<RefCell<Tally>>| Popper {
            index,
            topic: topics.of(index, connections).take(1).collect(),
            run: run.clone(),
            popping: popping.clone(),
            router: router.clone(),
            tally: tally.clone(),
        };
        threads.push(on_thread(move |tally| {
            let tasks = own.into_iter().map(|index| popper(index, &tally).drive());
            tasks.map(FutureExt::boxed_local).collect()
        })?);
    }
    let measured = observe(&run, common, threads).await?;
    run.check_admitted()?;
    if let Some(log) = &message_log {
        log.finish()?;
    }
    let consumed = Consumed::of(&measured, args.until_empty);
    let mut report = report("pop", common, &run, measured);
    report.in_flight = 1;
    report.consumed = Some(consumed);
    Ok(report)
}

/// Returns the properties that all messages of a run share; their keys are added later.
fn properties(args: &ProduceArgs) -> Properties {
    let mut properties = Properties::new();
    for (name, value) in &args.property {
        properties.set(name, value);
    }
    if args.transactions {
        properties.set(PROPERTY_TRANSACTION_PREPARED, "true");
        properties.set(PROPERTY_PRODUCER_GROUP, PRODUCER_GROUP);
    }
    properties
}

/// Builds the part of the report that all kinds of run share.
fn report(command: &'static str, common: &CommonArgs, run: &Run, measured: Measured) -> Report {
    let Measured {
        tally,
        seconds,
        processes,
        ..
    } = measured;
    let names = run.broker_names.iter().filter(|name| !name.is_empty());
    Report {
        command,
        topic: common.topic.clone(),
        broker_names: names.cloned().collect(),
        connections: common.connections,
        in_flight: 0,
        size_bytes: tally.bytes.checked_div(tally.messages).unwrap_or(0),
        batch: None,
        rate: None,
        threads: common.threads,
        seconds,
        messages: tally.messages,
        messages_per_second: ratio(tally.messages as f64, seconds),
        megabytes_per_second: ratio(tally.bytes as f64 / 1e6, seconds),
        latency_ms: Percentiles::of(&tally.latency),
        end_to_end: EndToEnd::of(&tally),
        gap_max_ms: millis(run.live.gap_max_ns(tally.last_failure_ns)),
        failed: tally.failed(),
        failures: failures_by_name(&tally),
        weak: weak_by_name(&tally),
        vain_attempts: tally.vain_attempts,
        has_succeeded: run.live.counts().0 > 0,
        unsent: tally.unsent,
        consumed: None,
        processes,
    }
}

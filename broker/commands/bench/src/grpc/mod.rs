//! `raftmq bench produce --grpc` and `pop --grpc`: the same loads on the protocol of RocketMQ 5's clients.

mod channel;
mod client;
mod receive;
mod send;

use std::sync::Arc;

use futures::FutureExt as _;
use http::uri::Authority;
use raftmq_client::Access;

use self::client::{Client, resource};
use self::receive::Receiver;
use self::send::Sender;
use crate::args::{CommonArgs, PopArgs, ProduceArgs};
use crate::bodies::Bodies;
use crate::message_log::MessageLog;
use crate::report::{Consumed, Report};
use crate::run::{Measured, Run, connections_of, observe, on_thread};
use crate::{BenchError, prepare, report};

pub(crate) async fn produce(args: &ProduceArgs) -> Result<Report, BenchError> {
    let bodies = Bodies::of(args)?;
    let sender = Sender::new(args, bodies.clone());
    let task = move |client| sender.clone().drive(client);
    let (run, measured) = measure(&args.common, &args.grpc, Access::Write, task).await?;
    let report = report("produce", &args.common, &run, measured);
    Ok(Report {
        size_bytes: report.size_or(&bodies),
        in_flight: args.in_flight(),
        ..report
    })
}

pub(crate) async fn pop(args: &PopArgs) -> Result<Report, BenchError> {
    let message_log = MessageLog::open(args.message_log.as_deref())?;
    let receiver = Receiver::new(args, message_log.clone());
    let task = move |client| receiver.clone().drive(client);
    let (run, measured) = measure(&args.common, &args.grpc, Access::Read, task).await?;
    if let Some(log) = &message_log {
        log.finish()?;
    }
    Ok(Report {
        in_flight: 1,
        consumed: Some(Consumed::of(&measured, args.until_empty)),
        ..report("pop", &args.common, &run, measured)
    })
}

/// Runs `task` for each connection.
async fn measure<F: Future<Output = ()> + 'static>(
    common: &CommonArgs,
    endpoints: &[Authority],
    access: Access,
    task: impl Fn(Client) -> F + Clone + Send + 'static,
) -> Result<(Arc<Run>, Measured), BenchError> {
    // gRPC has no call that creates a topic.
    let (places, _, connector) = prepare(common, access).await?;
    let topics = common.topics().at(&places);
    let connections = match access {
        Access::Read => topics.readers(common.connections, false)?,
        Access::Write => common.connections,
    };
    // A wrong address is an error, not a run of failures.
    let attempts = endpoints
        .iter()
        .map(|endpoint| Box::pin(connector.open(endpoint.as_str())));
    futures::future::select_ok(attempts).await?;
    let run = Arc::new(Run::start(connector, common, &places));
    let mut threads = Vec::new();
    for thread in 0..common.threads {
        let own = connections_of(thread, common.threads, connections);
        let (run, endpoints, task) = (run.clone(), endpoints.to_vec(), task.clone());
        let topics = topics.clone();
        threads.push(on_thread(move |tally| {
            let clients = own.into_iter().map(|index| Client {
                index,
                topics: topics.of(index, connections).map(resource).collect(),
                run: run.clone(),
                endpoints: endpoints.clone(),
                tally: tally.clone(),
            });
            clients.map(|client| task(client).boxed_local()).collect()
        })?);
    }
    let measured = observe(&run, common, threads).await?;
    run.check_admitted()?;
    Ok((run, measured))
}

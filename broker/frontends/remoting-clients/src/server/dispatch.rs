//! Decides which requests are handled here, which are forwarded to the leader, and which wait for one.
//!
//! A replica forwards requests that only the leader can answer; [`raftmq_node::leadership::router`] holds and repeats them. On the leader, sends, acknowledgements and the
//! ends of transactions need no task of their own: one task answers all that complete together.

use std::{borrow::Cow, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use raftmq_config::Port;
use raftmq_host::budget::Holder;
use raftmq_node::{
    access::Caller,
    context::Context,
    error::{Cause, Error},
    leadership::router::{Attempt, Policy, Repeat, Tried},
};
use raftmq_peers::{
    broker::Broker,
    forwarding,
    grpc_relay::{self, Sender, Waits},
    refusal::{
        Refusal, after_unknown_outcome, is_refused_by_raft, leader_gone, may_follow_a_refusal,
        no_leader, understood,
    },
    request::Request,
};
use raftmq_produce::sending::{Preparation, ProduceService};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};
use raftmq_replica::raft::ForwardError;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Connection, InFlight, leaders_view, origin::Origin};
use crate::handler::{self, send};

/// How long a request may wait for a leader and its response. RocketMQ clients give up a send after 3 s.
const HOLD_TIMEOUT: Duration = Duration::from_millis(2_800);
/// The same for a oneway request. Its client repeats an offset commit after 5 s, and an election takes less.
/// Kept short, so that these requests do not use up the connection's limit of unanswered requests and block
/// others.
const ONEWAY_HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection waits for a broker that has just started to catch up.
const START_HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which such a connection tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Returns the dispatcher of one connection.
pub(super) fn dispatcher(
    broker: Arc<Broker>,
) -> impl FnMut(&Arc<Connection>, RemotingCommand, InFlight) {
    let relayed = Arc::<Waits>::default();
    move |connection, command, mut in_flight| {
        let code = RequestCode(command.code);
        let caller = match sign_in(&broker, connection, &command) {
            Ok(caller) => caller,
            Err(error) if grpc_relay::is_relayed(&command) => {
                return refuse(&broker, connection, &command, error);
            }
            Err(error) if error.cause == Cause::NotReady && !may_follow_a_refusal(&command) => {
                tokio::spawn(when_ready(
                    Arc::clone(&broker),
                    Arc::clone(connection),
                    command,
                    in_flight,
                ));
                return;
            }
            Err(error) => return refuse(&broker, connection, &command, error),
        };
        if grpc_relay::is_relayed(&command) {
            let (connection, account) = (Arc::clone(connection), Arc::clone(&connection.account));
            let answer = relayed.answer(
                broker.grpc.get(),
                Sender::Outsider {
                    caller: caller.into_owned(),
                    account,
                },
                command,
            );
            tokio::spawn(async move {
                connection.send(&answer.await);
                drop(in_flight);
            });
            return;
        }
        if code.is_send()
            && let Some(pause) = send::pause_after(&broker, &caller, &command)
        {
            connection.throttle.pause(pause);
        }
        if code.is_send()
            && (connection.origin.as_ref()).is_some_and(|origin| origin.is_access_port())
            && !connection.farewell.has_heard_heartbeat()
        {
            send::register_requester(&broker, &caller, &command, Arc::clone(connection) as _);
        }
        if let Cow::Owned(signer) = &caller {
            in_flight.signed_by(signer.clone());
        }
        let is_commit = code == RequestCode::UPDATE_CONSUMER_OFFSET && command.is_oneway();
        if code.is_send() && broker.is_serving() {
            start_send(&broker, connection, &caller, command, in_flight);
        } else if code == RequestCode::ACK_MESSAGE && broker.is_serving() {
            start_ack(&broker, &caller, command, in_flight);
        } else if code == RequestCode::END_TRANSACTION && broker.is_serving() {
            start_end(&broker, connection, &caller, command, in_flight);
        } else if is_commit && (broker.is_serving() || broker.node.has_lost_master()) {
            let handled = handler::update_one_way(&broker, &caller, &command);
            let response = handled.unwrap_or_else(|refusal| refusal.response(&command));
            respond(&broker, connection, &command, &response);
            drop(in_flight);
        } else {
            let (caller, now) = (caller.into_owned(), Instant::now());
            spawn(&broker, connection, caller, command, in_flight, now);
        }
    }
}

/// Returns the caller of a request.
fn sign_in<'c>(
    broker: &Broker,
    connection: &'c Connection,
    command: &RemotingCommand,
) -> Result<Cow<'c, Caller>, Error> {
    let caller = match broker.services.auth.is_on() {
        true => Cow::Owned(broker.authenticate(&connection.caller, command)?),
        false => Cow::Borrowed(&connection.caller),
    };
    broker.services.auth.check_near(&caller, Port::Other)?;
    if let Some(pass) = &connection.pass {
        let noted = connection.logins.note(&caller, &broker.services.quotas);
        if noted.is_err() && command.is_oneway() {
            // Its sender would not learn of a refusal. The connection stays a guest of the lobby.
            return Ok(caller);
        }
        connection.throttle.judge(command, noted)?;
        if caller.user().is_some() || caller.exemptions.need_no_user() {
            pass.sign_in();
        }
    }
    Ok(caller)
}

/// Holds a request at a member that has just started, until it can check users itself or knows a leader that will.
async fn when_ready(
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    command: RemotingCommand,
    in_flight: InFlight,
) {
    let since = Instant::now();
    let is_for_leader = RequestCode(command.code).needs_leader();
    while broker.services.auth.check_ready().is_err() {
        if is_for_leader {
            let forwarded = forwarding::to_leader(
                &broker.node,
                &connection.caller,
                (&command, None),
                since + HOLD_TIMEOUT,
            );
            match forwarded.await {
                Ok(Some(response)) => return respond(&broker, &connection, &command, &response),
                Ok(None) => return,
                Err(ForwardError::Unknown) => {
                    return respond(&broker, &connection, &command, &leader_gone(&command));
                }
                Err(_) => {}
            }
        }
        // One limit for the connection: until it has a user, its requests are read one at a time.
        if connection.throttle.first_held().elapsed() >= START_HOLD_TIMEOUT {
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    match sign_in(&broker, &connection, &command).map(Cow::into_owned) {
        Ok(caller) => spawn(&broker, &connection, caller, command, in_flight, since),
        Err(error) => refuse(&broker, &connection, &command, error),
    }
}

/// Begins again with a request that arrived at `since` and has had no effect, now in a task of its own.
fn restart(broker: &Arc<Broker>, command: RemotingCommand, in_flight: InFlight, since: Instant) {
    let connection = Arc::clone(in_flight.connection());
    let caller = in_flight.caller().clone();
    spawn(broker, &connection, caller, command, in_flight, since);
}

fn refuse(broker: &Broker, connection: &Connection, command: &RemotingCommand, error: Error) {
    respond(
        broker,
        connection,
        command,
        &Refusal::from(error).response(command),
    );
}

/// Handles a request that arrived at `since`, in a task of its own.
fn spawn(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    caller: Caller,
    command: RemotingCommand,
    in_flight: InFlight,
    since: Instant,
) {
    let (broker, connection) = (Arc::clone(broker), Arc::clone(connection));
    tokio::spawn(async move {
        let request = Request {
            command,
            caller,
            context: Context::of_channel(Arc::clone(&connection) as _),
        };
        let is_outside = connection
            .origin
            .as_ref()
            .is_some_and(Origin::is_access_port);
        let response = match is_outside && leaders_view::is_wanted(&broker, &request.command) {
            true => Box::pin(view_of_leader(&broker, &request, since)).await,
            false => handle(&broker, &request, since).await,
        };
        if let Some(response) = response {
            respond(&broker, &connection, &request.command, &response);
        }
        drop(in_flight);
    });
}

pub(super) fn respond(
    broker: &Broker,
    connection: &Connection,
    request: &RemotingCommand,
    response: &RemotingCommand,
) {
    let (code, result) = (RequestCode(request.code), ResponseCode(response.code));
    broker.answers.count(&broker.metrics, code, result);
    connection.throttle.note_answer(request, response);
    if !request.is_oneway()
        && let Some(response) = understood(request, response)
    {
        connection.answer(code, &response);
    }
}

/// Fast path of a send on the leader: prepared here, and answered when its log entry is applied.
fn start_send(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    caller: &Caller,
    command: RemotingCommand,
    mut in_flight: InFlight,
) {
    let started = Instant::now();
    let prepared = match send::prepare(broker, caller, &command) {
        Ok(Preparation::Ready(prepared)) => prepared,
        // Its topic has to be created first, which needs a task.
        Ok(Preparation::MissingTopic(_)) => {
            spawn(
                broker,
                connection,
                caller.clone(),
                command,
                in_flight,
                started,
            );
            return;
        }
        Err(refusal) => {
            respond(broker, connection, &command, &refusal.response(&command));
            return;
        }
    };
    in_flight.becomes(Holder::Proposer);
    ProduceService::submit(broker, prepared, started, move |broker, result| {
        let Some(response) = send::response(broker, &command, result) else {
            // An outcome that took too long is reported on a Raft thread, outside this runtime.
            let _guard = broker.proposer().answering().enter();
            in_flight.becomes(Holder::Received);
            return restart(broker, command, in_flight, started);
        };
        respond(broker, in_flight.connection(), &command, &response);
        drop(in_flight);
    });
}

/// Starts the acknowledgement of a popped message on the leader.
fn start_ack(broker: &Arc<Broker>, caller: &Caller, command: RemotingCommand, in_flight: InFlight) {
    let (started, command) = (Instant::now(), Arc::new(command));
    let (owner, kept) = (Arc::clone(broker), Arc::clone(&command));
    handler::submit_ack(broker, caller, &command.ext_fields, move |result| {
        finish(&owner, &kept, in_flight, started, result);
    });
}

/// Starts the end of a transaction on the leader.
fn start_end(
    broker: &Arc<Broker>,
    connection: &Arc<Connection>,
    caller: &Caller,
    command: RemotingCommand,
    in_flight: InFlight,
) {
    let started = Instant::now();
    match handler::prepare_end(broker, caller, &command) {
        Ok(Some(prepared)) => {
            let (owner, transactions) = (Arc::clone(broker), &broker.services.transactions);
            transactions.submit_end(prepared, started, move |result| {
                let result = result.map_err(Refusal::from);
                finish(&owner, &command, in_flight, started, result);
            });
        }
        Ok(None) => spawn(
            broker,
            connection,
            caller.clone(),
            command,
            in_flight,
            started,
        ),
        Err(refusal) => finish(broker, &command, in_flight, started, Err(refusal)),
    }
}

/// Answers a request that has no task and no data in its response, or leaves it to the next leader.
fn finish(
    broker: &Arc<Broker>,
    command: &RemotingCommand,
    in_flight: InFlight,
    started: Instant,
    result: Result<(), Refusal>,
) {
    let response = match result {
        Ok(()) => RemotingCommand::response_to(command, ResponseCode::SUCCESS),
        Err(refusal) => refusal.response(command),
    };
    if is_final(broker, &response) {
        respond(broker, in_flight.connection(), command, &response);
    } else {
        // This may be a Raft thread, as for a send.
        let _guard = broker.proposer().answering().enter();
        restart(broker, command.clone(), in_flight, started);
    }
}

/// Whether a response stands. Handlers answer 14 if their proposal was refused, so another leader can take over.
fn is_final(broker: &Broker, response: &RemotingCommand) -> bool {
    response.code != ResponseCode::SERVICE_NOT_AVAILABLE.0
        || broker.is_serving() && !is_refused_by_raft(response)
}

/// Handles a request that arrived at `since`, on whichever node has to. Returns `None` if no response is
/// wanted.
async fn handle(
    broker: &Arc<Broker>,
    request: &Request,
    since: Instant,
) -> Option<RemotingCommand> {
    match RequestCode(request.command.code).needs_leader() {
        true => at_leader(broker, request, since).await,
        false => Some(handler::handle(broker, request).await),
    }
}

async fn view_of_leader(
    broker: &Arc<Broker>,
    request: &Request,
    since: Instant,
) -> Option<RemotingCommand> {
    let response = at_leader(broker, request, since).await?;
    Some(leaders_view::completed(broker, request, response).await)
}

/// Has the leader handle a request, and waits for one if there is none.
async fn at_leader(
    broker: &Arc<Broker>,
    request: &Request,
    since: Instant,
) -> Option<RemotingCommand> {
    let code = RequestCode(request.command.code);
    let limit = if request.command.is_oneway() {
        ONEWAY_HOLD_TIMEOUT
    } else {
        HOLD_TIMEOUT
    };
    let deadline = since + limit;
    if Instant::now() >= deadline {
        // A send that waited for a quorum in vain. Its client gives up now, and may send the message again.
        return Some(no_leader(&broker.node, &request.command));
    }
    let command = &request.command;
    let repeat = match code {
        _ if code.may_be_repeated() => Repeat::Always,
        _ if code.is_send() && !command.is_oneway() => Repeat::ByToken,
        _ => Repeat::Never,
    };
    let policy = Policy::new(deadline, repeat).waiting(!may_follow_a_refusal(command));
    let try_once = |attempt| async move {
        match try_once(broker, request, attempt, deadline).await {
            Ok(response) => (response, Tried::Answered),
            Err(tried) => (None, tried),
        }
    };
    let reached = broker
        .services
        .leader
        .run(policy, || command.body.len(), try_once)
        .await;
    let response = match reached.tried {
        Tried::Answered => reached.answer?,
        Tried::NoLeader => no_leader(&broker.node, command),
        _ => return Some(leader_gone(command)),
    };
    Some(match reached.is_in_doubt {
        true => after_unknown_outcome(code, response),
        false => response,
    })
}

async fn try_once(
    broker: &Arc<Broker>,
    request: &Request,
    attempt: Option<Attempt>,
    deadline: Instant,
) -> Result<Option<RemotingCommand>, Tried> {
    let code = RequestCode(request.command.code);
    let is_about_offsets =
        code.needs_confirmed_leader() || code == RequestCode::UPDATE_CONSUMER_OFFSET;
    if is_about_offsets && broker.node.has_lost_master() {
        // The slave's data is the best available until its master is back, and it holds commits until then.
        Ok(Some(handler::handle(broker, request).await))
    } else if broker.is_serving() {
        serve(broker, request, attempt).await.map(Some)
    } else {
        forward(broker, request, attempt, deadline).await
    }
}

/// Handles a request of this process as if a client had sent it. The request is completed even if the caller
/// is cancelled, for example because a browser disconnects.
pub fn call<'a>(
    broker: &'a Arc<Broker>,
    caller: Caller,
    command: RemotingCommand,
) -> BoxFuture<'a, Option<RemotingCommand>> {
    Box::pin(call_in_task(broker, caller, command))
}

async fn call_in_task(
    broker: &Arc<Broker>,
    caller: Caller,
    command: RemotingCommand,
) -> Option<RemotingCommand> {
    let broker = Arc::clone(broker);
    let handled = tokio::spawn(async move {
        let request = own_request(&broker, caller, command);
        handle(&broker, &request, Instant::now()).await
    });
    // Without an answer, the process is stopping.
    handled.await.ok().flatten()
}

/// Like [`call`], but always answered by the leader, even if any replica could. Returns `None` without a
/// leader.
pub fn call_leader<'a>(
    broker: &'a Arc<Broker>,
    caller: Caller,
    command: RemotingCommand,
    deadline: Instant,
) -> BoxFuture<'a, Option<RemotingCommand>> {
    Box::pin(ask_leader(broker, caller, command, deadline))
}

async fn ask_leader(
    broker: &Arc<Broker>,
    caller: Caller,
    command: RemotingCommand,
    deadline: Instant,
) -> Option<RemotingCommand> {
    let request = own_request(broker, caller, command);
    if broker.is_serving() {
        return Some(handler::handle(broker, &request).await);
    }
    forward(broker, &request, None, deadline).await.ok()?
}

fn own_request(broker: &Broker, caller: Caller, command: RemotingCommand) -> Request {
    Request {
        command,
        caller,
        // An account of its own, so that a search of the console does not hold up forwarded requests.
        context: Context::detached(broker.budget.account(), None),
    }
}

/// Handles a request on the serving leader. The error is set if another try may do better.
pub(super) async fn serve(
    broker: &Arc<Broker>,
    request: &Request,
    attempt: Option<Attempt>,
) -> Result<RemotingCommand, Tried> {
    let code = RequestCode(request.command.code);
    if code == RequestCode::QUERY_CONSUMER_OFFSET {
        // This comes before the leadership check, because another node may take over meanwhile. Without a
        // quorum it takes longer than clients wait for a response.
        let settled = broker.services.offsets.settle();
        let settled = timeout_at(Instant::now() + HOLD_TIMEOUT, settled).await;
        settled.map_err(|_| Tried::NoLeader)?;
    }
    if code.needs_confirmed_leader() && !broker.node.is_confirmed_leader().await {
        return Err(Tried::NoLeader);
    }
    let response = if code.is_send() {
        send::send_and_wait(broker, request, attempt).await?
    } else {
        handler::handle(broker, request).await
    };
    is_final(broker, &response)
        .then_some(response)
        .ok_or(Tried::NoLeader)
}

/// Returns the leader's response, which has the encoding and the opaque of the request.
async fn forward(
    broker: &Broker,
    request: &Request,
    attempt: Option<Attempt>,
    deadline: Instant,
) -> Result<Option<RemotingCommand>, Tried> {
    let command = (&request.command, attempt);
    let result = forwarding::to_leader(&broker.node, &request.caller, command, deadline).await;
    let label = if result.is_ok() { "answered" } else { "failed" };
    broker
        .metrics
        .requests
        .forwards_total
        .with_label_values(&[label])
        .inc();
    match result {
        // The leader does not know the outcome either.
        Ok(None) if attempt.is_some() => Err(Tried::Unknown),
        Ok(response) => Ok(response),
        Err(ForwardError::Unknown) => Err(Tried::Unknown),
        Err(ForwardError::NotLeader | ForwardError::Unreachable(_) | ForwardError::Late) => {
            Err(Tried::NoLeader)
        }
    }
}

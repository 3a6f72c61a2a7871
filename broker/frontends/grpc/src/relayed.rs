//! Serves the calls that other brokers relay. The sender vouches for the client's address, and for nothing else: the
//! signature is checked again here, against the users of this broker name.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use prost::Message as _;
use raftmq_host::{
    budget::{Account, Holder, Permit},
    framing::intake::REQUEST_COST_BYTES,
    net::Net,
};
use raftmq_node::{
    access::{Operation, Permission},
    error::Error,
};
use raftmq_peers::{
    broker::Broker,
    grpc_relay::{RelayHandler, Sender, WAIT_ID, attempt_of, set_attempt},
};
use raftmq_proto::v2::{
    AckMessageRequest, ChangeInvisibleDurationRequest, Code, EndTransactionRequest,
    ForwardMessageToDeadLetterQueueRequest, RecallMessageRequest, SyncLiteSubscriptionRequest,
};
use raftmq_remoting::{RemotingCommand, ResponseCode};
use tokio::{sync::watch, time::Instant};

use crate::{
    call::Call,
    gateway::Gateway,
    port::frames::{self, FIELDS_MAX},
    receive::Receive,
    relay::{
        LeaderCall,
        wire::{self, BUNDLE_OF, Bundle, Header, PARTS_MAX, PartAnswer, PartAnswers},
    },
    route::Describe,
    send::Store,
    session::{Lease, Link},
    status::Failure,
    validation::ensure,
};

/// Creates the gRPC front end of a broker. `net` reaches the client ports of other brokers.
pub fn start(
    broker: Arc<Broker>,
    net: Arc<dyn Net>,
    stopping: watch::Receiver<bool>,
) -> Arc<Gateway> {
    let gateway = Arc::new(Gateway::new(broker, net, stopping));
    let is_first = gateway
        .broker
        .grpc
        .set(Arc::downgrade(&gateway) as _)
        .is_ok();
    assert!(is_first, "a broker has one gRPC front end");
    gateway
}

type Served<'a> = BoxFuture<'a, Result<Vec<u8>, Failure>>;
type Method = for<'a> fn(&'a Arc<Gateway>, &'a Call, Bytes) -> Served<'a>;

/// Each with its name, and whether it may come in a bundle.
const METHODS: &[(&str, bool, Method)] = &[
    method::<Store>(),
    method::<Receive>(),
    method::<AckMessageRequest>(),
    method::<ChangeInvisibleDurationRequest>(),
    method::<ForwardMessageToDeadLetterQueueRequest>(),
    method::<EndTransactionRequest>(),
    method::<RecallMessageRequest>(),
    method::<SyncLiteSubscriptionRequest>(),
    method::<Describe>(),
    method::<Link>(),
    method::<Lease>(),
];

const fn method<R: LeaderCall + 'static>() -> (&'static str, bool, Method) {
    (R::METHOD, R::MAY_BUNDLE, serve::<R>)
}

fn serve<'a, R: LeaderCall + 'static>(
    gateway: &'a Arc<Gateway>,
    call: &'a Call,
    request: Bytes,
) -> Served<'a> {
    Box::pin(async move {
        // Without access control, the sender need not be a broker that has checked this.
        ensure(
            frames::count(&request, &[]) <= FIELDS_MAX,
            Code::PayloadTooLarge,
            "the request has too many fields",
        )?;
        let request = R::decode(request).map_err(wire::malformed)?;
        Ok(gateway.serve_here(call, &request).await?.encode_to_vec())
    })
}

/// Serves the calls of a bundle side by side. Their attempts count only if the bundle has one too, as only those of members do.
async fn serve_bundle(
    gateway: &Arc<Gateway>,
    call: &Call,
    serve: Method,
    bundle: Bytes,
) -> Result<Vec<u8>, Failure> {
    let count = frames::count(&bundle, &[]);
    ensure(
        count <= PARTS_MAX,
        Code::PayloadTooLarge,
        "the bundle has too many calls",
    )?;
    let _memory = take_memory(gateway, &call.account, count * REQUEST_COST_BYTES).await?;
    let parts = Bundle::decode(bundle).map_err(wire::malformed)?.parts;
    let answers = parts.into_iter().map(|part| async move {
        let attempt = part.attempt.filter(|_| call.attempt.is_some());
        let call = Call {
            attempt: attempt.and_then(|text| text.parse().ok()),
            ..call.clone()
        };
        PartAnswer::of(serve(gateway, &call, part.request).await)
    });
    let parts = join_all(answers).await;
    Ok(PartAnswers { parts }.encode_to_vec())
}

/// Names another address than the own as that of the client. It takes a super user, as policies depend on addresses.
struct RelayCall;

impl Operation for RelayCall {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        []
    }
}

impl RelayHandler for Gateway {
    fn serve_client(
        self: Arc<Self>,
        admitted: raftmq_tls::Admitted,
        peer: SocketAddr,
    ) -> BoxFuture<'static, ()> {
        Box::pin(crate::port::serve_admitted(self, admitted, peer))
    }

    fn answer(
        self: Arc<Self>,
        sender: Sender,
        mut call: RemotingCommand,
        cancelled: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, RemotingCommand> {
        if call.ext_fields.contains(WAIT_ID) {
            // A slice would keep the whole read buffer while the call waits.
            call.body = Bytes::copy_from_slice(&call.body);
        }
        Box::pin(async move {
            // Frames between members have checksums of their own.
            let is_outsider = matches!(sender, Sender::Outsider { .. });
            let answered = if is_outsider && !wire::is_intact_call(&call) {
                self.broker.metrics.raft.checksum_mismatches_total.inc();
                Err(Failure::no_leader("the call has changed on its way"))
            } else {
                answer(&self, sender, &call, cancelled).await
            };
            let mut response =
                answered.unwrap_or_else(|failure| wire::encode_failure(&call, failure));
            if let Some(of_call) = wire::checksum_in(&call).filter(|_| is_outsider) {
                wire::seal_answer(of_call, &mut response);
            }
            response
        })
    }
}

async fn answer(
    gateway: &Arc<Gateway>,
    sender: Sender,
    command: &RemotingCommand,
    cancelled: BoxFuture<'static, ()>,
) -> Result<RemotingCommand, Failure> {
    let broker = &gateway.broker;
    let (header, request) = wire::decode_call(command)?;
    if header.broker_name != gateway.name {
        return Err(Failure::no_leader(format!(
            "the call has reached {}, not its own broker name",
            gateway.name
        )));
    }
    let (client, deadline, account) = origin(gateway, &sender, &header, command)?;
    let _memory = match sender {
        Sender::Member { .. } if !broker.is_serving() || deadline <= Instant::now() => {
            return Err(broker.node.why_no_leader().into());
        }
        Sender::Member { .. } => {
            let bytes = REQUEST_COST_BYTES + 2 * command.body.len();
            Some(take_memory(gateway, &account, bytes).await?)
        }
        Sender::Outsider { .. } if !broker.is_serving() => {
            let ended = async {
                tokio::select! {
                    biased;
                    () = cancelled => {}
                    () = gateway.stopped() => {}
                }
            };
            let mut command = command.clone();
            set_attempt(&mut command, None);
            let asking = gateway.ask_own_leader(client, (command, 1), deadline, ended);
            return Box::pin(asking).await;
        }
        // Its connection has paid.
        Sender::Outsider { .. } => None,
    };
    let bundled = header.method.strip_prefix(BUNDLE_OF);
    let (name, serve) = find_method(
        gateway,
        bundled.unwrap_or(&header.method),
        bundled.is_some(),
    )?;
    let caller = header.metadata.authenticate(broker, client, name)?;
    let call = Call {
        caller,
        metadata: Arc::new(header.metadata),
        deadline,
        account,
        attempt: attempt_of(command).filter(|_| matches!(sender, Sender::Member { .. })),
        termination: None,
    };
    let serving = match bundled {
        Some(_) => Box::pin(serve_bundle(gateway, &call, serve, request)),
        None => serve(gateway, &call, request),
    };
    let response = tokio::select! {
        biased;
        () = cancelled => return Err(Failure::no_leader("its sender has ended the call")),
        response = serving => response?,
    };
    ensure(
        response.len() <= wire::BODY_BYTES_MAX,
        Code::PayloadTooLarge,
        "the answer is too long to be relayed",
    )?;
    Ok(RemotingCommand::response_to(command, ResponseCode::SUCCESS).with_body(response))
}

async fn take_memory(
    gateway: &Gateway,
    account: &Arc<Account>,
    bytes: usize,
) -> Result<Permit, Error> {
    let taken = account.wait_to_take(Holder::Received, bytes).await;
    Ok(taken.inspect_err(|_| gateway.broker.metrics.limit_reached("memory_budget"))?)
}

fn find_method(
    gateway: &Gateway,
    wanted: &str,
    is_bundled: bool,
) -> Result<(&'static str, Method), Failure> {
    let mut methods = METHODS.iter();
    match methods.find(|(name, may_bundle, _)| *name == wanted && (*may_bundle || !is_bundled)) {
        Some(&(name, _, serve)) => Ok((name, serve)),
        None => Err(Failure::new(
            Code::NotImplemented,
            format!("the release of {} lacks this call", gateway.name),
        )),
    }
}

/// Returns the address of the client, the deadline, and who pays for the call.
fn origin(
    gateway: &Gateway,
    sender: &Sender,
    header: &Header,
    command: &RemotingCommand,
) -> Result<(SocketAddr, Instant, Arc<Account>), Failure> {
    match sender {
        Sender::Member { client, deadline } => {
            let waits = command.ext_fields.contains(WAIT_ID);
            let account = if waits {
                &gateway.relayed_polls
            } else {
                &gateway.broker.forwarded
            };
            Ok((*client, *deadline, Arc::clone(account)))
        }
        Sender::Outsider { caller, account } => {
            caller
                .authorize(RelayCall)?
                .require_super_unless_auditing()?;
            let deadline = Instant::now() + Duration::from_millis(header.timeout_ms.into());
            Ok((
                header.client.parse().map_err(wire::malformed)?,
                deadline,
                Arc::clone(account),
            ))
        }
    }
}

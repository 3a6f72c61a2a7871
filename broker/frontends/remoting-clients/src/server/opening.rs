//! The first bytes of a client connection: perhaps a port keeper's preamble, and then perhaps a TLS handshake.
//!
//! The preamble is a frame in plain text, in every mode, because the keeper has no keys: TLS runs through it, from the
//! client to this broker. Only the very first frame can be a preamble, so a relayed client cannot send one.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::LazyLock,
    time::Duration,
};

use bytes::BytesMut;
use futures::{StreamExt as _, future::ready, stream::FuturesUnordered};
use parking_lot::Mutex;
use raftmq_config::AuthMode;
use raftmq_host::{
    framing::frame_io::Refusals,
    limits::{CONNECTION_IDLE_TIMEOUT, FRAME_TIMEOUT},
    net::{Accepted, resolve_all},
};
use raftmq_peers::{broker::Broker, proxy_protocol};
use raftmq_remoting::{RemotingCommand, ResponseCode, frame};
use raftmq_tls::{Admitted, Peeked, Protocol, Transport};
use tokio::{
    io::AsyncWriteExt as _,
    time::{Instant, timeout},
};

use crate::port_keeper::{self, ABSENT, GROUP, LEADS, Preamble};

/// Timeout for resolving the host names of the members. A keeper waits 200 ms, and then asks again.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(150);

/// How HTTP/2 begins. As the length of a remoting frame, it would be over 1 GiB.
const HTTP2_START: &[u8] = b"PRI ";

/// A connection whose next bytes are requests.
pub(super) struct Opened {
    pub(super) admitted: Admitted,
    /// Address of the client, also behind a port keeper.
    pub(super) peer: SocketAddr,
    pub(super) is_relayed: bool,
    /// Whether the client has connected to the own address of another broker, which is down.
    pub(super) absent: bool,
    pub(super) is_grpc: bool,
}

/// Returns `None` if the client leaves, stalls or is refused.
pub(super) async fn open(broker: &Broker, accepted: Accepted, takes_grpc: bool) -> Option<Opened> {
    let (mut stream, idle) = (Peeked::new(accepted.stream), CONNECTION_IDLE_TIMEOUT);
    let relayed = match timeout(idle, stream.transport()).await.ok()?.ok()? {
        Transport::Tls => None,
        Transport::Plain => {
            let answered = answer_preamble(broker, &mut stream, accepted.peer);
            timeout(FRAME_TIMEOUT, answered).await.ok()?.ok()?
        }
    };
    let peer = match relayed {
        Some((client, _)) if proxy_protocol::is_balancer(broker, client) => {
            proxy_protocol::read(&mut stream, client).await?
        }
        Some((client, _)) => client,
        None => accepted.peer,
    };
    // The handshake for gRPC differs only in agreeing to HTTP/2 with clients that ask for it.
    let protocol = if takes_grpc {
        Protocol::Grpc
    } else {
        Protocol::Remoting
    };
    let mut admitted = broker.tls.accept(stream, peer, protocol, idle).await?;
    let mut is_grpc = false;
    if takes_grpc {
        let mut stream = Peeked::new(admitted.stream);
        let start = timeout(idle, stream.peek(HTTP2_START.len()))
            .await
            .ok()?
            .ok()?;
        is_grpc = start.starts_with(HTTP2_START);
        admitted.stream = Box::new(stream);
    }
    Some(Opened {
        is_grpc,
        admitted,
        peer,
        is_relayed: relayed.is_some(),
        absent: relayed.is_some_and(|(_, absent)| absent),
    })
}

/// Answers the preamble if there is one, and returns the address of its client and [`Opened::absent`].
async fn answer_preamble(
    broker: &Broker,
    stream: &mut Peeked,
    sender: SocketAddr,
) -> io::Result<Option<(SocketAddr, bool)>> {
    let mut wanted = 1;
    let (request, client) = loop {
        let ahead = stream.peek(wanted).await?;
        match Preamble::parse(ahead) {
            Preamble::Absent => {
                proxy_protocol::warn_of_header(ahead, sender);
                return Ok(None);
            }
            Preamble::Undecided => wanted = ahead.len() + 1,
            Preamble::Present {
                bytes,
                request,
                client,
            } => {
                stream.consume(bytes);
                break (request, client);
            }
        }
    };
    let client = match client {
        Some(client) if is_keeper(broker, sender.ip()).await => client,
        // Policies would mistake the address of the relay for that of its client.
        _ if broker.config().auth.mode() == AuthMode::Enforce => return Err(refuse_relay(sender)),
        _ => sender,
    };
    let response = RemotingCommand::response_to(&request, ResponseCode::SUCCESS);
    let response = response.with_ext(GROUP, port_keeper::group_of(broker));
    let mut bytes = BytesMut::new();
    frame::encode(&response.with_ext(LEADS, broker.is_serving()), &mut bytes);
    stream.write_all(&bytes).await?;
    Ok(Some((client, request.ext_fields.contains(ABSENT))))
}

fn refuse_relay(sender: SocketAddr) -> io::Error {
    static REFUSALS: LazyLock<Mutex<Refusals>> = LazyLock::new(Mutex::default);
    let due = REFUSALS.lock().count(Instant::now());
    if let Some(count) = due {
        tracing::warn!(
            %sender, count,
            "port keeper refused: it is of an old release or not on a member's host, or this broker has no port keeper"
        );
    }
    io::ErrorKind::PermissionDenied.into()
}

/// Returns whether this group uses port keepers, and the address is that of another member's machine.
async fn is_keeper(broker: &Broker, sender: IpAddr) -> bool {
    if !port_keeper::is_used(&broker.config()) {
        return false;
    }
    let status = broker.consensus().status().borrow().clone();
    let lookups = FuturesUnordered::new();
    for member in status.voters.iter().chain(&status.learners) {
        if member.id != status.node_id {
            lookups.push(resolves_to(&member.address, sender));
        }
    }
    timeout(RESOLVE_TIMEOUT, lookups.any(ready)).await == Ok(true)
}

async fn resolves_to(address: &str, ip: IpAddr) -> bool {
    let found = resolve_all(address).await.unwrap_or_default();
    found
        .iter()
        .any(|found| found.ip().to_canonical() == ip.to_canonical())
}

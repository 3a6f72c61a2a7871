//! Opens and accepts connections up to the hello, with TLS if the network has it.

use std::{io, sync::Arc};

use raftmq_host::{
    net::{Accepted, ClaimCheck, Net},
    process::random_id,
};
use tokio::time::timeout;

use super::{
    HELLO_TIMEOUT, Local, PeerConnection, answer_hello,
    proof::{NO_PROOF, Transcript, with_secret},
    read_answer, timed_out,
};
use crate::raft::wire::{self, ANY_NODE, Channel, Hello, HelloAnswer, Kind, checksum};

/// Connects to `address`, sends `hello` and returns the answer. The caller sets a timeout.
pub(in crate::raft) async fn greet(
    net: &Arc<dyn Net>,
    address: &str,
    hello: &Hello,
) -> Result<(PeerConnection, HelloAnswer), io::Error> {
    let admission = net.peer_admission();
    let secret = with_secret(admission.as_ref());
    let sent = Hello {
        nonce: secret.map(|_| random_id()).unwrap_or_default(),
        ..hello.clone()
    };
    let body = checksum::with_field(serde_json::to_vec(&sent).map_err(io::Error::other)?);
    let frame = wire::encode_raw(Kind::Hello, &body);
    let mut connection;
    if let Some(security) = net.peer_security() {
        let id = Some(hello.to).filter(|id| *id != ANY_NODE);
        let (stream, retirement) = security.connect(address, id, &frame).await?;
        connection = PeerConnection::new(stream);
        connection.writer.retirement = retirement;
    } else {
        connection = PeerConnection::new(net.connect(address).await?);
        connection.writer.send(&frame).await?;
    }
    let (answer, transcript) = match (connection.reader.next().await?, secret) {
        (Some((Kind::HelloResult, answer)), _) => (answer, None),
        (Some((Kind::Challenge, challenge)), Some(secret)) => {
            let proven = Transcript::prove(secret, &mut connection, (&body, &challenge)).await?;
            let answer = connection.reader.expect(Kind::HelloResult).await?;
            (answer, Some(proven))
        }
        (Some(_), _) => return Err(wire::malformed("unexpected")),
        (None, _) => {
            let text = "it closed the connection; it may require TLS";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
    };
    let answer = read_answer(&answer)?;
    let is_proven = transcript.is_some_and(|one| one.is_signed_by_acceptor(&answer.signatures));
    connection.note_proof(is_proven, admission.as_ref());
    if connection.reader.lacks_proof() {
        let text = format!("the broker at {address} has not proved the secret: {NO_PROOF}");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok((connection, answer))
}

/// Takes a connection to the Raft port and answers its hello; `refuse` may return a further reason against it. A
/// peer that is not who it claims to be gets no answer, and its hello has no effect.
pub(in crate::raft) async fn admit(
    accepted: Accepted,
    local: &Local,
    refuse: impl Fn(&Hello) -> Option<String>,
) -> Result<(PeerConnection, Hello), io::Error> {
    let address = accepted.peer.ip();
    let Some(security) = &local.security else {
        return answer_hello((accepted.stream, address), local, |_| Ok(()), refuse).await;
    };
    let (stream, claim) = timeout(HELLO_TIMEOUT, security.accept(accepted))
        .await
        .map_err(|_| timed_out("no handshake from a peer"))??;
    let check = |hello: &Hello| check_claim(hello, claim);
    let (connection, hello) = answer_hello((stream, address), local, check, refuse).await?;
    if is_visit(&hello) {
        return Err(io::Error::other("a visit ends with the answer"));
    }
    Ok((connection, hello))
}

fn check_claim(hello: &Hello, claim: ClaimCheck) -> Result<(), io::Error> {
    // A fenced node visits under a random id.
    if is_visit(hello) {
        return Ok(());
    }
    claim(hello.from)
}

/// Returns whether a hello only asks, and says nothing that this node would note about its sender.
pub(super) fn is_visit(hello: &Hello) -> bool {
    (hello.to, hello.channel) == (ANY_NODE, Channel::Control)
        && hello.address.is_empty()
        && hello.expects.is_empty()
        && hello.formation.is_none()
        && hello.first_entry.is_none()
}

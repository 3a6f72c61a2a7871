//! Lets both ends of a connection prove the secret of their group, without sending it.
//!
//! ```text
//! caller                              acceptor
//!   hello, with a nonce          ──►
//!                                ◄──  challenge: another nonce
//!   proof: signatures            ──►
//!                                ◄──  answer, with signatures if the caller's were right
//! ```
//! A signature covers the role of its maker, the whole hello and the challenge, so it fits no other connection. The caller
//! proves first, so that connecting to a broker gives nothing against which to guess. A node without a secret leaves out the
//! nonce or the challenge, as release 0.6.0 does. Later frames are not signed: only TLS stops those who can change traffic.

use std::{io, sync::Arc};

use raftmq_host::{net::PeerAdmission, process::random_id};

use super::{HELLO_TIMEOUT, PeerConnection};
use crate::raft::wire::{self, Kind};

/// Why a peer is refused that has not proved the secret.
pub(super) const NO_PROOF: &str = "this group has users, so its brokers need the same secret in \
    innerClientAuthenticationCredentials or innerClientCredentialsPath, or raftTlsMode=enforcing";

const CALLER: &[u8] = b"raftmq caller\n";
const ACCEPTOR: &[u8] = b"raftmq acceptor\n";

/// What both ends of one connection sign.
pub(super) struct Transcript<'a> {
    admission: &'a dyn PeerAdmission,
    text: Vec<u8>,
}

/// Returns the admission of a node that has a secret.
pub(super) fn with_secret(
    admission: Option<&Arc<dyn PeerAdmission>>,
) -> Option<&dyn PeerAdmission> {
    let admission = admission.map(|one| &**one);
    admission.filter(|one| !one.signatures(&[]).is_empty())
}

impl<'a> Transcript<'a> {
    fn new(admission: &'a dyn PeerAdmission, hello: &[u8], challenge: &[u8]) -> Self {
        let length = (hello.len() as u64).to_be_bytes();
        let text = [&length, hello, challenge].concat();
        Self { admission, text }
    }

    /// As the caller, answers a challenge.
    pub(super) async fn prove(
        admission: &'a dyn PeerAdmission,
        connection: &mut PeerConnection,
        (hello, challenge): (&[u8], &[u8]),
    ) -> Result<Self, io::Error> {
        let transcript = Self::new(admission, hello, challenge);
        let proof = transcript.signatures(CALLER).join(" ");
        let frame = wire::encode_raw(Kind::Proof, proof.as_bytes());
        connection.writer.send(&frame).await?;
        Ok(transcript)
    }

    /// As the acceptor, challenges the caller. Returns the signatures for the answer; none if the caller's were wrong.
    pub(super) async fn challenge(
        admission: &'a dyn PeerAdmission,
        connection: &mut PeerConnection,
        hello: &[u8],
    ) -> Result<Vec<String>, io::Error> {
        let challenge = random_id();
        let frame = wire::encode_raw(Kind::Challenge, challenge.as_bytes());
        connection.writer.send_within(HELLO_TIMEOUT, &frame).await?;
        let proof = connection.reader.expect(Kind::Proof).await?;
        let transcript = Self::new(admission, hello, challenge.as_bytes());
        let is_proven = transcript.is_signed(CALLER, String::from_utf8_lossy(&proof).split(' '));
        Ok(match is_proven {
            true => transcript.signatures(ACCEPTOR),
            false => Vec::new(),
        })
    }

    pub(super) fn is_signed_by_acceptor(&self, signatures: &[String]) -> bool {
        self.is_signed(ACCEPTOR, signatures.iter().map(String::as_str))
    }

    fn signatures(&self, role: &[u8]) -> Vec<String> {
        self.admission.signatures(&[role, &self.text].concat())
    }

    /// The time of the comparison tells nothing, because each transcript is compared once.
    fn is_signed<'s>(&self, role: &[u8], mut given: impl Iterator<Item = &'s str>) -> bool {
        let right = self.signatures(role);
        given.any(|one| right.iter().any(|right| right == one))
    }
}

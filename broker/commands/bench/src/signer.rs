//! The signature of [`raftmq_auth::Credentials::sign`] for many similar requests: the key is prepared, and the fields
//! are sorted, only once. The generator shares the processor with the brokers that it measures.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hmac::{Hmac, Mac as _};
use raftmq_auth::Secret;
use raftmq_remoting::RemotingCommand;
use sha1::Sha1;

/// Length of an HMAC-SHA1 in base64. Unit: bytes.
const SIGNATURE_BYTES: usize = 28;

/// Signs with one secret.
#[derive(Debug)]
pub(crate) struct Signer(Hmac<Sha1>);

impl Signer {
    pub(crate) fn new(secret: &Secret) -> Self {
        Self(
            Hmac::new_from_slice(secret.expose().as_bytes())
                .expect("HMAC takes a key of any length"),
        )
    }

    /// Returns the signed part of a header whose field names are ASCII.
    pub(crate) fn values(command: &RemotingCommand) -> Vec<u8> {
        let mut fields: Vec<_> = command
            .ext_fields
            .iter()
            .filter(|(name, _)| *name != "Signature")
            .collect();
        fields.sort_unstable();
        fields.iter().flat_map(|(_, value)| value.bytes()).collect()
    }

    /// Returns the signature of gRPC calls with this `x-mq-date-time`.
    pub(crate) fn sign_in_hex(self, time: &str) -> String {
        format!("{:x}", self.0.chain_update(time).finalize().into_bytes())
    }

    pub(crate) fn sign(&self, values: &[u8], body: &[u8]) -> [u8; SIGNATURE_BYTES] {
        let digest = self
            .0
            .clone()
            .chain_update(values)
            .chain_update(body)
            .finalize();
        let mut text = [0; SIGNATURE_BYTES];
        STANDARD
            .encode_slice(digest.into_bytes(), &mut text)
            .expect("the length is that of a digest");
        text
    }
}

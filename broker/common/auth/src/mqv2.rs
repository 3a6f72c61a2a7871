//! Signatures of gRPC calls: HMAC-SHA1 over the header `x-mq-date-time`.
//!
//! Neither the call nor its body is signed, and clients write their local time, so its age cannot be checked. Only TLS
//! protects against replay.

use hmac::{Hmac, Mac as _};
use sha1::Sha1;

use crate::Secret;

const SCHEME: &str = "MQv2-HMAC-SHA1 ";

/// The header `authorization`: `MQv2-HMAC-SHA1 Credential=USER[/REGION/SERVICE], SignedHeaders=..., Signature=HEX`.
#[derive(Debug)]
pub struct Authorization<'a> {
    pub access_key: &'a str,
    signature: &'a str,
}

impl<'a> Authorization<'a> {
    pub fn parse(header: &'a str) -> Option<Self> {
        let fields = header.strip_prefix(SCHEME)?.split(',');
        let field = |name: &str| {
            fields
                .clone()
                .find_map(|field| field.trim().strip_prefix(name))
        };
        Some(Self {
            access_key: field("Credential=")?
                .split('/')
                .next()
                .filter(|name| !name.is_empty())?,
            signature: field("Signature=")?,
        })
    }

    /// Whether `date_time` was signed with this secret.
    pub fn verify(&self, date_time: &str, secret: &Secret) -> bool {
        let mut mac = Hmac::<Sha1>::new_from_slice(secret.expose().as_bytes())
            .expect("HMAC takes a key of any length");
        mac.update(date_time.as_bytes());
        is_time(date_time)
            && hex::decode(self.signature).is_ok_and(|claimed| mac.verify_slice(&claimed).is_ok())
    }
}

/// Remoting requests are signed in the same way. If any text could pass as the time, the signature of one such request
/// would be good for every gRPC call. The SDKs write `20260131T235959Z` or RFC 3339.
fn is_time(text: &str) -> bool {
    text.len() <= 40
        && text.contains('T')
        && text.bytes().all(|byte| b"0123456789TZ+-:.".contains(&byte))
}

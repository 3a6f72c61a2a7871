//! The headers by which a client says who it is. They travel with a relayed call, and each broker checks them itself.

use std::{fmt, net::SocketAddr, sync::Arc};

use http::HeaderMap;
use raftmq_auth::{Secret, mqv2::Authorization};
use raftmq_node::{
    access::{Caller, Identity, Listener},
    error::Error,
};
use raftmq_peers::broker::Broker;
use raftmq_proto::v2::Code;

use crate::{status::Failure, validation::ensure};

/// Longest value of a header that is read. Unit: bytes.
const VALUE_BYTES_MAX: usize = 1024;
/// The headers, in the order of the fields.
const NAMES: [&str; 5] = [
    "x-mq-client-id",
    "authorization",
    "x-mq-date-time",
    "x-mq-language",
    "x-mq-client-version",
];

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
pub(crate) struct Metadata {
    #[prost(string, tag = "1")]
    pub client_id: String,
    #[prost(string, tag = "2")]
    authorization: String,
    #[prost(string, tag = "3")]
    date_time: String,
    #[prost(string, tag = "4")]
    pub language: String,
    #[prost(string, tag = "5")]
    pub version: String,
}

/// Leaves out the signature, which is as good as the secret.
impl fmt::Debug for Metadata {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("Metadata")
            .field(&self.client_id)
            .finish()
    }
}

impl Metadata {
    /// Replaces `last` unless the headers say the same, as those of one client do for a second.
    pub(crate) fn update(last: &mut Arc<Self>, headers: &HeaderMap) -> Result<(), Failure> {
        let mut values = [None; NAMES.len()];
        for (name, value) in headers {
            if let Some(at) = NAMES.iter().position(|known| *known == name.as_str()) {
                if value.len() > VALUE_BYTES_MAX {
                    let text = format!("the header {name} has more than {VALUE_BYTES_MAX} bytes");
                    return Err(Failure::new(Code::RequestHeaderFieldsTooLarge, text));
                }
                values[at].get_or_insert(value.as_bytes());
            }
        }
        let values: [&[u8]; 5] = values.map(Option::unwrap_or_default);
        let known = [
            &last.client_id,
            &last.authorization,
            &last.date_time,
            &last.language,
            &last.version,
        ];
        // Without access control the signature is empty, and `memcmp` is slow on the address of an empty slice.
        let is_same = |(value, known): (&&[u8], &String)| {
            value.is_empty() && known.is_empty() || *value == known.as_bytes()
        };
        if !values.iter().zip(known).all(is_same) {
            let [client_id, authorization, date_time, language, version] =
                values.map(|value| String::from_utf8_lossy(value).into_owned());
            *last = Arc::new(Self {
                client_id,
                authorization,
                date_time,
                language,
                version,
            });
        }
        ensure(
            !last.client_id.trim().is_empty(),
            Code::ClientIdRequired,
            "client id cannot be empty",
        )
    }

    /// Returns the caller as the user that has signed these headers.
    pub(crate) fn authenticate(
        &self,
        broker: &Broker,
        address: SocketAddr,
        method: &str,
    ) -> Result<Caller, Error> {
        let mut caller = broker.caller(Identity::Anonymous, address, Listener::Grpc);
        if !broker.services.auth.is_on() {
            return Ok(caller);
        }
        let config = broker.config();
        caller.exemptions.from_authentication =
            config.auth.authentication_whitelist.has_method(method);
        caller.exemptions.from_authorization =
            config.auth.authorization_whitelist.has_method(method);
        let claim = Authorization::parse(&self.authorization);
        let proves = |secret: &Secret| {
            claim
                .as_ref()
                .is_some_and(|claim| claim.verify(&self.date_time, secret))
        };
        broker.services.auth.authenticate(
            caller,
            method,
            claim.as_ref().map(|claim| claim.access_key),
            proves,
        )
    }
}

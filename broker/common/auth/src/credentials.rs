//! An access key with its secret.

use std::{fmt, sync::Arc};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use raftmq_remoting::RemotingCommand;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Deserializer, de::Error as _};
use subtle::ConstantTimeEq as _;

use crate::{Invalid, signature};

/// Randomness in a generated secret: more than the 160 bits of a signature. Unit: bytes.
const RANDOM_BYTES: usize = 24;

/// Text that cannot be printed or serialized by accident, and that is compared in constant time.
#[derive(Clone, Default, Eq)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Is shown in the place of a secret.
    pub const MASK: &str = "******";

    pub fn new(text: &str) -> Self {
        Self(text.into())
    }

    /// Generates one; `None` if the system gives no random numbers.
    pub fn random() -> Option<Self> {
        let mut bytes = [0; RANDOM_BYTES];
        SystemRandom::new().fill(&mut bytes).ok()?;
        // Other tools would take a secret that begins with a minus for an option.
        Some(Self::new(&URL_SAFE_NO_PAD.encode(bytes).replace('-', "_")))
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.as_bytes().ct_eq(other.0.as_bytes()).into()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(Self::MASK)
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The parser's own error would quote the value.
        let text = String::deserialize(deserializer)
            .map_err(|_| D::Error::custom("a secret must be a string"))?;
        Ok(Self::new(&text))
    }
}

/// For the few places that store or send a secret on purpose.
pub(crate) mod exposed {
    use serde::{Serialize as _, Serializer};

    use super::Secret;

    pub(crate) fn required<S: Serializer>(secret: &Secret, out: S) -> Result<S::Ok, S::Error> {
        secret.expose().serialize(out)
    }

    pub(crate) fn optional<S: Serializer>(
        secret: &Option<Secret>,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        secret.as_ref().map(Secret::expose).serialize(out)
    }
}

/// What a client proves its identity with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// The name of the user.
    pub access_key: String,
    pub secret_key: Secret,
}

impl Credentials {
    /// Reads `{"accessKey": ..., "secretKey": ...}`.
    pub fn from_json(text: &str) -> Result<Self, Invalid> {
        Ok(crate::User::super_user_from_json(text)?.credentials())
    }

    /// Signs a request. Its fields and body must not change afterwards.
    pub fn sign(&self, command: &mut RemotingCommand) {
        signature::sign(command, self);
    }

    /// Returns the value of an HTTP `authorization` header.
    pub fn to_basic(&self) -> String {
        let pair = format!("{}:{}", self.access_key, self.secret_key.expose());
        format!("Basic {}", STANDARD.encode(pair))
    }

    /// Reads the value of an HTTP `authorization` header.
    pub fn from_basic(header: &str) -> Option<Self> {
        let (_, encoded) = header
            .split_once(' ')
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Basic"))?;
        let pair = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        let (name, secret) = pair.split_once(':')?;
        Some(Self {
            access_key: name.to_owned(),
            secret_key: Secret::new(secret),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_with_a_colon_passes_a_header_and_is_never_printed() {
        let credentials =
            Credentials::from_json(r#"{"accessKey":"ann","secretKey":"top:sécret"}"#).unwrap();
        assert!(!format!("{credentials:?}").contains("top"));
        assert_eq!(
            Credentials::from_basic(&credentials.to_basic()),
            Some(credentials)
        );
        for bad in [
            r#"{"accessKey":"ann","secretKey":"7654321"#,
            r#""7654321""#,
            "ann:7654321",
        ] {
            assert!(
                !Credentials::from_json(bad)
                    .unwrap_err()
                    .0
                    .contains("7654321")
            );
        }
    }
}

//! Generates the keys and passwords that a plan asks for.

use k8s_openapi::jiff::Timestamp;
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{Data, Generate, InnerUser, SecretWrite};
use crate::names::INNER_USER;
use crate::pki::issue;

const PASSWORD_BYTES: usize = 24;

impl SecretWrite {
    /// Returns the complete content.
    pub(crate) fn content(&self, now: Timestamp) -> Result<Data, String> {
        let mut data = self.data.clone();
        let issued = match &self.generate {
            None => return Ok(data),
            Some(Generate::Password) => return with_password(data, now),
            Some(Generate::Ca { cluster }) => issue::ca(cluster, now),
            Some(Generate::Server { ca, names }) => issue::server(ca, names, now),
            Some(Generate::Peer { ca, uri }) => issue::peer(ca, uri, now),
        };
        data.0.extend(
            issued
                .map_err(|error| format!("issue a certificate: {error}"))?
                .0,
        );
        Ok(data)
    }
}

fn with_password(mut data: Data, now: Timestamp) -> Result<Data, String> {
    let mut bytes = [0; PASSWORD_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| "the system provides no random numbers")?;
    let password = hex::encode(bytes);
    let (access_key, secret_key, alternate_secret_key) = match InnerUser::read(&data) {
        Some(user) => (user.access_key, user.secret_key, Some(password)),
        None => (INNER_USER.to_owned(), password, None),
    };
    let user = InnerUser {
        access_key,
        secret_key,
        alternate_secret_key,
        revision: now.to_string(),
    };
    user.write(&mut data);
    Ok(data)
}

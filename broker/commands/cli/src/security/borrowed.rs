//! The credentials and TLS of a broker's file, for a command that may run on another machine or as another user. The files
//! that they name may then be missing, and the command uses the others.

use std::sync::Once;

use raftmq_auth::Credentials;
use raftmq_tls::{ClientOptions, PemFile, PemFiles, TlsError};

use super::{Layers, Settings};
use crate::output::note;

/// Removes the files that cannot be used here, and says why.
pub fn usable_tls(tls: ClientOptions) -> ClientOptions {
    without_unusable(tls, &ClientOptions::default())
}

/// Returns the settings that count below those that were `given`.
///
/// Without its authority no broker can be verified. Unless TLS is asked for, the command then uses nothing of the file:
/// the broker's credentials must not travel in plain text.
pub(crate) fn borrowed(
    credentials: Option<Credentials>,
    tls: Option<ClientOptions>,
    given: &Layers,
) -> Settings {
    let is_decided = given.0.iter().any(|layer| layer.uses_tls().is_some());
    let Some(tls) = tls.filter(|_| !is_decided || given.tls().is_some()) else {
        return Settings::of(credentials, None);
    };
    let needs_authority = tls.ca_file.is_some() && !tls.insecure;
    let usable = without_unusable(tls, &given.tls().unwrap_or_default());
    match needs_authority && usable.ca_file.is_none() && !is_decided {
        true => Settings::default(),
        false => Settings::of(credentials, Some(usable)),
    }
}

/// Does not look at the files that `given` replaces.
fn without_unusable(mut tls: ClientOptions, given: &ClientOptions) -> ClientOptions {
    /// A command may connect once for each broker name.
    static TOLD: Once = Once::new();
    let mut notes = Vec::new();
    let replaces_authority = given.ca_file.is_some() || given.insecure;
    if !replaces_authority && let Err(error) = check_authority(&tls) {
        tls.ca_file = None;
        notes.push(format!("the broker's authority is not used: {error}"));
    }
    if given.cert_file.is_none()
        && let Err(error) = check_identity(&tls)
    {
        (tls.cert_file, tls.key_file) = (None, None);
        notes.push(format!("the broker's certificate is not used: {error}"));
    }
    TOLD.call_once(|| notes.iter().for_each(|text| note(text)));
    tls
}

fn check_authority(tls: &ClientOptions) -> Result<(), TlsError> {
    let files = PemFiles {
        trust: (tls.ca_file.as_ref()).map(|path| PemFile::new("the authority", path)),
        ..PemFiles::default()
    };
    files.load().map(drop)
}

fn check_identity(tls: &ClientOptions) -> Result<(), TlsError> {
    let files = PemFiles {
        certificate: (tls.cert_file.as_ref()).map(|path| PemFile::new("the certificate", path)),
        key: (tls.key_file.as_ref()).map(|path| PemFile::new("the key", path)),
        ..PemFiles::default()
    };
    files.load().map(drop)
}

#[cfg(test)]
mod tests {
    use raftmq_auth::Secret;

    use super::*;

    /// Returns what counts, if a broker's files are all missing.
    fn layers(given: &str) -> Layers {
        let tls = ClientOptions {
            ca_file: Some("missing/ca.crt".into()),
            cert_file: Some("missing/broker.crt".into()),
            key_file: Some("missing/broker.key".into()),
            server_names: vec!["mq.example".to_owned()],
            insecure: false,
        };
        let credentials = Credentials {
            access_key: "inner".to_owned(),
            secret_key: Secret::new("secret"),
        };
        let mut layers = Layers(vec![serde_json::from_str(given).unwrap()]);
        let last = borrowed(Some(credentials), Some(tls), &layers);
        layers.0.push(last);
        layers
    }

    #[test]
    fn a_given_authority_is_used_with_the_rest_of_the_file() {
        let layers = layers(r#"{"tlsCaFile":"ca.crt"}"#);
        let tls = layers.tls().unwrap();
        assert_eq!((tls.ca_file, tls.cert_file), (Some("ca.crt".into()), None));
        assert_eq!(tls.server_names, ["mq.example"]);
        assert_eq!(layers.credentials().unwrap().unwrap().access_key, "inner");
    }

    #[test]
    fn a_missing_authority_neither_skips_the_check_nor_exposes_the_credentials() {
        assert!(!layers(r#"{"tls":true}"#).tls().unwrap().insecure);
        let silent = layers("{}");
        assert!(silent.tls().is_none() && silent.credentials().unwrap().is_none());
    }
}

//! Reads and checks certificates, with the same library that brokers use. Pure; `issue` makes new ones.

pub(crate) mod issue;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::Timestamp;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;

use crate::secrets::{CERTIFICATE, Data, PRIVATE_KEY};

/// Bytes in one line of a PEM file.
const PEM_LINE_BYTES: usize = 48;

/// A set of trusted CAs. Equal sets have the same text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bundle(BTreeSet<Vec<u8>>);

impl Bundle {
    /// Reads the certificates under `key`, of which there must be at least one.
    pub(crate) fn read(data: &Data, key: &str) -> Result<Self, String> {
        let found = certificates(data, key)?;
        let bundle = Self(found.iter().map(|der| der.to_vec()).collect());
        if bundle.roots().len() < bundle.0.len() {
            return Err(format!("{key} has a damaged certificate"));
        }
        Ok(bundle)
    }

    pub(crate) fn with(mut self, other: &Self) -> Self {
        self.0.extend(other.0.iter().cloned());
        self
    }

    pub(crate) fn contains(&self, other: &Self) -> bool {
        self.0.is_superset(&other.0)
    }

    pub(crate) fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.0.iter().map(|der| CertificateDer::from_slice(der)));
        roots
    }

    /// Returns the CA under which a certificate is valid; `None` if it has expired or is from another CA.
    pub(crate) fn anchor_of(&self, identity: &Identity, now: Timestamp) -> Option<Self> {
        let mut each = self.0.iter().map(|der| Self([der.clone()].into()));
        each.find(|ca| identity.verify(ca, now).is_ok())
    }

    pub(crate) fn pem(&self) -> String {
        let block = |der: &Vec<u8>| {
            let lines = der
                .chunks(PEM_LINE_BYTES)
                .map(|line| STANDARD.encode(line) + "\n");
            let lines: String = lines.collect();
            format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
        };
        self.0.iter().map(block).collect()
    }
}

/// A certificate with its chain and its private key.
pub(crate) struct Identity {
    pub(crate) key: CertifiedKey,
    pub(crate) expires: Timestamp,
    /// Its DNS names, IP addresses and URIs.
    pub(crate) names: BTreeSet<String>,
}

impl Identity {
    /// Reads `tls.crt` and `tls.key`. Errors never quote them.
    pub(crate) fn read(data: &Data) -> Result<Self, String> {
        let chain = certificates(data, CERTIFICATE)?;
        let first = chain
            .first()
            .and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        let (_, first) = first.ok_or_else(|| format!("{CERTIFICATE} has a damaged certificate"))?;
        let expires = Timestamp::from_second(first.validity().not_after.timestamp());
        let names = first.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let names = names.filter_map(name_text).collect();
        let key = PrivateKeyDer::from_pem_slice(data.text(PRIVATE_KEY).as_bytes())
            .map_err(|_| format!("{PRIVATE_KEY} has no unencrypted private key in PEM format"))?;
        let key = CertifiedKey::from_der(chain.clone(), key, &provider())
            .map_err(|error| format!("{PRIVATE_KEY} does not fit {CERTIFICATE}: {error}"))?;
        Ok(Self {
            key,
            expires: expires.unwrap_or(Timestamp::MAX),
            names,
        })
    }

    /// Checks that a client that trusts `bundle` accepts it as the certificate of a server.
    pub(crate) fn verify(&self, bundle: &Bundle, now: Timestamp) -> Result<(), rustls::Error> {
        let seconds = Duration::from_secs(now.as_second().unsigned_abs());
        verify_server_cert_signed_by_trust_anchor(
            &self.parsed()?,
            &bundle.roots(),
            self.key.cert.get(1..).unwrap_or_default(),
            UnixTime::since_unix_epoch(seconds),
            provider().signature_verification_algorithms.all,
        )
    }

    pub(crate) fn is_valid_for(&self, name: &str) -> bool {
        match (self.parsed(), ServerName::try_from(name)) {
            (Ok(parsed), Ok(name)) => verify_server_name(&parsed, &name).is_ok(),
            _ => false,
        }
    }

    fn parsed(&self) -> Result<ParsedCertificate<'_>, rustls::Error> {
        ParsedCertificate::try_from(self.key.end_entity_cert()?)
    }
}

/// Returns a DNS name or an IP address as [`Identity::names`] has it; `None` if it is neither.
pub(crate) fn canonical_name(name: &str) -> Option<String> {
    if let Ok(ip) = name.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Some(ip.to_string());
    }
    ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).ok()?;
    Some(name.trim_end_matches('.').to_ascii_lowercase())
}

/// Says why a certificate is refused. The words of rustls have the current time, with which a status would never rest.
pub(crate) fn explain(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(cause) = error else {
        return error.to_string();
    };
    match cause {
        CertificateError::ExpiredContext { .. } => "the certificate has expired".to_owned(),
        CertificateError::NotValidYetContext { .. } => {
            "the certificate is not valid yet".to_owned()
        }
        CertificateError::UnknownIssuer => "the certificate is from another CA".to_owned(),
        other => other.to_string(),
    }
}

/// Returns the digest by which brokers report a file.
pub(crate) fn digest(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

fn certificates(data: &Data, key: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = data.get(key).ok_or_else(|| format!("{key} is missing"))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| format!("{key} has no certificate in PEM format"))
}

fn name_text(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(text) | GeneralName::URI(text) => Some(text.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ip = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Returns the cryptography that TLS uses.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but needs only a C compiler"
)]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

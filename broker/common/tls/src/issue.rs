//! Makes a CA, and certificates that it signs. Keys are ECDSA P-256, which all of RocketMQ's clients accept.

use std::{fmt, net::IpAddr, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

/// How long before its making a certificate is valid, for machines whose clocks are behind.
const BACKDATED: Duration = Duration::from_hours(1);

/// Why no certificate was made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// What is wrong with the certificate of the CA.
    #[error("{0}")]
    CaCertificate(&'static str),
    /// What is wrong with the key of the CA.
    #[error("{0}")]
    CaKey(&'static str),
    #[error("'{0}' is neither a host name nor an IP address")]
    Host(String),
    #[error("make a certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// A certificate and its private key, both as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Issued").finish_non_exhaustive()
    }
}

/// Whom a certificate is for.
#[derive(Debug)]
pub struct Subject<'a> {
    pub common_name: &'a str,
    /// Names and addresses at which clients reach it.
    pub hosts: &'a [String],
    /// Its name as a member of a group.
    pub uri: Option<String>,
}

/// Whom an existing certificate is for, as in a [`Subject`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Holder {
    pub common_name: Option<String>,
    pub hosts: Vec<String>,
    pub uri: Option<String>,
}

impl Holder {
    /// Reads the first certificate of a PEM text, which may have expired. `None` if there is none, or it is that of a CA.
    #[must_use]
    pub fn of(pem: &str) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let (_, parsed) = parse_x509_certificate(&der).ok()?;
        Self::of_der(&der).filter(|_| !parsed.is_ca())
    }

    /// Reads any certificate. A server may have a self-signed one, which is that of a CA too.
    pub(crate) fn of_der(der: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let common_name = parsed.subject().iter_common_name().next();
        let mut holder = Self {
            common_name: common_name
                .and_then(|name| name.as_str().ok())
                .map(str::to_owned),
            ..Self::default()
        };
        let names = parsed.subject_alternative_name().ok()?;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match *name {
                GeneralName::DNSName(host) => holder.hosts.push(host.to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                    let address = short.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
                    holder.hosts.push(address.ok()?.to_string());
                }
                GeneralName::URI(uri) => holder.uri = holder.uri.or_else(|| Some(uri.to_owned())),
                _ => {}
            }
        }
        Some(holder)
    }
}

/// Makes a CA.
///
/// # Errors
/// When the system has no random numbers.
pub fn authority(lifetime: Duration) -> Result<Issued, IssueError> {
    let key = KeyPair::generate()?;
    // Two CAs share a bundle during a rotation, and some clients tell them apart by name alone.
    let mark = key
        .public_key_raw()
        .last_chunk::<4>()
        .copied()
        .unwrap_or_default();
    let name = format!("RaftMQ CA {:08x}", u32::from_be_bytes(mark));
    let mut params = params(&name, &[], lifetime)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(Issued {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Makes a certificate for both ends of a connection.
///
/// # Errors
/// When a host is malformed, or the CA cannot sign for that long.
pub fn certificate(
    ca: &Issued,
    subject: Subject<'_>,
    lifetime: Duration,
) -> Result<Issued, IssueError> {
    for host in subject.hosts {
        let name = host.strip_prefix("*.").unwrap_or(host);
        ServerName::try_from(name).map_err(|_| IssueError::Host(host.clone()))?;
    }
    let mut params = params(subject.common_name, subject.hosts, lifetime)?;
    if let Some(uri) = subject.uri {
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    }
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    // A CA that was made a moment ago for as many days is good enough.
    let (issuer, ca_end) = issuer(ca, (params.not_after - BACKDATED).unix_timestamp())?;
    let excess = u64::try_from(params.not_after.unix_timestamp() - ca_end).unwrap_or(0);
    params.not_after -= Duration::from_secs(excess);
    let key = KeyPair::generate()?;
    Ok(Issued {
        certificate: params.signed_by(&key, &issuer)?.pem(),
        key: key.serialize_pem(),
    })
}

fn params(
    name: &str,
    hosts: &[String],
    lifetime: Duration,
) -> Result<CertificateParams, IssueError> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    (params.not_before, params.not_after) = (now - BACKDATED, now + lifetime);
    Ok(params)
}

/// Reads a CA that must be valid `until` then, and returns its end too. Unit: s since 1970.
fn issuer(ca: &Issued, until: i64) -> Result<(Issuer<'static, KeyPair>, i64), IssueError> {
    use IssueError::{CaCertificate, CaKey};

    let malformed = || CaCertificate("not a certificate in PEM format");
    let der = CertificateDer::from_pem_slice(ca.certificate.as_bytes()).map_err(|_| malformed())?;
    let (_, parsed) = parse_x509_certificate(&der).map_err(|_| malformed())?;
    let key = KeyPair::from_pem(&ca.key)
        .map_err(|_| CaKey("not an unencrypted PKCS#8 key in PEM format"))?;
    if !parsed.is_ca() {
        return Err(CaCertificate("not the certificate of a CA"));
    }
    if *parsed.public_key().subject_public_key.data != *key.public_key_raw() {
        return Err(CaKey(
            "the key does not belong to the certificate of the CA",
        ));
    }
    let end = parsed.validity().not_after.timestamp();
    if end < until {
        return Err(CaCertificate(
            "the CA expires before the certificate would; ask for fewer days, or make a new CA",
        ));
    }
    Ok((Issuer::from_ca_cert_der(&der, key)?, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_ends_with_a_ca_that_is_a_moment_older() {
        let day = Duration::from_hours(24);
        let ca = authority(day).unwrap();
        let issue = |lifetime| {
            let subject = Subject {
                common_name: "a",
                hosts: &[],
                uri: None,
            };
            certificate(&ca, subject, lifetime)
        };
        let end = |issued: &Issued| {
            let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
            parse_x509_certificate(&der).unwrap().1.validity().not_after
        };
        assert_eq!(end(&issue(day + Duration::from_secs(5)).unwrap()), end(&ca));
        assert!(issue(2 * day).is_err());
    }
}

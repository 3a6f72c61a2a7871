//! Reads certificates, private keys and trust bundles from PEM files.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use pkcs8::{EncryptedPrivateKeyInfo, SecretDocument};
use raftmq_auth::Secret;
use raftmq_text::{Text, bytes_of};
use rustls::{
    RootCertStore,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use sha2::{Digest as _, Sha256};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use crate::TlsError;
use crate::issue::Holder;

/// Largest file. The bundle of all public authorities has a quarter of a megabyte.
const FILE_BYTES_MAX: usize = 4 << 20;

const ENCRYPTED_LABEL: &str = "ENCRYPTED PRIVATE KEY";
const OLD_ENCRYPTION: &str =
    "the key's encryption is not supported; convert it with `openssl pkcs8 -topk8 -v2 aes-256-cbc`";

/// A file, and the configuration key that names it.
#[derive(Debug, Clone)]
pub struct PemFile {
    pub key: &'static str,
    pub path: PathBuf,
}

impl PemFile {
    pub fn new(key: &'static str, path: impl AsRef<Path>) -> Self {
        Self {
            key,
            path: path.as_ref().to_owned(),
        }
    }

    pub(crate) fn optional(key: &'static str, path: Option<&PathBuf>) -> Option<Self> {
        path.map(|path| Self::new(key, path))
    }

    fn read(&self) -> Result<Content<'_>, TlsError> {
        match bytes_of(&self.path, FILE_BYTES_MAX) {
            Ok(bytes) => Ok(Content { file: self, bytes }),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                Err(TlsError::file(&self.path, "is too large for a PEM file"))
            }
            Err(error) => Err(TlsError::file(
                &self.path,
                format_args!("read {}: {error}", self.key),
            )),
        }
    }
}

/// The files of one side of a connection.
#[derive(Debug, Clone, Default)]
pub struct PemFiles {
    /// The own certificate, followed by those of intermediate authorities.
    pub certificate: Option<PemFile>,
    pub key: Option<PemFile>,
    /// Needed if the key is encrypted.
    pub password: Option<Secret>,
    /// The authorities that may sign the other side's certificate.
    pub trust: Option<PemFile>,
}

/// The checked content of [`PemFiles`].
#[derive(Debug)]
pub struct Material {
    /// A certificate chain, and the key that belongs to it.
    pub identity: Option<Arc<CertifiedKey>>,
    /// Never empty.
    pub(crate) roots: Option<Arc<RootCertStore>>,
    pub(crate) summaries: Vec<Summary>,
}

/// What status and metrics show of a file with certificates.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) file: PemFile,
    /// SHA-256 of the file, in hexadecimal digits.
    pub(crate) digest: String,
    /// Validity of the certificate that expires first. Unit: s since 1970.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// The names and addresses in its first certificate.
    pub(crate) hosts: Vec<String>,
}

impl PemFiles {
    /// Reads and checks the files.
    pub fn load(&self) -> Result<Material, TlsError> {
        self.read()?.parse()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &PemFile> {
        [&self.certificate, &self.key, &self.trust]
            .into_iter()
            .flatten()
    }

    pub(crate) fn read(&self) -> Result<Contents<'_>, TlsError> {
        let pair = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => Some([certificate.read()?, key.read()?]),
            (Some(alone), None) | (None, Some(alone)) => {
                return Err(TlsError::file(
                    &alone.path,
                    "a certificate and its key must be given together",
                ));
            }
            (None, None) => None,
        };
        Ok(Contents {
            pair,
            password: self.password.as_ref(),
            trust: self.trust.as_ref().map(PemFile::read).transpose()?,
        })
    }
}

/// The bytes of [`PemFiles`].
pub(crate) struct Contents<'a> {
    pair: Option<[Content<'a>; 2]>,
    password: Option<&'a Secret>,
    trust: Option<Content<'a>>,
}

impl Contents<'_> {
    /// Returns a text that changes with any of the files.
    pub(crate) fn version(&self) -> String {
        self.pair
            .iter()
            .flatten()
            .chain(&self.trust)
            .map(Content::digest)
            .collect()
    }

    pub(crate) fn parse(&self) -> Result<Material, TlsError> {
        let mut material = Material {
            identity: None,
            roots: None,
            summaries: Vec::new(),
        };
        if let Some([certificate, key]) = &self.pair {
            let (chain, summary) = certificate.certificates()?;
            let private = private_key(key.text()?.as_bytes(), self.password)
                .map_err(|cause| key.error(cause))?;
            let signer = any_supported_type(&private).map_err(|_| {
                key.error(
                    "the key must be RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519",
                )
            })?;
            // The check in rustls refuses X.509 version 1, which RocketMQ's guide makes and Java accepts.
            if signer.public_key().as_deref() != Some(certificate.x509(&chain[0])?.public_key().raw)
            {
                let path = certificate.file.path.display();
                return Err(key.error(&format!(
                    "the key does not belong to the first certificate in {path}"
                )));
            }
            material.identity = Some(Arc::new(CertifiedKey::new(chain, signer)));
            material.summaries.push(summary);
        }
        if let Some(trust) = &self.trust {
            let (authorities, summary) = trust.certificates()?;
            let mut roots = RootCertStore::empty();
            for authority in authorities {
                roots
                    .add(authority)
                    .map_err(|error| trust.error(&error.to_string()))?;
            }
            material.roots = Some(Arc::new(roots));
            material.summaries.push(summary);
        }
        Ok(material)
    }
}

struct Content<'a> {
    file: &'a PemFile,
    bytes: Vec<u8>,
}

impl Content<'_> {
    fn error(&self, cause: &str) -> TlsError {
        TlsError::file(&self.file.path, cause)
    }

    fn text(&self) -> Result<Text, TlsError> {
        Text::decode(&self.bytes).map_err(|error| self.error(&error.to_string()))
    }

    fn digest(&self) -> String {
        hex::encode(Sha256::digest(&self.bytes))
    }

    /// Returns at least one certificate.
    fn certificates(&self) -> Result<(Vec<CertificateDer<'static>>, Summary), TlsError> {
        let all: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(self.text()?.as_bytes()).collect();
        // The parser's error quotes the file, which may also contain a key.
        let all = all.map_err(|_| self.error("a PEM section is damaged or incomplete"))?;
        let mut periods = Vec::new();
        for certificate in &all {
            let validity = self.x509(certificate)?.tbs_certificate.validity;
            periods.push((
                validity.not_after.timestamp(),
                validity.not_before.timestamp(),
            ));
        }
        let first = periods.into_iter().min();
        let (not_after, not_before) =
            first.ok_or_else(|| self.error("contains no certificate in PEM format"))?;
        let holder = all.first().and_then(|der| Holder::of_der(der));
        Ok((
            all,
            Summary {
                hosts: holder.map(|holder| holder.hosts).unwrap_or_default(),
                file: self.file.clone(),
                digest: self.digest(),
                not_before,
                not_after,
            },
        ))
    }

    fn x509<'a>(&self, der: &'a [u8]) -> Result<X509Certificate<'a>, TlsError> {
        let parsed = parse_x509_certificate(der).map(|(_, certificate)| certificate);
        parsed.map_err(|_| self.error("a certificate is not valid X.509"))
    }
}

/// Returns when the first certificate of a file expires. Unit: s since 1970.
///
/// # Errors
/// When the file cannot be read, or has no certificate.
pub fn expiry_of(path: &Path) -> Result<i64, TlsError> {
    let files = PemFiles {
        trust: Some(PemFile::new("certificate", path)),
        ..PemFiles::default()
    };
    let contents = files.read()?;
    let content = contents
        .trust
        .ok_or_else(|| TlsError::file(path, "cannot be read"))?;
    Ok(content.certificates()?.1.not_after)
}

fn private_key(
    bytes: &[u8],
    password: Option<&Secret>,
) -> Result<PrivateKeyDer<'static>, &'static str> {
    let text = String::from_utf8_lossy(bytes);
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(OLD_ENCRYPTION);
    }
    let Some(begin) = text.find(&format!("-----BEGIN {ENCRYPTED_LABEL}-----")) else {
        return PrivateKeyDer::from_pem_slice(text.as_bytes())
            .map_err(|_| "contains no private key in PEM format");
    };
    let end = format!("-----END {ENCRYPTED_LABEL}-----");
    let section = text[begin..]
        .split_inclusive(&end)
        .next()
        .unwrap_or_default();
    let (_, document) = SecretDocument::from_pem(section)
        .map_err(|_| "the encrypted key is damaged or incomplete")?;
    let encrypted = EncryptedPrivateKeyInfo::try_from(document.as_bytes()).ok();
    let encrypted = encrypted
        .filter(|key| key.encryption_algorithm.pbes2().is_some())
        .ok_or(OLD_ENCRYPTION)?;
    let password = password
        .filter(|password| !password.expose().is_empty())
        .ok_or("the key is encrypted, and no password is set")?;
    let key = encrypted
        .decrypt(password.expose())
        .map_err(|_| "the password does not decrypt the key")?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

/// For `raftmq::fuzzing`: returns whether bytes are usable as certificates, and as a private key. There is no password,
/// because a file sets the cost of its own decryption.
#[must_use]
pub fn fuzz_pem(bytes: &[u8]) -> (bool, bool) {
    let content = Content {
        file: &PemFile::new("key", "file"),
        bytes: bytes.to_vec(),
    };
    let certificates = content.certificates();
    if let Ok((chain, _)) = &certificates {
        let names = |id| {
            crate::peer::GroupName::new("c", "b")
                .check(chain, id)
                .is_ok()
        };
        assert!(
            names(None) || !names(Some(1)),
            "a node's certificate is one of its group"
        );
    }
    (certificates.is_ok(), private_key(bytes, None).is_ok())
}

/// For `raftmq::fuzzing`: returns a certificate and its key, the same each time.
#[must_use]
pub fn fuzz_pem_example() -> Option<String> {
    // PKCS#8 of an Ed25519 key, up to its seed. Source: RFC 8410.
    let head = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let key = rcgen::KeyPair::try_from([&head[..], &[0; 32]].concat()).ok()?;
    let mut request = rcgen::CertificateParams::new(["localhost".to_owned()]).ok()?;
    request
        .subject_alt_names
        .push(rcgen::SanType::URI("raftmq://c/b/1".try_into().ok()?));
    let certificate = request.self_signed(&key).ok()?;
    Some(certificate.pem() + &key.serialize_pem())
}

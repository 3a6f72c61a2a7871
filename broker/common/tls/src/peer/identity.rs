//! A member's certificate and trusted CAs, as settings for rustls.

use std::{
    collections::HashMap,
    io,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use rustls::{
    ClientConfig, CommonState, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier,
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use x509_parser::parse_x509_certificate;

use super::{
    GroupName,
    link::Chain,
    locked,
    report::{denied, explain},
};
use crate::{Material, TlsError, provider};

/// The application protocol. A certificate may serve client ports too, whose connections must not pass for these.
const PROTOCOL: &[u8] = b"raftmq-peer";
/// Most chains that are remembered as verified: two for each member of the largest group.
const VERIFIED_MAX: usize = 64;

/// The member that a certificate must be for.
#[derive(Debug)]
pub(super) struct Owner {
    pub group: GroupName,
    pub id: OnceLock<u64>,
    /// The file, for errors.
    pub certificate: PathBuf,
}

impl Owner {
    /// Checks the own certificate as the others will, so that a wrong file never shuts this member out.
    pub(super) fn check(&self, identity: &Identity) -> Result<(), TlsError> {
        let chain = &identity.own.cert;
        let named = self.group.check(chain, self.id.get().copied());
        let checked = named.and_then(|()| identity.verify(chain));
        checked.map_err(|cause| TlsError::file(&self.certificate, cause))
    }

    /// Returns the other side's certificates after a handshake, if they are for this group and for node `id`.
    pub(super) fn peer_of(&self, session: &CommonState, id: Option<u64>) -> io::Result<Chain> {
        let chain = session.peer_certificates().unwrap_or_default();
        self.group.check(chain, id).map_err(denied)?;
        if session.alpn_protocol() != Some(PROTOCOL) {
            return Err(denied("it does not speak the protocol of the Raft port"));
        }
        Ok(chain.to_vec())
    }
}

/// One version of the three files.
pub(super) struct Identity {
    pub own: Arc<CertifiedKey>,
    trust: Arc<Trust>,
    /// Chains that have passed [`Self::verify`], and when they expire. Unit: s since 1970.
    verified: Mutex<HashMap<Chain, i64>>,
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
}

impl Identity {
    pub(super) fn new(material: &Material, owner: &Owner) -> Result<Self, TlsError> {
        let (Some(own), Some(roots)) = (&material.identity, &material.roots) else {
            return Err(TlsError::setting("raftTlsTrustCertPath is not set"));
        };
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider());
        let trust = Arc::new(Trust {
            roots: Arc::clone(roots),
            clients: clients.build().map_err(TlsError::setting)?,
            algorithms: provider().signature_verification_algorithms,
        });
        let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(own)));
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&trust) as _)
            .with_client_cert_resolver(Arc::clone(&resolver) as _);
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&trust.clients))
            .with_cert_resolver(resolver);
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        // A resumed session would skip the check of the certificate.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let identity = Self {
            own: Arc::clone(own),
            trust,
            verified: Mutex::default(),
            client: Arc::new(client),
            server: Arc::new(server),
        };
        owner.check(&identity)?;
        Ok(identity)
    }

    /// Checks that certificates are trusted and valid now, for both ends of a connection.
    pub(super) fn verify(&self, chain: &Chain) -> Result<(), String> {
        let (now, mut verified) = (UnixTime::now(), locked(&self.verified));
        if verified
            .get(chain)
            .is_some_and(|expiry| now.as_secs().cast_signed() < *expiry)
        {
            return Ok(());
        }
        let split = chain.split_first().ok_or(Error::NoCertificatesPresented);
        let checked = split.and_then(|(own, rest)| {
            self.trust.clients.verify_client_cert(own, rest, now)?;
            self.trust.verify_server(own, rest, now)
        });
        checked.map_err(|error| explain(&error))?;
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(chain.clone(), chain.iter().map(expiry).min().unwrap_or(0));
        Ok(())
    }
}

fn expiry(certificate: &CertificateDer<'_>) -> i64 {
    parse_x509_certificate(certificate)
        .map_or(0, |(_, parsed)| parsed.validity().not_after.timestamp())
}

/// Checks a certificate without its host names: members move, and their names are URIs.
#[derive(Debug)]
struct Trust {
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    fn verify_server(
        &self,
        own: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            rest,
            now,
            self.algorithms.all,
        )
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_server(certificate, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

//! Decides which certificates to accept. Chains, names and signatures are checked by rustls.
//!
//! A process always accepts the certificate of its own ports, from a peer that proves to have the key. So a broker
//! reaches its embedded name server, whatever names and usages that certificate has.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{Material, TlsError, server::OwnCertificate};

/// Returns the authorities of the trust file, or else those of the system.
pub(crate) fn roots_of(material: &Material) -> Result<Arc<RootCertStore>, TlsError> {
    if let Some(roots) = &material.roots {
        return Ok(Arc::clone(roots));
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(TlsError::setting(
            "no CA file is set, and this system has no trusted certificates",
        ));
    }
    Ok(Arc::new(roots))
}

fn is_root(roots: &RootCertStore, certificate: &CertificateDer<'_>) -> bool {
    let mut alone = RootCertStore::empty();
    alone.add(certificate.clone()).is_ok()
        && alone.roots.iter().all(|root| roots.roots.contains(root))
}

/// The methods that both traits have. Without `trust` any key would do, so its signature is not checked either.
macro_rules! signature_checks {
    () => {
        signature_checks!(verify_tls12_signature);
        signature_checks!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
    ($verify:ident) => {
        fn $verify(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            match self.trust {
                Some(_) => $verify(message, certificate, signature, &self.algorithms),
                None => Ok(HandshakeSignatureValid::assertion()),
            }
        }
    };
}

/// Checks the certificate of a server.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    /// `None` accepts every certificate.
    pub(crate) trust: Option<Arc<RootCertStore>>,
    /// Accepted besides the host that was dialled. Routes have IP addresses, which certificates seldom do.
    pub(crate) names: Vec<ServerName<'static>>,
    pub(crate) own: Option<Arc<OwnCertificate>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_own = self.own.as_ref().is_some_and(|own| own.is(certificate));
        if let Some(roots) = self.trust.as_ref().filter(|_| !is_own) {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let algorithms = self.algorithms.all;
            match verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                algorithms,
            ) {
                // An authority is refused as a server, after its dates were checked. But `openssl req -x509` makes one, and
                // whoever has the key of a trusted authority could sign any certificate.
                Err(Error::InvalidCertificate(CertificateError::Other(_)))
                    if is_root(roots, certificate) => {}
                verified => verified?,
            }
            if !self
                .names
                .iter()
                .any(|name| verify_server_name(&parsed, name).is_ok())
            {
                verify_server_name(&parsed, dialled)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

/// Checks the certificate of a client.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    /// `None` accepts every certificate.
    pub(crate) trust: Option<Arc<dyn ClientCertVerifier>>,
    pub(crate) is_required: bool,
    pub(crate) own: Arc<OwnCertificate>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust
            .as_ref()
            .map(|trust| trust.root_hint_subjects())
            .unwrap_or_default()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.trust.as_ref().filter(|_| !self.own.is(certificate)) {
            Some(trust) => trust.verify_client_cert(certificate, intermediates, now),
            None => Ok(ClientCertVerified::assertion()),
        }
    }

    signature_checks!();
}

//! The accepting side: turns `tls.server.*` into settings of rustls.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use raftmq_config::{ClientAuth, TlsConfig};
use rustls::{
    ServerConfig, SignatureScheme,
    client::ResolvesClientCert,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier},
    sign::CertifiedKey,
};

use crate::{
    Material, PemFile, PemFiles, Reloading, TlsError,
    algorithms::Algorithms,
    provider,
    verify::{ClientVerifier, roots_of},
};

/// The certificate that the ports of this process show.
#[derive(Debug)]
pub(crate) struct OwnCertificate {
    configured: ArcSwapOption<CertifiedKey>,
    /// Only in test mode. Made at the first use, which most processes never have.
    self_signed: Option<OnceLock<Option<Arc<CertifiedKey>>>>,
}

impl OwnCertificate {
    pub(crate) fn new(config: &TlsConfig) -> Self {
        Self {
            configured: ArcSwapOption::empty(),
            self_signed: config.test_mode.then(OnceLock::new),
        }
    }

    fn get(&self) -> Option<Arc<CertifiedKey>> {
        let make = || {
            tracing::warn!(
                "TLS uses a self-signed certificate, which no client can verify; set tls.server.certPath"
            );
            self_signed()
                .inspect_err(|error| tracing::error!(%error, "failed to make a certificate"))
                .ok()
        };
        self.configured
            .load_full()
            .or_else(|| self.self_signed.as_ref()?.get_or_init(make).clone())
    }

    pub(crate) fn is(&self, certificate: &CertificateDer<'_>) -> bool {
        let own = self
            .configured
            .load_full()
            .or_else(|| self.self_signed.as_ref()?.get()?.clone());
        own.is_some_and(|own| own.cert.first() == Some(certificate))
    }
}

fn self_signed() -> Result<Arc<CertifiedKey>, TlsError> {
    let made =
        rcgen::generate_simple_self_signed(["localhost".to_owned()]).map_err(TlsError::setting)?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    Ok(Arc::new(CertifiedKey::from_der(
        vec![made.cert.der().clone()],
        key,
        &provider(),
    )?))
}

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.get()
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.get()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The settings for each kind of port. They differ in ALPN.
pub(crate) struct ServerConfigs {
    pub(crate) remoting: Arc<ServerConfig>,
    pub(crate) http: Arc<ServerConfig>,
}

/// Reads the files. Each successful load also puts its certificate into `own`.
pub(crate) fn load(
    config: &TlsConfig,
    algorithms: Algorithms,
    own: Arc<OwnCertificate>,
) -> Result<Reloading<ServerConfigs>, TlsError> {
    let (side, client_auth) = (&config.server, config.client_auth);
    let verifies = side.verifies();
    let files = PemFiles {
        certificate: PemFile::optional("tls.server.certPath", side.cert_path.as_ref()),
        key: PemFile::optional("tls.server.keyPath", side.key_path.as_ref()),
        password: Some(side.key_password.clone()),
        trust: PemFile::optional(
            "tls.server.trustCertPath",
            side.trust_path.as_ref().filter(|_| verifies),
        ),
    };
    Reloading::load(files, move |material: &Material| {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&algorithms.provider))
            .with_protocol_versions(&algorithms.versions)?;
        let trust = || {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots_of(material)?, provider());
            verifier.build().map_err(TlsError::setting)
        };
        let builder = match client_auth {
            ClientAuth::None => builder.with_no_client_auth(),
            ClientAuth::Optional | ClientAuth::Require => {
                builder.with_client_cert_verifier(Arc::new(ClientVerifier {
                    trust: verifies.then(trust).transpose()?,
                    is_required: client_auth == ClientAuth::Require,
                    own: Arc::clone(&own),
                    algorithms: algorithms.provider.signature_verification_algorithms,
                }))
            }
        };
        let mut remoting = builder.with_cert_resolver(Arc::clone(&own) as _);
        // Connections last long, and a resumed session would outlive its client's certificate.
        remoting.session_storage = Arc::new(NoServerSessionStorage {});
        remoting.send_tls13_tickets = 0;
        let mut http = remoting.clone();
        http.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        own.configured.store(material.identity.clone());
        Ok(ServerConfigs {
            remoting: Arc::new(remoting),
            http: Arc::new(http),
        })
    })
}

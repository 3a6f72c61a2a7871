//! The connecting side of TLS.

use std::{io, net::SocketAddr, path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use raftmq_host::{
    limits::CONNECT_TIMEOUT,
    net::{Listener, Net, PeerAdmission, PeerSecurity, Stream},
};
use rustls::{ClientConfig, client::Resumption, pki_types::ServerName, sign::SingleCertAndKey};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::{
    Material, PemFile, PemFiles, TlsError,
    algorithms::Algorithms,
    server::OwnCertificate,
    verify::{ServerVerifier, roots_of},
};

/// How a client checks servers, and what it shows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientOptions {
    /// The authorities to trust; without it, those of the system.
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// A server's certificate must fit the dialled host or one of these names.
    pub server_names: Vec<String>,
    /// Accepts every certificate.
    pub insecure: bool,
}

/// A network whose outgoing connections have TLS. Writers must flush them.
#[derive(Debug, Clone)]
pub struct TlsNet {
    net: Arc<dyn Net>,
    config: Arc<ClientConfig>,
}

impl TlsNet {
    /// Reads the files, once.
    pub fn new(net: Arc<dyn Net>, options: &ClientOptions) -> Result<Self, TlsError> {
        let files = PemFiles {
            certificate: PemFile::optional("the certificate", options.cert_file.as_ref()),
            key: PemFile::optional("the key", options.key_file.as_ref()),
            password: None,
            trust: PemFile::optional("the CA file", options.ca_file.as_ref()),
        };
        let settings = ClientSettings {
            algorithms: Algorithms::all(),
            verifies: !options.insecure,
            server_names: options.server_names.clone(),
            own: None,
        };
        Ok(Self {
            net,
            config: Arc::new(settings.build(&files.load()?)?),
        })
    }
}

impl Net for TlsNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.net.bind(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(connect(&*self.net, Arc::clone(&self.config), address))
    }

    fn peer_security(&self) -> Option<Arc<dyn PeerSecurity>> {
        None
    }

    fn peer_admission(&self) -> Option<Arc<dyn PeerAdmission>> {
        None
    }
}

/// What a client needs besides its files.
pub(crate) struct ClientSettings {
    pub(crate) algorithms: Algorithms,
    pub(crate) verifies: bool,
    pub(crate) server_names: Vec<String>,
    pub(crate) own: Option<Arc<OwnCertificate>>,
}

impl ClientSettings {
    pub(crate) fn build(&self, material: &Material) -> Result<ClientConfig, TlsError> {
        let Algorithms { provider, versions } = &self.algorithms;
        let verifier = ServerVerifier {
            trust: self.verifies.then(|| roots_of(material)).transpose()?,
            names: self
                .server_names
                .iter()
                .map(|name| server_name(name))
                .collect::<Result<_, _>>()?,
            own: self.own.clone(),
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match material.identity.clone() {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| {
        TlsError::Setting(format!(
            "the TLS server name {host:?} is not a host name or an IP address"
        ))
    })
}

pub(crate) async fn connect(
    net: &dyn Net,
    config: Arc<ClientConfig>,
    address: &str,
) -> io::Result<Stream> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name =
        server_name(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let handshake = TlsConnector::from(config).connect(name, net.connect(address).await?);
    let error = match timeout(CONNECT_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => return Ok(Box::new(stream)),
        Ok(Err(error)) => error,
        Err(_) => io::ErrorKind::TimedOut.into(),
    };
    let cause = match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
            "the server closed the connection; it may not have TLS".to_owned()
        }
        _ => error.to_string(),
    };
    Err(io::Error::new(
        error.kind(),
        HandshakeError {
            cause,
            source: error,
        },
    ))
}

/// Keeps the error of rustls, from which commands choose their advice.
#[derive(Debug, thiserror::Error)]
#[error("TLS handshake: {cause}")]
struct HandshakeError {
    cause: String,
    source: io::Error,
}

//! How a client reaches servers: over which network, with or without TLS, and as which user.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raftmq_auth::Credentials;
use raftmq_host::net::{Net, Stream};
use raftmq_remoting::{RemotingCommand, RequestCode};
use raftmq_tls::{ClientOptions, TlsError, TlsNet};
use tokio::time::timeout;

use crate::mismatch::{Mismatch, is_hang_up};
use crate::{ClientError, Connection};

/// Longest time spent on finding out why a server hung up.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens connections.
#[derive(Debug, Clone)]
pub struct Connector {
    net: Arc<dyn Net>,
    /// The same network with TLS, if TLS is used.
    tls: Option<Arc<dyn Net>>,
    checks_servers: bool,
    credentials: Option<Arc<Credentials>>,
}

impl Connector {
    /// Creates a connector without TLS and without credentials.
    #[must_use]
    pub fn new(net: Arc<dyn Net>) -> Self {
        Self {
            net,
            tls: None,
            checks_servers: false,
            credentials: None,
        }
    }

    /// Uses TLS for all connections.
    ///
    /// # Errors
    /// When a file of `options` cannot be used.
    pub fn with_tls(mut self, options: &ClientOptions) -> Result<Self, TlsError> {
        self.tls = Some(Arc::new(TlsNet::new(self.net.clone(), options)?));
        self.checks_servers = !options.insecure;
        Ok(self)
    }

    /// Signs all requests with these credentials.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Option<Credentials>) -> Self {
        self.credentials = credentials.map(Arc::new);
        self
    }

    /// Returns the credentials that requests are signed with.
    #[must_use]
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_deref()
    }

    /// Returns whether connections use TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns whether a server must prove who it is before anything is sent to it.
    #[must_use]
    pub fn checks_servers(&self) -> bool {
        self.checks_servers
    }

    /// Opens a byte stream to `address`, a `host:port`, for any protocol.
    ///
    /// # Errors
    /// When the connection or its handshake fails.
    pub async fn stream(&self, address: &str) -> io::Result<Stream> {
        let net = self.tls.as_ref().unwrap_or(&self.net);
        net.connect(address).await
    }

    /// Opens a connection for the remoting protocol.
    ///
    /// # Errors
    /// [`ClientError::Connection`].
    pub async fn open(&self, address: &str) -> Result<Connection, ClientError> {
        match self.stream(address).await {
            Ok(stream) => Ok(Connection::over(stream, address, Some(self.clone()))),
            Err(error) => Err(self.explain(address, error).await),
        }
    }

    /// Converts the error of a connection on which the server has not answered yet.
    pub(crate) async fn explain(&self, address: &str, error: io::Error) -> ClientError {
        let mismatch = if is_hang_up(&error) {
            let diagnosis = timeout(DIAGNOSIS_TIMEOUT, Box::pin(self.diagnose(address)));
            diagnosis.await.ok().flatten()
        } else {
            Mismatch::of(&error)
        };
        ClientError::Connection {
            address: address.to_owned(),
            source: mismatch.map_or(error, io::Error::other),
        }
    }

    /// A server that wants the other transport hangs up without a word, like one that is stopping. Only the first
    /// accepts the other transport and then hangs up again. The probes carry no credentials and no data.
    async fn diagnose(&self, address: &str) -> Option<Mismatch> {
        if let Some(tls) = &self.tls {
            probe(self.net.as_ref(), address).await.ok()?;
            let again = tls.connect(address).await.err()?;
            return is_hang_up(&again).then_some(Mismatch::NoTls);
        }
        let any_server = ClientOptions {
            insecure: true,
            ..ClientOptions::default()
        };
        let tls = TlsNet::new(self.net.clone(), &any_server).ok()?;
        tls.connect(address).await.ok()?;
        let again = probe(self.net.as_ref(), address).await;
        let hung_up =
            matches!(again, Err(ClientError::Connection { source, .. }) if is_hang_up(&source));
        hung_up.then_some(Mismatch::OnlyTls)
    }
}

/// Succeeds if a server answers a request, even with a refusal.
async fn probe(net: &dyn Net, address: &str) -> Result<(), ClientError> {
    let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
    let mut connection = Connection::open(net, address).await?;
    connection
        .exchange(&request, DIAGNOSIS_TIMEOUT)
        .await
        .map(drop)
}

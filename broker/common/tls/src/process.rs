//! The TLS of a broker or name server: the mode, and the files in force. All its ports but the Raft port share it.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    future::pending,
    mem::replace,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_config::{ClientAuth, TlsConfig, TlsMode};
use raftmq_host::{
    framing::frame_io::Refusals,
    net::{Net, Stream},
};
use raftmq_telemetry::metrics::TlsMetrics;
use rustls::ClientConfig;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_rustls::TlsAcceptor;

use crate::{
    HANDSHAKE_TIMEOUT, Peeked, Reloading, TlsError, Transport,
    algorithms::Algorithms,
    outgoing::{self, OutgoingNet},
    peer::PeerTls,
    server::{self, OwnCertificate, ServerConfigs},
};

/// What a port speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Remoting,
    /// Plain connections are admitted in every mode, for probes. The port must check each request.
    Http,
    Grpc,
}

/// A connection that may be served.
pub struct Admitted {
    pub stream: Stream,
    pub transport: Transport,
    /// Completes when the connection must end: it is plain, and the mode has changed to enforcing.
    pub revoked: BoxFuture<'static, ()>,
}

impl fmt::Debug for Admitted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("Admitted")
            .field(&self.transport)
            .finish()
    }
}

/// Accepts and opens connections as `tls.*` and `useTLS` say.
#[derive(Debug)]
pub struct Tls {
    mode: watch::Sender<TlsMode>,
    dials_tls: watch::Sender<bool>,
    client_auth: ClientAuth,
    server: Reloading<ServerConfigs>,
    client: Reloading<ClientConfig>,
    peers: Option<Arc<PeerTls>>,
    metrics: TlsMetrics,
    refusals: Mutex<Refusals>,
}

impl Default for Tls {
    fn default() -> Self {
        Self::load(&TlsConfig::default(), TlsMetrics::default())
            .expect("the defaults name no file or algorithm")
    }
}

impl Tls {
    /// Reads the configured files, in any mode, because that can change. [`Self::follow_files`] reloads them.
    pub fn load(config: &TlsConfig, metrics: TlsMetrics) -> Result<Self, TlsError> {
        let algorithms = Algorithms::of(config)?;
        let own = Arc::new(OwnCertificate::new(config));
        Ok(Self {
            mode: watch::Sender::new(config.mode),
            dials_tls: watch::Sender::new(config.dials_tls()),
            client_auth: config.client_auth,
            server: server::load(config, algorithms.clone(), Arc::clone(&own))?,
            client: outgoing::load(config, algorithms, own)?,
            peers: None,
            metrics,
            refusals: Mutex::default(),
        })
    }

    /// Adds the TLS of a broker's Raft port, so that its files are followed and reported with the others.
    #[must_use]
    pub fn with_peers(self, peers: Option<Arc<PeerTls>>) -> Self {
        Self { peers, ..self }
    }

    #[must_use]
    pub fn peers(&self) -> Option<&PeerTls> {
        self.peers.as_deref()
    }

    /// Reloads files that change. Never returns.
    pub async fn follow_files(&self) {
        let peers = async {
            if let Some(peers) = &self.peers {
                peers.run().await;
            }
        };
        futures::future::join3(
            peers,
            self.server.follow(&self.metrics),
            self.client.follow(&self.metrics),
        )
        .await;
    }

    /// Takes over the keys that can change at run time.
    pub fn apply(&self, config: &TlsConfig) {
        let dials_tls = config.dials_tls();
        self.dials_tls
            .send_if_modified(|old| replace(old, dials_tls) != dials_tls);
        self.mode
            .send_if_modified(|old| replace(old, config.mode) != config.mode);
    }

    #[must_use]
    pub fn mode(&self) -> TlsMode {
        *self.mode.borrow()
    }

    /// See [`TlsConfig::requires_certificates`].
    #[must_use]
    pub fn requires_certificates(&self) -> bool {
        self.mode() == TlsMode::Enforcing && self.client_auth == ClientAuth::Require
    }

    /// Returns the SHA-256 of each certificate and trust file in force, by configuration key.
    #[must_use]
    pub fn digests(&self) -> BTreeMap<String, String> {
        self.server
            .digests()
            .into_iter()
            .chain(self.client.digests())
            .chain(self.peers.iter().flat_map(|peers| peers.digests()))
            .collect()
    }

    /// Returns the network for calls to name servers and to the client ports of other brokers.
    #[must_use]
    pub fn outgoing(&self, net: &Arc<dyn Net>) -> Arc<dyn Net> {
        Arc::new(self.outgoing_net(net))
    }

    /// Like [`Self::outgoing`], but a plain connection lasts when TLS is switched on. Its owner ends it at a good moment,
    /// once [`Self::dials_tls`] says so.
    #[must_use]
    pub fn outgoing_uninterrupted(&self, net: &Arc<dyn Net>) -> Arc<dyn Net> {
        Arc::new(OutgoingNet {
            interrupts: false,
            ..self.outgoing_net(net)
        })
    }

    fn outgoing_net(&self, net: &Arc<dyn Net>) -> OutgoingNet {
        OutgoingNet {
            net: Arc::clone(net),
            config: self.client.clone(),
            dials_tls: self.dials_tls.subscribe(),
            interrupts: true,
        }
    }

    /// Whether new outgoing connections use TLS.
    #[must_use]
    pub fn dials_tls(&self) -> bool {
        *self.dials_tls.borrow()
    }

    /// Waits up to `idle` for the first byte of a client, and completes its handshake if it begins one. Returns `None`
    /// if the client leaves or is refused. Call it in the connection's task, so that it delays no other client.
    pub async fn accept(
        &self,
        mut stream: Peeked,
        peer: SocketAddr,
        protocol: Protocol,
        idle: Duration,
    ) -> Option<Admitted> {
        let transport = timeout(idle, stream.transport()).await.ok()?.ok()?;
        let mut modes = self.mode.subscribe();
        let mode = *modes.borrow_and_update();
        match (transport, mode, protocol) {
            (Transport::Tls, TlsMode::Disabled, _) => {
                self.refuse(peer, "disabled", &"TLS, but tls.server.mode=disabled")
            }
            // Boxed, so that plain connections do not carry its kilobytes.
            (Transport::Tls, ..) => return Box::pin(self.handshake(stream, peer, protocol)).await,
            (Transport::Plain, TlsMode::Enforcing, Protocol::Remoting | Protocol::Grpc) => {
                self.refuse_plain_text(peer)
            }
            (Transport::Plain, ..) => {
                let counted = (protocol != Protocol::Http).then(|| self.metrics.plain_connection());
                let revoked = Box::pin(async move {
                    while modes.changed().await.is_ok() && *modes.borrow() != TlsMode::Enforcing {}
                    drop(counted);
                });
                return Some(Admitted {
                    stream: Box::new(stream),
                    transport,
                    revoked,
                });
            }
        }
        None
    }

    async fn handshake(
        &self,
        stream: Peeked,
        peer: SocketAddr,
        protocol: Protocol,
    ) -> Option<Admitted> {
        let config = match protocol {
            Protocol::Remoting => Arc::clone(&self.server.current().remoting),
            Protocol::Http | Protocol::Grpc => Arc::clone(&self.server.current().http),
        };
        let done = timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await;
        let done = done.unwrap_or_else(|late| Err(late.into()));
        let stream = done
            .inspect_err(|error| self.refuse(peer, "handshake", error))
            .ok()?;
        Some(Admitted {
            stream: Box::new(stream),
            transport: Transport::Tls,
            revoked: Box::pin(pending()),
        })
    }

    /// Counts and logs that a client was refused for the lack of TLS.
    pub fn refuse_plain_text(&self, peer: SocketAddr) {
        self.refuse(peer, "plain_text", &"no TLS, but tls.server.mode=enforcing");
    }

    fn refuse(&self, peer: SocketAddr, reason: &str, cause: &dyn Display) {
        self.metrics.refused(reason);
        let due = self.refusals.lock().count(Instant::now());
        match due {
            Some(count) => {
                tracing::warn!(%peer, reason, %cause, count, "connections refused by the TLS settings")
            }
            None => {
                tracing::debug!(%peer, reason, %cause, "connection refused by the TLS settings")
            }
        }
    }
}

//! Mutual TLS on the Raft port.
//!
//! rustls checks that the other side has a certificate from a trusted CA. Before a frame is believed, the
//! [name](GroupName) in it is compared with this group, and with the node that was dialed or that the hello claims.
//!
//! Connections live for months, so each is judged again every second. One that no longer fits is retired: the side
//! that has dialed moves to a new one, and the old one closes after its requests had time to finish.

mod accept;
mod dial;
mod handshakes;
mod identity;
mod link;
mod name;
mod report;
mod review;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock, Weak},
};

use futures::future::{BoxFuture, join3};
use parking_lot::{Mutex, MutexGuard};
use raftmq_config::{BrokerConfig, TlsMode};
use raftmq_host::{
    lobby::Lobby,
    net::{Accepted, ClaimCheck, Net, PeerSecurity, Retirement, Stream},
};
use raftmq_telemetry::metrics::Metrics;
use tokio::io::BufReader;

pub use self::name::GroupName;
use self::{
    handshakes::Handshakes,
    identity::{Identity, Owner},
    link::{Link, LinkStream},
    report::Report,
};
use crate::{PemFile, PemFiles, Reloading, TlsError};

/// Size of one read from a socket. By itself, rustls would read 4 KiB at a time.
const READ_BYTES: usize = 32 << 10;
/// Unfinished handshakes above which one is ended: a quarter of the port's connections, so strangers cannot fill it.
const UNFINISHED_MAX: usize = 64;

/// The TLS of one member.
#[derive(Debug)]
pub struct PeerTls {
    net: Arc<dyn Net>,
    mode: Mutex<TlsMode>,
    owner: Arc<Owner>,
    identity: Reloading<Identity>,
    links: Mutex<Vec<Weak<Link>>>,
    /// Connections whose handshake is unfinished.
    lobby: Arc<Lobby>,
    handshakes: Handshakes,
    report: Report,
    metrics: Arc<Metrics>,
}

impl PeerTls {
    /// Reads the configured files, in any mode, because that can change. Returns `None` if there are none.
    ///
    /// # Errors
    /// When a file cannot be used, or members with the same trust file would refuse the certificate.
    pub fn load(
        config: &BrokerConfig,
        net: &Arc<dyn Net>,
        metrics: &Arc<Metrics>,
    ) -> Result<Option<Self>, TlsError> {
        let files = config
            .raft_tls
            .files()
            .map(|(key, path)| PemFile::optional(key, path));
        let [Some(certificate), key, trust] = files else {
            return Ok(None);
        };
        let owner = Arc::new(Owner {
            group: GroupName::new(&config.cluster_name, &config.broker_name),
            id: OnceLock::new(),
            certificate: certificate.path.clone(),
        });
        let files = PemFiles {
            certificate: Some(certificate),
            key,
            password: None,
            trust,
        };
        Ok(Some(Self {
            net: Arc::clone(net),
            mode: Mutex::new(config.raft_tls.mode),
            owner: Arc::clone(&owner),
            identity: Reloading::load(files, move |material| Identity::new(material, &owner))?,
            links: Mutex::default(),
            lobby: Lobby::with_capacity(UNFINISHED_MAX, || true),
            handshakes: Handshakes::start()
                .map_err(|error| TlsError::setting(format_args!("start a thread: {error}")))?,
            report: Report::new(metrics),
            metrics: Arc::clone(metrics),
        }))
    }

    /// Sets the id of this node, which may come from its data folder. Later certificates must fit it too.
    ///
    /// # Errors
    /// When the certificate is for another node.
    pub fn set_node(&self, id: u64) -> Result<(), TlsError> {
        self.owner.id.get_or_init(|| id);
        self.owner.check(&self.identity.current())
    }

    pub fn set_mode(&self, mode: TlsMode) {
        *locked(&self.mode) = mode;
    }

    /// Returns the SHA-256 of the certificate file and of the trust file in force, by configuration key.
    #[must_use]
    pub fn digests(&self) -> BTreeMap<String, String> {
        self.identity.digests()
    }

    /// Reloads the files, and replaces or closes connections that no longer fit. Never returns.
    pub async fn run(&self) {
        let reload = self.identity.follow(&self.metrics.tls);
        join3(reload, self.review_links(), self.upgrade_links()).await;
    }

    fn mode(&self) -> TlsMode {
        *locked(&self.mode)
    }

    fn register(&self, link: Arc<Link>) -> Stream {
        let mut links = locked(&self.links);
        links.retain(|link| link.strong_count() > 0);
        links.push(Arc::downgrade(&link));
        Box::new(LinkStream(link))
    }
}

impl PeerSecurity for PeerTls {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        id: Option<u64>,
        hello: &'a [u8],
    ) -> BoxFuture<'a, io::Result<(Stream, Retirement)>> {
        Box::pin(self.dial(address, id, hello))
    }

    fn accept(&self, accepted: Accepted) -> BoxFuture<'_, io::Result<(Stream, ClaimCheck)>> {
        Box::pin(self.admit(accepted))
    }
}

fn buffered(stream: Stream) -> Stream {
    Box::new(BufReader::with_capacity(READ_BYTES, stream))
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

//! The seams through which connections between members get TLS and are admitted, so that consensus knows no certificates
//! and no users.

use std::{
    fmt::Debug,
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use futures::future::BoxFuture;
use tokio::sync::watch;

use super::{Accepted, Listener, Net, Stream};

/// Opens and accepts connections of the Raft port, and checks who is at the other end.
pub trait PeerSecurity: Send + Sync + Debug {
    /// Connects to node `id`, or to any member of the group, and sends `hello`. Sending is part of it because in
    /// TLS 1.3 only the answer tells whether the other side accepts this one. The caller sets a timeout.
    fn connect<'a>(
        &'a self,
        address: &'a str,
        id: Option<u64>,
        hello: &'a [u8],
    ) -> BoxFuture<'a, io::Result<(Stream, Retirement)>>;

    /// Takes a new connection, unless it is refused. The caller sets a timeout.
    fn accept(&self, accepted: Accepted) -> BoxFuture<'_, io::Result<(Stream, ClaimCheck)>>;
}

/// Decides who may be at the other end of a connection of the Raft port, apart from what TLS verifies.
pub trait PeerAdmission: Send + Sync + Debug {
    /// Returns a signature of `text` for each secret that this node shares with its group.
    fn signatures(&self, text: &[u8]) -> Vec<String>;

    /// Whether the other end must prove one of those secrets.
    fn needs_proof(&self) -> bool;

    /// Returns why a caller that has proved no secret is refused for its address, if it is.
    fn refusal(&self, address: IpAddr) -> Option<String>;

    /// Returns why this node must not join up with new members, if nothing could tell those from strangers.
    fn why_no_newcomers(&self) -> Option<String>;
}

/// Checks that the other side of an accepted connection may act as the node with this id.
pub type ClaimCheck = Box<dyn FnOnce(u64) -> io::Result<()> + Send>;

/// Tells that a connection is about to be closed: requests in flight may finish, new ones need a new connection.
/// The default is never due.
#[derive(Clone, Debug, Default)]
pub struct Retirement(Option<watch::Receiver<bool>>);

impl Retirement {
    /// Creates a retirement that is due once `due` is true.
    #[must_use]
    pub fn new(due: watch::Receiver<bool>) -> Self {
        Self(Some(due))
    }

    #[must_use]
    pub fn is_due(&self) -> bool {
        self.0.as_ref().is_some_and(|due| *due.borrow())
    }

    /// Waits until it is due.
    pub async fn due(self) {
        if let Some(mut due) = self.0
            && due.wait_for(|due| *due).await.is_ok()
        {
            return;
        }
        pending().await
    }
}

/// Returns `net`, with `security` as its [`Net::peer_security`].
pub fn with_peer_security(net: Arc<dyn Net>, security: Arc<dyn PeerSecurity>) -> Arc<dyn Net> {
    Arc::new(SecuredNet {
        security: Some(security),
        admission: net.peer_admission(),
        net,
    })
}

/// Returns `net`, with `admission` as its [`Net::peer_admission`].
pub fn with_peer_admission(net: Arc<dyn Net>, admission: Arc<dyn PeerAdmission>) -> Arc<dyn Net> {
    Arc::new(SecuredNet {
        security: net.peer_security(),
        admission: Some(admission),
        net,
    })
}

#[derive(Debug)]
struct SecuredNet {
    net: Arc<dyn Net>,
    security: Option<Arc<dyn PeerSecurity>>,
    admission: Option<Arc<dyn PeerAdmission>>,
}

impl Net for SecuredNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.net.bind(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.net.connect(address)
    }

    fn peer_security(&self) -> Option<Arc<dyn PeerSecurity>> {
        self.security.clone()
    }

    fn peer_admission(&self) -> Option<Arc<dyn PeerAdmission>> {
        self.admission.clone()
    }
}

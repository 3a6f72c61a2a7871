//! A broker's connections to name servers and to the client ports of other brokers: `useTLS` and `tls.client.*`.

use std::{future::pending, io, net::SocketAddr, sync::Arc};

use futures::future::BoxFuture;
use raftmq_config::{ClientAuth, TlsConfig};
use raftmq_host::net::{Listener, Net, PeerAdmission, PeerSecurity, Stream};
use rustls::ClientConfig;
use tokio::sync::watch;

use crate::{
    Interruptible, Material, PemFile, PemFiles, RECONNECT_GRACE, Reloading, TlsError,
    algorithms::Algorithms,
    client::{ClientSettings, connect},
    server::OwnCertificate,
};

pub(crate) fn load(
    config: &TlsConfig,
    algorithms: Algorithms,
    own: Arc<OwnCertificate>,
) -> Result<Reloading<ClientConfig>, TlsError> {
    let side = &config.client;
    let verifies = side.verifies();
    let files = PemFiles {
        certificate: PemFile::optional("tls.client.certPath", side.cert_path.as_ref()),
        key: PemFile::optional("tls.client.keyPath", side.key_path.as_ref()),
        password: Some(side.key_password.clone()),
        trust: PemFile::optional(
            "tls.client.trustCertPath",
            side.trust_path.as_ref().filter(|_| verifies),
        ),
    };
    let settings = ClientSettings {
        algorithms,
        verifies,
        server_names: config.server_names.clone(),
        own: Some(Arc::clone(&own)),
    };
    // Its own name server and the members of its group ask for a certificate, too.
    let shows_own = side.cert_path.is_none() && config.client_auth == ClientAuth::Require;
    Reloading::load(files, move |material: &Material| {
        let mut config = settings.build(material)?;
        if shows_own {
            config.client_auth_cert_resolver = Arc::clone(&own) as _;
        }
        Ok(config)
    })
}

/// Dials with or without TLS, as configured at that moment. Plain connections fail when TLS is switched on, so that
/// their owners connect again.
#[derive(Debug)]
pub(crate) struct OutgoingNet {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) config: Reloading<ClientConfig>,
    pub(crate) dials_tls: watch::Receiver<bool>,
    /// False if the owners of plain connections end them by themselves.
    pub(crate) interrupts: bool,
}

impl Net for OutgoingNet {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        self.net.bind(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        if *self.dials_tls.borrow() {
            return Box::pin(connect(&*self.net, self.config.current(), address));
        }
        if !self.interrupts {
            return self.net.connect(address);
        }
        let mut dials_tls = self.dials_tls.clone();
        let switched_on = async move {
            if dials_tls.wait_for(|on| *on).await.is_err() {
                pending::<()>().await;
            }
        };
        Box::pin(async move {
            let stream = Interruptible::new(self.net.connect(address).await?, switched_on);
            Ok(Box::new(stream.lingering(RECONNECT_GRACE)) as Stream)
        })
    }

    fn peer_security(&self) -> Option<Arc<dyn PeerSecurity>> {
        None
    }

    fn peer_admission(&self) -> Option<Arc<dyn PeerAdmission>> {
        None
    }
}

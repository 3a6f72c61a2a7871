//! Connects to the Raft ports of other members.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use raftmq_config::TlsMode;
use raftmq_host::net::{Retirement, Stream};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    PeerTls, buffered,
    identity::Identity,
    link::{Chain, Link, Origin},
    report::explained,
};
use crate::Peeked;

/// Timeout for a probe, which takes three round trips.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const STAYS_PLAIN: &str = "using plain text with a member";

impl PeerTls {
    pub(super) async fn dial(
        &self,
        address: &str,
        id: Option<u64>,
        hello: &[u8],
    ) -> io::Result<(Stream, Retirement)> {
        let identity = self.identity.current();
        let (stream, chain) = match self.try_tls(&identity, address, id, hello).await? {
            Some((stream, chain)) => (stream, Some(chain)),
            None => {
                let mut stream = self.net.connect(address).await?;
                send(&mut stream, hello).await?;
                (stream, None)
            }
        };
        let link = Link::new(
            stream,
            address.to_owned(),
            Origin::Dialed { id, identity },
            chain,
        );
        let retirement = link.retirement();
        Ok((self.register(link), retirement))
    }

    /// Returns `None` if plain text is to be used.
    async fn try_tls(
        &self,
        identity: &Identity,
        address: &str,
        id: Option<u64>,
        hello: &[u8],
    ) -> io::Result<Option<(Stream, Chain)>> {
        if self.mode() == TlsMode::Disabled {
            return Ok(None);
        }
        let stream = self.net.connect(address).await?;
        let greet = async {
            let (mut stream, chain) = self.handshake(identity, stream, id).await?;
            let sent = send(&mut stream, hello).await;
            let mut stream = Peeked::new(stream);
            // Even if the member has closed already, its alert says more than the failed write.
            stream.peek(1).await.and(sent)?;
            Ok((Box::new(stream) as Stream, chain))
        };
        match greet.await.map_err(explained) {
            Ok(secured) => Ok(Some(secured)),
            Err(error) if self.mode() == TlsMode::Enforcing => {
                self.report
                    .failed("TLS with a member failed", &address, &error);
                Err(error)
            }
            Err(error) => {
                self.report.failed(STAYS_PLAIN, &address, &error);
                Ok(None)
            }
        }
    }

    async fn handshake(
        &self,
        identity: &Identity,
        stream: Stream,
        id: Option<u64>,
    ) -> io::Result<(Stream, Chain)> {
        let any_host = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let connector = TlsConnector::from(Arc::clone(&identity.client));
        let handshake = async move { connector.connect(any_host, buffered(stream)).await };
        let stream = self.handshakes.run(handshake).await?;
        let chain = self.owner.peer_of(stream.get_ref().1, id)?;
        Ok((Box::new(stream), chain))
    }

    /// Tries TLS with node `id`, or with any member, whatever the mode is. Sends no frame.
    ///
    /// # Errors
    /// When it cannot be reached, or one side refuses the other's certificate.
    pub async fn probe(&self, address: &str, id: Option<u64>) -> io::Result<()> {
        let probe = async {
            let stream = self.net.connect(address).await?;
            let (mut stream, _) = self.handshake(&self.identity.current(), stream, id).await?;
            // If this fails, the read tells why: a member that refuses the certificate sends an alert before it closes.
            let _ = stream.shutdown().await;
            match stream.read_u8().await {
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
                _ => Ok(()),
            }
        };
        timeout(PROBE_TIMEOUT, probe).await?.map_err(explained)
    }
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

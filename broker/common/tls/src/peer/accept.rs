//! Takes connections of the Raft port.

use std::{io, sync::Arc};

use raftmq_config::TlsMode;
use raftmq_host::{
    lobby::Pass,
    net::{Accepted, ClaimCheck, Stream},
};
use tokio_rustls::TlsAcceptor;

use super::{
    PeerTls, buffered,
    link::{Chain, Link, Origin},
    report::{denied, explained, is_denied},
};
use crate::{Peeked, Transport};

const REFUSED: &str = "refused a connection to the Raft port";
pub(super) const NOT_TLS: &str = "it is plain text, but raftTlsMode=enforcing";

impl PeerTls {
    pub(super) async fn admit(
        &self,
        Accepted { stream, peer }: Accepted,
    ) -> io::Result<(Stream, ClaimCheck)> {
        let pass = self.lobby.enter(peer.ip());
        let done =
            Pass::unless_evicted(Some(&*pass), Box::pin(self.answer_handshake(stream))).await;
        let done = done.unwrap_or_else(|| Err(denied("too many handshakes are unfinished")));
        // A connection that just closes is a probe of the port, and gets no line.
        if let Some(error) = done.as_ref().err().filter(|error| is_denied(error)) {
            self.report.failed(REFUSED, &peer, error);
        }
        let (stream, chain) = done?;
        let link = Link::new(stream, peer.to_string(), Origin::Accepted, chain.clone());
        let (owner, report) = (Arc::clone(&self.owner), self.report.clone());
        let check = move |claimed| {
            let checked = chain.map_or(Ok(()), |chain| owner.group.check(&chain, Some(claimed)));
            checked
                .map_err(denied)
                .inspect_err(|error| report.failed(REFUSED, &peer, error))
        };
        Ok((self.register(link), Box::new(check)))
    }

    async fn answer_handshake(&self, stream: Stream) -> io::Result<(Stream, Option<Chain>)> {
        let mut stream = Peeked::new(buffered(stream));
        match (stream.transport().await?, self.mode()) {
            (Transport::Plain, TlsMode::Enforcing) => Err(denied(NOT_TLS)),
            (Transport::Plain, _) => Ok((Box::new(stream), None)),
            // Usual while TLS is being turned on. The other side logs it.
            (Transport::Tls, TlsMode::Disabled) => {
                Err(io::Error::other("it is TLS, but raftTlsMode=disabled"))
            }
            (Transport::Tls, _) => {
                let acceptor = TlsAcceptor::from(Arc::clone(&self.identity.current().server));
                let stream = self
                    .handshakes
                    .run(acceptor.accept(stream))
                    .await
                    .map_err(explained)?;
                let chain = self.owner.peer_of(stream.get_ref().1, None)?;
                Ok((Box::new(stream), Some(chain)))
            }
        }
    }
}

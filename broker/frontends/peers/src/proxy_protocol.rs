//! The header by which a load balancer names its client: HAProxy's PROXY protocol, version 1 or 2.
//!
//! It is believed only from the addresses of `proxyProtocolFrom`. There it may be missing, because brokers and tools often
//! share a machine with the balancer. It cannot be mistaken for a remoting frame, a TLS record or HTTP/2.

use std::{io, net::SocketAddr, sync::LazyLock};

use parking_lot::Mutex;
use proxy_header::{Error, ParseConfig, ProxyHeader};
use raftmq_host::{
    framing::frame_io::Refusals,
    limits::{CONNECTION_IDLE_TIMEOUT, FRAME_TIMEOUT},
    net::Accepted,
};
use raftmq_tls::Peeked;
use tokio::time::{Instant, timeout};

use crate::broker::Broker;

/// How the two versions begin. As the length of a frame, either would be far beyond the limit.
const BEGINNINGS: [&[u8]; 2] = [b"PROX", b"\r\n\r\n"];
/// Clouds add a few hundred bytes of their own to a header. Unit: bytes.
const HEADER_BYTES_MAX: usize = 4 << 10;

/// Whether a connection from this address may begin with a header.
pub fn is_balancer(broker: &Broker, sender: SocketAddr) -> bool {
    let balancers = &broker.config().proxy_protocol_from;
    balancers
        .iter()
        .any(|network| network.contains(sender.ip()))
}

fn is_header(start: &[u8]) -> bool {
    BEGINNINGS
        .iter()
        .any(|beginning| start.starts_with(beginning))
}

/// Says why a connection is about to end, if it begins with a header that is not believed.
pub fn warn_of_header(start: &[u8], sender: SocketAddr) {
    static REFUSALS: LazyLock<Mutex<Refusals>> = LazyLock::new(Mutex::default);
    let due = || REFUSALS.lock().count(Instant::now());
    if let Some(count) = is_header(start).then(due).flatten() {
        tracing::warn!(%sender, count, "a header of the PROXY protocol is refused: proxyProtocolFrom lacks its sender");
    }
}

/// Returns a connection from a balancer as that of its client; `None` if it ends, stalls or has a broken header.
pub async fn of_client(accepted: Accepted) -> Option<Accepted> {
    let mut stream = Peeked::new(accepted.stream);
    let peer = read(&mut stream, accepted.peer).await?;
    let stream = Box::new(stream);
    Some(Accepted { stream, peer })
}

/// Consumes the header if there is one, and returns the address of the client.
pub async fn read(stream: &mut Peeked, sender: SocketAddr) -> Option<SocketAddr> {
    let start = timeout(CONNECTION_IDLE_TIMEOUT, stream.peek(BEGINNINGS[0].len()))
        .await
        .ok()?
        .ok()?;
    if !is_header(start) {
        return Some(sender);
    }
    match timeout(FRAME_TIMEOUT, read_header(stream)).await.ok()? {
        Ok(client) => Some(client.unwrap_or(sender)),
        Err(error) => {
            tracing::debug!(%sender, %error, "a header of the PROXY protocol is broken");
            None
        }
    }
}

/// Returns `None` for a connection of the balancer itself, such as a health check.
async fn read_header(stream: &mut Peeked) -> io::Result<Option<SocketAddr>> {
    let mut wanted = 1;
    loop {
        let ahead = stream.peek(wanted).await?;
        match ProxyHeader::parse(ahead, ParseConfig::default()) {
            Ok((header, bytes)) => {
                let client = header.proxied_address().map(|addresses| addresses.source);
                stream.consume(bytes);
                return Ok(
                    client.map(|client| SocketAddr::new(client.ip().to_canonical(), client.port()))
                );
            }
            Err(Error::BufferTooShort) if ahead.len() < HEADER_BYTES_MAX => {
                wanted = ahead.len() + 1
            }
            Err(error) => return Err(io::Error::other(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    const BALANCER: &str = "10.0.0.1:1";

    /// Returns the client of a connection whose bytes arrive one by one, and what is left of them.
    async fn opened(bytes: &[u8]) -> Option<(String, Vec<u8>)> {
        let ((mut near, far), bytes) = (duplex(1), bytes.to_vec());
        tokio::spawn(async move { near.write_all(&bytes).await });
        let (stream, peer) = (Box::new(far), BALANCER.parse().unwrap());
        let mut client = of_client(Accepted { stream, peer }).await?;
        let mut rest = Vec::new();
        client.stream.read_to_end(&mut rest).await.unwrap();
        Some((client.peer.to_string(), rest))
    }

    #[tokio::test]
    async fn both_versions_name_the_client_and_other_bytes_stay() {
        for (header, client) in [
            (
                &b"PROXY TCP4 192.0.2.7 10.0.0.2 40000 10911\r\n"[..],
                "192.0.2.7:40000",
            ),
            (
                b"PROXY TCP6 2001:db8::7 ::1 40000 10911\r\n",
                "[2001:db8::7]:40000",
            ),
            (
                b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x0a\0\0\x02\x9c\x40\x2a\x9f",
                "192.0.2.7:40000",
            ),
            (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", BALANCER),
            (b"", BALANCER),
        ] {
            let expected = (client.to_owned(), b"PRI * HTTP/2.0".to_vec());
            assert_eq!(
                opened(&[header, &expected.1].concat()).await,
                Some(expected)
            );
        }
    }

    #[tokio::test]
    async fn a_broken_or_endless_header_ends_the_connection() {
        let endless = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff"[..], &[0; 70_000]].concat();
        for bytes in [
            &b"PROXY TCP4 nobody 10.0.0.2 1 2\r\n"[..],
            b"PROXY TCP4",
            &endless,
        ] {
            assert_eq!(opened(bytes).await, None);
        }
    }
}

//! Explains a port that is taken although nothing listens there. No list of listeners shows what has it.

use std::{
    io::{self, BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
};

use crate::usage::tcp_tables;

/// State of a listener in Linux's tables of sockets.
const LISTENS: &str = "0A";

#[derive(Debug, thiserror::Error)]
#[error(
    "{0}: nothing listens there, so an outgoing connection has it as its local port, or had within the last minute; \
     try again later, and add the port to the sysctl net.ipv4.ip_local_reserved_ports"
)]
struct TakenByConnection(io::Error);

/// Adds the cause to the error of binding `address`, if that is in use and nothing listens there.
#[must_use]
pub fn explain_bind_error(address: SocketAddr, error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::AddrInUse && has_listener(address) == Some(false) {
        return io::Error::new(error.kind(), TakenByConnection(error));
    }
    error
}

/// Returns whether [`explain_bind_error`] has added that cause.
#[must_use]
pub fn is_taken_by_connection(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(|inner| inner.is::<TakenByConnection>())
}

/// Returns whether a listener is in the way of `address`; `None` on a system that does not tell.
fn has_listener(address: SocketAddr) -> Option<bool> {
    for table in tcp_tables()? {
        for row in BufReader::new(table).lines() {
            if listener_in(&row.ok()?).is_some_and(|listener| overlap(listener, address)) {
                return Some(true);
            }
        }
    }
    Some(false)
}

/// Returns the address in a row of a table of sockets, if it is that of a listener.
fn listener_in(row: &str) -> Option<SocketAddr> {
    let mut fields = row.split_whitespace();
    let (ip, port) = fields.nth(1)?.split_once(':')?;
    if fields.nth(1)? != LISTENS {
        return None;
    }
    // Every four bytes are printed as a number in the machine's byte order.
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// Returns whether listeners at these addresses would compete for a connection.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |wide: IpAddr, ip: IpAddr| {
        wide == ip || (wide.is_unspecified() && (wide.is_ipv6() || ip.is_ipv4()))
    };
    let (first, second) = (one.ip().to_canonical(), other.ip().to_canonical());
    one.port() == other.port() && (covers(first, second) || covers(second, first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_for_the_same_connections_is_in_the_way() {
        for (one, other, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("127.0.0.1:1", "0.0.0.0:1", true),
            ("127.0.0.1:1", "[::]:1", true),
            ("127.0.0.1:1", "[::ffff:127.0.0.1]:1", true),
            ("[::1]:1", "0.0.0.0:1", false),
        ] {
            let (one, other) = (one.parse().unwrap(), other.parse().unwrap());
            assert_eq!(overlap(one, other), expected, "{one} {other}");
            assert_eq!(overlap(other, one), expected, "{other} {one}");
        }
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn listeners_of_both_families_are_read() {
        for (row, expected) in [
            ("sl local_address rem_address st", None),
            ("0: 0100007F:2A9F 00000000:0000 0A", Some("127.0.0.1:10911")),
            ("1: 0100007F:2A9F 0100007F:1234 06", None),
            (
                "2: 00000000000000000000000001000000:2A9F 0:0 0A",
                Some("[::1]:10911"),
            ),
        ] {
            let found = listener_in(row).map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected, "{row}");
        }
    }
}

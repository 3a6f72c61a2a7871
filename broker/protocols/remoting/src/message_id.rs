//! Offset message ids: the location of a message as upper-case hexadecimal digits of ip (4 or 16
//! bytes), port (int32) and physical offset (int64). A client that views a message by such an id
//! connects to the address inside it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The text is not an offset message id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an offset message id has 32 or 56 hexadecimal digits")]
pub struct MessageIdError;

/// Returns the id of the message at `physical_offset` of the broker at `store_host`.
#[must_use]
pub fn encode(store_host: SocketAddr, physical_offset: u64) -> String {
    let mut id = String::with_capacity(56);
    append(store_host, &[physical_offset], &mut id);
    id
}

/// Appends the ids of messages of one broker, separated by commas.
pub fn append(store_host: SocketAddr, physical_offsets: &[u64], out: &mut String) {
    let mut id = [0; 56];
    let start = match store_host.ip().to_canonical() {
        IpAddr::V4(ip) => {
            write_hex(&ip.octets(), &mut id[24..32]);
            24
        }
        IpAddr::V6(ip) => {
            write_hex(&ip.octets(), &mut id[..32]);
            0
        }
    };
    write_hex(&u32::from(store_host.port()).to_be_bytes(), &mut id[32..40]);
    out.reserve(physical_offsets.len() * (id.len() - start + 1));
    for (at, offset) in physical_offsets.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write_hex(&offset.to_be_bytes(), &mut id[40..]);
        out.push_str(std::str::from_utf8(&id[start..]).expect("digits are ASCII"));
    }
}

#[inline]
fn write_hex(bytes: &[u8], out: &mut [u8]) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for (byte, pair) in bytes.iter().zip(out.as_chunks_mut::<2>().0) {
        *pair = [
            DIGITS[usize::from(byte >> 4)],
            DIGITS[usize::from(byte & 15)],
        ];
    }
}

/// Returns the address and physical offset inside `id`.
///
/// # Errors
/// [`MessageIdError`].
pub fn decode(id: &str) -> Result<(SocketAddr, u64), MessageIdError> {
    let is_hex = id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex || !matches!(id.len(), 32 | 56) {
        return Err(MessageIdError);
    }
    let (host, offset) = id.split_at(id.len() - 16);
    let (ip, port) = host.split_at(host.len() - 8);
    let ip = if ip.len() == 8 {
        u32::from_str_radix(ip, 16).map(|bits| IpAddr::V4(Ipv4Addr::from_bits(bits)))
    } else {
        u128::from_str_radix(ip, 16).map(|bits| IpAddr::V6(Ipv6Addr::from_bits(bits)))
    };
    let ip = ip.map_err(|_| MessageIdError)?;
    let port = u32::from_str_radix(port, 16)
        .ok()
        .and_then(|port| u16::try_from(port).ok());
    let offset = u64::from_str_radix(offset, 16).map_err(|_| MessageIdError)?;
    Ok((SocketAddr::new(ip, port.ok_or(MessageIdError)?), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_go_both_ways() {
        let v4 = "127.0.0.1:10911".parse().unwrap();
        assert_eq!(
            encode(v4, 0x1_0000_00AB),
            "7F00000100002A9F00000001000000AB"
        );
        let v6: SocketAddr = "[2001:db8::1]:65535".parse().unwrap();
        for (host, offset) in [(v4, 0), (v4, u64::MAX), (v6, 77)] {
            let id = encode(host, offset);
            assert_eq!(decode(&id), Ok((host, offset)));
            assert_eq!(decode(&id.to_lowercase()), Ok((host, offset)));
        }
    }

    #[test]
    fn other_texts_are_refused() {
        let bad_port = "7F0000010001000000000001000000AB";
        for id in [
            "",
            "7F",
            &"G".repeat(32),
            &"0".repeat(33),
            "é",
            bad_port,
            &"é".repeat(16),
        ] {
            assert_eq!(decode(id), Err(MessageIdError), "{id}");
        }
    }
}

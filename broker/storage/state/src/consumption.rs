//! Reads from the log what groups have done with messages: their pops, acknowledgements and commits.
//!
//! From feature level 13 on, the token of a pop is the address of its consumer: an IPv6 address as it is, or an IPv4
//! address with its port below `100::`, which no host has (RFC 6666).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::Bytes;

use crate::codec::{DecodeError, Reader};
use crate::command::{COMMAND_HEAD_BYTES, Command, EncodedCommand, RawCommand, Tag};
use crate::payload::{RawCommands, position_in};

const IPV4_MARK: u128 = 0x0100 << 112;

/// Size of the head from which [`command_bytes`] tells the size of a command. Unit: bytes.
pub const HEAD_BYTES: usize = COMMAND_HEAD_BYTES;

impl EncodedCommand {
    /// Adds the address of the consumer to a pop. Needs [`crate::level::LEVEL_TRACE`].
    pub fn set_consumer(&mut self, address: SocketAddr) {
        self.set_token(match address.ip().to_canonical() {
            IpAddr::V4(ip) => {
                IPV4_MARK | u128::from(address.port()) << 32 | u128::from(ip.to_bits())
            }
            IpAddr::V6(ip) => ip.to_bits(),
        });
    }
}

/// The port of an IPv6 address is 0.
fn consumer_of(token: u128) -> SocketAddr {
    match token >> 48 == IPV4_MARK >> 48 {
        true => (Ipv4Addr::from_bits(token as u32), (token >> 32) as u16).into(),
        false => (Ipv6Addr::from_bits(token), 0).into(),
    }
}

fn is_consumption(tag: Tag) -> bool {
    matches!(
        tag,
        Tag::Pop | Tag::AckPops | Tag::ChangePop | Tag::CommitOffsets
    )
}

/// Calls `visit` with each such command of a payload, and its position. Some may have been rejected when applied.
///
/// # Errors
/// If the bytes are not a payload.
pub fn visit(payload: &Bytes, mut visit: impl FnMut(usize, Command)) -> Result<(), DecodeError> {
    let mut commands = RawCommands::read(payload)?;
    while let Some(raw) = commands.next()? {
        if is_consumption(raw.tag) {
            let position = position_in(payload, raw.body) - COMMAND_HEAD_BYTES;
            visit(position, Command::from_raw(&raw, payload)?);
        }
    }
    Ok(())
}

/// Returns the size of the command that begins with this head; `None` if it is of another kind.
pub fn command_bytes(head: &[u8]) -> Option<usize> {
    let [tag, _, has_token, _, length @ ..] = *head.first_chunk::<HEAD_BYTES>()?;
    let token = size_of::<u128>() * usize::from(has_token != 0);
    is_consumption(Tag::from_repr(tag)?)
        .then(|| HEAD_BYTES + u32::from_le_bytes(length) as usize + token)
}

/// Decodes a command, and the address of its consumer if it has one.
///
/// # Errors
/// If the bytes are not a command.
pub fn decode(bytes: &Bytes) -> Result<(Command, Option<SocketAddr>), DecodeError> {
    let raw = RawCommand::read(&mut Reader::new(bytes))?;
    Ok((Command::from_raw(&raw, bytes)?, raw.token.map(consumer_of)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PayloadBuilder, Pop};

    #[test]
    fn a_command_is_found_again_with_its_consumer() {
        let ack = Command::Pop(Pop::Ack {
            group: "g".to_owned(),
            acks: Vec::new(),
        });
        for (given, kept) in [
            ("10.1.2.3:4711", "10.1.2.3:4711"),
            ("[::ffff:10.1.2.3]:80", "10.1.2.3:80"),
            ("[2001:db8::7]:4711", "[2001:db8::7]:0"),
        ] {
            let (mut builder, mut encoded) = (PayloadBuilder::new(1), ack.encode());
            encoded.set_consumer(given.parse().unwrap());
            builder.push(&Command::RaiseLevel { level: 2 }.encode());
            builder.push(&encoded);
            let (payload, mut positions) = (builder.finish(), Vec::new());
            visit(&payload, |position, _| positions.push(position)).unwrap();
            let [position] = positions[..] else {
                panic!("{positions:?}")
            };
            let bytes = payload.slice(position..);
            assert_eq!(command_bytes(&bytes), Some(bytes.len()));
            assert_eq!(decode(&bytes).unwrap(), (ack.clone(), kept.parse().ok()));
        }
    }
}

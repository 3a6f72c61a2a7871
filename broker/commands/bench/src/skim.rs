//! Recognises the usual answer, a success without a body, without decoding its fields. The generator shares the
//! processor with the brokers that it measures. Any other frame is left to the decoder.

use raftmq_client::Connection;
use raftmq_remoting::frame;

/// Takes the next frame if it is such a success, and returns its opaque.
pub(crate) fn next_success(connection: &mut Connection) -> Option<i32> {
    connection.take_input(success)
}

/// Returns the length and the opaque of the success at the start of `input`. Brokers write a JSON header in
/// alphabetical order, so the code comes first, and the flag and the opaque are near the end.
fn success(input: &[u8]) -> Option<(usize, i32)> {
    let lengths = frame::announced(input).ok()??;
    let header = input.get(8..lengths.head_bytes)?;
    if lengths.frame_bytes != lengths.head_bytes || !header.starts_with(br#"{"code":0,"#) {
        return None;
    }
    let mut members = header.rsplit(|byte| *byte == b',');
    let digits = members.nth(2)?.strip_prefix(br#""opaque":"#)?;
    let opaque = std::str::from_utf8(digits).ok()?.parse().ok()?;
    (members.nth(1)? == br#""flag":1"#).then_some((lengths.frame_bytes, opaque))
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use raftmq_remoting::{RemotingCommand, ResponseCode, SerializeType};

    use super::*;

    fn stored(change: fn(&mut RemotingCommand)) -> BytesMut {
        let request = RemotingCommand::request(310).with_opaque(1_000_000_007);
        let mut answer =
            RemotingCommand::response_to(&request, ResponseCode::SUCCESS).with_ext("msgId", "A,B");
        change(&mut answer);
        let mut bytes = BytesMut::new();
        frame::encode(&answer, &mut bytes);
        bytes
    }

    #[test]
    fn a_success_is_recognised_once_it_is_complete() {
        let bytes = stored(|_| {});
        assert_eq!(
            success(&bytes.repeat(2)),
            Some((bytes.len(), 1_000_000_007))
        );
        assert!((0..bytes.len()).all(|end| success(&bytes[..end]).is_none()));
    }

    #[test]
    fn everything_else_is_left_to_the_decoder() {
        let changes: [fn(&mut RemotingCommand); 5] = [
            |answer| answer.code = 10,
            |answer| answer.flag = 0,
            |answer| answer.body = Bytes::from_static(b"x"),
            |answer| answer.serialize = SerializeType::RocketMq,
            |answer| answer.remark = Some(r#","flag":1,,"opaque":5"#.to_owned()),
        ];
        for change in changes {
            assert_eq!(success(&stored(change)), None);
        }
    }
}

//! Tests of repairs from peers.

use bytes::{Bytes, BytesMut};

use super::*;

fn body_of(frame: &[u8], kind: Kind) -> Bytes {
    let mut buffer = BytesMut::from(frame);
    let (found, body) = wire::take_frame(&mut buffer).unwrap().unwrap();
    assert_eq!(found, kind);
    body
}

#[test]
fn requests_and_answers_survive_the_wire() {
    let wanted = RangeRequest {
        physical: 1 << 40,
        previous_crc: 7,
        skip: 9,
    };
    let body = body_of(&encode_request(wanted), Kind::Range);
    assert_eq!(decode_request(body.clone()).unwrap(), wanted);
    assert!(decode_request(body.slice(..15)).is_err());
    let largest = Bytes::from(vec![3; RANGE_BYTES_MAX]);
    for answer in [
        RangeAnswer::Bytes(largest),
        RangeAnswer::Different,
        RangeAnswer::Missing,
        RangeAnswer::Purged,
        RangeAnswer::Behind,
    ] {
        let body = body_of(&encode_answer(&answer), Kind::RangeResult);
        assert_eq!(decode_answer(body).unwrap(), answer);
    }
}

#[test]
fn an_answer_without_bytes_or_with_too_many_is_refused() {
    let oversized = RangeAnswer::Bytes(vec![3; RANGE_BYTES_MAX + 1].into());
    let body = body_of(&encode_answer(&oversized), Kind::RangeResult);
    assert!(decode_answer(body).is_err());
    for bytes in [&b""[..], b"\x00", b"\x05"] {
        assert!(decode_answer(Bytes::from_static(bytes)).is_err());
    }
}

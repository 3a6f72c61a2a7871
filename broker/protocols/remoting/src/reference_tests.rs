//! Compares the scanners and encoders with plain ones, on generated input.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use bytes::BytesMut;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use serde_json::{Value, json};

use crate::{
    RemotingCommand, header, message_id,
    properties::{Properties, find_property, iter_properties, retain_properties},
    scan,
};

/// Keys repeat, and some that differ have the same fingerprint.
const KEY: &str = "[ab]{0,5}|[a\"\\\\é\\x01]{1,3}";
const VALUE: &str = "[a-z0-9]{0,40}|[a-c\"\\\\:,é😀\\x00-\\x02\n]{0,20}";
const PROPERTIES: &str = "(([abé\\x00\\x03]{0,2}|POP_CK|a_rather_long_text)[\\x01\\x02]?){0,16}";

fn plain_pairs(encoded: &str) -> Vec<(&str, &str)> {
    let pairs = encoded
        .split('\u{2}')
        .filter_map(|piece| piece.split_once('\u{1}'));
    pairs.filter(|(name, _)| !name.is_empty()).collect()
}

fn joined(pairs: &[(&str, &str)]) -> String {
    pairs
        .iter()
        .flat_map(|&(name, value)| [name, "\u{1}", value, "\u{2}"])
        .collect()
}

fn encoded_fields(command: &RemotingCommand) -> Value {
    let mut out = BytesMut::new();
    header::encode_json(command, &mut out);
    serde_json::from_slice::<Value>(&out).unwrap()["extFields"].take()
}

#[test]
fn a_long_header_is_kept_only_once() {
    let value = "v".repeat(100_000) + "\n";
    let text = json!({ "extFields": { "i": value } }).to_string();
    let mut fields = header::decode_json(text.as_bytes()).unwrap().ext_fields;
    assert_eq!(fields.get("i"), Some(value.as_str()));
    assert!(fields.text_mut().capacity() < text.len());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(37), ..ProptestConfig::default() })]

    #[test]
    fn words_are_searched_like_bytes(bytes in vec(any::<u8>(), 0..40), byte in any::<u8>(), bound in 0..33_u8) {
        let found = scan::find(&bytes, |word| scan::equal(word, byte) | scan::below(word, bound));
        prop_assert_eq!(found, bytes.iter().position(|own| *own == byte || *own < bound));
    }

    #[test]
    fn headers_are_read_and_written_as_by_serde(pairs in vec((KEY, VALUE), 1..8), code in any::<i32>(), gap in " ?") {
        let members = pairs.iter().map(|(key, value)| format!("{gap}{}{gap}:{gap}{}", json!(key), json!(value)));
        let members = members.collect::<Vec<_>>().join(",");
        let text = format!(r#"{{"extFields":{{"replaced":1}},"code":{gap}{code},"extFields":{{{members}}}}}"#);
        let decoded = header::decode_json(text.as_bytes()).unwrap();
        let mut built = RemotingCommand::request(code);
        for (key, value) in &pairs {
            built.ext_fields.insert_str(key, value);
        }
        prop_assert_eq!((decoded.code, &decoded.ext_fields), (code, &built.ext_fields));
        let expected = BTreeMap::from_iter(pairs);
        for (key, value) in &expected {
            prop_assert_eq!(decoded.ext_fields.get(key), Some(value.as_str()));
        }
        prop_assert_eq!(encoded_fields(&decoded), json!(expected));
        prop_assert_eq!(encoded_fields(&built), json!(expected));
    }

    #[test]
    fn properties_are_read_as_by_splitting(encoded in PROPERTIES, name in "[abé]{1,2}") {
        let mut pairs = plain_pairs(&encoded);
        prop_assert_eq!(&iter_properties(&encoded).collect::<Vec<_>>(), &pairs);
        prop_assert_eq!(retain_properties(&encoded, |_, _| true), joined(&pairs));
        let value = pairs.iter().rfind(|pair| pair.0 == name).map(|pair| pair.1);
        let parsed = Properties::parse(&encoded);
        prop_assert_eq!(parsed.as_str(), joined(&pairs));
        prop_assert_eq!((parsed.get(&name), find_property(&encoded, &name)), (value, value));

        let mut sent = Properties::parse_sent(&encoded);
        sent.set(&name, "new");
        pairs.retain(|pair| pair.0 != "POP_CK" && pair.0 != name && !joined(&[*pair]).ends_with("\u{1}\u{2}"));
        pairs.push((&name, "new"));
        prop_assert_eq!(sent.as_str(), joined(&pairs));
        prop_assert_eq!(sent, Properties::parse(&joined(&pairs)));
    }

    #[test]
    fn ids_are_written_as_by_format(ip: IpAddr, port: u16, offset: u64) {
        let expected = match ip.to_canonical() {
            IpAddr::V4(ip) => format!("{:08X}{port:08X}{offset:016X}", ip.to_bits()),
            IpAddr::V6(ip) => format!("{:032X}{port:08X}{offset:016X}", ip.to_bits()),
        };
        let (host, mut ids) = (SocketAddr::new(ip, port), String::new());
        message_id::append(host, &[offset, offset], &mut ids);
        prop_assert_eq!(ids, [expected.as_str(); 2].join(","));
        prop_assert_eq!(message_id::encode(host, offset), expected);
    }
}

//! What the gRPC front end reads from clients and from other brokers.

use std::sync::LazyLock;

use raftmq_config::BrokerConfig;
use raftmq_grpc::fuzzing as grpc;
use raftmq_remoting::properties::{PROPERTY_UNIQ_KEY, iter_properties};

use super::broker::{host_info, settles};

const TIME: &str = "20260131T235959Z";
const SECRET: &str = "secret";
const SIGNATURE: &str = "6413446ac2aa25f6a55feed98778a4f0b98ff6e7";

static CONFIG: LazyLock<BrokerConfig> = LazyLock::new(|| {
    let parsed = BrokerConfig::parse_in("", "f", &host_info());
    parsed.expect("the defaults are valid").0
});

/// An `authorization` header, a receipt handle, the id of a transaction, or a relayed call.
pub fn envelope(bytes: &[u8]) {
    let header = String::from_utf8_lossy(bytes);
    if grpc::is_signed(&header, TIME, SECRET) {
        assert!(header.to_ascii_lowercase().contains(SIGNATURE));
    }
    settles(grpc::receipt_handle, bytes);
    settles(grpc::transaction_id, bytes);
    settles(grpc::relayed_call, bytes);
}

pub fn envelopes() -> Vec<Vec<u8>> {
    let header = format!("MQv2-HMAC-SHA1 Credential=user//Rocketmq, Signature={SIGNATURE}");
    assert!(grpc::is_signed(&header, TIME, SECRET));
    let others = [
        grpc::receipt_handle(b"12 1700000000000 60000 999 0 broker-a 3 17 4711"),
        grpc::transaction_id(b"7-4711-broker-a"),
        grpc::relayed_call(b"\x10\x0a\x03Ack\x12\x01b\x20\x64\x2a\x04\x0a\x02idrequest"),
    ];
    let mut all = others.map(|one| one.expect("a valid example")).to_vec();
    all.push(header.into_bytes());
    all
}

/// A message of a producer. No field may break out of the property in which it is stored.
pub fn message(bytes: &[u8]) {
    let Some((id, properties)) = grpc::sent_message(&CONFIG, bytes) else {
        return;
    };
    for pair in properties.split_terminator('\u{2}') {
        assert_eq!(pair.matches('\u{1}').count(), 1);
    }
    let ids = iter_properties(&properties).filter(|(name, _)| *name == PROPERTY_UNIQ_KEY);
    assert!(ids.eq([(PROPERTY_UNIQ_KEY, id.as_str())]));
}

pub fn messages() -> Vec<Vec<u8>> {
    let system_properties: [&[u8]; 3] = [
        // Id, tag, key, host, message group and trace context.
        b"\x1a\x02id\x0a\x03tag\x12\x03key\x42\x04host\x8a\x01\x05group\x92\x01\x05trace",
        // Id, delivery time, lite topic and priority.
        b"\x1a\x02id\x5a\x0b\x08\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01\xaa\x01\x04lite\xb0\x01\x03",
        // Id, GZIP, and a transaction with its recovery time.
        b"\x1a\x02id\x28\x02\x30\x04\x9a\x01\x02\x08\x3c",
    ];
    let property_and_body: &[u8] = b"\x12\x06\x0a\x01k\x12\x01v\x22\x04body";
    let all =
        system_properties.map(|own| [property_and_body, &[0x1a, own.len() as u8], own].concat());
    assert!(
        all.iter()
            .all(|one| grpc::sent_message(&CONFIG, one).is_some())
    );
    all.to_vec()
}

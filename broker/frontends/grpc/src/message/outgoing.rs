//! Turns a stored record into the message that a client receives.

use std::collections::BTreeMap;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use raftmq_proto::v2::{
    DeadLetterQueue, Digest, DigestType, Encoding, Message, MessageType, SystemProperties,
};
use raftmq_remoting::{
    compression::plain_body,
    message::MessageView,
    message_id,
    properties::{self as names, iter_properties},
    sys_flag,
};

use super::{TRACE_CONTEXT, is_reserved};
use crate::{time::timestamp, validation::resource};

/// A body that expands to more stays compressed. Remoting clients send 4 MiB by default.
const PLAIN_BYTES_MAX: usize = 8 << 20;

/// `view` is one of `records`, whose memory the body shares.
pub(crate) fn message(records: &Bytes, view: &MessageView<'_>) -> Message {
    let (body, encoding) = body(records, view);
    // SDKs need a digest, and disagree on how a CRC is written.
    let checksum = format!("{:032X}", u128::from_be_bytes(Md5::digest(&body).into()));
    let mut system = SystemProperties {
        body_digest: Some(Digest {
            r#type: DigestType::Md5.into(),
            checksum,
        }),
        body_encoding: encoding.into(),
        born_timestamp: Some(timestamp(view.born_timestamp_ms())),
        store_timestamp: Some(timestamp(view.store_timestamp_ms().cast_signed())),
        store_host: view.store_host().to_string(),
        queue_id: view.queue_id().cast_signed(),
        queue_offset: Some(view.queue_offset().cast_signed()),
        delivery_attempt: Some(view.reconsume_times().saturating_add(1)),
        ..SystemProperties::default()
    };
    let user_properties = split_properties(view, &mut system);
    if system.message_id.is_empty() {
        system.message_id = message_id::encode(view.store_host(), view.physical_offset());
    }
    if system.born_host.is_empty() {
        system.born_host = view.born_host().ip().to_canonical().to_string();
    }
    Message {
        topic: Some(resource(view.topic())),
        user_properties,
        system_properties: Some(system),
        body,
    }
}

/// Decompresses the body: of the SDKs, only Java's reads what remoting producers compress.
fn body(records: &Bytes, view: &MessageView<'_>) -> (Bytes, Encoding) {
    if !sys_flag::has(view.sys_flag(), sys_flag::COMPRESSED) {
        return (records.slice_ref(view.body()), Encoding::Identity);
    }
    match plain_body(view.body(), view.sys_flag(), PLAIN_BYTES_MAX) {
        Some(plain) if !plain.is_cut => (plain.bytes.into(), Encoding::Identity),
        _ => (records.slice_ref(view.body()), Encoding::Gzip),
    }
}

/// Fills in the fields that are stored as properties, and returns the user's properties.
fn split_properties(
    view: &MessageView<'_>,
    system: &mut SystemProperties,
) -> BTreeMap<String, String> {
    let mut user = BTreeMap::new();
    let (mut is_transaction, mut is_delayed) = (false, false);
    for (name, value) in iter_properties(view.properties()) {
        match name {
            names::PROPERTY_UNIQ_KEY => system.message_id = value.to_owned(),
            names::PROPERTY_TAGS => system.tag = Some(value.to_owned()),
            names::PROPERTY_KEYS => {
                system.keys = value.split_terminator(' ').map(str::to_owned).collect()
            }
            names::PROPERTY_BORN_HOST => system.born_host = value.to_owned(),
            names::PROPERTY_SHARDING_KEY => system.message_group = Some(value.to_owned()),
            names::PROPERTY_LITE_TOPIC => system.lite_topic = Some(value.to_owned()),
            names::PROPERTY_PRIORITY => system.priority = value.parse().ok(),
            TRACE_CONTEXT => system.trace_context = Some(value.to_owned()),
            names::PROPERTY_TRANSACTION_PREPARED => {
                is_transaction = value.eq_ignore_ascii_case("true")
            }
            names::PROPERTY_DELAY_TIME_LEVEL
            | names::PROPERTY_TIMER_DELAY_SEC
            | names::PROPERTY_TIMER_DELAY_MS
            | names::PROPERTY_TIMER_DELIVER_MS => is_delayed = true,
            names::PROPERTY_DLQ_ORIGIN_TOPIC => {
                // The stored origin is an offset id, which clients see only for a message without a key.
                let id = view
                    .property(names::PROPERTY_UNIQ_KEY)
                    .or_else(|| view.property(names::PROPERTY_DLQ_ORIGIN_MESSAGE_ID));
                system.dead_letter_queue = id.map(|id| DeadLetterQueue {
                    topic: value.to_owned(),
                    message_id: id.to_owned(),
                });
            }
            _ if is_reserved(name) => {}
            _ => {
                user.insert(name.to_owned(), value.to_owned());
            }
        }
    }
    if user.contains_key(names::PROPERTY_DEDUP_KEY) {
        // A consumer sees nothing else that tells it from a repeat, should it send the message on.
        user.insert(names::PROPERTY_DEDUP_SKIP.to_owned(), "true".to_owned());
    }
    if is_delayed {
        let due = view
            .property(names::PROPERTY_TIMER_DELIVER_MS)
            .or_else(|| view.property(names::PROPERTY_TIMER_OUT_MS));
        system.delivery_timestamp = due.and_then(|ms| ms.parse().ok()).map(timestamp);
    }
    let kinds = [
        (is_transaction, MessageType::Transaction),
        (is_delayed, MessageType::Delay),
        (system.message_group.is_some(), MessageType::Fifo),
        (system.priority.is_some(), MessageType::Priority),
        (system.lite_topic.is_some(), MessageType::Lite),
    ];
    let kind = kinds
        .into_iter()
        .find_map(|(applies, kind)| applies.then_some(kind));
    system.set_message_type(kind.unwrap_or(MessageType::Normal));
    user
}

//! Checks a message that a client sends, and gives it the form in which it is stored. The limits are those of
//! RocketMQ's proxy.

use std::{
    fmt::{Display, Write as _},
    io::Read as _,
};

use bytes::Bytes;
use flate2::read::GzDecoder;
use raftmq_config::BrokerConfig;
use raftmq_proto::v2::{Code, Encoding, Message, MessageType, SystemProperties};
use raftmq_remoting::{
    properties::{self as names, NAME_VALUE_SEPARATOR, PROPERTY_SEPARATOR},
    sys_flag,
};

use super::{TRACE_CONTEXT, is_reserved};
use crate::{
    status::Failure,
    time::{duration_ms, timestamp_ms},
    validation::ensure,
};

const USER_PROPERTIES_MAX: usize = 128;
/// Of user properties, tag and keys together.
const PROPERTY_BYTES_MAX: usize = 16 << 10;
const GROUP_BYTES_MAX: usize = 63;
const LITE_TOPIC_BYTES_MAX: usize = 64;
const RECOVERY_SECONDS_MAX: i64 = 3_600;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A checked message.
#[derive(prost::Message)]
pub(crate) struct Incoming {
    #[prost(enumeration = "MessageType", tag = "1")]
    pub kind: i32,
    #[prost(int32, tag = "2")]
    pub sys_flag: i32,
    #[prost(int64, tag = "3")]
    pub(crate) born_ms: i64,
    /// In their stored form.
    #[prost(string, tag = "4")]
    pub properties: String,
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

/// Returns what keeps a message in order with others: its group, or its lite topic.
pub(crate) fn order_key(message: &Message) -> Option<&str> {
    let system = message.system_properties.as_ref()?;
    [system.message_group(), system.lite_topic()]
        .into_iter()
        .find(|key| !key.is_empty())
}

pub(crate) fn convert(
    config: &BrokerConfig,
    now_ms: i64,
    topic: &str,
    message: &Message,
) -> Result<Incoming, Failure> {
    let none = SystemProperties::default();
    let system = message.system_properties.as_ref().unwrap_or(&none);
    let (body, mut sys_flag) = body(
        &message.body,
        system.body_encoding(),
        config.max_message_size,
    )?;
    let mut properties = Encoder(String::with_capacity(256));
    properties.add_labels(message, system)?;
    ensure(
        is_word(&system.message_id),
        Code::IllegalMessageId,
        "message_id cannot be empty or have control characters",
    )?;
    properties.add(names::PROPERTY_UNIQ_KEY, &system.message_id);
    properties.add_times(system, now_ms, config.grpc_delay_ms_max)?;
    properties.add_order(system)?;
    let born_ms = system.born_timestamp.map_or(now_ms, timestamp_ms);
    properties.add_number(names::PROPERTY_BORN_TIMESTAMP, born_ms);
    properties.add(names::PROPERTY_PRODUCER_GROUP, topic);
    for (name, value) in [
        (names::PROPERTY_BORN_HOST, system.born_host.as_str()),
        (TRACE_CONTEXT, system.trace_context()),
    ] {
        ensure(
            is_plain(value),
            Code::BadRequest,
            "born_host and trace_context cannot have control characters",
        )?;
        properties.add(name, value);
    }
    let kind = kind_of(system);
    if kind == MessageType::Transaction {
        sys_flag |= sys_flag::TRANSACTION_PREPARED;
    }
    Ok(Incoming {
        kind: kind.into(),
        sys_flag,
        born_ms,
        properties: properties.0,
        body,
    })
}

/// Except for transactions, the fields decide, whatever type the client has named.
fn kind_of(system: &SystemProperties) -> MessageType {
    match system.message_type() {
        MessageType::Transaction => MessageType::Transaction,
        _ if system.delivery_timestamp.is_some() => MessageType::Delay,
        _ if !system.message_group().is_empty() => MessageType::Fifo,
        _ if system.priority.is_some() => MessageType::Priority,
        _ if !system.lite_topic().is_empty() => MessageType::Lite,
        _ => MessageType::Normal,
    }
}

/// Returns the body to store and its system flag. SDKs say GZIP for both zlib and gzip, and remoting clients read only
/// the first.
fn body(sent: &Bytes, encoding: Encoding, bytes_max: u32) -> Result<(Bytes, i32), Failure> {
    let (body, sys_flag) = match encoding {
        Encoding::Gzip if sent.starts_with(&GZIP_MAGIC) => {
            let mut plain = Vec::new();
            let read = GzDecoder::new(&sent[..])
                .take(u64::from(bytes_max) + 1)
                .read_to_end(&mut plain);
            ensure(
                read.is_ok(),
                Code::MessageCorrupted,
                "the body is not valid gzip",
            )?;
            (plain.into(), 0)
        }
        Encoding::Gzip => (sent.clone(), sys_flag::COMPRESSED),
        _ => (sent.clone(), 0),
    };
    ensure(
        !body.is_empty(),
        Code::MessageBodyEmpty,
        "message body cannot be empty",
    )?;
    let fits = body.len() <= bytes_max as usize;
    ensure(
        fits,
        Code::MessageBodyTooLarge,
        format_args!("message body cannot exceed the max {bytes_max} bytes"),
    )?;
    Ok((body, sys_flag))
}

/// The separators of stored properties are control characters, so plain text cannot add a property.
fn is_plain(text: &str) -> bool {
    let is_printable_ascii = text
        .bytes()
        .fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    is_printable_ascii || !text.contains(char::is_control)
}

fn is_word(text: &str) -> bool {
    !text.trim().is_empty() && is_plain(text)
}

/// Appends properties. `Properties::set` would search all earlier ones each time.
struct Encoder(String);

impl Encoder {
    fn add(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.0.push_str(name);
            self.0.push(NAME_VALUE_SEPARATOR);
            self.0.push_str(value);
            self.0.push(PROPERTY_SEPARATOR);
        }
    }

    fn add_number(&mut self, name: &str, number: impl Display) {
        self.0.push_str(name);
        self.0.push(NAME_VALUE_SEPARATOR);
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{number}");
        self.0.push(PROPERTY_SEPARATOR);
    }

    /// Adds user properties, tag and keys.
    fn add_labels(&mut self, message: &Message, system: &SystemProperties) -> Result<(), Failure> {
        let (too_large, illegal) = (
            Code::MessagePropertiesTooLarge,
            Code::IllegalMessagePropertyKey,
        );
        let are_few = message.user_properties.len() <= USER_PROPERTIES_MAX;
        ensure(
            are_few,
            too_large,
            format_args!("too many user properties, max is {USER_PROPERTIES_MAX}"),
        )?;
        let tag = system.tag();
        let mut bytes = tag.len();
        for (name, value) in &message.user_properties {
            ensure(
                !is_reserved(name),
                illegal,
                format_args!("property is used by system: {name}"),
            )?;
            ensure(
                is_plain(name) && is_plain(value),
                illegal,
                "a property cannot have control characters",
            )?;
            bytes += name.len() + value.len();
            self.add(name, value);
        }
        let is_legal = tag.is_empty() || is_word(tag) && !tag.contains('|');
        ensure(
            is_legal,
            Code::IllegalMessageTag,
            "a tag cannot be blank, or have '|' or control characters",
        )?;
        for key in &system.keys {
            ensure(
                key.is_empty() || is_word(key),
                Code::IllegalMessageKey,
                "a key cannot be blank or have control characters",
            )?;
            bytes += key.len();
        }
        ensure(
            bytes <= PROPERTY_BYTES_MAX,
            too_large,
            "user properties, tag and keys together cannot exceed 16 KiB",
        )?;
        self.add(names::PROPERTY_TAGS, tag);
        self.add(names::PROPERTY_KEYS, &system.keys.join(" "));
        Ok(())
    }

    /// Adds what makes a message wait: a transaction, or a delivery time.
    fn add_times(
        &mut self,
        system: &SystemProperties,
        now_ms: i64,
        delay_ms_max: u64,
    ) -> Result<(), Failure> {
        if system.message_type() == MessageType::Transaction {
            ensure(
                system.delivery_timestamp.is_none(),
                Code::BadRequest,
                "a transaction cannot have a delivery time",
            )?;
            self.add(names::PROPERTY_TRANSACTION_PREPARED, "true");
            if let Some(recovery) = system.orphaned_transaction_recovery_duration {
                let seconds = duration_ms(recovery) / 1_000;
                ensure(
                    seconds <= RECOVERY_SECONDS_MAX,
                    Code::BadRequest,
                    "the recovery duration cannot exceed an hour",
                )?;
                self.add_number(names::PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS, seconds);
            }
        }
        if let Some(due_ms) = system.delivery_timestamp.map(timestamp_ms) {
            ensure(
                due_ms <= now_ms.saturating_add_unsigned(delay_ms_max),
                Code::IllegalDeliveryTime,
                format_args!(
                    "the delivery time is too far ahead: maxDelayTimeMills is {delay_ms_max}"
                ),
            )?;
            self.add_number(names::PROPERTY_TIMER_DELIVER_MS, due_ms.max(0));
        }
        Ok(())
    }

    /// Adds what decides the queue: group, lite topic and priority.
    fn add_order(&mut self, system: &SystemProperties) -> Result<(), Failure> {
        let (group, lite_topic) = (system.message_group(), system.lite_topic());
        ensure(
            group.is_empty() || is_word(group) && group.len() <= GROUP_BYTES_MAX,
            Code::IllegalMessageGroup,
            "a message group cannot be blank, exceed 63 bytes or have control characters",
        )?;
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        ensure(
            lite_topic.len() <= LITE_TOPIC_BYTES_MAX && lite_topic.bytes().all(is_legal),
            Code::IllegalLiteTopic,
            "a lite topic has at most 64 letters, digits, '_' and '-'",
        )?;
        self.add(names::PROPERTY_SHARDING_KEY, group);
        self.add(names::PROPERTY_LITE_TOPIC, lite_topic);
        if let Some(priority) = system.priority {
            self.add_number(names::PROPERTY_PRIORITY, priority);
        }
        Ok(())
    }
}

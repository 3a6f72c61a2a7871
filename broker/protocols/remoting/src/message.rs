//! The stored form of a message. The log contains it, and a pull or pop response is a sequence of them.
//!
//! ```text
//!   0 total size u32     | 4 magic u32          | 8 body CRC u32    | 12 queueId i32
//!  16 flag i32           | 20 queueOffset i64   | 28 physicalOffset i64
//!  36 sysFlag i32        | 40 bornTimestamp i64 | 48 bornHost: ip 4 or 16, port i32
//!     storeTimestamp i64 | storeHost: ip 4 or 16, port i32
//!     reconsumeTimes i32 | preparedTransactionOffset i64
//!     body length i32, body | topic length u8 (V1) or i16 (V2), topic
//!     properties length i16, properties
//! ```
//! All integers are big endian. The two IPv6 bits of sysFlag determine the lengths of the hosts.
//! Both offsets are zero in the log and are filled in when a record is copied out.

mod view;

use std::{
    borrow::Cow,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use bytes::{BufMut, Bytes, BytesMut};

pub use self::view::{MessageView, views};
use self::view::{array_at, store_timestamp_at};
use crate::{
    limits::{MESSAGE_BYTES_MAX, PROPERTIES_BYTES_MAX, TOPIC_BYTES_MAX},
    message_id, name,
    properties::{
        PROPERTY_DLQ_ORIGIN_TOPIC, PROPERTY_ORIGIN_GROUP, PROPERTY_ORIGIN_MESSAGE_ID,
        PROPERTY_ORIGIN_UNVERIFIED, PROPERTY_REAL_TOPIC, PROPERTY_RETRY_TOPIC, Properties,
    },
    sys_flag::{BORN_HOST_V6, STORE_HOST_V6},
};

/// Magic of a record whose topic length is one byte.
pub(crate) const MESSAGE_MAGIC_V1: u32 = 0xDAA3_20A7;
/// Magic of a record whose topic length is two bytes: topics of more than 127 bytes.
pub(crate) const MESSAGE_MAGIC_V2: u32 = 0xDAA3_20AB;

const QUEUE_OFFSET_AT: usize = 20;
const PHYSICAL_OFFSET_AT: usize = 28;
const SYS_FLAG_AT: usize = 36;
const BORN_TIMESTAMP_AT: usize = 40;
const BORN_HOST_AT: usize = 48;
/// Shortest record: IPv4 hosts, empty body, topic and properties.
pub const MESSAGE_BYTES_MIN: usize = 91;

/// A record cannot be decoded or encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The bytes end inside the record, or a length field is wrong.
    #[error("the record ends inside its {field}")]
    Truncated {
        /// Field that was being read.
        field: &'static str,
    },
    /// The magic is neither V1 nor V2.
    #[error("unknown magic {magic:#010x}")]
    UnknownMagic {
        /// The magic found.
        magic: u32,
    },
    /// A text of the record is not UTF-8.
    #[error("the {field} is not UTF-8")]
    NotUtf8 {
        /// Name of the field.
        field: &'static str,
    },
    /// A field is longer than its limit.
    #[error("{field}: {bytes} bytes, at most {bytes_max} fit")]
    TooLong {
        /// Name of the field.
        field: &'static str,
        /// Its length. Unit: bytes.
        bytes: usize,
        /// The limit. Unit: bytes.
        bytes_max: usize,
    },
}

/// A message with all fields of its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageRecord {
    /// Queue of the topic.
    pub queue_id: u32,
    /// User flag, of no meaning to the broker.
    pub flag: i32,
    /// Position in the queue.
    pub queue_offset: u64,
    /// Address of the record in the log. Unit: bytes.
    pub physical_offset: u64,
    /// Bits of [`crate::sys_flag`]. Encoding derives the IPv6 bits from the hosts.
    pub sys_flag: i32,
    /// Time the producer created the message. Unit: ms since 1970; the producer's clock.
    pub born_timestamp_ms: i64,
    /// Address of the producer.
    pub born_host: SocketAddr,
    /// Time the leader proposed the message. Unit: ms since 1970.
    pub store_timestamp_ms: u64,
    /// Advertised address of the broker; clients dial it to view a message by its offset id.
    pub store_host: SocketAddr,
    /// Number of failed deliveries so far.
    pub reconsume_times: i32,
    /// Offset of the half message of a committed transaction, else 0.
    pub prepared_transaction_offset: i64,
    /// User bytes.
    pub body: Bytes,
    pub topic: String,
    pub properties: Properties,
}

/// The fields of a record in which the messages of a batch differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content<'a> {
    /// User flag.
    pub flag: i32,
    /// User bytes.
    pub body: &'a [u8],
    /// Encoded properties; see [`crate::properties`].
    pub properties: Cow<'a, str>,
}

impl Default for MessageRecord {
    fn default() -> Self {
        let nowhere = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        Self {
            queue_id: 0,
            flag: 0,
            queue_offset: 0,
            physical_offset: 0,
            sys_flag: 0,
            born_timestamp_ms: 0,
            born_host: nowhere,
            store_timestamp_ms: 0,
            store_host: nowhere,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: Bytes::new(),
            topic: String::new(),
            properties: Properties::new(),
        }
    }
}

impl MessageRecord {
    /// Appends the record to `out`.
    ///
    /// # Errors
    /// [`MessageError::TooLong`]; nothing is then appended.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), MessageError> {
        self.encode_with(&self.content(), out)
    }

    /// Returns the flag, the body and the properties.
    #[must_use]
    #[inline]
    pub fn content(&self) -> Content<'_> {
        Content {
            flag: self.flag,
            body: &self.body,
            properties: Cow::Borrowed(self.properties.as_str()),
        }
    }

    /// Appends the record to `out`, with `content` instead of its own.
    ///
    /// # Errors
    /// [`MessageError::TooLong`]; nothing is then appended.
    pub fn encode_with(
        &self,
        content: &Content<'_>,
        out: &mut BytesMut,
    ) -> Result<(), MessageError> {
        let properties = &*content.properties;
        let total_size = self.encoded_bytes_with(content);
        check_length("properties", properties.len(), PROPERTIES_BYTES_MAX)?;
        check_length("topic", self.topic.len(), i16::MAX as usize)?;
        check_length("record", total_size, MESSAGE_BYTES_MAX)?;
        let start = out.len();
        out.reserve(total_size);
        out.put_u32(u32_of(total_size));
        out.put_u32(self.magic());
        out.put_u32(body_crc(content.body));
        out.put_u32(self.queue_id);
        out.put_i32(content.flag);
        out.put_u64(self.queue_offset);
        out.put_u64(self.physical_offset);
        out.put_i32(self.encoded_sys_flag());
        out.put_i64(self.born_timestamp_ms);
        put_host(self.born_host, out);
        out.put_u64(self.store_timestamp_ms);
        put_host(self.store_host, out);
        out.put_i32(self.reconsume_times);
        out.put_i64(self.prepared_transaction_offset);
        out.put_u32(u32_of(content.body.len()));
        out.put_slice(content.body);
        if self.magic() == MESSAGE_MAGIC_V1 {
            out.put_u8(u8::try_from(self.topic.len()).expect("V1 is for topics up to 127 bytes"));
        } else {
            out.put_u16(u16_of(self.topic.len()));
        }
        out.put_slice(self.topic.as_bytes());
        out.put_u16(u16_of(properties.len()));
        out.put_slice(properties.as_bytes());
        debug_assert_eq!(
            out.len() - start,
            total_size,
            "encoded_bytes counts every field"
        );
        Ok(())
    }

    /// Returns the length of the record that [`Self::encode`] writes. Unit: bytes.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        self.encoded_bytes_with(&self.content())
    }

    /// Returns the length of the record that [`Self::encode_with`] writes. Unit: bytes.
    #[must_use]
    #[inline]
    pub fn encoded_bytes_with(&self, content: &Content<'_>) -> usize {
        let topic_length_bytes = if self.magic() == MESSAGE_MAGIC_V1 {
            0
        } else {
            1
        };
        let host_bytes = (host_bytes(self.born_host) - 8) + (host_bytes(self.store_host) - 8);
        let texts = content.body.len() + self.topic.len() + content.properties.len();
        MESSAGE_BYTES_MIN + topic_length_bytes + host_bytes + texts
    }

    /// Decodes the record at the start of `record`. The body shares its memory.
    ///
    /// # Errors
    /// [`MessageError`] when the bytes do not begin with a record.
    pub fn decode(record: &Bytes) -> Result<Self, MessageError> {
        let view = MessageView::new(record)?;
        Ok(Self {
            queue_id: view.queue_id(),
            flag: view.flag(),
            queue_offset: view.queue_offset(),
            physical_offset: view.physical_offset(),
            sys_flag: view.sys_flag(),
            born_timestamp_ms: view.born_timestamp_ms(),
            born_host: view.born_host(),
            store_timestamp_ms: view.store_timestamp_ms(),
            store_host: view.store_host(),
            reconsume_times: view.reconsume_times(),
            prepared_transaction_offset: view.prepared_transaction_offset(),
            body: record.slice_ref(view.body()),
            topic: view.topic().to_owned(),
            properties: Properties::parse(view.properties()),
        })
    }

    /// Returns the original topic of a retried message or dead letter.
    #[must_use]
    pub fn origin_topic(&self) -> Option<&str> {
        let property = |name| self.properties.get(name);
        let popped = || name::popped_topic(&self.topic, property(PROPERTY_ORIGIN_GROUP)?);
        let retried = property(PROPERTY_RETRY_TOPIC);
        let named = match retried {
            Some(topic) if name::is_dlq_topic(topic) => retried,
            _ => property(PROPERTY_DLQ_ORIGIN_TOPIC).or(retried),
        };
        let origin = named.or_else(popped);
        origin.filter(|origin| *origin != self.topic && self.is_returned())
    }

    /// Whether it is a retry or a dead letter, or waits to become one. Of other messages, a producer has set the
    /// properties that name an origin.
    fn is_returned(&self) -> bool {
        let topic = match self.topic.as_str() {
            name::SCHEDULE_TOPIC | name::TIMER_TOPIC => self.properties.get(PROPERTY_REAL_TOPIC),
            stored_in => Some(stored_in),
        };
        topic.is_some_and(|topic| name::is_retry_topic(topic) || name::is_dlq_topic(topic))
    }

    /// Removes what a producer has said about the origin of a message, before it becomes a retry or a dead letter.
    pub fn forget_claimed_origin(&mut self) {
        if !self.is_returned() {
            self.properties.remove(PROPERTY_RETRY_TOPIC);
            self.properties.remove(PROPERTY_DLQ_ORIGIN_TOPIC);
            self.properties.remove(PROPERTY_ORIGIN_GROUP);
            self.properties.remove(PROPERTY_ORIGIN_UNVERIFIED);
        }
    }

    /// Makes a dead letter that a group has consumed a message of the topic that has it, without the attempts of the group
    /// that gave it up. Call it before the message becomes a retry or a dead letter of its consumer.
    pub fn adopt_dead_letter(&mut self) {
        if name::is_dlq_topic(&self.topic) {
            self.reconsume_times = 0;
            self.properties.set(PROPERTY_RETRY_TOPIC, &self.topic);
        }
    }

    /// Whether [`Self::origin_topic`] rests on the word of a client that may not send to that topic.
    #[must_use]
    pub fn has_unverified_origin(&self) -> bool {
        self.origin_topic().is_some() && self.properties.get(PROPERTY_ORIGIN_UNVERIFIED).is_some()
    }

    /// Returns the topic and properties for sending the message again: to `group` alone as a retry,
    /// or to all groups of its original topic.
    #[must_use]
    pub fn copy_for(&self, group: Option<&str>) -> (String, Properties) {
        let mut properties = self.properties.of_copy();
        let origin = self.origin_topic().unwrap_or(&self.topic);
        let Some(group) = group else {
            return (origin.to_owned(), properties);
        };
        // The properties of the broker's own retries: the consumer sees the original topic and id.
        let first = self.properties.get(PROPERTY_ORIGIN_MESSAGE_ID);
        let own = message_id::encode(self.store_host, self.physical_offset);
        properties.set(PROPERTY_RETRY_TOPIC, origin);
        properties.set(PROPERTY_ORIGIN_MESSAGE_ID, first.unwrap_or(&own));
        if self.has_unverified_origin() {
            properties.set(PROPERTY_ORIGIN_UNVERIFIED, "true");
        }
        (name::retry_topic(group), properties)
    }

    fn magic(&self) -> u32 {
        if self.topic.len() <= TOPIC_BYTES_MAX {
            MESSAGE_MAGIC_V1
        } else {
            MESSAGE_MAGIC_V2
        }
    }

    fn encoded_sys_flag(&self) -> i32 {
        let born = if host_bytes(self.born_host) == 20 {
            BORN_HOST_V6
        } else {
            0
        };
        let store = if host_bytes(self.store_host) == 20 {
            STORE_HOST_V6
        } else {
            0
        };
        (self.sys_flag & !(BORN_HOST_V6 | STORE_HOST_V6)) | born | store
    }
}

/// Returns the CRC of a body as records carry it: CRC-32 without its highest bit.
#[must_use]
pub fn body_crc(body: &[u8]) -> u32 {
    crc32fast::hash(body) & 0x7FFF_FFFF
}

fn check_length(field: &'static str, bytes: usize, bytes_max: usize) -> Result<(), MessageError> {
    if bytes > bytes_max {
        return Err(MessageError::TooLong {
            field,
            bytes,
            bytes_max,
        });
    }
    Ok(())
}

fn u32_of(length: usize) -> u32 {
    u32::try_from(length).expect("compared with MESSAGE_BYTES_MAX")
}

fn u16_of(length: usize) -> u16 {
    u16::try_from(length).expect("compared with the most an int16 tells")
}

/// Returns the encoded length of an address; an IPv4-mapped IPv6 address counts as IPv4.
#[inline]
fn host_bytes(host: SocketAddr) -> usize {
    if host.ip().to_canonical().is_ipv4() {
        8
    } else {
        20
    }
}

#[inline]
fn put_host(host: SocketAddr, out: &mut BytesMut) {
    match host.ip().to_canonical() {
        IpAddr::V4(ip) => out.put_slice(&ip.octets()),
        IpAddr::V6(ip) => out.put_slice(&ip.octets()),
    }
    out.put_u32(u32::from(host.port()));
}

/// Writes the queueOffset of an encoded record.
///
/// # Panics
/// When `record` is shorter than a record; call it on what [`MessageView::new`] accepts.
pub fn patch_queue_offset(record: &mut [u8], queue_offset: u64) {
    patch(record, QUEUE_OFFSET_AT, queue_offset);
}

/// Writes the physicalOffset of an encoded record.
///
/// # Panics
/// When `record` is shorter than a record; call it on what [`MessageView::new`] accepts.
pub fn patch_physical_offset(record: &mut [u8], physical_offset: u64) {
    patch(record, PHYSICAL_OFFSET_AT, physical_offset);
}

/// Writes the storeTimestamp of an encoded record. Unit: ms since 1970.
///
/// # Panics
/// When `record` is shorter than a record; call it on what [`MessageView::new`] accepts.
pub fn patch_store_timestamp(record: &mut [u8], store_timestamp_ms: u64) {
    let sys_flag = i32::from_be_bytes(array_at(record, SYS_FLAG_AT));
    patch(record, store_timestamp_at(sys_flag), store_timestamp_ms);
}

/// Writes the reconsumeTimes of an encoded record.
///
/// # Panics
/// If `record` is shorter than its fixed fields.
pub fn patch_reconsume_times(record: &mut [u8], times: i32) {
    let sys_flag = i32::from_be_bytes(array_at(record, SYS_FLAG_AT));
    let store_host_bytes = if sys_flag & STORE_HOST_V6 == 0 { 8 } else { 20 };
    let at = store_timestamp_at(sys_flag) + size_of::<u64>() + store_host_bytes;
    record[at..at + size_of::<i32>()].copy_from_slice(&times.to_be_bytes());
}

/// Writes `host` as the storeHost of the consecutive records in `records`. A record whose storeHost
/// has the other IP version keeps it, because its length would change.
pub fn patch_store_hosts(mut records: &mut [u8], host: SocketAddr) {
    let mut address = BytesMut::new();
    put_host(host, &mut address);
    while let Ok(view) = MessageView::new(records) {
        let (size, sys_flag) = (view.total_size() as usize, view.sys_flag());
        let present = if sys_flag & STORE_HOST_V6 == 0 { 8 } else { 20 };
        let (record, rest) = std::mem::take(&mut records).split_at_mut(size);
        if present == address.len() {
            let at = store_timestamp_at(sys_flag) + 8;
            record[at..at + present].copy_from_slice(&address);
        }
        records = rest;
    }
}

fn patch(record: &mut [u8], at: usize, value: u64) {
    record[at..at + 8].copy_from_slice(&value.to_be_bytes());
}

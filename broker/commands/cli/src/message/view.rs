//! The printed form of a stored message.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use raftmq_remoting::compression;
use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::message_id;
use raftmq_remoting::properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY};
use serde::Serialize;

use crate::moment::Moment;
use crate::output::{Report, Table, or_nothing, words};

/// Maximum size of a decompressed body. RocketMQ's `maxMessageSize` limits only the compressed
/// size, and a small body may be crafted to decompress to a huge one. Unit: bytes.
const BODY_BYTES_MAX: usize = 64 << 20;

/// Characters of a body shown in a list.
const SNIPPET_CHARS: usize = 60;

/// A message with everything that is stored about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MessageView {
    pub(crate) topic: String,
    pub(crate) broker: String,
    pub(crate) queue: u32,
    /// Queue offset.
    pub(crate) offset: u64,
    /// Id made of the broker's address and the position in its log.
    message_id: String,
    /// Unique key assigned by the producer.
    unique_key: Option<String>,
    keys: Vec<String>,
    tag: Option<String>,
    /// Time at which the producer created it.
    born: Option<Moment>,
    born_host: String,
    stored: Moment,
    store_host: String,
    /// Number of failed deliveries.
    reconsume_times: i32,
    /// All properties, including keys and tag.
    properties: BTreeMap<String, String>,
    #[serde(flatten)]
    body: StoredBody,
}

/// A body that is decompressed only while it is printed, so that a list does not hold all of its bodies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(into = "BodyView")]
struct StoredBody {
    bytes: Bytes,
    sys_flag: i32,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BodyView {
    /// The original body, if it is text.
    body: Option<String>,
    /// The body in Base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    /// Compression of the body, if it could not be decompressed.
    #[serde(skip_serializing_if = "Option::is_none")]
    compression: Option<&'static str>,
}

impl From<StoredBody> for BodyView {
    fn from(stored: StoredBody) -> Self {
        let (bytes, compression) = decompressed(&stored.bytes, stored.sys_flag);
        let (body, body_base64) = match String::from_utf8(bytes) {
            Ok(text) => (Some(text), None),
            Err(error) => (None, Some(STANDARD.encode(error.as_bytes()))),
        };
        Self {
            body,
            body_base64,
            compression,
        }
    }
}

impl MessageView {
    pub(crate) fn new(broker: &str, message: &MessageRecord) -> Self {
        let property = |name| message.properties.get(name).map(str::to_owned);
        let keys = message.properties.get(PROPERTY_KEYS).unwrap_or_default();
        let properties = message.properties.iter();
        Self {
            topic: message.topic.clone(),
            broker: broker.to_owned(),
            queue: message.queue_id,
            offset: message.queue_offset,
            message_id: message_id::encode(message.store_host, message.physical_offset),
            unique_key: property(PROPERTY_UNIQ_KEY),
            keys: keys.split_whitespace().map(str::to_owned).collect(),
            tag: property(PROPERTY_TAGS),
            born: Moment::given(message.born_timestamp_ms),
            born_host: message.born_host.to_string(),
            stored: Moment(message.store_timestamp_ms),
            store_host: message.store_host.to_string(),
            reconsume_times: message.reconsume_times,
            properties: properties
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            body: StoredBody {
                bytes: message.body.clone(),
                sys_flag: message.sys_flag,
            },
        }
    }

    fn plain(&self) -> BodyView {
        self.body.clone().into()
    }

    /// Returns the line that is printed in front of the body.
    pub(crate) fn headline(&self) -> String {
        format!(
            "{}  {} queue {} offset {}  tag {}  keys {}  {}",
            self.stored,
            self.broker,
            self.queue,
            self.offset,
            or_nothing(self.tag.as_ref()),
            words(&self.keys),
            self.message_id
        )
    }

    /// Returns the beginning of the body on one line.
    fn snippet(&self) -> String {
        let plain = self.plain();
        let text = match (&plain.body, plain.compression) {
            (Some(text), _) => text,
            (None, Some(how)) => return format!("(compressed with {how})"),
            (None, None) => return "(binary)".to_owned(),
        };
        let flat = text.chars().map(|char| match char {
            char if char.is_control() => ' ',
            char => char,
        });
        flat.take(SNIPPET_CHARS).collect()
    }
}

/// Returns the decompressed body, or the stored bytes and their compression.
pub(crate) fn plain_body(message: &MessageRecord) -> (Vec<u8>, Option<&'static str>) {
    decompressed(&message.body, message.sys_flag)
}

fn decompressed(body: &[u8], sys_flag: i32) -> (Vec<u8>, Option<&'static str>) {
    match compression::plain_body(body, sys_flag, BODY_BYTES_MAX) {
        Some(plain) if !plain.is_cut => (plain.bytes, None),
        _ => (body.to_vec(), compression::name(sys_flag)),
    }
}

/// Text shown instead of a body that could not be decompressed.
pub(crate) fn still_compressed(how: &str) -> String {
    format!("(compressed with {how}; --output json has it in Base64)")
}

impl Report for MessageView {
    fn table(&self) -> Table {
        let mut table = Table::pairs([
            ("topic", self.topic.clone()),
            ("broker", self.broker.clone()),
            ("queue", self.queue.to_string()),
            ("offset", self.offset.to_string()),
            ("message id", self.message_id.clone()),
            ("unique key", or_nothing(self.unique_key.as_ref())),
            ("keys", words(&self.keys)),
            ("tag", or_nothing(self.tag.as_ref())),
            ("born", or_nothing(self.born)),
            ("born host", self.born_host.clone()),
            ("stored", self.stored.to_string()),
            ("store host", self.store_host.clone()),
            ("reconsume times", self.reconsume_times.to_string()),
        ]);
        let properties = self.properties.iter();
        let row = |(name, value): (&String, &String)| [name.clone(), value.clone()];
        table.rows(["PROPERTY", "VALUE"], properties.map(row));
        let plain = self.plain();
        match (&plain.body, plain.compression) {
            (Some(text), _) => table.line(text),
            (None, Some(how)) => table.line(&still_compressed(how)),
            (None, None) => table.line("(binary; --output json has it in Base64)"),
        }
        table
    }
}

impl Report for Vec<MessageView> {
    fn table(&self) -> Table {
        let row = |message: &MessageView| {
            [
                message.stored.to_string(),
                message.broker.clone(),
                message.queue.to_string(),
                message.offset.to_string(),
                or_nothing(message.tag.as_ref()),
                words(&message.keys),
                message.message_id.clone(),
                message.snippet(),
            ]
        };
        let heading = [
            "STORED",
            "BROKER",
            "QUEUE",
            "OFFSET",
            "TAG",
            "KEYS",
            "MESSAGE ID",
            "BODY",
        ];
        Table::of(heading, self.iter().map(row))
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::properties::Properties;
    use raftmq_remoting::sys_flag::{COMPRESSED, COMPRESSION_ZSTD};

    use super::*;
    use crate::output::assert_documented;

    fn view(body: &'static [u8], sys_flag: i32) -> MessageView {
        let message = MessageRecord {
            topic: "T".to_owned(),
            queue_id: 3,
            queue_offset: 7,
            sys_flag,
            body: Bytes::from_static(body),
            properties: Properties::from_iter([("KEYS", "a b"), ("TAGS", "x")]),
            ..MessageRecord::default()
        };
        MessageView::new("b0", &message)
    }

    #[test]
    fn a_body_is_text_or_base64() {
        let text = view("grün".as_bytes(), 0);
        assert_eq!(text.keys, ["a", "b"]);
        let text = text.plain();
        assert_eq!(
            (text.body.as_deref(), &text.body_base64),
            (Some("grün"), &None)
        );
        let binary = view(b"\xff\x00", 0).plain();
        assert_eq!(binary.body_base64.as_deref(), Some("/wA="));
        let packed = view(b"\xff", COMPRESSED | COMPRESSION_ZSTD).plain();
        assert_eq!(packed.compression, Some("ZSTD"));
    }

    #[test]
    fn the_page_has_the_fields() {
        let message = view(b"\xff", COMPRESSED | COMPRESSION_ZSTD);
        let result = "`message show`, `message find`, `consume`";
        assert_documented(result, &message);
    }
}

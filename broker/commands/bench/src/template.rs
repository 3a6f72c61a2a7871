//! The frame of a send request, encoded once per queue and then only overwritten: opaque, born
//! timestamp and message key have a fixed width, so a message costs three small writes and a copy. So has
//! the signature, which adds one HMAC and no allocation.

use bytes::{Bytes, BytesMut};
use raftmq_auth::Credentials;
use raftmq_client::SendHeader;
use raftmq_remoting::batch::{BatchItem, encode_item};
use raftmq_remoting::frame;
use raftmq_remoting::{LanguageCode, RemotingCommand, RequestCode, SerializeType};

use super::bodies::Bodies;
use super::signer::Signer;
use super::stamp;

/// Placeholder for the opaque while the template is built; ten digits, like every opaque of a
/// window.
const OPAQUE_MARK: i32 = 1_987_654_321;

/// Placeholder for the born timestamp; thirteen digits, like every millisecond from 2001 to 2286.
const BORN_MARK: &str = "1234512345123";

/// Placeholder for the sixteen digits of the key that differ between messages.
const KEY_MARK: &str = "FEDCBA9876543210";

/// Stands for the unique key in the value of a property.
const KEY_PLACEHOLDER: &str = "{key}";

/// Position of the opaque in a binary header: after two lengths (8 bytes), the code (2), the
/// language (1) and the version (2). Source: RocketMQ's binary header layout.
const OPAQUE_AT_BINARY: usize = 13;

/// Position of the body in a message of a batch. Source: `raftmq_remoting::batch`.
const BODY_AT_IN_ITEM: usize = 20;

/// The fields that all messages of a connection share.
#[derive(Debug, Clone)]
pub(crate) struct SendFields<'a> {
    pub topic: &'a str,
    pub producer_group: &'a str,
    pub broker_name: &'a str,
    /// First half of every message key; distinguishes runs and connections.
    pub(crate) key_prefix: u64,
    /// Additional keys, separated by spaces.
    pub keys: &'a str,
    /// Additional properties, encoded.
    pub properties: &'a str,
    pub sys_flag: i32,
    pub serialize: SerializeType,
    pub credentials: Option<&'a Credentials>,
}

impl SendFields<'_> {
    /// Returns the properties that a stock producer sets. Brokers index the unique key, so a message without one
    /// would be cheaper than a real one.
    fn stock_properties(&self) -> String {
        format!("UNIQ_KEY\u{1}{}\u{2}WAIT\u{1}true\u{2}", self.unique_key())
    }

    fn unique_key(&self) -> String {
        format!("{:016X}{KEY_MARK}", self.key_prefix)
    }

    fn all_properties(&self) -> String {
        let mut properties =
            self.stock_properties() + &self.properties.replace(KEY_PLACEHOLDER, &self.unique_key());
        if !self.keys.is_empty() {
            properties.push_str(&format!("KEYS\u{1}{}\u{2}", self.keys));
        }
        properties
    }
}

/// The body of a send request.
#[derive(Debug, Clone)]
pub(crate) enum Payload {
    Single(Bodies),
    /// `count` times one encoded message, each with its own key.
    Batch {
        item: Bytes,
        key_at: Vec<usize>,
        count: u32,
    },
}

impl Payload {
    /// Returns `None` if the properties are too long for a batch.
    pub(crate) fn new(fields: &SendFields<'_>, bodies: &Bodies, count: u32) -> Option<Self> {
        if count == 1 {
            return Some(Self::Single(bodies.clone()));
        }
        let message = BatchItem {
            flag: 0,
            body: bodies.at(0).clone(),
            properties: fields.all_properties(),
        };
        let mut item = BytesMut::new();
        encode_item(&message, &mut item).ok()?;
        let key_at = positions(&item, KEY_MARK.as_bytes());
        Some(Self::Batch {
            item: item.freeze(),
            key_at,
            count,
        })
    }

    /// Returns the size of the first request's body.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Single(bodies) => bodies.at(0).len(),
            Self::Batch { item, count, .. } => item.len() * *count as usize,
        }
    }

    fn write(&self, varying: Varying, out: &mut BytesMut) {
        let mut append = |bytes: &[u8], body_at: usize, key: Option<(&[usize], u64)>| {
            let start = out.len();
            out.extend_from_slice(bytes);
            if let Some(due_us) = varying.due_us {
                stamp::write(&mut out[start + body_at..], due_us);
            }
            if let Some((key_at, sequence)) = key {
                write_key(&mut out[start..], key_at, sequence);
            }
        };
        match self {
            Self::Single(bodies) => append(bodies.at(varying.sequence), 0, None),
            Self::Batch {
                item,
                key_at,
                count,
            } => {
                for sequence in (varying.sequence..).take(*count as usize) {
                    append(item, BODY_AT_IN_ITEM, Some((key_at, sequence)));
                }
            }
        }
    }
}

/// What differs between the requests of a template.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Varying {
    pub opaque: i32,
    pub(crate) born_ms: u64,
    /// Makes the key unique; the messages of a batch count up from it.
    pub(crate) sequence: u64,
    /// The stamp for the bodies, if they get one.
    pub(crate) due_us: Option<u64>,
}

/// A send request to one queue as the Java client writes it, complete except for what is [`Varying`].
#[derive(Debug)]
pub(crate) struct SendTemplate {
    head: Vec<u8>,
    opaque: OpaqueField,
    born_at: usize,
    key_at: Vec<usize>,
    payload: Payload,
    signing: Option<Signing>,
}

/// The signed values of the header, overwritten like the header itself.
#[derive(Debug)]
struct Signing {
    signer: Signer,
    values: Vec<u8>,
    born_at: usize,
    key_at: Vec<usize>,
    /// Position of the signature in the header.
    signature_at: usize,
}

impl Signing {
    /// `head` is the encoding of `command`, which is signed and has no body.
    fn new(credentials: &Credentials, command: &RemotingCommand, head: &[u8]) -> Self {
        let signer = Signer::new(&credentials.secret_key);
        let values = Signer::values(command);
        Self {
            born_at: position(&values, BORN_MARK.as_bytes()),
            key_at: positions(&values, KEY_MARK.as_bytes()),
            signature_at: position(head, &signer.sign(&values, &[])),
            signer,
            values,
        }
    }

    fn write(&mut self, born_ms: u64, sequence: u64, body: &[u8], head: &mut [u8]) {
        write_decimal(&mut self.values[self.born_at..][..BORN_MARK.len()], born_ms);
        write_key(&mut self.values, &self.key_at, sequence);
        let signature = self.signer.sign(&self.values, body);
        head[self.signature_at..][..signature.len()].copy_from_slice(&signature);
    }
}

#[derive(Debug, Clone, Copy)]
enum OpaqueField {
    /// Ten decimal digits from this position.
    Decimal(usize),
    /// Four bytes, big endian, from this position.
    Binary(usize),
}

impl SendTemplate {
    pub(crate) fn new(fields: &SendFields<'_>, queue_id: u32, payload: Payload) -> Self {
        let is_batch = matches!(payload, Payload::Batch { .. });
        let properties = if is_batch {
            fields.stock_properties()
        } else {
            fields.all_properties()
        };
        let header = SendHeader {
            producer_group: fields.producer_group,
            topic: fields.topic,
            broker_name: fields.broker_name,
            queue_id,
            sys_flag: fields.sys_flag,
            properties: &properties,
        };
        let mut command = header.request(BORN_MARK);
        if is_batch {
            command.code = RequestCode::SEND_BATCH_MESSAGE.0;
            command.ext_fields.insert("m", true);
        }
        command.language = LanguageCode::JAVA;
        command.serialize = fields.serialize;
        command.opaque = OPAQUE_MARK;
        if let Some(credentials) = fields.credentials {
            credentials.sign(&mut command);
        }
        let mut head = BytesMut::new();
        frame::encode_head(&command, payload.bytes(), &mut head);
        let opaque = match fields.serialize {
            SerializeType::Json => {
                OpaqueField::Decimal(position(&head, OPAQUE_MARK.to_string().as_bytes()))
            }
            SerializeType::RocketMq => OpaqueField::Binary(OPAQUE_AT_BINARY),
        };
        Self {
            opaque,
            born_at: position(&head, BORN_MARK.as_bytes()),
            key_at: positions(&head, KEY_MARK.as_bytes()),
            head: head.to_vec(),
            payload,
            signing: fields
                .credentials
                .map(|credentials| Signing::new(credentials, &command, &head)),
        }
    }

    /// Appends the frame of one request to `out`.
    pub(crate) fn write(&mut self, varying: Varying, out: &mut BytesMut) {
        let Varying {
            opaque, born_ms, ..
        } = varying;
        let start = out.len();
        out.extend_from_slice(&self.head);
        self.payload.write(varying, out);
        let (head, body) = out[start..].split_at_mut(self.head.len());
        // A frame begins with the length of its rest.
        let rest = (head.len() + body.len() - 4) as u32;
        head[..4].copy_from_slice(&rest.to_be_bytes());
        match self.opaque {
            OpaqueField::Decimal(at) => {
                write_decimal(&mut head[at..at + 10], opaque.unsigned_abs().into())
            }
            OpaqueField::Binary(at) => head[at..at + 4].copy_from_slice(&opaque.to_be_bytes()),
        }
        let sequence = match self.payload {
            Payload::Single(_) => varying.sequence,
            // A batch has a key that none of its messages has.
            Payload::Batch { .. } => !varying.sequence,
        };
        write_decimal(&mut head[self.born_at..][..BORN_MARK.len()], born_ms);
        write_key(head, &self.key_at, sequence);
        if let Some(signing) = &mut self.signing {
            signing.write(born_ms, sequence, body, head);
        }
    }
}

fn position(head: &[u8], mark: &[u8]) -> usize {
    head.windows(mark.len())
        .position(|window| window == mark)
        .expect("the mark was encoded just now")
}

fn positions(head: &[u8], mark: &[u8]) -> Vec<usize> {
    (0..head.len())
        .filter(|at| head[*at..].starts_with(mark))
        .collect()
}

fn write_key(bytes: &mut [u8], positions: &[usize], sequence: u64) {
    for at in positions {
        write_hex(&mut bytes[*at..][..KEY_MARK.len()], sequence);
    }
}

/// Fills `digits` with the last digits of `value`.
pub(crate) fn write_decimal(digits: &mut [u8], mut value: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (value % 10) as u8;
        value /= 10;
    }
}

/// Fills `digits` with the last hexadecimal digits of `value`, in upper case.
fn write_hex(digits: &mut [u8], mut value: u64) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789ABCDEF"[(value & 0xF) as usize];
        value >>= 4;
    }
}

#[cfg(test)]
mod tests {
    use raftmq_auth::{Secret, signature};

    use super::*;

    const BODY: &[u8] = b"long enough for a stamp";

    /// Returns two requests, of which the second is stamped.
    fn sent(
        serialize: SerializeType,
        credentials: Option<&Credentials>,
        batch: u32,
    ) -> Vec<RemotingCommand> {
        let fields = SendFields {
            topic: "T",
            producer_group: "g",
            broker_name: "b0",
            key_prefix: 0xAB,
            keys: "",
            properties: "a\u{1}b\u{2}",
            sys_flag: 4,
            serialize,
            credentials,
        };
        let payload = Payload::new(&fields, &Bodies::one(Bytes::from_static(BODY)), batch).unwrap();
        let mut template = SendTemplate::new(&fields, 7, payload);
        let mut out = BytesMut::new();
        for (opaque, born_ms, sequence, due_us) in [
            (1_000_000_007, 1_700_000_000_123, 255, None),
            (1_999_999_999, 1_700_000_000_124, 512, Some(77)),
        ] {
            template.write(
                Varying {
                    opaque,
                    born_ms,
                    sequence,
                    due_us,
                },
                &mut out,
            );
        }
        let mut all = Vec::new();
        while let Some(command) = frame::decode(&mut out).unwrap() {
            all.push(command);
        }
        assert!(out.is_empty());
        all
    }

    #[test]
    fn each_message_of_a_batch_has_its_own_key_and_a_stamp() {
        let command = &sent(SerializeType::Json, None, 3)[1];
        assert_eq!(
            (command.code, command.ext_fields.get("m")),
            (320, Some("true"))
        );
        let items: Vec<_> = raftmq_remoting::batch::items(&command.body)
            .map(Result::unwrap)
            .collect();
        assert_eq!(items.len(), 3);
        for (place, item) in items.iter().enumerate() {
            let key = format!("00000000000000AB000000000000020{place}");
            assert_eq!(
                item.properties,
                format!("UNIQ_KEY\u{1}{key}\u{2}WAIT\u{1}true\u{2}a\u{1}b\u{2}")
            );
            assert_eq!(
                (item.body.len(), stamp::read(&item.body)),
                (BODY.len(), Some(77))
            );
        }
    }

    #[test]
    fn overwritten_frames_have_valid_signatures() {
        for (number, serialize) in (0..40).zip(
            [SerializeType::Json, SerializeType::RocketMq]
                .iter()
                .cycle(),
        ) {
            let user = Credentials {
                access_key: format!("user{number}"),
                secret_key: Secret::new("secret"),
            };
            let commands = sent(*serialize, Some(&user), 1 + number % 3);
            let valid = commands
                .iter()
                .filter(|command| signature::verify(command, &user.secret_key));
            assert_eq!(valid.count(), 2);
        }
    }

    #[test]
    fn overwritten_frames_decode_to_what_was_written() {
        for serialize in [SerializeType::Json, SerializeType::RocketMq] {
            let commands = sent(serialize, None, 1);
            assert_eq!(commands.len(), 2);
            let first = &commands[0];
            assert_eq!((first.code, first.opaque), (310, 1_000_000_007));
            assert_eq!(first.ext_fields.get("e"), Some("7"));
            assert_eq!(first.ext_fields.get("g"), Some("1700000000123"));
            assert_eq!(
                first.ext_fields.get("i"),
                Some(
                    "UNIQ_KEY\u{1}00000000000000AB00000000000000FF\u{2}WAIT\u{1}true\u{2}a\u{1}b\u{2}"
                )
            );
            assert_eq!(first.ext_fields.get("f"), Some("4"));
            assert_eq!(&first.body[..], BODY);
            assert_eq!(stamp::read(&first.body), None);
            assert_eq!(stamp::read(&commands[1].body), Some(77));
            assert_eq!(commands[1].opaque, 1_999_999_999);
            assert_eq!(commands[1].ext_fields.get("g"), Some("1700000000124"));
        }
    }
}

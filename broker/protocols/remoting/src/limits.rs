//! Limits of the wire, each with its unit and source. They are enforced where the data is read.

/// Longest frame, length field included. Unit: bytes. Source: RocketMQ `frameMaxLength` default.
pub const FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Longest frame header. Unit: bytes. The wire allows 16 MiB; the longest that a broker writes has
/// the message ids of a batch, up to [`BATCH_MESSAGES_MAX`] of 57 bytes each.
pub const HEADER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Longest header or JSON body that may have malformed UTF-8. Its replacement characters take more memory than a request is
/// charged. Unit: bytes. Source: twice [`PROPERTIES_BYTES_MAX`].
pub(crate) const MALFORMED_BYTES_MAX: usize = 64 * 1024;

/// Most extFields in one header. RocketMQ's largest header has about twenty; hooks add a few.
pub(crate) const EXT_FIELDS_MAX: usize = 1024;

/// Deepest accepted nesting of JSON. RocketMQ's deepest body has six levels.
pub(crate) const JSON_DEPTH_MAX: usize = 64;

/// Longest message body by default. Unit: bytes. Source: RocketMQ `maxMessageSize`.
pub const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Longest encoded properties of a message. Unit: bytes. Source: the field is an int16.
pub const PROPERTIES_BYTES_MAX: usize = i16::MAX as usize;

/// Longest stored record, limited by the frame that carries a message. Unit: bytes.
pub const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// Longest topic name a client may use. Unit: bytes. Source: RocketMQ `Validators`.
pub(crate) const TOPIC_BYTES_MAX: usize = 127;

/// Longest name of a retry or dead-letter topic. Unit: bytes. Source: RocketMQ
/// `RETRY_OR_DLQ_TOPIC_MAX_LENGTH`.
pub(crate) const RETRY_TOPIC_BYTES_MAX: usize = 255;

/// Longest group name. Unit: bytes. Source: RocketMQ 5.3.4; keeps its retry topics within their limit.
pub const GROUP_BYTES_MAX: usize = 120;

/// Most messages taken from one batch body. Each item has at least 22 bytes, so a batch of
/// [`BODY_BYTES_MAX`] could name 190 000; no client packs that many.
pub const BATCH_MESSAGES_MAX: usize = 65_536;

const _: () = assert!(BODY_BYTES_MAX + PROPERTIES_BYTES_MAX + HEADER_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(BATCH_MESSAGES_MAX * 57 + (64 << 10) < HEADER_BYTES_MAX);
const _: () = assert!(RETRY_TOPIC_BYTES_MAX > GROUP_BYTES_MAX + TOPIC_BYTES_MAX);

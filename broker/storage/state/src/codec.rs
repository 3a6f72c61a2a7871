//! Little-endian encoding and decoding for commands and checkpoints. The reader never panics and never allocates more
//! than the size of its input.

use crate::invariant::Violation;

/// Why bytes are not a payload, a command or a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end inside a field.
    #[error("bytes end inside the field at position {position}")]
    Truncated {
        /// Position of the field. Unit: bytes from the start of the part being read.
        position: usize,
    },
    /// Bytes are left after the last field.
    #[error("unexpected bytes at position {position}")]
    Trailing {
        /// Position of the first byte left over.
        position: usize,
    },
    /// The format is newer than this build, or the bytes are something else.
    #[error("format version {version} is unknown")]
    UnknownVersion {
        /// The version found.
        version: u8,
    },
    /// The bytes need a feature level above those of this build.
    #[error(
        "this needs feature level {level}, but this release supports levels up to {}; run a newer release \
         on this data",
        crate::level::LEVEL_MAX
    )]
    NeedsLevel { level: u8 },
    /// There is no such command.
    #[error("command tag {tag} is unknown: a newer release wrote it, or the bytes are damaged")]
    UnknownTag {
        /// The tag found.
        tag: u8,
    },
    /// A field holds a value outside its range.
    #[error("{field} has the illegal value {value}")]
    IllegalValue {
        field: &'static str,
        /// The value found.
        value: u64,
    },
    /// A string is not UTF-8.
    #[error("text at position {position} is not UTF-8")]
    NotUtf8 {
        /// Position of the text.
        position: usize,
    },
    /// A topic or group configuration is not the expected JSON.
    #[error("configuration cannot be read: {reason}")]
    Config {
        /// The error of the JSON parser.
        reason: String,
    },
    /// The checksum of a checkpoint does not match.
    #[error("checksum is {found:#010x}, the bytes have {computed:#010x}")]
    Checksum {
        /// CRC-32 stored in the checkpoint.
        found: u32,
        /// CRC-32 computed from its bytes.
        computed: u32,
    },
    /// A checkpoint contains an impossible state.
    #[error(transparent)]
    Violation(#[from] Violation),
}

/// Cursor over bytes that checks the length before every read.
#[derive(Debug, Clone)]
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0 }
    }

    pub(crate) fn position(&self) -> usize {
        self.position
    }

    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len() - self.position
    }

    #[inline]
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        if count > self.remaining() {
            return Err(DecodeError::Truncated {
                position: self.position,
            });
        }
        let from = self.position;
        self.position += count;
        Ok(&self.bytes[from..self.position])
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    #[inline]
    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    #[inline]
    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    #[inline]
    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// Reads a boolean, which must be exactly 0 or 1, so that each value has one encoding.
    pub(crate) fn bool(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::IllegalValue {
                field,
                value: u64::from(other),
            }),
        }
    }

    /// Reads bytes preceded by their `u32` length.
    #[inline]
    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    /// Reads text preceded by its `u32` length.
    pub(crate) fn text(&mut self) -> Result<&'a str, DecodeError> {
        let position = self.position;
        std::str::from_utf8(self.bytes()?).map_err(|_| DecodeError::NotUtf8 { position })
    }

    /// Reads the number of items. Fails if the remaining bytes cannot hold that many.
    pub(crate) fn count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let position = self.position;
        let count = self.u32()? as usize;
        if count > self.remaining() / item_bytes_min {
            return Err(DecodeError::Truncated { position });
        }
        Ok(count)
    }

    /// Reads all remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        let from = self.position;
        self.position = self.bytes.len();
        &self.bytes[from..]
    }

    pub(crate) fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            _ => Err(DecodeError::Trailing {
                position: self.position,
            }),
        }
    }
}

/// Writes a length or count. It fits, because frames have at most 16 MiB and tables have limits.
pub(crate) fn put_length(out: &mut impl bytes::BufMut, length: usize) {
    out.put_u32_le(u32::try_from(length).expect("lengths are bounded far below 4 GiB"));
}

/// Writes bytes preceded by their `u32` length.
pub(crate) fn put_bytes(out: &mut impl bytes::BufMut, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.put_slice(bytes);
}

/// Writes text preceded by its `u32` length.
pub(crate) fn put_text(out: &mut impl bytes::BufMut, text: &str) {
    put_bytes(out, text.as_bytes());
}

/// Decodes a configuration from RocketMQ's JSON.
pub(crate) fn read_config<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, DecodeError> {
    serde_json::from_slice(json).map_err(|error| DecodeError::Config {
        reason: error.to_string(),
    })
}

/// Encodes a configuration as RocketMQ's JSON.
pub(crate) fn config_json<T: serde::Serialize>(config: &T) -> Vec<u8> {
    serde_json::to_vec(config).expect("a configuration has only string keys, so it is valid JSON")
}

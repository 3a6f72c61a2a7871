//! Decompression of message bodies. Java clients compress bodies of 4 KiB and more, with ZLIB by
//! default.

use std::io::Read;

use flate2::read::ZlibDecoder;
use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::StreamingDecoder;

use crate::sys_flag::{
    COMPRESSED, COMPRESSION_LZ4, COMPRESSION_MASK, COMPRESSION_ZLIB, COMPRESSION_ZSTD, has,
};

/// Largest window of a ZSTD frame. The decoder holds the whole window in memory, however little is read. RocketMQ's
/// clients use 2 MiB, and the highest standard level of `zstd` uses 8 MiB. Unit: bytes.
const ZSTD_WINDOW_MAX: u64 = 8 << 20;

/// A decompressed body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainBody {
    /// The bytes, up to the requested limit.
    pub bytes: Vec<u8>,
    /// Whether the body is longer than the limit.
    pub is_cut: bool,
}

/// Returns the first `bytes_max` bytes of a body that was sent with `sys_flag`; a small body may expand to a huge
/// one. Returns `None` when the body is damaged or its compression is unknown; see [`name`].
#[must_use]
pub fn plain_body(body: &[u8], sys_flag: i32, bytes_max: usize) -> Option<PlainBody> {
    if name(sys_flag).is_none() {
        let shown = body.len().min(bytes_max);
        return Some(PlainBody {
            bytes: body[..shown].to_vec(),
            is_cut: shown < body.len(),
        });
    }
    // One extra byte shows whether the body is longer.
    let most = (bytes_max as u64).saturating_add(1);
    let mut bytes = Vec::new();
    let mut plain = decoder(body, sys_flag)?.take(most);
    plain.read_to_end(&mut bytes).ok()?;
    let is_cut = bytes.len() > bytes_max;
    bytes.truncate(bytes_max);
    Some(PlainBody { bytes, is_cut })
}

/// Returns a reader that decompresses a body; `None` if its head is damaged, or if it has no known compression.
pub fn decoder<'a>(
    body: impl Read + Send + 'a,
    sys_flag: i32,
) -> Option<Box<dyn Read + Send + 'a>> {
    Some(match name(sys_flag)? {
        "ZLIB" => Box::new(ZlibDecoder::new(body)),
        "LZ4" => Box::new(FrameDecoder::new(body)),
        "ZSTD" => Box::new(StreamingDecoder::new_with_max_window_size(body, ZSTD_WINDOW_MAX).ok()?),
        _ => return None,
    })
}

/// Returns how much memory a [`decoder`] may hold. Unit: bytes.
#[must_use]
pub fn decoder_bytes(sys_flag: i32) -> usize {
    match name(sys_flag) {
        // A window and an input buffer of 32 KiB each, and tables.
        Some("ZLIB") => 128 << 10,
        // Two blocks of LZ4, or a window of ZSTD in a buffer that grows by doubling, and tables.
        Some("LZ4" | "ZSTD") => 2 * ZSTD_WINDOW_MAX as usize + (1 << 20),
        _ => 0,
    }
}

/// Returns the name of a body's compression, or `None` if it is not compressed.
#[must_use]
pub fn name(sys_flag: i32) -> Option<&'static str> {
    if !has(sys_flag, COMPRESSED) {
        return None;
    }
    Some(match sys_flag & COMPRESSION_MASK {
        // Old clients know only ZLIB and set none of the bits.
        0 | COMPRESSION_ZLIB => "ZLIB",
        COMPRESSION_LZ4 => "LZ4",
        COMPRESSION_ZSTD => "ZSTD",
        _ => "unknown",
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::ZlibEncoder};
    use lz4_flex::frame::FrameEncoder;
    use proptest::prelude::*;

    use super::*;

    const BODY: [u8; 5000] = [b'a'; 5000];
    /// The same, compressed by `zstd` without a known length, as Java clients do.
    const ZSTD: [u8; 22] = [
        0x28, 0xb5, 0x2f, 0xfd, 0x04, 0x58, 0x4d, 0x00, 0x00, 0x10, 0x61, 0x61, 0x01, 0x00, 0x83,
        0xd3, 0x03, 0x2c, 0xd6, 0x3c, 0x80, 0xd4,
    ];
    /// `ab` 3,000 times, and then words that repeat.
    const ZSTD_WORDS: [u8; 81] = [
        0x28, 0xb5, 0x2f, 0xfd, 0x00, 0x58, 0x45, 0x02, 0x00, 0x22, 0x44, 0x0e, 0x15, 0xa0, 0xb7,
        0xc5, 0x24, 0x10, 0x72, 0x27, 0x51, 0x8e, 0x98, 0xa4, 0x02, 0x2c, 0x55, 0x30, 0xd2, 0x61,
        0x92, 0xaa, 0x1e, 0x04, 0xc9, 0x7b, 0x72, 0x48, 0x33, 0x9b, 0x76, 0xca, 0x24, 0x74, 0x98,
        0x1a, 0xa9, 0x4c, 0x89, 0x35, 0xae, 0x0b, 0xed, 0x27, 0x5c, 0xbe, 0xf3, 0x00, 0x57, 0xba,
        0xa7, 0xf8, 0x00, 0x3c, 0xa9, 0x49, 0x68, 0xa4, 0x64, 0x03, 0x00, 0x37, 0xbb, 0x51, 0x33,
        0x11, 0xb8, 0x76, 0xf5, 0x0e, 0x0b,
    ];

    #[test]
    fn bodies_come_back_as_they_were_given_up_to_a_limit() {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&BODY).unwrap();
        let zlib = encoder.finish().unwrap();
        let mut encoder = FrameEncoder::new(Vec::new());
        encoder.write_all(&BODY).unwrap();
        let lz4 = encoder.finish().unwrap();
        for (packed, flag) in [
            (&zlib[..], COMPRESSED),
            (&zlib, COMPRESSED | COMPRESSION_ZLIB),
            (&lz4, COMPRESSED | COMPRESSION_LZ4),
            (&ZSTD, COMPRESSED | COMPRESSION_ZSTD),
        ] {
            let plain = |most| plain_body(packed, flag, most).unwrap();
            assert!(plain(5000).bytes == BODY && !plain(5000).is_cut, "{flag}");
            assert!(
                plain(4999).bytes == BODY[1..] && plain(4999).is_cut,
                "{flag}"
            );
        }
        assert_eq!(plain_body(&zlib, 0, usize::MAX).unwrap().bytes, zlib);
    }

    #[test]
    fn a_zstd_frame_may_not_ask_for_much_memory() {
        let packed = |window: u8| {
            let mut frame = ZSTD;
            // Exponent above 10 in the upper five bits.
            frame[5] = (window - 10) << 3;
            plain_body(&frame, COMPRESSED | COMPRESSION_ZSTD, 10)
        };
        assert!(packed(23).unwrap().is_cut);
        assert_eq!(packed(24), None);
    }

    proptest! {
        /// A panic would end the broker that shows the message.
        #[test]
        fn damaged_zstd_frames_do_no_harm(
            at in 0..ZSTD_WORDS.len(),
            byte in any::<u8>(),
            length in 0..=ZSTD_WORDS.len(),
        ) {
            let flag = COMPRESSED | COMPRESSION_ZSTD;
            let whole = plain_body(&ZSTD_WORDS, flag, usize::MAX).unwrap();
            let is_whole = whole.bytes.starts_with(b"abab") && whole.bytes.ends_with(b"words again\"}");
            prop_assert!(is_whole);
            let mut frame = ZSTD_WORDS;
            frame[at] = byte;
            let _ = plain_body(&frame[..length], flag, 10_000);
            let _ = plain_body(&frame, flag, 10_000);
        }
    }

    #[test]
    fn what_is_damaged_or_not_read_here_is_told() {
        for compression in [0, COMPRESSION_ZLIB, COMPRESSION_LZ4, COMPRESSION_ZSTD] {
            let plain = plain_body(b"neither of them", COMPRESSED | compression, 10);
            assert_eq!(plain, None, "{compression}");
        }
    }
}

//! Compresses the content of an object into one Zstandard frame, and unpacks it in bounded memory.

use std::io::Cursor;

/// The fastest level that also codes single bytes by their frequency.
const LEVEL: i32 = 1;
/// Largest content that is compressed, and therefore the most that any object unpacks to. Only an entry of the largest
/// size, or the checkpoint of a huge state, is larger. Unit: bytes.
pub(crate) const UNPACKED_BYTES_MAX: u64 = 64 << 20;
/// Large content is judged by this many samples of this size first, which takes a sixtieth of the time for a full slice.
const SAMPLES: usize = 8;
const SAMPLE_BYTES: usize = 16 << 10;

/// Whether an object may be compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    Off,
    /// It is, if that saves a fifth. Random bodies of 1 KiB save less, although the heads of their records are alike.
    IfWorthwhile,
}

/// Returns `head` followed by the compressed content; `None` if the content should be stored as it is.
pub(crate) fn compress(head: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    if content.len() as u64 > UNPACKED_BYTES_MAX {
        return None;
    }
    if content.len() > 4 * SAMPLES * SAMPLE_BYTES {
        let parts = content.chunks_exact(content.len() / SAMPLES);
        let samples = Vec::from_iter(parts.map(|part| &part[..SAMPLE_BYTES]));
        shrunk(&[], &samples.concat())?;
    }
    shrunk(head, content)
}

fn shrunk(head: &[u8], content: &[u8]) -> Option<Vec<u8>> {
    let mut object = Vec::with_capacity(head.len() + content.len() / 5 * 4);
    object.extend_from_slice(head);
    let mut rest = Cursor::new(object);
    rest.set_position(head.len() as u64);
    // Fails when the capacity is used up.
    zstd_safe::compress(&mut rest, content, LEVEL).ok()?;
    Some(rest.into_inner())
}

/// Unpacks a frame whose content may have `bytes_max` bytes. The frame gets no memory besides that for its content.
pub(crate) fn unpack(frame: &[u8], bytes_max: u64) -> Result<Vec<u8>, &'static str> {
    const BROKEN: &str = "its compressed content is cut off or changed";
    let stated = zstd_safe::get_frame_content_size(frame).ok().flatten();
    let bytes = stated.ok_or(BROKEN)?;
    if bytes > bytes_max.min(UNPACKED_BYTES_MAX) {
        return Err("it would unpack to more than it may hold");
    }
    let mut content = Vec::with_capacity(bytes as usize);
    zstd_safe::decompress(&mut content, frame).map_err(|_| BROKEN)?;
    Ok(content)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn noise(bytes: usize) -> Vec<u8> {
        let block =
            |number: usize| ring::digest::digest(&ring::digest::SHA512, &number.to_le_bytes());
        let blocks = (0..bytes / 64).map(|number| block(number).as_ref().to_vec());
        blocks.flatten().collect()
    }

    #[test]
    fn content_is_compressed_only_if_that_saves_a_fifth() {
        for bytes in [64 << 10, 1 << 20] {
            let with_zeros = |zeros: usize| {
                let mut content = noise(bytes);
                for record in content.chunks_mut(1024) {
                    record[..zeros].fill(0);
                }
                content
            };
            assert_eq!(compress(b"head", &with_zeros(128)), None);
            let object = compress(b"head", &with_zeros(512)).unwrap();
            assert!(object.len() < bytes * 6 / 10);
            let frame = object.strip_prefix(b"head").unwrap();
            assert!(unpack(frame, bytes as u64).unwrap() == with_zeros(512));
        }
        assert_eq!(compress(b"head", b""), None);
    }

    #[test]
    fn nothing_is_compressed_that_could_not_be_unpacked() {
        let zeros = vec![0; UNPACKED_BYTES_MAX as usize + 1];
        assert!(compress(&[], &zeros).is_none());
        assert!(unpack(&shrunk(&[], &zeros).unwrap(), u64::MAX).is_err());
        let largest = compress(&[], &zeros[1..]).unwrap();
        assert_eq!(unpack(&largest, u64::MAX).unwrap().len(), zeros.len() - 1);
    }

    #[test]
    fn a_frame_cannot_unpack_to_more_than_its_limit() {
        let frame = compress(&[], &[7; 1000]).unwrap();
        assert_eq!(unpack(&frame, 1000).unwrap(), [7; 1000]);
        assert!(unpack(&frame, 999).is_err());
        assert!(unpack(&frame.repeat(2), 1000).is_err());
        // Behind the magic number and the flags, the frame states its size less 256.
        let mut understated = frame;
        assert_eq!(understated[5..7], 744_u16.to_le_bytes());
        understated[5..7].fill(0);
        assert!(unpack(&understated, 1000).is_err());
    }

    proptest! {
        #[test]
        fn a_changed_frame_stays_within_its_limit(at: prop::sample::Index, byte: u8) {
            let content = noise(512).repeat(8);
            let mut frame = compress(&[], &content).unwrap();
            prop_assert!(unpack(&frame[..at.index(frame.len())], 4096).is_err());
            *at.get_mut(&mut frame) = byte;
            prop_assert!(unpack(&frame, 4096).unwrap_or_default().capacity() <= 4096);
        }
    }
}

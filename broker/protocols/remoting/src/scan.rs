//! Finds bytes in short texts, eight at a time.
//!
//! Most names and values end within a word or two, before a call of `memchr` would have begun to search.
//!
//! A test takes a little-endian word and sets the highest bit of the first byte that passes. It may mark later bytes
//! wrongly, but never an earlier one.

const ONES: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// Tests for bytes below `bound`, which is at most 128.
#[inline]
pub(crate) fn below(word: u64, bound: u8) -> u64 {
    word.wrapping_sub(ONES * u64::from(bound)) & !word & HIGH_BITS
}

/// Tests for `byte`.
#[inline]
pub(crate) fn equal(word: u64, byte: u8) -> u64 {
    below(word ^ (ONES * u64::from(byte)), 1)
}

/// Returns the position of the first byte that passes `test`.
#[inline(always)]
pub(crate) fn find(bytes: &[u8], test: impl Fn(u64) -> u64) -> Option<usize> {
    let mut rest = bytes;
    while let Some((word, after)) = rest.split_first_chunk::<8>() {
        let marks = test(u64::from_le_bytes(*word));
        if marks != 0 {
            return Some(bytes.len() - rest.len() + marks.trailing_zeros() as usize / 8);
        }
        rest = after;
    }
    let at = rest
        .iter()
        .position(|byte| test(u64::from(*byte)) & 0x80 != 0)?;
    Some(bytes.len() - rest.len() + at)
}

/// Returns the length of a name with its first, middle and last byte. That identifies names of up to three bytes,
/// and tells most longer ones apart.
#[inline]
pub(crate) fn fingerprint(name: &[u8]) -> u32 {
    let (Some(first), Some(last)) = (name.first(), name.last()) else {
        return 0;
    };
    let length = u8::try_from(name.len()).unwrap_or(u8::MAX);
    u32::from_le_bytes([length, *first, name[name.len() / 2], *last])
}

//! The time at which a message was due, at the start of its body: `due:` and 16 digits, in µs since 1970. A born
//! timestamp has whole milliseconds, and hides how long a send was held back.

use super::template::write_decimal;

const PREFIX: &[u8] = b"due:";

/// Length of a stamp. Unit: bytes.
pub(crate) const BYTES: usize = PREFIX.len() + 16;

/// Overwrites the start of a body of at least [`BYTES`].
pub(crate) fn write(body: &mut [u8], due_us: u64) {
    body[..PREFIX.len()].copy_from_slice(PREFIX);
    write_decimal(&mut body[PREFIX.len()..BYTES], due_us);
}

/// Returns the stamp of a body, if it has one.
pub(crate) fn read(body: &[u8]) -> Option<u64> {
    let digits = body.get(..BYTES)?.strip_prefix(PREFIX)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

//! The start of a body, for lists.

use raftmq_remoting::{compression, message::MessageRecord};

const SNIPPET_CHARS: usize = 140;
/// Bytes shown of a body that is not text.
const HEX_BYTES: usize = 24;

pub(super) fn snippet(message: &MessageRecord) -> String {
    let Some(plain) = compression::plain_body(&message.body, message.sys_flag, SNIPPET_CHARS * 4)
    else {
        return still_compressed(message);
    };
    let Some(text) = text_of(&plain.bytes) else {
        let digits = plain.bytes.iter().take(HEX_BYTES);
        return digits.map(|byte| format!("{byte:02x} ")).collect();
    };
    let flat = text
        .chars()
        .map(|char| if char.is_whitespace() { ' ' } else { char });
    flat.take(SNIPPET_CHARS).collect()
}

/// Describes a body that cannot be decompressed, because it is damaged or its compression unknown.
pub fn still_compressed(message: &MessageRecord) -> String {
    let how = compression::name(message.sys_flag).unwrap_or_default();
    format!("cannot be decompressed ({how})")
}

/// Returns the bytes as text if they are valid, dropping a partial character at the end.
pub fn text_of(bytes: &[u8]) -> Option<&str> {
    let text = match std::str::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) if error.error_len().is_none() => {
            std::str::from_utf8(&bytes[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let is_control = |char: char| char.is_control() && !char.is_whitespace();
    (!text.chars().any(is_control)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_that_was_cut_does_not_make_a_text_binary() {
        assert_eq!(text_of(&"ab€".as_bytes()[..4]), Some("ab"));
        assert_eq!(text_of(b"ab\xffcd"), None);
        assert_eq!(text_of(b"\x1b[31m"), None);
    }
}

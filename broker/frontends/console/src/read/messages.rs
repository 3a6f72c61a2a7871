//! Formats the bodies of messages.

use raftmq_consume::messages::{still_compressed, text_of};
use raftmq_remoting::{compression, message::MessageRecord};

use crate::text::Size;

/// Most bytes of a body shown on a page after decompression, to keep the page small.
const SHOWN_BYTES_MAX: usize = 48 << 10;
/// The same for the hexadecimal form, which takes five times as much room.
const HEX_BYTES_MAX: usize = 4 << 10;
/// Bytes per row of the hexadecimal form.
const HEX_ROW: usize = 16;

/// Returns the decompressed body, up to `most` bytes, and whether it was cut; `None` if it cannot be decompressed.
fn plain_body(message: &MessageRecord, most: usize) -> Option<(Vec<u8>, bool)> {
    let plain = compression::plain_body(&message.body, message.sys_flag, most)?;
    Some((plain.bytes, plain.is_cut))
}

/// Form in which to show a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Form {
    Text,
    Json,
    Hex,
}

impl Form {
    /// Every form with its name in URLs and on the page.
    pub(crate) const ALL: [(Self, &str, &str); 3] = [
        (Self::Text, "text", "Text"),
        (Self::Json, "json", "JSON"),
        (Self::Hex, "hex", "Hex"),
    ];
}

/// A body formatted for a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Body {
    pub form: Form,
    /// Forms available for this body.
    pub(crate) forms: Vec<Form>,
    pub text: String,
    /// How the body was changed, or what was left out.
    pub note: String,
}

impl Body {
    /// Formats the body in the requested form, or in the most readable one available.
    pub(crate) fn of(message: &MessageRecord, asked: Option<Form>) -> Self {
        let mut notes = Vec::new();
        let (plain, is_cut) = match plain_body(message, SHOWN_BYTES_MAX) {
            Some(plain) => {
                if compression::name(message.sys_flag).is_some() {
                    notes.push("decompressed".to_owned());
                }
                plain
            }
            None => {
                notes.push(still_compressed(message));
                let shown = message.body.len().min(SHOWN_BYTES_MAX);
                (message.body[..shown].to_vec(), shown < message.body.len())
            }
        };
        let text = text_of(&plain);
        let json = text.filter(|_| !is_cut).and_then(pretty_json);
        let mut forms = vec![Form::Hex];
        if text.is_some() {
            forms.insert(0, Form::Text);
        }
        if json.is_some() {
            forms.insert(0, Form::Json);
        }
        let form = asked
            .filter(|form| forms.contains(form))
            .unwrap_or(forms[0]);
        let shown = match (form, json, text) {
            (Form::Json, Some(json), _) => json,
            (Form::Text, _, Some(text)) => text.to_owned(),
            _ => hex(&plain[..plain.len().min(HEX_BYTES_MAX)]),
        };
        let most = match form {
            Form::Hex => HEX_BYTES_MAX,
            Form::Text | Form::Json => SHOWN_BYTES_MAX,
        };
        if is_cut || plain.len() > most {
            notes.push(format!("only the first {} are shown", Size(most as u64)));
        }
        Self {
            form,
            forms,
            text: shown,
            note: notes.join(", "),
        }
    }
}

/// Reformats a JSON object or array, keeping numbers as written: identifiers beyond 2^53 must not
/// lose digits. Also returns `None` if the result would become much longer.
fn pretty_json(text: &str) -> Option<String> {
    let trimmed = text.trim_start();
    if !trimmed.starts_with(['{', '[']) {
        return None;
    }
    serde_json::from_str::<serde::de::IgnoredAny>(trimmed).ok()?;
    let (mut out, mut depth, mut in_string, mut is_escaped) =
        (String::new(), 0_usize, false, false);
    let mut chars = trimmed.chars().peekable();
    while let Some(char) = chars.next() {
        if out.len() > 2 * SHOWN_BYTES_MAX {
            return None;
        }
        if in_string {
            out.push(char);
            in_string = is_escaped || char != '"';
            is_escaped = !is_escaped && char == '\\';
            continue;
        }
        match char {
            '{' | '[' => {
                while chars.next_if(|next| next.is_whitespace()).is_some() {}
                out.push(char);
                if let Some(end) = chars.next_if(|next| matches!(next, '}' | ']')) {
                    out.push(end);
                } else {
                    depth += 1;
                    new_line(&mut out, depth);
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                new_line(&mut out, depth);
                out.push(char);
            }
            ',' => {
                out.push(char);
                new_line(&mut out, depth);
            }
            ':' => out.push_str(": "),
            char if char.is_whitespace() => {}
            char => {
                in_string = char == '"';
                out.push(char);
            }
        }
    }
    Some(out)
}

/// Limits the indentation: otherwise a hostile body could fill the page with spaces.
fn new_line(out: &mut String, depth: usize) {
    out.push('\n');
    out.extend(std::iter::repeat_n("  ", depth.min(20)));
}

/// Formats rows of offset, hexadecimal digits and characters.
fn hex(bytes: &[u8]) -> String {
    let row = |(number, row): (usize, &[u8])| {
        let digits: String = row.iter().map(|byte| format!("{byte:02x} ")).collect();
        let is_shown = |byte: &u8| byte.is_ascii_graphic() || *byte == b' ';
        let chars = row.iter().map(|byte| {
            if is_shown(byte) {
                char::from(*byte)
            } else {
                '.'
            }
        });
        let chars: String = chars.collect();
        format!("{:06x}  {digits:<48} {chars}\n", number * HEX_ROW)
    };
    bytes.chunks(HEX_ROW).enumerate().map(row).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use bytes::Bytes;
    use flate2::{Compression, write::ZlibEncoder};
    use raftmq_consume::messages::listed;
    use raftmq_remoting::{properties::PROPERTY_KEYS, sys_flag};

    use super::*;

    fn message(body: &[u8]) -> MessageRecord {
        MessageRecord {
            body: Bytes::copy_from_slice(body),
            ..MessageRecord::default()
        }
    }

    #[test]
    fn json_keeps_its_digits_and_strings() {
        let text =
            r#"{"id":12345678901234567890,"a":[1, 2],"s":"{\"x\": [1,2]}","e":{ },"n":null}"#;
        let expected = r#"{
  "id": 12345678901234567890,
  "a": [
    1,
    2
  ],
  "s": "{\"x\": [1,2]}",
  "e": {},
  "n": null
}"#;
        assert_eq!(pretty_json(text).unwrap(), expected);
        for other in ["12", "plain", "{\"open\":", "\"text\"", ""] {
            assert_eq!(pretty_json(other), None, "{other}");
        }
    }

    #[test]
    fn a_small_body_does_not_become_a_huge_page() {
        let deep = format!(
            "{}{}1{}",
            "[".repeat(30),
            "1,".repeat(20_000),
            "]".repeat(30)
        );
        let body = Body::of(&message(deep.as_bytes()), None);
        assert_eq!(body.forms, [Form::Text, Form::Hex]);
        let mut wordy = message(b"");
        wordy.properties.set(PROPERTY_KEYS, &"key ".repeat(5_000));
        assert!(listed(&wordy).keys.len() < 100);
    }

    #[test]
    fn a_body_is_shown_in_its_most_readable_form() {
        let shown = |body: &[u8], asked| Body::of(&message(body), asked);
        assert_eq!(shown(b"[1]", None).form, Form::Json);
        assert_eq!(shown(b"[1]", Some(Form::Text)).text, "[1]");
        assert_eq!(
            shown("grün\n".as_bytes(), Some(Form::Json)).form,
            Form::Text
        );
        let binary = shown(b"\x00\xffRaft", None);
        assert_eq!(binary.forms, [Form::Hex]);
        assert_eq!(
            binary.text,
            "000000  00 ff 52 61 66 74                                ..Raft\n"
        );
        assert_eq!(shown(b"", None).text, "");
    }

    #[test]
    fn a_small_body_that_becomes_huge_is_cut() {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&vec![b'a'; 50 << 20]).unwrap();
        let mut bomb = message(&encoder.finish().unwrap());
        bomb.sys_flag = sys_flag::COMPRESSED;
        let body = Body::of(&bomb, None);
        assert_eq!(body.text.len(), SHOWN_BYTES_MAX);
        assert!(body.note.starts_with("decompressed, only the first"));
        assert_eq!(listed(&bomb).snippet.len(), 140);
        bomb.sys_flag |= sys_flag::COMPRESSION_ZSTD;
        let body = Body::of(&bomb, None);
        assert_eq!(body.forms, [Form::Hex]);
        let text = "cannot be decompressed (ZSTD)";
        assert!(body.note.starts_with(text), "{}", body.note);
        assert_eq!(listed(&bomb).snippet, text);
    }
}

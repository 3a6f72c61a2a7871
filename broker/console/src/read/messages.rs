//! Reads messages from the log and formats their bodies.

use raftmq_remoting::{
    compression,
    message::MessageRecord,
    properties::{PROPERTY_KEYS, PROPERTY_TAGS, PROPERTY_UNIQ_KEY},
};
use raftmq_replica::machine::Machine;
use raftmq_store::{StoreError, index::IndexUnit};

use super::{Records, cut, topics};
use crate::{
    access::Access,
    text::{Size, Time},
};

/// Most messages on one page.
pub(crate) const MESSAGES_MAX: usize = 50;
/// Characters of a body shown in a list.
const SNIPPET_CHARS: usize = 140;
/// Most bytes of a body shown on a page after decompression, to keep the page small.
const SHOWN_BYTES_MAX: usize = 48 << 10;
/// The same for the hexadecimal form, which takes five times as much room.
const HEX_BYTES_MAX: usize = 4 << 10;
/// Most bytes of a decompressed body that can be downloaded. A small message may expand enormously.
const SAVED_BYTES_MAX: usize = 64 << 20;
/// Bytes per row of the hexadecimal form.
const HEX_ROW: usize = 16;

/// Selects messages of a topic, of which the newest are returned.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Wanted {
    /// Only messages of this queue.
    pub queue_id: Option<u32>,
    /// Only messages stored at this time or before. Unit: ms since 1970.
    pub until_ms: Option<u64>,
    /// Only messages before this physical offset.
    pub before: Option<u64>,
}

/// A message in a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MessageRow {
    /// Physical offset, which identifies the message.
    pub physical_offset: u64,
    pub topic: String,
    /// Its original topic, if different.
    pub origin_topic: String,
    pub queue_id: u32,
    pub queue_offset: u64,
    pub stored: Time,
    pub size: Size,
    pub keys: String,
    pub tags: String,
    pub unique_key: String,
    /// Start of the body.
    pub snippet: String,
    pub reconsume_times: i32,
}

impl MessageRow {
    /// Returns the row for a message whose offsets are set.
    pub(crate) fn of(message: &MessageRecord) -> Self {
        let property = |name| cut(message.properties.get(name).unwrap_or_default());
        Self {
            physical_offset: message.physical_offset,
            topic: message.topic.clone(),
            origin_topic: message.origin_topic().unwrap_or_default().to_owned(),
            queue_id: message.queue_id,
            queue_offset: message.queue_offset,
            stored: Time(message.store_timestamp_ms),
            size: Size(message.body.len() as u64),
            keys: property(PROPERTY_KEYS),
            tags: property(PROPERTY_TAGS),
            unique_key: property(PROPERTY_UNIQ_KEY),
            snippet: snippet(message),
            reconsume_times: message.reconsume_times,
        }
    }
}

/// Returns the newest selected messages, newest first, and whether there are older ones. Reads the
/// log and the consume queue, which may be on disk.
pub(crate) fn newest(
    access: &dyn Access,
    topic: &str,
    wanted: Wanted,
) -> Result<(Vec<MessageRow>, bool), StoreError> {
    let machine = access.machine();
    let mut places: Vec<(u32, u64, IndexUnit)> = Vec::new();
    let mut has_more = false;
    for (queue_id, number) in topics::numbers(access, topic) {
        if wanted.queue_id.is_some_and(|only| only != queue_id) {
            continue;
        }
        let (min, end) = machine.index().bounds(number);
        let mut end = end;
        if let Some(until_ms) = wanted.until_ms {
            let after = machine.index().end_by_time(number, until_ms)?;
            end = end.min(after);
        }
        if let Some(before) = wanted.before {
            end = first_from(machine, number, (min, end), before)?;
        }
        let from = end.saturating_sub(MESSAGES_MAX as u64).max(min);
        has_more |= from > min;
        let count = usize::try_from(end.saturating_sub(from)).unwrap_or(0);
        let units = machine.index().read(number, from, count)?;
        places.extend((from..).zip(units).map(|(at, unit)| (queue_id, at, unit)));
        places.sort_by_key(|(_, _, unit)| std::cmp::Reverse(unit.physical_offset));
        has_more |= places.len() > MESSAGES_MAX;
        places.truncate(MESSAGES_MAX);
    }
    let mut records = Records::of(access);
    let rows = places.into_iter().map(|(queue_id, queue_offset, unit)| {
        match records.read(unit.physical_offset, unit.size) {
            Ok(message) => MessageRow {
                physical_offset: unit.physical_offset,
                queue_offset,
                ..MessageRow::of(&message)
            },
            Err(reason) => MessageRow {
                physical_offset: unit.physical_offset,
                queue_id,
                queue_offset,
                stored: Time(unit.store_timestamp_ms),
                size: Size(unit.size.into()),
                topic: topic.to_owned(),
                snippet: reason.to_owned(),
                ..MessageRow::default()
            },
        }
    });
    Ok((rows.collect(), has_more))
}

/// Returns the first queue offset in `low..high` whose message lies at or after this physical
/// offset. Physical offsets increase along a queue.
fn first_from(
    machine: &Machine,
    queue: u32,
    (mut low, mut high): (u64, u64),
    address: u64,
) -> Result<u64, StoreError> {
    while low < high {
        let middle = low + (high - low) / 2;
        let unit = machine.index().read(queue, middle, 1)?.first().copied();
        // A missing unit was purged meanwhile, so it is before the others.
        if unit.is_some_and(|unit| unit.physical_offset >= address) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Ok(low)
}

/// Returns the decompressed body, up to `most` bytes, and whether it was cut; `None` if it cannot be decompressed.
fn plain_body(message: &MessageRecord, most: usize) -> Option<(Vec<u8>, bool)> {
    let plain = compression::plain_body(&message.body, message.sys_flag, most)?;
    Some((plain.bytes, plain.is_cut))
}

/// Returns the decompressed body, or the stored bytes if they cannot be decompressed or would become too large.
pub(crate) fn whole_body(message: &MessageRecord) -> Vec<u8> {
    match plain_body(message, SAVED_BYTES_MAX) {
        Some((plain, false)) => plain,
        _ => message.body.to_vec(),
    }
}

/// Describes a body that cannot be decompressed, because it is damaged or its compression unknown.
fn still_compressed(message: &MessageRecord) -> String {
    let how = compression::name(message.sys_flag).unwrap_or_default();
    format!("cannot be decompressed ({how})")
}

fn snippet(message: &MessageRecord) -> String {
    let Some((plain, _)) = plain_body(message, SNIPPET_CHARS * 4) else {
        return still_compressed(message);
    };
    let Some(text) = text_of(&plain) else {
        let digits = plain.iter().take(24).map(|byte| format!("{byte:02x} "));
        return digits.collect();
    };
    let flat = text
        .chars()
        .map(|char| if char.is_whitespace() { ' ' } else { char });
    flat.take(SNIPPET_CHARS).collect()
}

/// Returns the bytes as text if they are valid, dropping a partial character at the end.
fn text_of(bytes: &[u8]) -> Option<&str> {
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
    pub forms: Vec<Form>,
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
    use raftmq_remoting::sys_flag;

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
        assert!(MessageRow::of(&wordy).keys.len() < 100);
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
        assert_eq!(MessageRow::of(&bomb).snippet.len(), SNIPPET_CHARS);
        bomb.sys_flag |= sys_flag::COMPRESSION_ZSTD;
        let body = Body::of(&bomb, None);
        assert_eq!(body.forms, [Form::Hex]);
        let text = "cannot be decompressed (ZSTD)";
        assert!(body.note.starts_with(text), "{}", body.note);
        assert_eq!(MessageRow::of(&bomb).snippet, text);
    }

    #[test]
    fn a_character_that_was_cut_does_not_make_a_text_binary() {
        assert_eq!(text_of(&"ab€".as_bytes()[..4]), Some("ab"));
        assert_eq!(text_of(b"ab\xffcd"), None);
        assert_eq!(text_of(b"\x1b[31m"), None);
    }
}

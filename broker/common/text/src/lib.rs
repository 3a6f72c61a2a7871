//! Reads the text files that users write: settings, accounts, secrets and certificates.
//!
//! Editors on Windows add a byte order mark, and PowerShell writes UTF-16. Read as bytes, such a file has no known key,
//! so a broker would start without its security. Every such file therefore goes through [`Text`]. Message bodies do not.

use std::{
    fmt,
    fs::File,
    io::{self, BufRead, Read as _},
    path::Path,
};

use encoding_rs::UTF_8;
use jsonc_parser::{ParseOptions, parse_to_serde_value};
use serde::de::DeserializeOwned;

/// Largest file of settings. All keys of a broker with their comments take less than 100 KiB, and the bundle of all public
/// authorities has 250 KiB. Unit: bytes.
const FILE_BYTES_MAX: usize = 4 << 20;

/// The byte order mark in UTF-8.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

/// The content of a text file. `Debug` leaves it out, because it may be a secret.
pub struct Text {
    /// With U+FFFD for bytes in an unknown encoding.
    text: String,
    /// The bytes of a file that has such parts.
    malformed: Option<Vec<u8>>,
}

impl fmt::Debug for Text {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Text").finish_non_exhaustive()
    }
}

impl Text {
    /// Reads a file of up to 4 MiB.
    pub fn read(path: &Path) -> io::Result<Self> {
        Self::read_up_to(path, FILE_BYTES_MAX)
    }

    /// Reads a file, and refuses a larger one without reading all of it.
    pub fn read_up_to(path: &Path, bytes_max: usize) -> io::Result<Self> {
        Self::decode(&bytes_of(path, bytes_max)?)
    }

    /// Reads the next line of a stream, with its line break, and nothing after it.
    pub fn read_line(input: &mut impl BufRead, bytes_max: usize) -> io::Result<Self> {
        let mut line = Vec::new();
        input
            .take((bytes_max as u64).saturating_add(1))
            .read_until(b'\n', &mut line)?;
        check_size(&line, bytes_max)?;
        Self::decode(&line)
    }

    /// Decodes UTF-8, or UTF-16 that begins with a byte order mark. Refuses zero bytes: no key would be found in such a file.
    pub fn decode(file: &[u8]) -> io::Result<Self> {
        let (text, encoding, is_malformed) = UTF_8.decode(file);
        if let Some(line) = line_with('\0', &text) {
            return Err(invalid(format!(
                "line {line} has zero bytes, so it is probably UTF-32, or UTF-16 without a byte order mark; save the whole \
                 file as UTF-8"
            )));
        }
        // A line that a Unix shell has appended would read as other characters, and its key would have no effect.
        let has_narrow_end = file.ends_with(b"\n") && !text.ends_with('\n');
        if encoding != UTF_8 && (is_malformed || has_narrow_end) {
            let text = "the file begins as UTF-16, but is damaged or goes on in another encoding; save it as UTF-8";
            return Err(invalid(text.to_owned()));
        }
        Ok(Self {
            // Files that were joined have further marks.
            text: text.replace('\u{feff}', ""),
            malformed: is_malformed.then(|| file.strip_prefix(MARK).unwrap_or(file).to_vec()),
        })
    }

    /// Returns the text in UTF-8, or the bytes of a file in another 8-bit encoding, such as GBK, so that an edit keeps them.
    pub fn as_bytes(&self) -> &[u8] {
        self.malformed.as_deref().unwrap_or(self.text.as_bytes())
    }

    /// Returns the text, or an error that names the first line in an unknown encoding.
    pub fn into_string(self) -> io::Result<String> {
        match self
            .malformed
            .and_then(|_| line_with(char::REPLACEMENT_CHARACTER, &self.text))
        {
            Some(line) => Err(invalid(format!(
                "line {line} is not UTF-8; save the file as UTF-8"
            ))),
            None => Ok(self.text),
        }
    }

    /// Returns the text. If the file is not UTF-8, all beyond ASCII becomes U+FFFD, since even bytes that are valid UTF-8 may
    /// mean something else there. That suits files whose text beyond ASCII is in comments.
    pub fn into_string_lossy(self) -> String {
        match self.malformed {
            Some(_) => self.text.replace(|one: char| !one.is_ascii(), "\u{fffd}"),
            None => self.text,
        }
    }
}

/// Parses JSON as people write it for RocketMQ, whose parser also takes comments, a last comma and single quotes.
pub fn parse_json<T: DeserializeOwned>(text: &str) -> io::Result<T> {
    let options = ParseOptions {
        allow_missing_commas: false,
        ..ParseOptions::default()
    };
    let parsed: Option<T> =
        parse_to_serde_value(text, &options).map_err(|error| invalid(error.to_string()))?;
    parsed.ok_or_else(|| invalid("there is no JSON value".to_owned()))
}

/// Escapes a value for a properties file, so that it reads back the same.
#[must_use]
pub fn escape_property(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for (at, character) in value.char_indices() {
        let is_at_an_end = at == 0 || at + character.len_utf8() == value.len();
        match character {
            '\\' => escaped.push_str("\\\\"),
            '\t' => escaped.push_str("\\t"),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\u{c}' => escaped.push_str("\\f"),
            // White space around a value would be dropped, even after a backslash. The other two cannot be in a file.
            _ if character.is_whitespace() && is_at_an_end
                || matches!(character, '\0' | '\u{feff}') =>
            {
                escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Reads a file as it is, for a caller that needs its digest before it calls [`Text::decode`].
pub fn bytes_of(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take((bytes_max as u64).saturating_add(1));
    file.read_to_end(&mut bytes)?;
    check_size(&bytes, bytes_max).map(|()| bytes)
}

fn check_size(bytes: &[u8], bytes_max: usize) -> io::Result<()> {
    if bytes.len() <= bytes_max {
        return Ok(());
    }
    let text = match bytes_max >> 20 {
        0 => format!("the file is larger than {} KiB", bytes_max >> 10),
        mebibytes => format!("the file is larger than {mebibytes} MiB"),
    };
    Err(io::Error::new(io::ErrorKind::FileTooLarge, text))
}

/// Returns the number of the first line that has this character, from 1.
fn line_with(character: char, text: &str) -> Option<usize> {
    Some(text.lines().position(|line| line.contains(character))? + 1)
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SAMPLE: &str = "# 上海 🚀\r\nname=é\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// The text in each form that is read.
    fn saved(text: &str) -> [Vec<u8>; 4] {
        let marked = format!("\u{feff}{text}");
        [
            text.into(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into(),
        ]
    }

    fn error_of(file: &[u8]) -> String {
        let text = Text::decode(file).and_then(Text::into_string);
        text.unwrap_err().to_string()
    }

    #[test]
    fn every_form_gives_the_same_text_also_if_files_were_joined() {
        for file in saved(SAMPLE)
            .into_iter()
            .chain(saved(&SAMPLE.replace("name", "\u{feff}name")))
        {
            let text = Text::decode(&file).unwrap();
            assert_eq!(text.as_bytes(), SAMPLE.as_bytes());
            assert_eq!(text.into_string().unwrap(), SAMPLE);
        }
    }

    #[test]
    fn an_unknown_encoding_keeps_its_bytes() {
        let file = b"a=1\n# \xc9\xcf\n";
        let text = Text::decode(file).unwrap();
        assert_eq!(text.as_bytes(), file);
        assert_eq!(text.into_string_lossy(), "a=1\n# \u{fffd}\u{fffd}\n");
        assert!(error_of(file).starts_with("line 2 is not UTF-8"));
    }

    #[test]
    fn wide_text_that_no_mark_announces_is_refused() {
        let utf32 = |text: &str, bytes: fn(u32) -> [u8; 4]| {
            Vec::from_iter(text.chars().map(u32::from).flat_map(bytes))
        };
        for (file, line) in [
            (utf16("a=1", u16::to_le_bytes), 1),
            (utf16("a=1", u16::to_be_bytes), 1),
            (utf32("a=1", u32::to_le_bytes), 1),
            (utf32("\u{feff}a=1", u32::to_le_bytes), 1),
            (utf32("\u{feff}a=1", u32::to_be_bytes), 1),
            (
                [b"a=1\n".to_vec(), utf16("aclEnable=true", u16::to_le_bytes)].concat(),
                2,
            ),
        ] {
            let error = error_of(&file);
            assert!(
                error.starts_with(&format!("line {line} has zero bytes")),
                "{error}"
            );
        }
    }

    #[test]
    fn half_a_character_and_an_appended_line_are_refused() {
        for file in [
            &b"\xff\xfea\0b"[..],
            b"\xff\xfea\0\x3d\xd8",
            b"\xff\xfea\0b=1\n",
            b"\xfe\xff\0ab=1\n",
        ] {
            assert!(error_of(file).contains("begins as UTF-16"));
        }
    }

    #[test]
    fn a_stream_is_read_line_by_line() {
        let mut input = "\u{feff}a上b\r\nc".as_bytes();
        let mut next = || Text::read_line(&mut input, 1024).and_then(Text::into_string);
        assert_eq!([(); 3].map(|()| next().unwrap()), ["a上b\r\n", "c", ""]);
        assert!(Text::read_line(&mut &[b'a'; 1025][..], 1024).is_err());
    }

    #[test]
    fn a_value_cannot_add_a_line() {
        assert_eq!(
            escape_property(" x:1\nbrokerName=evil\\"),
            r"\u0020x:1\nbrokerName=evil\\"
        );
    }

    #[test]
    fn json_may_have_comments_and_a_last_comma() {
        let parse = |file: &[u8]| parse_json::<Value>(&Text::decode(file)?.into_string()?);
        for file in saved("{ // 端口\n \"port\": 8080, /* x */ 'url': \"a://b\",\n}") {
            assert_eq!(parse(&file).unwrap(), json!({"port": 8080, "url": "a://b"}));
        }
        for wrong in ["", "{\"a\": 1 \"b\": 2}", "{\"a\": 1", &"[".repeat(100_000)] {
            assert!(parse(wrong.as_bytes()).is_err());
        }
    }
}

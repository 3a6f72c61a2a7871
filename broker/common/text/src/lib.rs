//! Reads the text files that users write: settings, accounts, secrets and certificates.
//!
//! Editors on Windows add a byte order mark, and PowerShell writes UTF-16. Read as bytes, such a file has no known key,
//! so a broker would start without its security. Every such file therefore goes through [`Text`]. Message bodies do not.

mod encoding;

use std::{
    fmt,
    fs::File,
    io::{self, BufRead, Read as _},
    path::Path,
};

use jsonc_parser::{ParseOptions, parse_to_serde_value};
use serde::de::DeserializeOwned;

use self::encoding::Encoding;

/// Largest file of settings. All keys of a broker with their comments take less than 100 KiB, and the bundle of all public
/// authorities has 250 KiB. Unit: bytes.
const FILE_BYTES_MAX: usize = 4 << 20;

/// The byte order mark in UTF-8.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

/// The content of a text file. `Debug` leaves it out, because it may be a secret.
pub struct Text {
    bytes: Vec<u8>,
    encoding: Encoding,
    has_mark: bool,
}

impl fmt::Debug for Text {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "text in {:?}", self.encoding)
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
        let line_break = Encoding::of(input.fill_buf()?).encode(b"\n");
        let mut line = Vec::new();
        while !line.ends_with(&line_break) {
            let mut unit = input.by_ref().take(line_break.len() as u64);
            if unit.read_to_end(&mut line)? == 0 {
                break;
            }
            check_size(&line, bytes_max)?;
        }
        Self::decode(&line)
    }

    /// Fails for damaged UTF-16 or UTF-32, and for a file that has lines in one of them and lines in an 8-bit encoding.
    pub fn decode(file: &[u8]) -> io::Result<Self> {
        let encoding = Encoding::of(file);
        let decoded = encoding.decode(file).map_err(invalid)?;
        // Files that were joined have further marks, each at the beginning of a line.
        let lines = decoded.split_inclusive(|byte| matches!(byte, b'\n' | b'\r'));
        Ok(Self {
            bytes: lines.flat_map(without_marks).copied().collect(),
            encoding,
            has_mark: decoded.starts_with(MARK),
        })
    }

    /// Returns the text without marks: in UTF-8, unless the file is in another 8-bit encoding, such as GBK.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the text, or an error that names the first line in an unknown encoding.
    pub fn into_string(self) -> io::Result<String> {
        String::from_utf8(self.bytes).map_err(|error| {
            let line = encoding::line_at(error.as_bytes(), error.utf8_error().valid_up_to());
            invalid(format!("line {line} is not UTF-8; save the file as UTF-8"))
        })
    }

    /// Returns the text, and takes an unknown encoding for Latin-1, as Java does with properties. That suits files whose
    /// text beyond ASCII is in comments.
    pub fn into_string_or_latin1(self) -> String {
        String::from_utf8(self.bytes)
            .unwrap_or_else(|error| error.as_bytes().iter().copied().map(char::from).collect())
    }

    /// Returns an edited version of [`Self::as_bytes`] as a file with the encoding and the mark of this one.
    pub fn encode(&self, edited: &[u8]) -> Vec<u8> {
        let mark = if self.has_mark { MARK } else { &[] };
        self.encoding.encode(&[mark, edited].concat())
    }
}

/// Parses JSON as people write it for RocketMQ, whose parser also takes comments, a last comma and single quotes.
pub fn parse_json<T: DeserializeOwned>(text: &str) -> io::Result<T> {
    let options = ParseOptions {
        allow_missing_commas: false,
        ..ParseOptions::default()
    };
    // The standard parser goes first, so that the other one decides nothing about a standard file.
    match serde_json::from_str(text) {
        Err(error) if error.is_syntax() => {
            parse_to_serde_value(text, &options).map_err(|error| invalid(error.to_string()))
        }
        parsed => Ok(parsed?),
    }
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

fn without_marks(mut line: &[u8]) -> &[u8] {
    while let Some(rest) = line.strip_prefix(MARK) {
        line = rest;
    }
    line
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SAMPLE: &str = "# 上海 🚀\r\nname=é\r\n";

    /// The text in each encoding, with and without a mark.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        let forms = |text: String| {
            let (units, points) = (|| text.encode_utf16(), || text.chars().map(u32::from));
            [
                text.as_bytes().to_vec(),
                units().flat_map(u16::to_le_bytes).collect(),
                units().flat_map(u16::to_be_bytes).collect(),
                points().flat_map(u32::to_le_bytes).collect(),
                points().flat_map(u32::to_be_bytes).collect(),
            ]
        };
        [forms(text.to_owned()), forms(format!("\u{feff}{text}"))].concat()
    }

    fn error_of(file: &[u8]) -> String {
        let text = Text::decode(file).and_then(Text::into_string);
        text.unwrap_err().to_string()
    }

    #[test]
    fn every_encoding_gives_the_same_text_and_is_written_back_as_it_was() {
        for file in saved(SAMPLE) {
            let text = Text::decode(&file).unwrap();
            assert_eq!(text.encode(text.as_bytes()), file);
            assert_eq!(text.into_string().unwrap(), SAMPLE);
        }
    }

    #[test]
    fn joined_files_lose_all_their_marks() {
        for file in saved("a=1\n\u{feff}b=\u{feff}\n") {
            let text = Text::decode(&file).unwrap().into_string().unwrap();
            assert_eq!(text, "a=1\nb=\u{feff}\n");
        }
    }

    #[test]
    fn an_unknown_encoding_keeps_its_bytes() {
        let file = b"a=1\n# \xc9\xcf\n";
        let text = Text::decode(file).unwrap();
        assert_eq!(text.encode(text.as_bytes()), file);
        assert_eq!(text.into_string_or_latin1(), "a=1\n# ÉÏ\n");
        assert!(error_of(file).starts_with("line 2 is not UTF-8"));
    }

    #[test]
    fn lines_that_were_appended_in_another_encoding_are_refused() {
        let [_, wide, ..] = &saved("aclEnable=true\r\n")[..] else {
            unreachable!()
        };
        let error = error_of(&[b"a=1\n", &wide[..]].concat());
        assert!(error.starts_with("line 2 is UTF-16"), "{error}");
        for appended in ["aclEnable=true\n", "aclEnable=true\r\n"] {
            for file in saved(SAMPLE).iter().filter(|file| file.contains(&0)) {
                let error = error_of(&[file.as_slice(), appended.as_bytes()].concat());
                assert!(error.contains("begins as UTF-"), "{error}");
            }
        }
    }

    #[test]
    fn half_a_character_is_refused() {
        for file in [&b"\xff\xfea\0b"[..], b"\xff\xfea\0\x3d\xd8"] {
            assert!(error_of(file).contains("begins as UTF-16"));
        }
    }

    #[test]
    fn a_stream_is_read_line_by_line() {
        for file in saved("a上b\r\nc") {
            let mut input = &file[..];
            let mut next = || Text::read_line(&mut input, 1024).and_then(Text::into_string);
            assert_eq!([(); 3].map(|()| next().unwrap()), ["a上b\r\n", "c", ""]);
        }
        assert!(Text::read_line(&mut &[b'a'; 1025][..], 1024).is_err());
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

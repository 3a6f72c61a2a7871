//! A small JSON scanner and string writer. The header decoder uses it for speed, because every
//! request has a header; the body decoder uses it because fastjson writes maps that are not JSON.
//!
//! Tolerated beyond JSON: raw control characters in strings, as some C++ clients send them.
//!
//! It is faster than `serde_json` because fields stay where they are; the test `beside_serde_json` measures it.

use std::{borrow::Cow, ops::Range};

use bytes::BufMut;

use crate::{limits::JSON_DEPTH_MAX, scan};

/// A syntax error in a JSON text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason} at byte {position} of the JSON text")]
pub struct JsonError {
    /// What is wrong.
    pub reason: &'static str,
    /// Byte offset of the error.
    pub position: usize,
}

/// A cursor over a JSON text.
#[derive(Debug)]
pub(crate) struct Scanner<'a> {
    text: &'a str,
    position: usize,
}

/// A value as text: strings are unescaped, all others verbatim.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Scalar<'a> {
    /// `null`.
    Null,
    /// A string without its quotes and escapes.
    Text(Cow<'a, str>),
    /// A number, boolean, object or array, verbatim.
    Other(&'a str),
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, position: 0 }
    }

    pub(crate) fn error(&self, reason: &'static str) -> JsonError {
        JsonError {
            reason,
            position: self.position,
        }
    }

    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    pub(crate) fn position(&self) -> usize {
        self.position
    }

    /// Returns the text from `start`, an earlier [`Self::position`], to the current position.
    pub(crate) fn since(&self, start: usize) -> &'a str {
        self.text.get(start..self.position).unwrap_or_default()
    }

    /// Skips white space and returns the next byte without consuming it.
    #[inline]
    pub(crate) fn peek(&mut self) -> Option<u8> {
        let bytes = self.text.as_bytes();
        while let Some(byte) = bytes.get(self.position) {
            match byte {
                b' ' | b'\n' | b'\r' | b'\t' => self.position += 1,
                _ => return Some(*byte),
            }
        }
        None
    }

    /// Consumes `byte` if it comes next, and returns whether it did.
    #[inline]
    pub(crate) fn take(&mut self, byte: u8) -> bool {
        let found =
            self.text.as_bytes().get(self.position) == Some(&byte) || self.peek() == Some(byte);
        if found {
            self.position += 1;
        }
        found
    }

    /// Consumes `byte`, or fails when something else comes next.
    #[inline]
    pub(crate) fn expect(&mut self, byte: u8, reason: &'static str) -> Result<(), JsonError> {
        if self.take(byte) {
            Ok(())
        } else {
            Err(self.error(reason))
        }
    }

    /// Fails when anything but white space follows.
    pub(crate) fn expect_end(&mut self) -> Result<(), JsonError> {
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.error("unexpected text")),
        }
    }

    /// Consumes the comma or `close` after a member. Returns whether another member follows.
    #[inline]
    pub(crate) fn take_separator(&mut self, close: u8) -> Result<bool, JsonError> {
        if self.take(b',') {
            return Ok(true);
        }
        self.expect(close, "expected a comma or the closing bracket")?;
        Ok(false)
    }

    /// Reads a string, which is borrowed when it has no escapes.
    #[inline]
    pub(crate) fn string(&mut self) -> Result<Cow<'a, str>, JsonError> {
        if let Some(range) = self.plain_string() {
            return Ok(Cow::Borrowed(&self.text[range]));
        }
        let mut text = String::new();
        self.append_string(&mut text)?;
        Ok(Cow::Owned(text))
    }

    /// Consumes a string without escapes if one comes next, and returns where its content is.
    #[inline(always)]
    pub(crate) fn plain_string(&mut self) -> Option<Range<usize>> {
        // Most keys of a send, and half of its values.
        if let Some([b'"', only, b'"', ..]) = self.text.as_bytes().get(self.position..)
            && !matches!(only, b'"' | b'\\')
        {
            self.position += 3;
            return Some(self.position - 2..self.position - 1);
        }
        if self.peek() != Some(b'"') {
            return None;
        }
        let start = self.position + 1;
        let rest = &self.text.as_bytes()[start..];
        let end = start + scan::find(rest, quote_or_backslash).filter(|at| rest[*at] == b'"')?;
        self.position = end + 1;
        Some(start..end)
    }

    /// Reads a string, and appends its unescaped content to `out`.
    pub(crate) fn append_string(&mut self, out: &mut String) -> Result<(), JsonError> {
        self.expect(b'"', "expected a string")?;
        loop {
            let rest = &self.text[self.position..];
            let Some(length) = scan::find(rest.as_bytes(), quote_or_backslash) else {
                return Err(self.error("unterminated string"));
            };
            out.push_str(&rest[..length]);
            self.position += length + 1;
            match &rest.as_bytes()[length..] {
                [b'"', ..] => return Ok(()),
                // The separators of properties: a send has two for each.
                [_, b'u', b'0', b'0', b'0', digit @ (b'1' | b'2'), ..] => {
                    out.push(char::from(digit & 3));
                    self.position += 5;
                }
                _ => out.push(self.escape()?),
            }
        }
    }

    fn escape(&mut self) -> Result<char, JsonError> {
        let Some(kind) = self.text.as_bytes().get(self.position) else {
            return Err(self.error("unterminated string"));
        };
        // A byte that is not ASCII is an error, so `position` never stops inside a character.
        let plain = match kind {
            b'"' => '"',
            b'\\' => '\\',
            b'/' => '/',
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                self.position += 1;
                return self.unicode_escape();
            }
            _ => return Err(self.error("unknown escape")),
        };
        self.position += 1;
        Ok(plain)
    }

    /// Reads the four digits after `\u`, and the second half of a surrogate pair. A lone surrogate
    /// becomes U+FFFD.
    fn unicode_escape(&mut self) -> Result<char, JsonError> {
        let unit = self.hex_unit()?;
        let high = (0xD800..0xDC00).contains(&unit);
        if high && self.text[self.position..].starts_with("\\u") {
            let back = self.position;
            self.position += 2;
            let low = self.hex_unit()?;
            if (0xDC00..0xE000).contains(&low) {
                let code = 0x10000 + ((unit - 0xD800) << 10) + (low - 0xDC00);
                return Ok(char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            self.position = back;
        }
        Ok(char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    fn hex_unit(&mut self) -> Result<u32, JsonError> {
        let digits = self.text.get(self.position..self.position + 4);
        let digits = digits.filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let unit = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let unit = unit.ok_or_else(|| self.error("expected four hexadecimal digits"))?;
        self.position += 4;
        Ok(unit)
    }

    /// Reads any value as text.
    pub(crate) fn scalar(&mut self) -> Result<Scalar<'a>, JsonError> {
        if self.peek() == Some(b'"') {
            return self.string().map(Scalar::Text);
        }
        let start = self.position;
        self.skip_value(0)?;
        match self.since(start) {
            "null" => Ok(Scalar::Null),
            text => Ok(Scalar::Other(text)),
        }
    }

    /// Reads an int32, which may be a string. `null` is zero, as for a Java primitive.
    pub(crate) fn integer(&mut self) -> Result<i32, JsonError> {
        if let Some(number) = self.plain_integer() {
            return Ok(number);
        }
        let value = self.scalar()?;
        let parsed = match &value {
            Scalar::Null => Some(0),
            Scalar::Text(text) => text.trim().parse().ok(),
            Scalar::Other(text) => text.parse().ok(),
        };
        parsed.ok_or_else(|| self.error("expected a 32-bit integer"))
    }

    /// Consumes a member's value if it is an int32 of digits alone.
    fn plain_integer(&mut self) -> Option<i32> {
        let mut number = 0_u64;
        for (length, byte) in self.text.as_bytes()[self.position..]
            .iter()
            .take(11)
            .enumerate()
        {
            if !byte.is_ascii_digit() {
                let is_whole = length > 0 && matches!(byte, b',' | b'}');
                let number = i32::try_from(number).ok().filter(|_| is_whole)?;
                self.position += length;
                return Some(number);
            }
            number = number * 10 + u64::from(byte - b'0');
        }
        None
    }

    /// Skips any value. `depth` is the number of brackets around it.
    pub(crate) fn skip_value(&mut self, depth: usize) -> Result<(), JsonError> {
        if depth > JSON_DEPTH_MAX {
            return Err(self.error("nested too deeply"));
        }
        match self.peek() {
            Some(b'"') => self.string().map(|_| ()),
            Some(b'{') => self.skip_object(depth),
            Some(b'[') => self.skip_array(depth),
            Some(_) => self.skip_literal(),
            None => Err(self.error("expected a value")),
        }
    }

    fn skip_object(&mut self, depth: usize) -> Result<(), JsonError> {
        self.position += 1;
        if self.take(b'}') {
            return Ok(());
        }
        loop {
            // A key may be any value: fastjson writes objects and numbers as keys.
            self.skip_value(depth + 1)?;
            self.expect(b':', "expected a colon")?;
            self.skip_value(depth + 1)?;
            if !self.take_separator(b'}')? {
                return Ok(());
            }
        }
    }

    fn skip_array(&mut self, depth: usize) -> Result<(), JsonError> {
        self.position += 1;
        if self.take(b']') {
            return Ok(());
        }
        loop {
            self.skip_value(depth + 1)?;
            if !self.take_separator(b']')? {
                return Ok(());
            }
        }
    }

    fn skip_literal(&mut self) -> Result<(), JsonError> {
        let start = self.position;
        let bytes = self.text.as_bytes();
        while let Some(b'0'..=b'9' | b'a'..=b'z' | b'E' | b'+' | b'-' | b'.') =
            bytes.get(self.position)
        {
            self.position += 1;
        }
        let literal = self.since(start);
        let number = literal.starts_with(|first: char| first == '-' || first.is_ascii_digit())
            && (literal.bytes().all(|byte| byte.is_ascii_digit())
                || literal.parse::<f64>().is_ok());
        if number || matches!(literal, "null" | "true" | "false") {
            Ok(())
        } else {
            Err(JsonError {
                reason: "expected a value",
                position: start,
            })
        }
    }
}

#[inline]
fn quote_or_backslash(word: u64) -> u64 {
    scan::equal(word, b'"') | scan::equal(word, b'\\')
}

/// Counts the bytes that a JSON string has to escape.
pub(crate) fn count_special(text: &str) -> usize {
    // Without a branch and in sums of one byte, so that the compiler uses vector instructions.
    let add = |count: u8, byte: &u8| {
        count.wrapping_add(u8::from(
            (*byte < 0x20) | (*byte == b'"') | (*byte == b'\\'),
        ))
    };
    text.as_bytes()
        .chunks(224)
        .map(|chunk| usize::from(chunk.iter().fold(0, add)))
        .sum()
}

/// Appends `text` as a JSON string with its quotes.
pub(crate) fn write_string(text: &str, out: &mut impl BufMut) {
    const HEX: [u8; 16] = *b"0123456789abcdef";
    out.put_u8(b'"');
    let mut rest = text.as_bytes();
    while let Some(at) = scan::find(rest, |word| {
        quote_or_backslash(word) | scan::below(word, 0x20)
    }) {
        out.put_slice(&rest[..at]);
        match rest[at] {
            byte @ (b'"' | b'\\') => out.put_slice(&[b'\\', byte]),
            b'\n' => out.put_slice(b"\\n"),
            b'\r' => out.put_slice(b"\\r"),
            b'\t' => out.put_slice(b"\\t"),
            byte => {
                let (high, low) = (HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]);
                out.put_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            }
        }
        rest = &rest[at + 1..];
    }
    out.put_slice(rest);
    out.put_u8(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unquote(text: &str) -> Result<String, JsonError> {
        let mut scanner = Scanner::new(text);
        let string = scanner.string()?.into_owned();
        scanner.expect_end().map(|()| string)
    }

    #[test]
    fn strings_come_back_as_they_were() {
        for text in ["", "plain", "q\"b\\s/", "\u{1}a\u{2}\n\r\t", "täg 火 😀"] {
            let mut out = Vec::new();
            write_string(text, &mut out);
            let written = String::from_utf8(out).unwrap();
            assert_eq!(unquote(&written).unwrap(), text);
            assert_eq!(serde_json::from_str::<String>(&written).unwrap(), text);
        }
    }

    #[test]
    fn escapes_of_every_kind_are_read() {
        assert_eq!(
            unquote(r#""\u00e4\ud83d\ude00\/\b\f""#).unwrap(),
            "ä😀/\u{8}\u{c}"
        );
        assert_eq!(unquote(r#""\ud83dx""#).unwrap(), "\u{fffd}x");
        assert_eq!(unquote(r#""\ud83d\u0041""#).unwrap(), "\u{fffd}A");
        for bad in [
            r#""\x""#,
            r#""\u12""#,
            r#""\u+123""#,
            "\"open",
            r#""\"#,
            "\"\\é\"",
            "\"\\u123é\"",
        ] {
            assert!(unquote(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn values_are_passed_over_whole() {
        for value in [
            "1",
            "-1.5e+3",
            "null",
            "[1,[ ],{ }]",
            r#"{"a":{"b":[true,false]}}"#,
            r#"{1:2}"#,
        ] {
            let mut scanner = Scanner::new(value);
            scanner.skip_value(0).unwrap();
            assert_eq!(scanner.since(0), value);
        }
        let deep = "[".repeat(100_000);
        assert_eq!(
            Scanner::new(&deep).skip_value(0).unwrap_err().reason,
            "nested too deeply"
        );
        for bad in [
            "", "[1", "{\"a\"}", "nul", "1.2.3", "inf", "+", "{,}", "[1,]",
        ] {
            assert!(Scanner::new(bad).skip_value(0).is_err(), "{bad}");
        }
    }
}

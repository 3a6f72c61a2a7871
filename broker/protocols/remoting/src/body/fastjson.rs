//! Conversion between fastjson's dialect and standard JSON. fastjson writes integer keys of maps without quotes, and
//! objects as keys: `{0:"a"}`, `{{"queueId":0}:1}`. Both become strings in standard JSON.

use crate::{
    json::{self, JsonError, Scanner},
    limits::JSON_DEPTH_MAX,
};

/// Converts `text` to standard JSON. An object used as a key becomes a string that contains it.
pub(super) fn to_standard_json(text: &str) -> Result<Vec<u8>, JsonError> {
    let mut scanner = Scanner::new(text);
    let mut out = Vec::with_capacity(text.len() + text.len() / 8);
    value(&mut scanner, 0, &mut out)?;
    scanner.expect_end()?;
    Ok(out)
}

/// Removes the quotes from integer keys. `standard` must have no white space between its tokens.
pub(super) fn with_bare_keys(standard: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(standard.len());
    let mut rest = standard;
    while let Some(at) = rest.iter().position(|byte| *byte == b'"') {
        out.extend_from_slice(&rest[..at]);
        let end = end_of_string(&rest[at..]);
        let (text, after) = rest[at..].split_at(end);
        let inner = text.get(1..end - 1).unwrap_or_default();
        let is_number = !inner.is_empty() && inner.iter().all(u8::is_ascii_digit);
        let is_bare = is_number && after.first() == Some(&b':');
        out.extend_from_slice(if is_bare { inner } else { text });
        rest = after;
    }
    out.extend_from_slice(rest);
    out
}

/// Returns the length of the string at the start of `text`, including its quotes.
fn end_of_string(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    text.len()
}

fn value(scanner: &mut Scanner<'_>, depth: usize, out: &mut Vec<u8>) -> Result<(), JsonError> {
    if depth > JSON_DEPTH_MAX {
        return Err(scanner.error("nested too deeply"));
    }
    match scanner.peek() {
        Some(b'{') => members(scanner, depth, *b"{}", out),
        Some(b'[') => members(scanner, depth, *b"[]", out),
        _ => copy(scanner, depth, out),
    }
}

/// Converts the members of an object or array; only those of an object have keys.
fn members(
    scanner: &mut Scanner<'_>,
    depth: usize,
    [open, close]: [u8; 2],
    out: &mut Vec<u8>,
) -> Result<(), JsonError> {
    scanner.expect(open, "expected an opening bracket")?;
    out.push(open);
    if scanner.take(close) {
        out.push(close);
        return Ok(());
    }
    loop {
        if open == b'{' {
            key(scanner, depth + 1, out)?;
            scanner.expect(b':', "expected a colon")?;
            out.push(b':');
        }
        value(scanner, depth + 1, out)?;
        if !scanner.take_separator(close)? {
            out.push(close);
            return Ok(());
        }
        out.push(b',');
    }
}

/// Converts a key. One that is not a string is quoted verbatim, without converting its content, so
/// the output stays within a small multiple of the input.
fn key(scanner: &mut Scanner<'_>, depth: usize, out: &mut Vec<u8>) -> Result<(), JsonError> {
    if scanner.peek() == Some(b'"') {
        return copy(scanner, depth, out);
    }
    let start = scanner.position();
    scanner.skip_value(depth)?;
    json::write_string(scanner.since(start), out);
    Ok(())
}

/// Copies a value without keys verbatim.
fn copy(scanner: &mut Scanner<'_>, depth: usize, out: &mut Vec<u8>) -> Result<(), JsonError> {
    let start = scanner.position();
    scanner.skip_value(depth)?;
    out.extend_from_slice(scanner.since(start).as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standard(text: &str) -> String {
        String::from_utf8(to_standard_json(text).unwrap()).unwrap()
    }

    #[test]
    fn only_keys_that_are_no_strings_are_quoted() {
        assert_eq!(
            standard(r#"{"a":{0:"x:1",-12: [1,2,{3:4}]},"b{5:":"\"{6:"}"#),
            r#"{"a":{"0":"x:1","-12":[1,2,{"3":4}]},"b{5:":"\"{6:"}"#
        );
        assert_eq!(standard(r#"{{"t":"T"}:7}"#), r#"{"{\"t\":\"T\"}":7}"#);
        for plain in [r#"{"a":[],"b":{},"c":null}"#, "[1,true]", "\"x\""] {
            assert_eq!(standard(plain), plain);
        }
    }

    #[test]
    fn integers_become_bare_keys() {
        let bare = |text: &str| String::from_utf8(with_bare_keys(text.as_bytes())).unwrap();
        assert_eq!(
            bare(r#"{"a":{"0":"1","12":["3"]},"b\"7":"\"8:","9x":{"5":{}}}"#),
            r#"{"a":{0:"1",12:["3"]},"b\"7":"\"8:","9x":{5:{}}}"#
        );
        assert_eq!(bare(r#"["1"]"#), r#"["1"]"#);
        assert_eq!(standard(&bare(r#"{"0":"a"}"#)), r#"{"0":"a"}"#);
    }

    #[test]
    fn nested_keys_do_not_make_the_output_grow() {
        let nested = format!("{}1{}", "{".repeat(60), ":1}".repeat(60));
        assert!(to_standard_json(&nested).unwrap().len() < nested.len() * 2);
        let deep = "[".repeat(100_000);
        assert!(to_standard_json(&deep).is_err());
    }
}

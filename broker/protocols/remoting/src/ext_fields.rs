//! The custom header of a command: an ordered map from string to string.
//!
//! A send has fourteen fields, so this map costs two allocations whatever the number of fields:
//! one text that holds all keys and values, and one list of spans into it.
//!
//! Fields are not copied one by one. The text of a decoded map begins with the whole JSON header, and an inserted
//! field is appended as `"key":"value",`, so that the text of a response is usually its JSON already.

use std::{
    fmt::{self, Write as _},
    ops::Range,
};

use crate::{json, scan::fingerprint};

/// A request header field is missing or invalid. The error text is suitable as a remark.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A required field is absent.
    #[error("the custom field <{field}> is null")]
    Missing { field: String },
    /// The value of a field is invalid.
    #[error("the custom field <{field}> must be {expected}, not '{value}'")]
    Invalid {
        field: String,
        /// Description of a valid value, with its article.
        expected: &'static str,
        /// The value found, cut to 64 characters.
        value: String,
    },
}

/// Capacity that an empty map reserves with its first field: enough for the response to a send or a
/// pull, which would otherwise grow both buffers several times.
const FIRST_FIELDS: usize = 8;
const FIRST_TEXT_BYTES: usize = 256;
/// Fields that a decoded map has room for: a signed send has sixteen.
const DECODED_FIELDS: usize = 16;
/// What stands around an inserted field: four quotes, a colon and a comma.
const QUOTES: usize = 4;
const PUNCTUATION_BYTES: usize = QUOTES + 2;

#[derive(Clone, Copy, Debug)]
struct Span {
    /// Of the key. A look-up compares these, and at most a few texts.
    fingerprint: u32,
    /// The [`key_bit`] of this key and of all before it, so that most new keys need no search.
    keys_so_far: u32,
    key_start: u32,
    key_end: u32,
    value_start: u32,
    value_end: u32,
}

/// Ordered map of the extFields of one command. A key occurs once.
#[derive(Clone, Default)]
pub struct ExtFields {
    text: String,
    spans: Vec<Span>,
}

impl ExtFields {
    /// Creates an empty map without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty map for the fields of a header, with room for `text_bytes` bytes.
    pub(crate) fn with_capacity(text_bytes: usize) -> Self {
        Self {
            text: String::with_capacity(text_bytes),
            spans: Vec::with_capacity(DECODED_FIELDS),
        }
    }

    /// Returns the text, to which a decoder appends what it then passes to [`Self::define`].
    pub(crate) fn text_mut(&mut self) -> &mut String {
        &mut self.text
    }

    /// Sets a field whose key and value are in the text already.
    #[inline]
    pub(crate) fn define(&mut self, key: Range<usize>, value: Range<usize>) {
        // Every range is inside the text.
        assert!(
            u32::try_from(self.text.len()).is_ok(),
            "a header is far below 4 GiB"
        );
        let name = &self.text.as_bytes()[key.start..key.end];
        let (fingerprint, bit) = (fingerprint(name), key_bit(name));
        let present = self.spans.last().map_or(0, |last| last.keys_so_far);
        let span = Span {
            fingerprint,
            keys_so_far: present | bit,
            key_start: key.start as u32,
            key_end: key.end as u32,
            value_start: value.start as u32,
            value_end: value.end as u32,
        };
        if present & bit != 0
            && let Some(at) = self.position(name)
        {
            self.spans[at] = span;
        } else {
            self.spans.push(span);
        }
    }

    /// Removes all fields, and keeps the text.
    pub(crate) fn undefine_all(&mut self) {
        self.spans.clear();
    }

    /// Returns the members of the JSON object, if the text holds nothing else and needs no escapes.
    pub(crate) fn as_json(&self) -> Option<&str> {
        let bytes = |span: &Span| {
            (span.key_end - span.key_start + span.value_end - span.value_start) as usize
        };
        let inserted = self.spans.iter().map(bytes).sum::<usize>() + PUNCTUATION_BYTES * self.len();
        let is_json = self.text.starts_with('"')
            && self.text.len() == inserted
            && json::count_special(&self.text) == QUOTES * self.len();
        self.text.strip_suffix(',').filter(|_| is_json)
    }

    /// Returns the value of `key`.
    #[must_use]
    #[inline]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.position(key.as_bytes())
            .map(|at| self.value(self.spans[at]))
    }

    /// Returns whether the map contains `key`.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        self.position(key.as_bytes()).is_some()
    }

    /// Sets `key`. A key that is already present keeps its position.
    pub fn insert(&mut self, key: &str, value: impl fmt::Display) {
        self.insert_with(key, |text| {
            write!(text, "{value}").expect("a String takes every text");
        });
    }

    /// Like [`Self::insert`], without the cost of formatting.
    #[inline(always)]
    pub fn insert_str(&mut self, key: &str, value: &str) {
        self.insert_with(key, |text| text.push_str(value));
    }

    /// Like [`Self::insert`], without the cost of formatting.
    #[inline(always)]
    pub fn insert_number(&mut self, key: &str, value: impl itoa::Integer) {
        self.insert_str(key, itoa::Buffer::new().format(value));
    }

    /// Sets `key` to the text that `write` appends. It must leave the rest of the string as it is.
    #[inline(always)]
    pub fn insert_with(&mut self, key: &str, write: impl FnOnce(&mut String)) {
        if self.spans.capacity() == 0 {
            self.allocate();
        }
        self.text.push('"');
        let key_start = self.text.len();
        self.text.push_str(key);
        self.text.push_str("\":\"");
        let value_start = self.text.len();
        write(&mut self.text);
        self.end_field(key_start..key_start + key.len(), value_start);
    }

    fn allocate(&mut self) {
        self.spans = Vec::with_capacity(FIRST_FIELDS);
        self.text = String::with_capacity(FIRST_TEXT_BYTES);
    }

    fn end_field(&mut self, key: Range<usize>, value_start: usize) {
        self.define(key, value_start..self.text.len());
        self.text.push_str("\",");
    }

    /// Removes `key` and returns whether it was present.
    pub fn remove(&mut self, key: &str) -> bool {
        let at = self.position(key.as_bytes());
        if let Some(at) = at {
            self.spans.remove(at);
        }
        at.is_some()
    }

    /// Iterates over the fields in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.spans
            .iter()
            .map(|span| (self.key(*span), self.value(*span)))
    }

    /// Returns the number of fields.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether there are no fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns an upper bound of the bytes of all keys and values, which an encoder reserves.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text.len()
    }

    /// Returns the value of `key`, or an error that names the key.
    ///
    /// # Errors
    /// [`HeaderError::Missing`].
    #[inline]
    pub fn required_str(&self, key: &str) -> Result<&str, HeaderError> {
        self.get(key).ok_or_else(|| HeaderError::Missing {
            field: key.to_owned(),
        })
    }

    /// Returns the value of `key` as an int32.
    ///
    /// # Errors
    /// [`HeaderError`] when it is absent or not an int32.
    #[inline]
    pub fn required_i32(&self, key: &str) -> Result<i32, HeaderError> {
        required(key, self.optional_i32(key))
    }

    /// Returns the value of `key` as an int64.
    ///
    /// # Errors
    /// [`HeaderError`] when it is absent or not an int64.
    #[inline]
    pub fn required_i64(&self, key: &str) -> Result<i64, HeaderError> {
        required(key, self.optional_i64(key))
    }

    /// Returns the value of `key`, if present.
    ///
    /// # Errors
    /// Never; the signature is that of the other getters.
    pub fn optional_str(&self, key: &str) -> Result<Option<&str>, HeaderError> {
        Ok(self.get(key))
    }

    /// Returns the value of `key` as an int32, if present.
    ///
    /// # Errors
    /// [`HeaderError::Invalid`] when it is not an int32.
    #[inline]
    pub fn optional_i32(&self, key: &str) -> Result<Option<i32>, HeaderError> {
        self.optional(key, "a 32-bit integer", |value| value.parse().ok())
    }

    /// Returns the value of `key` as an int64, if present.
    ///
    /// # Errors
    /// [`HeaderError::Invalid`] when it is not an int64.
    #[inline]
    pub fn optional_i64(&self, key: &str) -> Result<Option<i64>, HeaderError> {
        self.optional(key, "a 64-bit integer", |value| value.parse().ok())
    }

    /// Returns the value of `key`, or an empty string if it is absent.
    #[must_use]
    #[inline]
    pub fn text(&self, key: &str) -> &str {
        self.get(key).unwrap_or_default()
    }

    /// Returns the value of `key` as an int32. Any other value counts as absent, as in headers that
    /// RocketMQ reads by reflection.
    #[must_use]
    #[inline]
    pub fn lenient_i32(&self, key: &str) -> Option<i32> {
        self.optional_i32(key).ok().flatten()
    }

    /// Returns the value of `key` as an int64. Any other value counts as absent; see [`Self::lenient_i32`].
    #[must_use]
    pub fn lenient_i64(&self, key: &str) -> Option<i64> {
        self.optional_i64(key).ok().flatten()
    }

    /// Returns the value of `key` as a boolean, if present. As in Java, everything but `true` is false.
    ///
    /// # Errors
    /// Never; the signature is that of the other getters.
    #[inline]
    pub fn optional_bool(&self, key: &str) -> Result<Option<bool>, HeaderError> {
        let value = self.get(key);
        Ok(value.map(|value| value.eq_ignore_ascii_case("true")))
    }

    fn optional<T>(
        &self,
        key: &str,
        expected: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, HeaderError> {
        let Some(value) = self.get(key).filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        match parse(value) {
            Some(parsed) => Ok(Some(parsed)),
            None => Err(HeaderError::Invalid {
                field: key.to_owned(),
                expected,
                value: value.chars().take(64).collect(),
            }),
        }
    }

    #[inline]
    fn position(&self, key: &[u8]) -> Option<usize> {
        let (text, wanted) = (self.text.as_bytes(), fingerprint(key));
        self.spans.iter().position(|span| {
            span.fingerprint == wanted
                && (key.len() <= 3 || text[span.key_start as usize..span.key_end as usize] == *key)
        })
    }

    fn key(&self, span: Span) -> &str {
        &self.text[span.key_start as usize..span.key_end as usize]
    }

    #[inline]
    fn value(&self, span: Span) -> &str {
        &self.text[span.value_start as usize..span.value_end as usize]
    }
}

/// Hashes a key to one bit, a different one for each single letter.
#[inline]
fn key_bit(key: &[u8]) -> u32 {
    let first = key.first().map_or(0, |first| usize::from(*first));
    1 << (first.wrapping_add(key.len().wrapping_mul(5)) % 32)
}

fn required<T>(key: &str, value: Result<Option<T>, HeaderError>) -> Result<T, HeaderError> {
    value?.ok_or_else(|| HeaderError::Missing {
        field: key.to_owned(),
    })
}

impl fmt::Debug for ExtFields {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

impl PartialEq for ExtFields {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for ExtFields {}

impl<K: AsRef<str>, V: fmt::Display> FromIterator<(K, V)> for ExtFields {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(fields: I) -> Self {
        let mut all = Self::new();
        for (key, value) in fields {
            all.insert(key.as_ref(), value);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_keep_their_order_and_the_last_value_of_a_key_wins() {
        let mut fields = ExtFields::from_iter([("topic", "T"), ("queueId", "1"), ("bname", "b")]);
        fields.insert("queueId", 22);
        assert!(fields.remove("topic"));
        assert!(!fields.remove("topic"));
        fields.insert("topic", "U");
        let all: Vec<_> = fields.iter().collect();
        assert_eq!(all, [("queueId", "22"), ("bname", "b"), ("topic", "U")]);
        assert_eq!((fields.len(), fields.get("queue")), (3, None));
    }

    #[test]
    fn errors_name_the_field_and_the_bad_value() {
        let fields = ExtFields::from_iter([("queueId", "x"), ("offset", "9000000000"), ("f", "")]);
        assert_eq!(fields.required_i64("offset"), Ok(9_000_000_000));
        assert_eq!(
            fields.required_i32("offset").unwrap_err().to_string(),
            "the custom field <offset> must be a 32-bit integer, not '9000000000'"
        );
        assert_eq!(
            fields.required_str("topic").unwrap_err().to_string(),
            "the custom field <topic> is null"
        );
        assert!(fields.optional_i32("queueId").is_err());
        assert_eq!(fields.optional_i32("f"), Ok(None));
        assert!(fields.required_i32("f").is_err());
        assert_eq!(fields.optional_bool("queueId"), Ok(Some(false)));
    }
}

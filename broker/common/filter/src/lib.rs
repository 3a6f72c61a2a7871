//! SQL92 selectors, as consumers write them: `price > 100 AND region IN ('a', 'b')`.
//!
//! A [`Selector`] is parsed once and evaluated on the properties of each message. It has the
//! semantics of RocketMQ's filter, including where that differs from SQL: every property is a
//! string, and a string that cannot be compared excludes the message.

mod eval;
mod lexer;
mod parser;

#[cfg(test)]
mod tests;

use parser::Expression;

/// Maximum length of a selector. Unit: bytes.
pub(crate) const SELECTOR_BYTES_MAX: usize = 64 * 1024;

/// Why a text is not a valid selector.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} at character {at} of the SQL92 expression")]
pub struct ParseError {
    /// Position of the error. Unit: characters, from 1.
    pub at: usize,
    /// Description of the error.
    pub what: String,
}

/// A parsed selector.
#[derive(Clone, Debug, PartialEq)]
pub struct Selector {
    root: Expression,
    text_bytes: usize,
}

impl Selector {
    /// Parses a selector.
    ///
    /// # Errors
    /// [`ParseError`].
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(ParseError {
                at: SELECTOR_BYTES_MAX,
                what: "the expression is too long".to_owned(),
            });
        }
        Ok(Self {
            root: parser::parse(text)?,
            text_bytes: text.len(),
        })
    }

    /// Returns the length of the selector's text, a measure of the work per message. Unit: bytes.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Returns whether a message with these properties matches. `property` looks up a value by name.
    pub fn matches<'a>(&'a self, property: impl Fn(&str) -> Option<&'a str>) -> bool {
        eval::is_true(&self.root, &property)
    }
}

//! Tags: the hash the queue index keeps for a message, and the tag expressions of consumers.

use std::collections::BTreeSet;

/// Computes Java's `String.hashCode`, over UTF-16 units and wrapping.
#[must_use]
pub fn java_string_hash(text: &str) -> i32 {
    let hash = |hash: i32, unit: u16| hash.wrapping_mul(31).wrapping_add(i32::from(unit));
    text.encode_utf16().fold(0, hash)
}

/// Returns the tags code of a message: the sign-extended hash of its tag, or 0 without a tag.
#[must_use]
pub fn tags_code(tag: Option<&str>) -> i64 {
    tag.filter(|tag| !tag.is_empty())
        .map_or(0, |tag| i64::from(java_string_hash(tag)))
}

/// A tag expression without any tag, such as `||`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tag expression names no tag")]
pub struct TagExpressionError;

/// Tag filter of a consumer: all messages, or those with one of the given tags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagExpression {
    tags: Vec<String>,
    /// Hashes of `tags`, sorted. Empty for all messages.
    codes: Vec<i64>,
}

impl TagExpression {
    /// Parses an expression such as `A || B`. An empty text and `*` select all messages.
    ///
    /// # Errors
    /// [`TagExpressionError`] when there are only separators.
    pub fn parse(expression: &str) -> Result<Self, TagExpressionError> {
        if expression.is_empty() || expression == "*" {
            return Ok(Self::default());
        }
        let pieces = expression
            .split("||")
            .map(str::trim)
            .filter(|tag| !tag.is_empty());
        let mut known = BTreeSet::new();
        let tags: Vec<String> = pieces
            .filter(|tag| known.insert(*tag))
            .map(str::to_owned)
            .collect();
        if tags.is_empty() {
            return Err(TagExpressionError);
        }
        let mut codes: Vec<i64> = tags.iter().map(|tag| tags_code(Some(tag))).collect();
        codes.sort_unstable();
        codes.dedup();
        Ok(Self { tags, codes })
    }

    /// Returns whether all messages are selected.
    #[must_use]
    pub fn is_all(&self) -> bool {
        self.codes.is_empty()
    }

    /// Returns the tags in order, without duplicates; empty when all messages are selected.
    #[must_use]
    pub fn tags(&self) -> &[String] {
        &self.tags
    }

    /// Returns the hashes of the tags, sorted.
    #[must_use]
    pub fn codes(&self) -> &[i64] {
        &self.codes
    }

    /// Returns whether a message with this tags code may match. Hashes collide, so the client
    /// compares the tag itself.
    #[must_use]
    pub fn matches(&self, tags_code: i64) -> bool {
        self.is_all() || self.codes.binary_search(&tags_code).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_the_one_of_java() {
        assert_eq!(java_string_hash(""), 0);
        assert_eq!(java_string_hash("TagA"), 2_598_919);
        // Two UTF-16 units, and an overflow.
        assert_eq!(java_string_hash("😀"), 1_772_899);
        assert_eq!(java_string_hash("polygenelubricants"), i32::MIN);
        assert_eq!(tags_code(Some("polygenelubricants")), i64::from(i32::MIN));
        assert_eq!((tags_code(None), tags_code(Some(""))), (0, 0));
    }

    #[test]
    fn expression_matches_the_tags_it_names() {
        let expression = TagExpression::parse("TagA || B||TagA").unwrap();
        assert_eq!(expression.tags(), ["TagA", "B"]);
        assert!(expression.matches(2_598_919) && expression.matches(66));
        assert!(!expression.matches(0) && !expression.matches(67));
        for all in ["", "*"] {
            assert!(TagExpression::parse(all).unwrap().matches(0));
        }
        assert_eq!(TagExpression::parse(" || "), Err(TagExpressionError));
    }

    #[test]
    fn many_tags_are_read_at_once() {
        // As many tags as a header has room for. Comparing each with all before it would take minutes.
        let tags: Vec<String> = (0..400_000).map(|tag| tag.to_string()).collect();
        let expression = TagExpression::parse(&tags.join("||")).unwrap();
        assert_eq!(expression.tags(), tags);
    }
}

//! What makes it safe for a member to repeat a send whose outcome it does not know.
//!
//! The send has a random token, which is logged with its command. Each attempt may be proposed only in the term that the
//! member names. A leader of a later term has applied all that was ever committed of earlier ones, so if it does not find
//! the token, those attempts have stored nothing, and never will.

use std::{fmt, num::ParseIntError, str::FromStr};

use raftmq_host::process::random_number;

use crate::Node;

/// One try of a send. Its text form travels between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub token: u128,
    /// The only term in which it may be proposed.
    pub term: u64,
    /// No earlier entry of the log has the token.
    pub first_index: u64,
    /// The term of the last attempt whose outcome is unknown.
    pub unanswered_term: Option<u64>,
}

impl Attempt {
    /// Returns the attempt that follows `last`. A leader's own sends need none, as nobody repeats them.
    pub(super) fn next(last: Option<Self>, node: &Node) -> Option<Self> {
        let (term, is_serving) = {
            let role = node.consensus.role_now();
            (role.term, role.serving)
        };
        if let Some(last) = last {
            return Some(Self { term, ..last });
        }
        (!is_serving).then(|| Self {
            token: u128::from(random_number()) << 64 | u128::from(random_number()),
            term,
            first_index: node.machine.state().applied_index(),
            unanswered_term: None,
        })
    }

    pub(super) fn unanswered(self) -> Self {
        Self {
            unanswered_term: Some(self.term),
            ..self
        }
    }

    /// Returns the attempt of one command, for a send that has several.
    #[must_use]
    pub fn of_part(self, position: usize) -> Self {
        Self {
            token: self.token.wrapping_add(position as u128),
            ..self
        }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{:x} {} {}",
            self.token, self.term, self.first_index
        )?;
        self.unanswered_term
            .map_or(Ok(()), |term| write!(formatter, " {term}"))
    }
}

impl FromStr for Attempt {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let mut words = text.split(' ');
        let mut word = || words.next().unwrap_or_default();
        Ok(Self {
            token: u128::from_str_radix(word(), 16)?,
            term: word().parse()?,
            first_index: word().parse()?,
            unanswered_term: words.next().map(str::parse).transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_travels_as_text() {
        let first: Attempt = "ff 7 90".parse().unwrap();
        assert_eq!((first.token, first.term, first.first_index), (255, 7, 90));
        for attempt in [first, first.unanswered().of_part(3)] {
            assert_eq!(attempt.to_string().parse(), Ok(attempt));
        }
        assert_eq!(first.unanswered().of_part(3).to_string(), "102 7 90 7");
        for wrong in ["", "ff 7", "ff 7 90 x"] {
            assert!(wrong.parse::<Attempt>().is_err(), "{wrong}");
        }
    }
}

//! What is wrong at one broker: the problems that it reports, or why it does not let the operator in.

use std::cmp::Ordering;

use raftmq_api::admin;
use thiserror::Error;
use tonic::{Code, Status};

use super::catalog::CatalogView;

/// Bounds of what is kept of a report. Users of a namespace choose its images, and the text ends up in the status.
const PROBLEMS_MAX: usize = 16;
const REASON_BYTES_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 640;

/// Stands for a reason that a condition cannot have.
const UNNAMED: &str = "BrokerProblem";

/// Major and minor version of the oldest release that can share a Raft group with the releases after it.
const ROLLS_FROM: (u32, u32) = (0, 6);

/// The operator has no keys for a broker, or the TLS handshake fails with them.
#[derive(Debug, Clone, Error)]
#[error("{0}")]
pub(super) struct NoAccess(pub(super) String);

/// Something that a broker needs an administrator for, in its own words.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    /// One word that is valid as the reason of a condition.
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) refuses_sends: bool,
    pub(crate) stops_deliveries: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) problems: Vec<Problem>,
    /// Why the operator cannot sign in.
    pub(crate) lockout: Option<String>,
    /// Only a leader reports it.
    pub(crate) catalog: Option<CatalogView>,
    /// How its release compares with the one from which groups roll, if it has told.
    pub(crate) release: Option<Ordering>,
}

impl Diagnosis {
    pub(crate) fn of(status: &admin::NodeStatus) -> Self {
        let problems = status.problems.iter().take(PROBLEMS_MAX).map(|problem| {
            let reason = problem.reason.as_str();
            let is_word = reason.len() <= REASON_BYTES_MAX
                && reason.starts_with(|first: char| first.is_ascii_alphabetic())
                && reason.chars().all(|char| char.is_ascii_alphanumeric());
            Problem {
                reason: if is_word { reason } else { UNNAMED }.to_owned(),
                message: bounded(&problem.message),
                refuses_sends: problem.refuses_sends,
                stops_deliveries: problem.stops_deliveries,
            }
        });
        Self {
            problems: problems.collect(),
            lockout: None,
            catalog: CatalogView::of(status),
            release: release(&status.version),
        }
    }

    /// Returns what is known once a stream has ended with `end`, or could not be opened.
    pub(super) fn after_break(&self, end: &Status) -> Self {
        let no_access = std::error::Error::source(end).and_then(|cause| cause.downcast_ref());
        let words = || bounded(end.message());
        let lockout = match end.code() {
            Code::Unauthenticated | Code::PermissionDenied => Some(words()),
            // Repeated failures are throttled, which says less than the failure did.
            Code::ResourceExhausted => self.lockout.clone().or_else(|| Some(words())),
            _ => no_access.map(|NoAccess(why)| bounded(why)),
        };
        Self {
            lockout,
            release: raftmq_api::identity_in(end).and_then(|identity| release(&identity.version)),
            ..Self::default()
        }
    }
}

fn release(version: &str) -> Option<Ordering> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??).cmp(&ROLLS_FROM))
}

fn bounded(text: &str) -> String {
    let mut text = text.to_owned();
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        let versions = ["", "new", "0.5.9", "0.6.1-rc.1", "0.10.0"];
        let expected = [
            None,
            None,
            Some(Ordering::Less),
            Some(Ordering::Equal),
            Some(Ordering::Greater),
        ];
        assert_eq!(versions.map(release), expected);
    }

    #[test]
    fn no_report_can_make_a_status_invalid() {
        let problem = |reason: &str| admin::Problem {
            reason: reason.to_owned(),
            message: "ä".repeat(MESSAGE_BYTES_MAX),
            ..admin::Problem::default()
        };
        let reasons = ["NewCause2", "", "two words", "9", &"A".repeat(65)];
        let status = admin::NodeStatus {
            problems: reasons
                .iter()
                .cycle()
                .take(99)
                .copied()
                .map(problem)
                .collect(),
            ..admin::NodeStatus::default()
        };
        let problems = Diagnosis::of(&status).problems;
        let reasons: Vec<&str> = problems.iter().map(|one| &*one.reason).collect();
        assert_eq!(
            reasons[..5],
            ["NewCause2", UNNAMED, UNNAMED, UNNAMED, UNNAMED]
        );
        assert_eq!(problems.len(), PROBLEMS_MAX);
        assert_eq!(problems[0].message.len(), MESSAGE_BYTES_MAX);
    }

    #[test]
    fn a_refusal_keeps_its_words_while_it_is_throttled_and_silence_is_none() {
        let refused = Diagnosis::default().after_break(&Status::unauthenticated("wrong secret"));
        assert_eq!(refused.lockout.as_deref(), Some("wrong secret"));
        assert_eq!(
            refused.after_break(&Status::resource_exhausted("later")),
            refused
        );
        assert_eq!(
            refused.after_break(&Status::unavailable("silent")).lockout,
            None
        );
    }
}

//! Findings of the doctor: the current state, its consequences and what to change.

use std::fmt::{self, Display, Formatter};

use serde::Serialize;

/// Severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    /// Everything is fine.
    Ok,
    /// The broker works, but worse than it could.
    Warning,
    /// Something does not work, or soon will not.
    Problem,
}

/// Result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// What was checked.
    pub(super) check: &'static str,
    pub(super) level: Level,
    /// The current state and its consequences.
    pub(super) finding: String,
    /// What to change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) change: Option<String>,
}

impl Finding {
    pub(super) fn ok(check: &'static str, finding: impl Display) -> Self {
        Self {
            check,
            level: Level::Ok,
            finding: finding.to_string(),
            change: None,
        }
    }

    pub(super) fn warning(
        check: &'static str,
        finding: impl Display,
        change: impl Display,
    ) -> Self {
        Self::bad(check, Level::Warning, finding, change)
    }

    pub(super) fn problem(
        check: &'static str,
        finding: impl Display,
        change: impl Display,
    ) -> Self {
        Self::bad(check, Level::Problem, finding, change)
    }

    pub(super) fn bad(
        check: &'static str,
        level: Level,
        finding: impl Display,
        change: impl Display,
    ) -> Self {
        Self {
            check,
            level,
            finding: finding.to_string(),
            change: Some(change.to_string()),
        }
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Problem => "PROBLEM",
        };
        write!(f, "{level:8} {}: {}", self.check, self.finding)?;
        match &self.change {
            Some(change) => write!(f, "\n         change: {change}"),
            None => Ok(()),
        }
    }
}

//! Output format of commands that do not print a table: text for people or JSON for programs.

use clap::ValueEnum;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// Text for people.
    Text,
    /// One JSON value, or one object per line.
    Json,
}

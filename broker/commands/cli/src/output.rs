//! Prints results: as a table for people, as JSON or YAML for programs.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal as _, Write as _},
};

use clap::ValueEnum;
use raftmq_host::terminal::{self, Line};
use raftmq_telemetry::human;
use serde::Serialize;

use crate::error::CliError;

/// Shown in place of a missing value.
pub(crate) const NOTHING: &str = "-";

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Text for people; may change between releases.
    Table,
    /// One JSON value; for a stream, one per line.
    Json,
    /// YAML; for a stream, one document per value.
    Yaml,
}

/// A result. Programs get its serialized fields.
pub(crate) trait Report: Serialize {
    /// Returns the form for people.
    fn table(&self) -> Table;
}

impl Output {
    /// Prints the result of a command.
    pub(crate) fn print(self, report: &impl Report) -> Result<(), CliError> {
        let text = match self {
            Self::Table => for_people(report.table().text.into_bytes()),
            Self::Json => json_pretty(report).into_bytes(),
            Self::Yaml => yaml(report).into_bytes(),
        };
        write(&text)
    }

    /// Prints one value of a stream; `text` is the form for people.
    pub(crate) fn print_next<V: Serialize>(
        self,
        value: impl FnOnce() -> V,
        text: impl FnOnce() -> Vec<u8>,
    ) -> Result<(), CliError> {
        let bytes = match self {
            Self::Table => for_people(text()),
            Self::Json => {
                let line = serde_json::to_string(&value()).expect("results are plain data");
                (terminal::harmless_json(line) + "\n").into_bytes()
            }
            Self::Yaml => format!("---\n{}", yaml(&value())).into_bytes(),
        };
        io::stdout().write_all(&bytes).map_err(CliError::Output)
    }

    /// Whether each output replaces the one before: it is a table on a terminal that supports this.
    fn is_in_place(self) -> bool {
        self == Self::Table && io::stdout().is_terminal() && terminal::supports_escapes()
    }

    /// Scrolls the terminal's content out of the way of [`Self::print_again`].
    pub(crate) fn make_room(self) -> Result<(), CliError> {
        if !self.is_in_place() {
            return Ok(());
        }
        let (_, rows) = terminal::size();
        write("\n".repeat(rows).as_bytes())
    }

    /// Prints a repeated result.
    pub(crate) fn print_again(self, headline: &str, report: &impl Report) -> Result<(), CliError> {
        if !self.is_in_place() {
            return self.print_next(|| report, || (report.table().text + "\n").into_bytes());
        }
        let table = report.table();
        let lines = [headline, ""].into_iter().chain(table.lines());
        let lines: Vec<Line> = lines.map(|line| Line::Plain(line.to_owned())).collect();
        terminal::repaint(&lines).map_err(CliError::Output)
    }
}

fn json_pretty(value: &impl Serialize) -> String {
    let json = serde_json::to_string_pretty(value).expect("results are plain data");
    terminal::harmless_json(json) + "\n"
}

/// Serializes a value as YAML.
pub(crate) fn yaml(value: &impl Serialize) -> String {
    serde_yaml::to_string(value).expect("results are plain data")
}

/// Prepares text for printing. Messages contain whatever their producers sent: a file or a program gets it unchanged,
/// but a terminal must not interpret it.
fn for_people(text: Vec<u8>) -> Vec<u8> {
    if io::stdout().is_terminal() {
        harmless(&text).into_bytes()
    } else {
        text
    }
}

/// Replaces characters that could move the cursor or change the colours of a terminal.
fn harmless(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let is_plain = |char: char| !char.is_control() || matches!(char, '\n' | '\t');
    text.chars()
        .map(|char| {
            if is_plain(char) {
                char
            } else {
                char::REPLACEMENT_CHARACTER
            }
        })
        .collect()
}

fn write(text: &[u8]) -> Result<(), CliError> {
    let mut out = io::stdout();
    let written = out.write_all(text).and_then(|()| out.flush());
    written.map_err(CliError::Output)
}

/// Prints a remark that is not part of the result. It may contain text from a broker.
pub(crate) fn note(text: &str) {
    // Standard error may be closed.
    let _ = writeln!(io::stderr(), "{}", harmless(text.as_bytes()));
}

/// Says which settings have changed, with their values before and after. `before` and `after` are named values.
pub(crate) fn note_changes(
    of: &str,
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) {
    let names = BTreeSet::from_iter(before.keys().chain(after.keys()));
    let changed = names
        .into_iter()
        .filter(|name| before.get(*name) != after.get(*name));
    let value = |values: &BTreeMap<String, String>, name| {
        values.get(name).map_or("none".to_owned(), String::clone)
    };
    let changes = Vec::from_iter(
        changed.map(|name| format!("{name} {} -> {}", value(before, name), value(after, name))),
    );
    if !changes.is_empty() {
        note(&format!("{of}: {}", changes.join(", ")));
    }
}

/// Text in columns.
#[derive(Debug, Default)]
pub(crate) struct Table {
    text: String,
}

impl Table {
    /// Creates a table with a heading; columns of numbers are right-aligned.
    pub(crate) fn of<const N: usize>(
        heading: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        let mut table = Self::default();
        table.rows(heading, rows);
        table
    }

    /// Creates a list of names and values, one pair per line.
    pub(crate) fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        let pairs: Vec<(&str, String)> = pairs.into_iter().collect();
        let width = pairs.iter().map(|(name, _)| name.chars().count()).max();
        let width = width.unwrap_or(0);
        let lines = pairs
            .iter()
            .map(|(name, value)| format!("{name:<width$}  {value}\n"));
        Self {
            text: lines.collect(),
        }
    }

    /// Appends a table after an empty line.
    pub(crate) fn rows<const N: usize>(
        &mut self,
        heading: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) {
        let rows: Vec<[String; N]> = rows.into_iter().collect();
        if !self.text.is_empty() {
            self.text.push('\n');
        }
        for line in aligned(&heading, &rows) {
            self.text.push_str(&line);
            self.text.push('\n');
        }
    }

    /// Returns the printed lines.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &str> {
        self.text.lines()
    }

    /// Appends a line after an empty one.
    pub(crate) fn line(&mut self, text: &str) {
        if !self.text.is_empty() {
            self.text.push('\n');
        }
        self.text.push_str(text);
        self.text.push('\n');
    }
}

/// Returns the heading and the rows with aligned cells; columns of numbers are right-aligned.
pub(crate) fn aligned<R: AsRef<[String]>>(heading: &[&str], rows: &[R]) -> Vec<String> {
    let has_numbers = |column: usize| {
        !rows.is_empty()
            && rows
                .iter()
                .filter_map(|row| row.as_ref().get(column))
                .all(|cell| is_number(cell))
    };
    let heading = Vec::from_iter(heading.iter().map(|cell| (*cell).to_owned()));
    let all = Vec::from_iter(std::iter::once(&heading[..]).chain(rows.iter().map(AsRef::as_ref)));
    human::columns(&all, has_numbers)
}

fn is_number(cell: &str) -> bool {
    cell == NOTHING || cell.parse::<f64>().is_ok()
}

/// Formats a value, or [`NOTHING`].
pub(crate) fn or_nothing(value: Option<impl ToString>) -> String {
    let text = value.map(|value| value.to_string()).unwrap_or_default();
    if text.is_empty() {
        NOTHING.to_owned()
    } else {
        text
    }
}

/// Joins words into one cell.
pub(crate) fn words(words: &[String]) -> String {
    or_nothing(Some(words.join(",")))
}

/// Fails unless `broker/docs/command-line.md` lists exactly the fields of a result. `value` must have all of them.
#[cfg(test)]
pub(crate) fn assert_documented(result: &str, value: &impl Serialize) {
    const PAGE: &str = include_str!("../../../docs/command-line.md");
    let start = format!("| {result} |");
    let row = PAGE.lines().find_map(|line| line.strip_prefix(&start));
    let row = row.unwrap_or_else(|| panic!("the page has no row for {result}"));
    let mut documented: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
    documented.sort_unstable();
    let json = serde_json::to_value(value).unwrap();
    let mut fields: Vec<&String> = json.as_object().unwrap().keys().collect();
    fields.sort_unstable();
    assert_eq!(documented, fields, "{result}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell_and_numbers_stand_right() {
        let row = |name: &str, count: &str| [name.to_owned(), count.to_owned()];
        let rows = [row("täg", "7"), row("longer", "-"), row("x", "1234")];
        let mut table = Table::of(["NAME", "LAG"], rows);
        table.line("in all 1241");
        assert_eq!(
            table.text,
            "NAME     LAG\ntäg        7\nlonger     -\nx       1234\n\nin all 1241\n"
        );
        assert_eq!(Table::of(["A"], Vec::new()).text, "A\n");
        let pairs = Table::pairs([("a", "1".to_owned()), ("name", String::new())]);
        assert_eq!(pairs.text, "a     1\nname  \n");
    }

    #[test]
    fn a_message_cannot_command_the_terminal() {
        assert_eq!(harmless(b"a\x1b[31m\tb\n"), "a\u{fffd}[31m\tb\n");
    }
}

//! Metrics that are written as text instead of registered: each scrape has their complete values, while
//! a counter of the library can only be added to.

use std::fmt::Write as _;

/// A metric family. Names are complete: no prefix is added.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) help: &'static str,
}

/// Type of a family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
        }
    }
}

impl Family {
    /// Appends the header of the family; its samples must follow.
    pub(super) fn begin(&self, text: &mut String) {
        let (name, kind) = (self.name, self.kind.name());
        let _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", self.help);
    }

    /// Appends a sample. `labels` must be as [`label`] writes them.
    pub(super) fn sample(&self, text: &mut String, labels: &str, value: f64) {
        text.push_str(self.name);
        if !labels.is_empty() {
            text.extend(["{", labels, "}"]);
        }
        let _ = writeln!(text, " {value}");
    }
}

/// Appends `name="value"`, after a comma if `labels` is not empty.
pub(super) fn label(labels: &mut String, name: &str, value: &str) {
    if !labels.is_empty() {
        labels.push(',');
    }
    labels.extend([name, "=\""]);
    for char in value.chars() {
        match char {
            '\\' | '"' => labels.extend(['\\', char]),
            '\n' => labels.push_str("\\n"),
            _ => labels.push(char),
        }
    }
    labels.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_cannot_end_early() {
        let mut labels = String::new();
        label(&mut labels, "a", "x");
        label(&mut labels, "b", "\"}\\\n");
        assert_eq!(labels, r#"a="x",b="\"}\\\n""#);
    }
}

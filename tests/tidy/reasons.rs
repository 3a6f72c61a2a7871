//! The page of conditions and Events explains exactly the reasons that the operator reports.

use std::collections::BTreeSet;

use crate::source::SourceFile;

const PAGE: &str = "operator/docs/conditions.md";
const OPERATOR: &str = "operator/src/";
/// Files in which the operator sets reasons. Every capitalised word in quotes there is a reason, except [`OTHERS`].
const GIVERS: [&str; 5] = [
    "operator/src/apply.rs",
    "operator/src/plan/",
    "operator/src/reconcile.rs",
    "operator/src/topics/",
    "operator/src/users/",
];
/// Kinds of objects, types and statuses of conditions, a policy, and a type name.
const OTHERS: [&str; 22] = [
    "Applier",
    "Available",
    "ConfigApplied",
    "ConfigMap",
    "Degraded",
    "Delete",
    "EndpointSlice",
    "False",
    "Group",
    "NetworkPolicy",
    "Pod",
    "PodDisruptionBudget",
    "Progressing",
    "RaftCluster",
    "RaftUser",
    "Secret",
    "SecurityApplied",
    "Service",
    "ServiceAccount",
    "StatefulSet",
    "Topic",
    "True",
];

/// Returns reasons without a row, and rows whose reason is never reported.
pub(crate) fn check_reasons(files: &[SourceFile]) -> Vec<String> {
    let Some(page) = files.iter().find(|file| file.path == PAGE) else {
        return vec![format!("{PAGE} is missing")];
    };
    let explained: BTreeSet<&str> = page.text.lines().flat_map(reasons_of_row).collect();
    let (mut given, mut known) = (BTreeSet::new(), BTreeSet::new());
    let sources = files
        .iter()
        .filter(|file| file.path.starts_with(OPERATOR) && file.is_rust() && !file.is_test());
    for file in sources {
        let code = file.code(false).into_iter();
        let words = code.flat_map(|(_, line)| quoted_words(line));
        let words: BTreeSet<&str> = words.collect();
        if GIVERS.iter().any(|path| file.path.starts_with(path)) {
            given.extend(words.iter().copied());
        }
        known.extend(words);
    }
    given.retain(|word| !OTHERS.contains(word));
    let missing = given.difference(&explained);
    let missing = missing.map(|reason| format!("{PAGE}: does not explain {reason}"));
    let gone = explained.difference(&known);
    let gone = gone.map(|reason| format!("{PAGE}: nobody gives the reason {reason}"));
    missing.chain(gone).collect()
}

/// Returns the reasons in the first cell of a row.
fn reasons_of_row(line: &str) -> Vec<&str> {
    let cell = line
        .strip_prefix("| `")
        .and_then(|row| row.split(" | ").next());
    let words = cell.into_iter().flat_map(|cell| cell.split('`'));
    words.filter(|word| is_reason(word)).collect()
}

/// Returns the quoted words of a line that look like a reason.
fn quoted_words(line: &str) -> impl Iterator<Item = &str> {
    line.split('"')
        .skip(1)
        .step_by(2)
        .filter(|word| is_reason(word))
}

/// Whether this is a single word in `CamelCase`.
fn is_reason(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_uppercase())
        && word.chars().all(|char| char.is_ascii_alphabetic())
        && word.contains(|char: char| char.is_ascii_lowercase())
}

#[test]
fn a_reason_that_the_page_does_not_explain_is_found() {
    let page = |text| SourceFile::planted(PAGE, text);
    let code = SourceFile::planted(
        "operator/src/plan/a.rs",
        "let a = (\"NoLeader\", \"group has no leader\");\nlet kind = \"Service\";\n",
    );
    let problems = |text| check_reasons(&[page(text), code.clone()]).len();
    assert_eq!(problems("| `NoLeader` | x | y |\n"), 0);
    assert_eq!(problems("`NoLeader`\n"), 1);
    assert_eq!(problems("| `NoLeader`, `NoQuorum` | x | y |\n"), 1);
}

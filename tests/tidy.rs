//! Rules of the repository that no compiler checks: which crate may name what,
//! which words are banned, and where files belong. Each rule is a table and a function from
//! files to problems; `planted` at the end shows that each of them can fail.

#[path = "tidy/addresses.rs"]
mod addresses;
#[path = "tidy/commands.rs"]
mod commands;
#[path = "tidy/errors.rs"]
mod errors;
#[path = "tidy/keys.rs"]
mod keys;
#[path = "tidy/links.rs"]
mod links;
#[path = "tidy/reasons.rs"]
mod reasons;
#[path = "tidy/source.rs"]
mod source;
#[path = "tidy/tables.rs"]
mod tables;

use std::{collections::BTreeSet, fs, path::Path};

use addresses::check_addresses;
use commands::check_commands;
use errors::check_answers;
use keys::check_keys;
use links::{check_links, check_references};
use raftmq_tests::repository_root;
use reasons::check_reasons;
use source::{SKIPPED, SourceFile, lines_naming_path, names_word, read_tree};
use tables::{BANNED_WORDS, CRATES, SEAMS, Seam, check_tables};

/// Names allowed at the top of the repository. Hidden files are settings of tools.
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "LICENSE",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "rust-toolchain.toml",
    "pyproject.toml",
    "README.md",
    "README.zh-CN.md",
    "broker",
    "charts",
    "crds",
    "operator",
    "tests",
    ".cargo",
    ".ci",
    ".clippy.toml",
    ".config",
    ".deny.toml",
    ".dockerignore",
    ".gitattributes",
    ".github",
    ".gitignore",
    ".release",
    ".ruff.toml",
    ".rustfmt.toml",
];

/// Marks of unfinished work. Split, so that this file does not contain them.
const UNFINISHED: [&str; 3] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X"),
];

/// Paths of a single machine, which do not belong in a repository. Split likewise.
const MACHINE_PATHS: [&str; 2] = [concat!("/wo", "rk"), concat!("/ro", "ot")];

/// Our crates depend only on those of our crates that the table allows.
fn check_manifests(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for (folder, allowed) in CRATES {
        let manifest = format!("{folder}/Cargo.toml");
        let Some(file) = files.iter().find(|file| file.path == manifest) else {
            continue;
        };
        let (mut in_dependencies, mut for_tests) = (false, false);
        for line in file.text.lines() {
            if line.starts_with('[') {
                in_dependencies = line.contains("dependencies");
                for_tests = line == "[dev-dependencies]";
            }
            let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
            let is_ours = name == "raftmq" || name.starts_with("raftmq-");
            let is_shared = for_tests && name == "raftmq-simulated-disk";
            if in_dependencies && is_ours && !is_shared && !allowed.contains(&name) {
                problems.push(format!("{manifest}: must not depend on {name}"));
            }
        }
    }
    problems
}

fn check_words(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for (folders, words, reason) in BANNED_WORDS {
        let concerned = files.iter().filter(|file| {
            folders.iter().any(|folder| file.path.starts_with(folder))
                && (file.is_rust() || file.path.ends_with("Cargo.toml"))
        });
        for file in concerned {
            for (number, line) in file.code(true) {
                // A `#` opens a comment in a manifest and an attribute in Rust.
                if !file.is_rust() && line.trim_start().starts_with('#') {
                    continue;
                }
                for word in words.iter().filter(|word| names_word(line, word)) {
                    problems.push(format!("{}:{number}: names {word}; {reason}", file.path));
                }
            }
        }
    }
    problems
}

fn lines_using(seam: &Seam, file: &SourceFile) -> Vec<usize> {
    let code = file.code(false);
    match seam.name.rsplit_once("::") {
        Some((first, second)) => lines_naming_path(&code, first, second),
        None => {
            let naming = code.iter().filter(|(_, line)| names_word(line, seam.name));
            naming.map(|(number, _)| *number).collect()
        }
    }
}

/// Seams are named only where they are allowed, and every allowance is used.
fn check_seams(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for seam in &SEAMS {
        let mut present = BTreeSet::new();
        let mut used = BTreeSet::new();
        for file in files
            .iter()
            .filter(|file| file.is_rust() && file.path.starts_with(seam.within))
        {
            let lines = lines_using(seam, file);
            let allowed = seam
                .allowed
                .iter()
                .find(|(prefix, _)| file.path.starts_with(prefix));
            if let Some((prefix, _)) = allowed {
                present.insert(*prefix);
                if !lines.is_empty() {
                    used.insert(*prefix);
                }
            } else if !file.is_test() {
                let problem = |line| format!("{}:{line}: names {}", file.path, seam.name);
                problems.extend(lines.into_iter().map(problem));
            }
        }
        // Tests may use any seam, but need not.
        for prefix in present
            .difference(&used)
            .filter(|prefix| **prefix != "tests/")
        {
            problems.push(format!(
                "{prefix}: allowed to name {} and does not",
                seam.name
            ));
        }
    }
    problems
}

fn check_files(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        if !file.text.starts_with("//!") {
            problems.push(format!("{}: does not open with //!", file.path));
        }
    }
    problems
}

fn check_text(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files.iter().filter(|file| file.path != "Cargo.lock") {
        for (index, line) in file.text.lines().enumerate() {
            let unfinished = UNFINISHED.iter().filter(|word| names_word(line, word));
            let banned = MACHINE_PATHS
                .iter()
                .filter(|text| contains_apart(line, text));
            for found in unfinished.chain(banned) {
                problems.push(format!("{}:{}: contains {found}", file.path, index + 1));
            }
        }
    }
    problems
}

/// Whether `line` contains `text` other than as the middle of a longer path or name.
fn contains_apart(line: &str, text: &str) -> bool {
    line.match_indices(text).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + text.len()..].chars().next();
        !before.is_some_and(|char| char.is_ascii_alphanumeric() || "_<-}".contains(char))
            && !after.is_some_and(|char| char.is_ascii_alphanumeric() || char == '_')
    })
}

/// Every source file is a module of its crate: a file that is not declared is never compiled.
fn check_modules(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.is_rust() && file.path.contains("/src/"))
    {
        let Some((folder, name)) = file.path.rsplit_once('/') else {
            continue;
        };
        let in_source_root = folder.ends_with("/src");
        if in_source_root && ["lib.rs", "main.rs"].contains(&name) || folder.ends_with("/bin") {
            continue;
        }
        let (folder, module) = match name {
            "mod.rs" => folder.rsplit_once('/').unwrap_or_default(),
            _ => (folder, name.trim_end_matches(".rs")),
        };
        let parents = [
            format!("{folder}.rs"),
            format!("{folder}/mod.rs"),
            format!("{folder}/lib.rs"),
            format!("{folder}/main.rs"),
        ];
        let declaration = format!("mod {module};");
        let by_path = format!("{name}\"]");
        let is_declared = files.iter().any(|parent| {
            let is_parent = parents.contains(&parent.path);
            let is_beside = parent.path.starts_with(&format!("{folder}/"));
            let mut code = parent.text.lines().map(str::trim);
            is_parent && code.clone().any(|line| line.ends_with(&declaration))
                || is_beside
                    && code.any(|line| line.starts_with("#[path") && line.ends_with(&by_path))
        });
        if !is_declared {
            problems.push(format!("{}: no module declares it", file.path));
        }
    }
    problems
}

/// Source files that a page names in backticks exist. A path is relative to the folder that the page
/// documents (`broker` for all of `broker/docs`), to the `src` below it, or to the top of the repository.
fn check_code_maps(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    let known: BTreeSet<&str> = files.iter().map(|file| file.path.as_str()).collect();
    for page in files.iter().filter(|file| file.path.ends_with(".md")) {
        let folder = match page.path.split_once("docs/") {
            Some((documented, _)) => documented,
            None => page.path.trim_end_matches(|char| char != '/'),
        };
        let named = page.text.split('`').skip(1).step_by(2);
        for name in named.filter(|name| looks_like_source(name)) {
            let places = [
                format!("{folder}{name}"),
                format!("{folder}src/{name}"),
                name.to_owned(),
            ];
            if !places.iter().any(|place| known.contains(place.as_str())) {
                problems.push(format!(
                    "{}: names `{name}`, which does not exist",
                    page.path
                ));
            }
        }
    }
    problems
}

fn looks_like_source(name: &str) -> bool {
    let is_path = name
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || "_-./".contains(char));
    is_path && (name.ends_with(".rs") || name.ends_with(".proto"))
}

/// A nested lint file replaces the one at the top, so it must repeat it.
fn check_lint_files(files: &[SourceFile]) -> Vec<String> {
    let Some(top) = files.iter().find(|file| file.path == ".clippy.toml") else {
        return vec![".clippy.toml: is missing".to_owned()];
    };
    let nested = files
        .iter()
        .filter(|file| file.path.ends_with("/.clippy.toml"));
    let missing = nested.flat_map(|file| {
        let lines = top.text.lines().filter(|line| !file.text.contains(line));
        lines.map(|line| format!("{}: lacks '{line}'", file.path))
    });
    missing.collect()
}

fn check_top_level(names: &[String]) -> Vec<String> {
    let unknown = names
        .iter()
        .filter(|name| !TOP_LEVEL.contains(&name.as_str()) && !SKIPPED.contains(&name.as_str()));
    unknown
        .map(|name| format!("{name}: does not belong to the top level"))
        .collect()
}

fn assert_none(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn crates_use_only_what_lies_below_them() {
    let files = read_tree(repository_root());
    assert_none(&[check_manifests(&files), check_words(&files)].concat());
}

#[test]
fn rules_are_about_what_there_is() {
    assert_none(&check_tables(&read_tree(repository_root())));
}

#[test]
fn disk_consensus_and_kubernetes_are_named_in_their_place_only() {
    assert_none(&check_seams(&read_tree(repository_root())));
}

#[test]
fn files_are_opened_by_a_header_and_part_of_their_crate() {
    let files = read_tree(repository_root());
    assert_none(&[check_files(&files), check_modules(&files)].concat());
}

#[test]
fn texts_hold_no_unfinished_work_or_machine_path() {
    assert_none(&check_text(&read_tree(repository_root())));
}

#[test]
fn no_file_says_where_packages_are_downloaded() {
    assert_none(&check_addresses(&read_tree(repository_root())));
}

#[test]
fn readmes_and_lint_files_are_complete() {
    let files = read_tree(repository_root());
    assert_none(&[check_code_maps(&files), check_lint_files(&files)].concat());
}

#[test]
fn honoured_keys_are_read() {
    assert_none(&check_keys(&read_tree(repository_root())));
}

#[test]
fn every_answer_code_is_explained() {
    assert_none(&check_answers(&read_tree(repository_root())));
}

#[test]
fn every_reason_of_a_condition_or_event_is_explained() {
    assert_none(&check_reasons(&read_tree(repository_root())));
}

#[test]
fn links_between_the_documents_lead_somewhere() {
    assert_none(&check_links(&read_tree(repository_root())));
}

#[test]
fn pages_that_programs_and_alerts_name_exist() {
    assert_none(&check_references(&read_tree(repository_root())));
}

#[test]
fn every_command_of_the_documents_is_run_by_a_test() {
    assert_none(&check_commands(&read_tree(repository_root())));
}

#[test]
fn the_top_level_holds_only_known_names() {
    assert_none(&check_top_level(&names_in(repository_root())));
}

fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("the repository can be read");
    let names = entries.map(|entry| entry.expect("the repository can be read").file_name());
    names
        .map(|name| name.to_string_lossy().into_owned())
        .collect()
}

#[path = "tidy/planted.rs"]
mod planted;

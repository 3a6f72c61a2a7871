//! Keeps our own code off the re-exports that exist for callers of earlier releases. Their names no longer say where
//! the code is: `raftmq_service::cluster` is the catalog.

use crate::source::SourceFile;
use crate::tables::FACADES;

pub(crate) fn check_facades(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    // The quotation marks in this file's own literals would mislead it.
    for file in files
        .iter()
        .filter(|file| file.is_rust() && file.path != "tests/tidy/facades.rs")
    {
        let lines = file.code(true);
        let code = Vec::from_iter(lines.iter().map(|(_, line)| *line)).join("\n");
        // Every second piece is a string, which may name a log target of an earlier release.
        let code = String::from_iter(code.replace("\\\"", "").split('"').step_by(2));
        for (facade, own) in FACADES {
            for rest in code.split(&format!("{facade}::")).skip(1) {
                let foreign = first_segments(rest).filter(|name| !own.contains(name));
                problems.extend(foreign.map(|name| {
                    format!(
                        "{}: {facade}::{name} is a re-export; import it from its own crate",
                        file.path
                    )
                }));
            }
        }
    }
    problems
}

/// Returns the name with which a path begins, or those of all paths in a group such as `{a::{b, c}, d}`.
fn first_segments(path: &str) -> impl Iterator<Item = &str> {
    let (mut starts, mut depth) = (vec![0], 0);
    if path.starts_with('{') {
        for (at, char) in path.char_indices() {
            depth += i32::from(char == '{') - i32::from(char == '}');
            match (depth, char) {
                (0, _) => break,
                (1, '{' | ',') => starts.push(at + 1),
                _ => {}
            }
        }
    }
    starts.into_iter().filter_map(|start| {
        let is_separator = |char: char| !char.is_ascii_alphanumeric() && char != '_';
        let name = path[start..].trim_start().split(is_separator).next();
        name.filter(|name| !name.is_empty())
    })
}

#[test]
fn a_re_export_is_found_alone_and_in_a_group() {
    let problems = |text| check_facades(&[SourceFile::planted("broker/src/a.rs", text)]).len();
    assert_eq!(problems("use raftmq_service::cluster::Exchange;"), 1);
    assert_eq!(
        problems("use raftmq_service::{\n    Services,\n    pop::{A, B},\n    storage,\n};"),
        2
    );
    assert_eq!(problems("use raftmq_frontend::{console, http::serve};"), 0);
    assert_eq!(problems("let target = \"raftmq_service::pop\";"), 0);
}

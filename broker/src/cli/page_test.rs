//! Checks that commands and options in the documents exist, and that `broker/docs/command-line.md` lists all of them.

use std::collections::BTreeSet;

use clap::{Command, CommandFactory, Subcommand};
use raftmq_cli::ClientCommand;

use super::CommandLine;

const PAGE: &str = include_str!("../../docs/command-line.md");

/// Other documents that mention commands.
const OTHER_PAGES: &[&str] = &[
    include_str!("../../../README.md"),
    include_str!("../../../CHANGELOG.md"),
    include_str!("../../../tests/README.md"),
    include_str!("../../../operator/README.md"),
    include_str!("../../README.md"),
    include_str!("../../docs/README.md"),
    include_str!("../../docs/application.md"),
    include_str!("../../docs/backup.md"),
    include_str!("../../docs/broker-names.md"),
    include_str!("../../docs/compatibility.md"),
    include_str!("../../docs/configuration.md"),
    include_str!("../../docs/console.md"),
    include_str!("../../docs/consumer-groups.md"),
    include_str!("../../docs/dead-letters.md"),
    include_str!("../../docs/deduplication.md"),
    include_str!("../../docs/disk-full.md"),
    include_str!("../../docs/errors.md"),
    include_str!("../../docs/feature-levels.md"),
    include_str!("../../docs/first-hour.md"),
    include_str!("../../docs/folder-copies.md"),
    include_str!("../../docs/glossary.md"),
    include_str!("../../docs/grpc.md"),
    include_str!("../../docs/install.md"),
    include_str!("../../docs/internals/catalog.md"),
    include_str!("../../docs/internals/commands.md"),
    include_str!("../../docs/internals/consumer-groups.md"),
    include_str!("../../docs/internals/disks.md"),
    include_str!("../../docs/internals/failover.md"),
    include_str!("../../docs/internals/http.md"),
    include_str!("../../docs/internals/import.md"),
    include_str!("../../docs/internals/lanes.md"),
    include_str!("../../docs/internals/networking.md"),
    include_str!("../../docs/internals/repair.md"),
    include_str!("../../docs/internals/restore.md"),
    include_str!("../../docs/internals/retention.md"),
    include_str!("../../docs/lag.md"),
    include_str!("../../docs/lite-topics.md"),
    include_str!("../../docs/master-slave.md"),
    include_str!("../../docs/metrics.md"),
    include_str!("../../docs/migration-by-draining.md"),
    include_str!("../../docs/migration-from-folders.md"),
    include_str!("../../docs/migration.md"),
    include_str!("../../docs/monitoring.md"),
    include_str!("../../docs/networking.md"),
    include_str!("../../docs/operations.md"),
    include_str!("../../docs/performance.md"),
    include_str!("../../docs/quotas.md"),
    include_str!("../../docs/recovery.md"),
    include_str!("../../docs/restore.md"),
    include_str!("../../docs/retention.md"),
    include_str!("../../docs/running.md"),
    include_str!("../../docs/security.md"),
    include_str!("../../docs/server-commands.md"),
    include_str!("../../docs/sizing.md"),
    include_str!("../../docs/status.md"),
    include_str!("../../docs/tls.md"),
    include_str!("../../docs/tracing.md"),
    include_str!("../../docs/triage.md"),
    include_str!("../../docs/upgrade-notes.md"),
    include_str!("../../docs/upgrade.md"),
    include_str!("../../docs/users.md"),
];

/// Subcommands that RocketMQ 5.5.0 registers with `mqadmin`.
const MQADMIN_COMMANDS: usize = 96;

/// Returns the `raftmq` calls in a page, from its text and its code blocks.
fn calls(page: &'static str) -> impl Iterator<Item = &'static str> {
    let code = page
        .split('`')
        .chain(page.lines().map(|line| line.trim_start_matches([' ', '$'])));
    code.filter(|text| text.starts_with("raftmq ") && !text.starts_with("raftmq COMMAND"))
}

/// Returns the command of a call, or the part of the call that does not exist.
fn command_of<'a>(mut command: &'a Command, call: &str) -> Result<&'a Command, String> {
    let mut words = call.split_whitespace().skip(1);
    while let Some(word) = words.next() {
        let word = word.trim_matches(['[', ']']);
        if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if let Some(name) = word.strip_prefix("--") {
            let mut options = command.get_arguments();
            let option = options.find(|option| option.get_long() == Some(name));
            let option = option.ok_or_else(|| format!("{call}: no option {word}"))?;
            if option.get_action().takes_values() {
                words.next();
            }
        } else if command.has_subcommands() {
            return Err(format!("{call}: no command {word}"));
        }
    }
    Ok(command)
}

/// Returns what is wrong with a call in `command-line.md`.
fn problem(command: &Command, call: &str) -> Option<String> {
    match command_of(command, call) {
        Ok(command) if command.is_subcommand_required_set() => {
            Some(format!("{call}: names no command"))
        }
        Ok(_) => None,
        Err(problem) => Some(problem),
    }
}

fn leaves(command: &Command, path: &str, found: &mut Vec<String>) {
    for subcommand in command.get_subcommands() {
        let path = format!("{path} {}", subcommand.get_name());
        match subcommand.has_subcommands() {
            true => leaves(subcommand, &path, found),
            false => found.push(path),
        }
    }
}

#[test]
fn commands_and_options_of_the_pages_exist() {
    let mut definition = CommandLine::command();
    // Adds the options that clap generates, such as `--version`.
    definition.build();
    let problems: Vec<String> = calls(PAGE)
        .filter_map(|call| problem(&definition, call))
        .collect();
    assert!(problems.is_empty(), "{problems:#?}");
    let others = OTHER_PAGES.iter().copied().flat_map(calls);
    let problems: Vec<String> = others
        .filter_map(|call| command_of(&definition, call).err())
        .collect();
    assert!(problems.is_empty(), "{problems:#?}");
    for wrong in [
        "raftmq topic lost",
        "raftmq topic list --al",
        "raftmq topic list --broker a --al",
        "raftmq topic",
    ] {
        assert!(problem(&definition, wrong).is_some(), "{wrong}");
    }
}

#[test]
fn the_page_has_every_command_for_running_clusters() {
    let definition = ClientCommand::augment_subcommands(Command::new("raftmq"));
    let mut all = Vec::new();
    leaves(&definition, "raftmq", &mut all);
    let is_there = |path: &String| {
        let mut calls = calls(PAGE);
        calls.any(|call| {
            let rest = call.strip_prefix(path.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
        })
    };
    let missing: Vec<&String> = all.iter().filter(|path| !is_there(path)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_command_of_mqadmin_has_a_row() {
    let (_, table) = PAGE.split_once("| `mqadmin` |").unwrap();
    let rows = table.lines().skip(2).filter(|line| line.starts_with('|'));
    let mut names = BTreeSet::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        assert!(!cells[2].is_empty(), "{row}");
        for name in cells[1].split('`').skip(1).step_by(2) {
            assert!(names.insert(name), "{name} comes twice");
        }
    }
    assert_eq!(names.len(), MQADMIN_COMMANDS);
}

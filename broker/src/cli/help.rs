//! Arranges `raftmq --help` by task, and gives the everyday commands their examples.

use std::fmt::Write as _;

use clap::Command;

/// Every command, under the task that it serves.
const TASKS: [(&str, &[&str]); 8] = [
    ("Start", &["local", "init", "broker", "namesrv"]),
    (
        "Topics and messages",
        &[
            "topic",
            "group",
            "lane",
            "produce",
            "consume",
            "message",
            "transaction",
        ],
    ),
    (
        "Watch a cluster",
        &["health", "top", "cluster", "status", "doctor"],
    ),
    ("Secure it", &["user", "acl", "tls"]),
    ("Change its brokers", &["admin", "hand-over", "port-keeper"]),
    (
        "Back up and recover",
        &["backup", "restore", "recover", "end-guard", "log"],
    ),
    ("Come from RocketMQ", &["import", "config"]),
    ("Other", &["context", "bench", "completion", "man"]),
];

/// Calls of the command that they begin with, which is the longest that fits.
const EXAMPLES: [&str; 38] = [
    "local",
    "local --nodes 1 --data-dir /tmp/raftmq",
    "init mq1 mq2 mq3",
    "init --add mq4",
    "init --replace n1 mq2",
    "init --add --broker-name broker-b mq4 mq5 mq6",
    "broker -c broker.conf",
    "topic create Orders --queues 4",
    "topic create Payments --type fifo --attribute dedup.window=2m",
    "topic update Orders --attribute retention.time=14d",
    "topic stats Orders --watch 5s",
    "topic purge Orders --before 7d --yes",
    "group create billing --retries 5",
    "group lag billing",
    "group reset billing Orders --to 1d --yes",
    "group redrive billing --yes",
    "produce Orders --key order-17 --body hello",
    "produce Payments --message-group customer-4 --body paid",
    "produce Orders --delay 90s --body later",
    "consume Orders --from 10m",
    "consume Orders --group billing --follow",
    "message trace Orders order-17",
    "message find Orders --key order-17",
    "transaction list --producer-group shop",
    "transaction check --producer-group shop --yes",
    "transaction commit --topic Orders --key order-17 --yes",
    "health",
    "health --watch 5s",
    "health --output json",
    "top --limit 5",
    "cluster list",
    "status --address mq1:5557",
    "user create billing",
    "acl grant billing --consumer --topic Orders --group billing",
    "admin add --address mq1:5557 mq4:5557",
    "admin replace --address mq1:5557 n1 mq2:5557",
    "admin transfer --to n2",
    "context set production --namesrv mq1:9876",
];

pub(super) fn arranged(mut definition: Command) -> Command {
    let (header, literal) = {
        let styles = definition.get_styles();
        (*styles.get_header(), *styles.get_literal())
    };
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in TASKS {
        let _ = writeln!(template, "\n{header}{task}:{header:#}");
        for command in names
            .iter()
            .filter_map(|name| definition.find_subcommand(name))
        {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            let _ = writeln!(template, "  {literal}{name:<11}{literal:#}  {about}");
        }
    }
    let _ = write!(
        template,
        "\n{header}Options:{header:#}\n{{options}}\n\n`raftmq COMMAND --help` has the options and examples of a command."
    );
    for example in EXAMPLES {
        definition = with_example(definition, example.split(' '), example);
    }
    definition.help_template(template)
}

/// Adds an example to the subcommand that its remaining words name.
fn with_example<'a>(
    command: Command,
    mut words: impl Iterator<Item = &'a str>,
    example: &str,
) -> Command {
    if let Some(name) = words
        .next()
        .filter(|name| command.find_subcommand(name).is_some())
    {
        return command.mut_subcommand(name, |inner| with_example(inner, words, example));
    }
    let before = command
        .get_after_help()
        .map_or_else(|| "Examples:".to_owned(), ToString::to_string);
    command.after_help(format!("{before}\n  raftmq {example}"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::{super::CommandLine, *};

    #[test]
    fn every_command_is_under_one_task() {
        let definition = CommandLine::command();
        let mut all = Vec::from_iter(definition.get_subcommands().map(Command::get_name));
        let mut listed = TASKS.map(|(_, names)| names).concat();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn every_example_is_a_valid_call_and_is_shown() {
        let mut definition = arranged(CommandLine::command());
        for example in EXAMPLES {
            let parsed = definition
                .try_get_matches_from_mut(["raftmq"].into_iter().chain(example.split(' ')));
            assert!(parsed.is_ok(), "{example}: {:?}", parsed.err());
        }
        let help = definition
            .try_get_matches_from_mut(["raftmq", "group", "reset", "--help"])
            .unwrap_err();
        assert!(
            help.to_string()
                .contains("Examples:\n  raftmq group reset billing"),
            "{help}"
        );
    }

    #[test]
    fn a_mistyped_word_gets_a_suggestion() {
        let error = arranged(CommandLine::command())
            .try_get_matches_from(["raftmq", "helth"])
            .unwrap_err();
        assert!(error.to_string().contains("'health'"), "{error}");
    }
}

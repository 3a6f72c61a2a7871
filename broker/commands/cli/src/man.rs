//! `raftmq man`: manual pages, generated from the definition of the commands.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_mangen::Man;

use crate::error::CliError;
use crate::output::note;

/// Manual section for user commands.
const SECTION: &str = "1";

/// Text about the whole program on the first page, in `man`'s markup.
const ABOUT_ALL: &str = r"
.SH EXIT STATUS
.TP
0
Done.
.TP
1
Failed; the reason is on the standard error.
.TP
2
Wrong arguments; nothing was changed.
.PP
.BR raftmq\-health (1)
has codes of its own.
.SH ENVIRONMENT
.TP
.BR RAFTMQ_NAMESRV ,\  NAMESRV_ADDR
Name servers of the commands for running clusters, as
.B \-\-namesrv
takes them. The first one that is set is used.
.TP
.B RAFTMQ_LOG
What a broker or a name server logs, such as
.IR debug .
.SH FILES
.TP
.I ~/.config/raftmq/contexts.json
Clusters that were saved with
.BR raftmq\-context\-set (1).
.SH EXAMPLES
.TP
Run a cluster on this machine, send a message and read it:
.nf
raftmq local
raftmq topic create Orders
raftmq produce Orders \-\-body hello
raftmq consume Orders
.fi
.TP
Watch a cluster:
.nf
raftmq top \-\-namesrv 10.0.0.7:9876
.fi
";

/// `raftmq man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// The command whose page is printed, such as `topic create`; without it the page of `raftmq`.
    #[arg(conflicts_with = "folder")]
    command: Vec<String>,
    /// Write the pages of all commands into this folder, such as /usr/local/share/man/man1.
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

pub(crate) fn run(args: &ManArgs, mut definition: Command) -> Result<(), CliError> {
    // This gives subcommands their full names.
    definition.build();
    let version = definition.get_version().unwrap_or_default().to_owned();
    if let Some(folder) = &args.folder {
        return write_all(&definition, &version, folder);
    }
    let mut command = &definition;
    for word in &args.command {
        command = command.find_subcommand(word).ok_or_else(|| {
            CliError::Usage(format!(
                "there is no command {word}; `raftmq --help` lists the commands"
            ))
        })?;
    }
    let page = page(command, &version).map_err(CliError::Output)?;
    io::stdout().write_all(&page).map_err(CliError::Output)
}

fn write_all(definition: &Command, version: &str, folder: &Path) -> Result<(), CliError> {
    let mut commands = Vec::new();
    collect(definition, &mut commands);
    let write = |command: &Command| {
        let page = page(command, version)?;
        fs::write(folder.join(format!("{}.{SECTION}", name(command))), page)
    };
    let written = fs::create_dir_all(folder);
    let written = written.and_then(|()| commands.iter().copied().try_for_each(write));
    let folder = folder.display();
    written.map_err(|error| CliError::Failed(format!("write pages to {folder}: {error}")))?;
    note(&format!("wrote {} pages to {folder}", commands.len()));
    Ok(())
}

/// Collects a command and all of its subcommands.
fn collect<'a>(command: &'a Command, found: &mut Vec<&'a Command>) {
    found.push(command);
    for subcommand in command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
        collect(subcommand, found);
    }
}

/// Returns the name of a command's page, such as `raftmq-topic-create`.
fn name(command: &Command) -> &str {
    command
        .get_display_name()
        .unwrap_or_else(|| command.get_name())
}

fn page(command: &Command, version: &str) -> io::Result<Vec<u8>> {
    let man = Man::new(command.clone())
        .section(SECTION)
        // An empty date would be omitted, and the next field would take its place.
        .date(" ")
        .source(format!("RaftMQ {version}"))
        .manual("RaftMQ");
    let mut page = Vec::new();
    man.render(&mut page)?;
    match name(command).strip_suffix(&format!("-{}", command.get_name())) {
        Some(above) => {
            let above = above.replace('-', r"\-");
            writeln!(page, ".SH SEE ALSO\n.BR {above} ({SECTION})")?;
        }
        None => page.write_all(ABOUT_ALL.trim_start().as_bytes())?,
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Subcommand as _;

    use super::*;
    use crate::ClientCommand;

    fn definition() -> Command {
        let definition = Command::new("raftmq").about("A broker");
        let mut definition =
            ClientCommand::augment_subcommands(definition).disable_help_subcommand(true);
        definition.build();
        definition
    }

    #[test]
    fn every_command_has_a_page_of_its_own() {
        let definition = definition();
        let mut commands = Vec::new();
        collect(&definition, &mut commands);
        let names: BTreeSet<&str> = commands.iter().copied().map(name).collect();
        assert_eq!(names.len(), commands.len());
        assert!(names.contains("raftmq-topic-create"), "{names:?}");
        for command in commands {
            let page = String::from_utf8(page(command, "1.2").unwrap()).unwrap();
            for part in [".TH", "\n.SH NAME\n", "\n.SH SYNOPSIS\n", "RaftMQ 1.2"] {
                assert!(page.contains(part), "{page}");
            }
        }
    }

    #[test]
    fn a_page_leads_to_the_one_above_it_and_the_first_tells_of_the_program() {
        let definition = definition();
        let topic = definition.find_subcommand("topic").unwrap();
        let create = topic.find_subcommand("create").unwrap();
        let text = |command| String::from_utf8(page(command, "1.2").unwrap()).unwrap();
        assert!(text(create).ends_with("\n.SH SEE ALSO\n.BR raftmq\\-topic (1)\n"));
        assert!(text(topic).ends_with("\n.SH SEE ALSO\n.BR raftmq (1)\n"));
        assert!(text(&definition).contains("\n.SH EXIT STATUS\n"));
    }
}

//! `raftmq completion`: shell completion, for which the shell runs this program.

mod names;

use std::env;
use std::io::{self, Write as _};
use std::panic::{self, PanicHookInfo};
use std::path::PathBuf;
use std::process;

use clap::Args;
use clap_complete::env::Shells;
use clap_complete::{CompleteEnv, Shell};

pub(crate) use self::names::{brokers, clusters, contexts, groups, topics, users};
use crate::error::CliError;

/// Environment variable with the name of the shell that asks for completions.
const VARIABLE: &str = "RAFTMQ_COMPLETE";

/// Name of the program.
const PROGRAM: &str = "raftmq";

/// `raftmq completion`.
#[derive(Debug, Args)]
pub struct CompletionArgs {
    /// The shell; for bash: `source <(raftmq completion bash)`.
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn run(args: &CompletionArgs) -> Result<(), CliError> {
    let script = script(args.shell, &program()).map_err(CliError::Output)?;
    io::stdout().write_all(&script).map_err(CliError::Output)
}

/// Returns the script that makes a shell ask `program` for completions.
fn script(shell: Shell, program: &str) -> io::Result<Vec<u8>> {
    let shells = Shells::builtins();
    let completer = shells.completer(&shell.to_string());
    let completer = completer.ok_or(io::ErrorKind::Unsupported)?;
    let mut script = Vec::new();
    completer.write_registration(VARIABLE, PROGRAM, PROGRAM, program, &mut script)?;
    Ok(script)
}

/// Returns this program's path such that the shell finds it from any folder.
fn program() -> String {
    let called = env::args_os().next();
    let called = called.map_or_else(|| PROGRAM.into(), PathBuf::from);
    let path = match called.components().count() {
        0 | 1 => called,
        _ => std::path::absolute(&called).unwrap_or(called),
    };
    path.to_string_lossy().into_owned()
}

/// Answers a completion request, if a shell started this process for one. `definition` builds the whole command line.
/// Call it before anything else, while there is only one thread.
#[must_use]
pub fn answer_shell(definition: fn() -> clap::Command) -> bool {
    let asked = env::var_os(VARIABLE);
    if asked.is_none_or(|shell| shell.is_empty() || shell == "0") {
        return false;
    }
    // The user is typing: whatever goes wrong, nothing may be written to the terminal.
    panic::set_hook(Box::new(end));
    let folder = env::current_dir().ok();
    let completion = CompleteEnv::with_factory(definition).var(VARIABLE);
    let _ = completion.try_complete(env::args_os(), folder.as_deref());
    true
}

fn end(_: &PanicHookInfo<'_>) {
    process::exit(0);
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::{Subcommand as _, ValueEnum as _};
    use clap_complete::engine::complete;

    use super::*;
    use crate::ClientCommand;

    /// Returns the completions after the last word of a line.
    fn next(line: &str) -> Vec<String> {
        let mut definition = ClientCommand::augment_subcommands(clap::Command::new(PROGRAM));
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let last = words.len() - 1;
        let found = complete(&mut definition, words, last, None).unwrap();
        let value = |found: &clap_complete::CompletionCandidate| {
            found.get_value().to_string_lossy().into_owned()
        };
        found.iter().map(value).collect()
    }

    #[test]
    fn commands_options_and_their_values_are_completed() {
        assert_eq!(next("raftmq group clone"), ["clone-offsets"]);
        assert_eq!(next("raftmq topic list --wa"), ["--watch"]);
        assert_eq!(next("raftmq topic list --output j"), ["json"]);
    }

    #[test]
    fn every_shell_has_a_script_that_calls_the_program() {
        for shell in Shell::value_variants() {
            let script = String::from_utf8(script(*shell, "/x/raftmq").unwrap()).unwrap();
            assert!(script.contains("/x/raftmq"), "{shell}");
            assert!(script.contains(VARIABLE), "{shell}");
        }
    }
}

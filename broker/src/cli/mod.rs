//! The command line of `raftmq`: dispatches the commands, and has those that start a server. The others are in
//! [`raftmq_cli`], [`raftmq_tools`] and [`raftmq_bench`].

mod broker;
mod environment;
mod help;
mod namesrv;
#[cfg(test)]
mod page_test;
mod port_keeper;
mod private_files;
mod proxy;
mod proxy_keys;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    ffi::OsStr,
    fmt::Display,
    io::{self, IsTerminal, Write as _},
    process::ExitCode,
};

use clap::{CommandFactory, FromArgMatches as _, Parser, Subcommand};
use raftmq_bench::BenchCommand;
use raftmq_cli::ClientCommand;
use raftmq_host::{
    log_output::{self, LogOutput},
    usage::raise_open_files,
};
use raftmq_tools::{
    ToolCommand,
    local::{self, LocalArgs},
};
use tokio::runtime::{Builder, Runtime};
use tracing_subscriber::EnvFilter;

use self::{broker::BrokerArgs, namesrv::NamesrvArgs, port_keeper::PortKeeperArgs};
use crate::run::LocalSurvivors;

/// Environment variable for the log filter, in the syntax of `tracing_subscriber::EnvFilter`.
const LOG_VARIABLE: &str = "RAFTMQ_LOG";

/// Log level when [`LOG_VARIABLE`] is not set.
const LOG_DEFAULT: &str = "info";

/// A RocketMQ-compatible message broker whose Raft log is the commit log.
#[derive(Debug, Parser)]
#[command(name = "raftmq", version, disable_help_subcommand = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a whole cluster on this machine: a name server and three brokers.
    Local(LocalArgs),
    /// Run one broker.
    Broker(BrokerArgs),
    /// Run one name server.
    Namesrv(NamesrvArgs),
    /// Keep the ports of a broker open for clients while its process restarts.
    PortKeeper(PortKeeperArgs),
    #[command(flatten)]
    Tool(ToolCommand),
    /// Load a broker and measure it.
    #[command(subcommand)]
    Bench(Box<BenchCommand>),
    #[command(flatten)]
    Client(ClientCommand),
}

/// Parses the command line and runs the command.
#[must_use]
pub fn main() -> ExitCode {
    if raftmq_cli::answer_shell(CommandLine::command) {
        return ExitCode::SUCCESS;
    }
    let command = parse_arguments();
    raise_open_files();
    let mut builder = match &command {
        Command::Broker(_) | Command::Namesrv(_) => Builder::new_multi_thread(),
        Command::Local(_)
        | Command::PortKeeper(_)
        | Command::Bench(_)
        | Command::Client(_)
        | Command::Tool(_) => Builder::new_current_thread(),
    };
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return exit(&Err(format!("start the runtime: {error}"))),
    };
    let result = match command {
        Command::Local(args) => text(runtime.block_on(local::run(args))),
        Command::Bench(command) => text(runtime.block_on(raftmq_bench::run(&command))),
        Command::Tool(command) => {
            text(runtime.block_on(raftmq_tools::run(&command, &LocalSurvivors)))
        }
        Command::Client(command) => {
            let code = runtime.block_on(raftmq_cli::run(
                &command,
                help::arranged(CommandLine::command()),
            ));
            runtime.shutdown_background();
            return code;
        }
        Command::Broker(args) => return serve(runtime, broker::run(args)),
        Command::Namesrv(args) => return serve(runtime, namesrv::run(args)),
        Command::PortKeeper(args) => return serve(runtime, port_keeper::run(args)),
    };
    // Threads that are still blocked, for example on standard input, must not keep the process alive.
    runtime.shutdown_background();
    exit(&result)
}

/// Ends the process after the help, or after an error.
fn parse_arguments() -> Command {
    let arguments = proxy::with_long_options(std::env::args_os());
    let matches = help::arranged(CommandLine::command()).get_matches_from(arguments);
    let line = CommandLine::from_arg_matches(&matches);
    line.unwrap_or_else(|error| error.exit()).command
}

fn text<E: Display>(result: Result<(), E>) -> Result<(), String> {
    result.map_err(|error| error.to_string())
}

fn exit(result: &Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // `eprintln!` panics if standard error cannot be written, for example to a file on a full disk.
            let _ = writeln!(io::stderr(), "raftmq: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a server. Everything that it writes to standard error goes through the queue of the log output.
fn serve<E: Display>(runtime: Runtime, server: impl Future<Output = Result<(), E>>) -> ExitCode {
    if let Err(error) = start_log() {
        return exit(&Err(format!("start the log output: {error}")));
    }
    let result = runtime.block_on(server);
    runtime.shutdown_background();
    match &result {
        Ok(()) => log_output::flush(),
        Err(error) => log_output::end_with(&format!("raftmq: {error}\n")),
    }
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Logs to standard error, in colour only on a terminal.
fn start_log() -> io::Result<()> {
    let output = LogOutput::start()?;
    // The usual hook would wait for standard error, and keep a process alive that must end.
    std::panic::set_hook(Box::new(move |panic| {
        let (thread, trace) = (std::thread::current(), Backtrace::capture());
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or_default());
        if trace.status() == BacktraceStatus::Captured {
            text += &trace.to_string();
        }
        log_output::end_with(&text);
        std::process::abort();
    }));
    let (filter, problem) = log_filter(std::env::var_os(LOG_VARIABLE).as_deref());
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(move || output)
        .with_ansi(io::stderr().is_terminal())
        // These errors would be printed straight to standard error.
        .log_internal_errors(false)
        .init();
    if let Some(problem) = problem {
        tracing::warn!("{LOG_VARIABLE} is ignored: {problem}");
    }
    Ok(())
}

/// Returns the filter in [`LOG_VARIABLE`], or the default filter and why the variable is not used.
fn log_filter(given: Option<&OsStr>) -> (EnvFilter, Option<String>) {
    let default = || {
        EnvFilter::new(format!(
            "{LOG_DEFAULT},{}",
            raftmq_replica::raft::RAFT_LOG_FILTER
        ))
    };
    let Some(given) = given.filter(|given| !given.is_empty()) else {
        return (default(), None);
    };
    match given.to_str().map(EnvFilter::try_new) {
        Some(Ok(filter)) => (filter, None),
        Some(Err(error)) => (default(), Some(error.to_string())),
        None => (default(), Some("it is not UTF-8".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<Command, clap::Error> {
        CommandLine::try_parse_from(line.split(' ')).map(|line| line.command)
    }

    #[test]
    fn the_definition_of_the_commands_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn the_documented_commands_are_accepted() {
        for line in [
            "raftmq local",
            "raftmq local --nodes 3 --data-dir /tmp/x",
            "raftmq local restart n2 --data-dir /tmp/x",
            "raftmq local add",
            "raftmq local remove n2",
            "raftmq broker -c broker.conf",
            "raftmq broker -c broker.conf -c broker-0.conf --set brokerIP1=10.0.0.7 --set a=b",
            "raftmq broker -c broker.conf -n 127.0.0.1:9876;127.0.0.1:9877",
            "raftmq namesrv",
            "raftmq port-keeper --socket /run/x --relay-to a --relay-to b",
            "raftmq hand-over",
            "raftmq hand-over --address 127.0.0.1:5558 --timeout 500ms",
            "raftmq status --address 127.0.0.1:5558 --watch",
            "raftmq admin status --address 127.0.0.1:5558",
            "raftmq admin add 127.0.0.1:5560",
            "raftmq admin replace --address 127.0.0.1:5557 n2 127.0.0.1:5560",
            "raftmq admin add-learner --address 127.0.0.1:5557 127.0.0.1:5560",
            "raftmq admin change-voters 1,2,4 --expect 1,2,3",
            "raftmq admin remove 3",
            "raftmq admin remove n2",
            "raftmq admin transfer --to 2",
            "raftmq admin drain --notice 1m",
            "raftmq admin drain --cancel",
            "raftmq admin promote 10.0.0.7:5557 --yes",
            "raftmq end-guard --accept-loss /x/store/commitlog",
            "raftmq recover -c broker.conf --compare /x/store",
            "raftmq recover --only-survivor --accept-loss -c broker.conf --set dLegerSelfId=n1",
            "raftmq namesrv -c namesrv.conf",
            "raftmq log verify /x/store",
            "raftmq log skip-gap --accept-loss /x/store",
            "raftmq log dump --from 100 --limit 10 --topic orders --output json /x/store",
            "raftmq log export --topic orders --from 2026-12-18T18:20:05Z --to 1800000000000 /x/store",
            "raftmq log export --output rocketmq /x/store",
            "raftmq config convert conf/broker-a.properties conf/broker-b.properties --to new",
            "raftmq config convert --namesrv namesrv.conf",
            "raftmq doctor",
            "raftmq doctor -c broker.conf --set brokerIP1=10.0.0.7 --output json",
            "raftmq doctor --address 10.0.0.7:5557",
            "raftmq bench produce -n 127.0.0.1:9876 --connections 64 --size 1024 --seconds 5",
            "raftmq bench produce -b 127.0.0.1:1 -b 127.0.0.1:2 --rate 1000 --pid n1=12",
            "raftmq bench consume --broker 127.0.0.1:1 --group g --until-empty --format json",
            "raftmq top --cluster c --watch 5 --limit 3",
            "raftmq group lag g --watch",
            "raftmq context set test --namesrv 127.0.0.1:9876 --cluster c",
            "raftmq topic list --context test",
            "raftmq man topic create",
        ] {
            assert!(parse(line).is_ok(), "{line}: {:?}", parse(line).err());
        }
    }

    #[test]
    fn a_wrong_log_filter_is_told_and_replaced() {
        let of = |given: &str| log_filter(Some(OsStr::new(given)));
        assert_eq!(of("raftmq=debug").1, None);
        let (filter, problem) = of("raftmq=loud");
        assert_eq!(filter.to_string(), log_filter(None).0.to_string());
        assert!(problem.is_some());
    }

    #[test]
    fn contradictions_are_refused() {
        // An unknown option or command is refused anyway, whatever it contradicts.
        let contradicts = |error: clap::Error| {
            let unknown = [ErrorKind::UnknownArgument, ErrorKind::InvalidSubcommand];
            !unknown.contains(&error.kind())
        };
        for line in [
            "raftmq broker broker.conf",
            "raftmq broker aclEnable=true",
            "raftmq bench produce",
            "raftmq bench produce -n 127.0.0.1:1 -b 127.0.0.1:2",
            "raftmq bench produce -b 127.0.0.1:1 --rate 0",
            "raftmq bench consume -b 127.0.0.1:1 --pid me",
            "raftmq local --nodes 0",
            "raftmq end-guard /x/store/commitlog",
            "raftmq log export --from soon /x/store",
            "raftmq config convert",
            "raftmq doctor --set a=b",
            "raftmq recover --only-survivor",
            "raftmq recover --accept-loss -c broker.conf",
            "raftmq hand-over --timeout 10",
            "raftmq admin change-voters",
            "raftmq admin remove",
            "raftmq admin remove two",
            "raftmq admin replace 127.0.0.1:5560",
            "raftmq admin drain --cancel --notice 1m",
            "raftmq admin promote --yes",
            "raftmq broker -c broker.conf --set",
            "raftmq port-keeper --socket /run/x",
            "raftmq topic list --context test -n 127.0.0.1:9876",
            "raftmq group lag --watch g",
            "raftmq man topic --folder /x/man1",
        ] {
            assert!(parse(line).is_err_and(contradicts), "{line}");
        }
    }
}

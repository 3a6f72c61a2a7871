//! The `raftmq-operator` binary, which also is the `kubectl raft` plugin.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use raftmq_operator::cli::{Cli, Command, RunArgs};
use raftmq_operator::kubectl::{self, KubectlArgs, PluginCli};
use raftmq_operator::names::OPERATOR;
use raftmq_operator::{check, crd, domain, logging, run};
use tokio::runtime::Builder;

fn main() -> ExitCode {
    // Cargo ignores `panic = "abort"` for what it builds with tests, and tokio would catch a panic as the end of a task.
    if cfg!(panic = "unwind") {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            std::process::abort();
        }));
    }
    let name = std::env::args_os().next();
    if name.is_some_and(|name| kubectl::is_plugin(&name)) {
        return plugin(PluginCli::parse().arguments);
    }
    match Cli::parse().command {
        Command::Crd { folder } => exit(OPERATOR, define(folder.as_deref())),
        Command::Run(arguments) => start(arguments),
        Command::Check(arguments) => {
            let check = check::run(arguments);
            exit(OPERATOR, work(Builder::new_current_thread(), check))
        }
        Command::Kubectl(arguments) => plugin(arguments),
    }
}

/// Prints the definitions, or writes each to its own file.
fn define(folder: Option<&Path>) -> Result<(), String> {
    let definitions = crd::definitions().map_err(|error| error.to_string())?;
    let Some(folder) = folder else {
        let texts: Vec<String> = definitions.into_iter().map(|(_, text)| text).collect();
        let written = io::stdout().write_all(texts.join("---\n").as_bytes());
        return written.map_err(|error| error.to_string());
    };
    for (file, text) in definitions {
        let path = folder.join(file);
        std::fs::write(&path, text)
            .map_err(|error| format!("write {}: {error}", path.display()))?;
    }
    Ok(())
}

fn plugin(arguments: KubectlArgs) -> ExitCode {
    let work = work(Builder::new_current_thread(), kubectl::run(arguments));
    exit(
        "kubectl raft",
        work.map_err(|error| kubectl::harmless(&error)),
    )
}

fn start(arguments: RunArgs) -> ExitCode {
    let prepared =
        domain::find().and_then(|()| logging::start(&arguments.log, arguments.log_format));
    if let Err(error) = prepared {
        return exit(OPERATOR, Err(error));
    }
    match work(Builder::new_multi_thread(), run::run(arguments)) {
        Ok(()) => {
            logging::finish("");
            ExitCode::SUCCESS
        }
        Err(error) => {
            logging::finish(&format!("{OPERATOR}: {error}\n"));
            ExitCode::FAILURE
        }
    }
}

/// Runs `task` to completion.
fn work<E: Display>(
    mut runtime: Builder,
    task: impl Future<Output = Result<(), E>>,
) -> Result<(), String> {
    // kube and tonic share one provider; it must be installed before anything connects.
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but needs only a C compiler"
    )]
    let provider = rustls::crypto::ring::default_provider();
    provider
        .install_default()
        .map_err(|_| "the cryptography provider is installed already")?;
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    runtime.block_on(task).map_err(|error| error.to_string())
}

fn exit(name: &str, result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

//! `raftmq log`: reads the data folder of a stopped broker without changing it.

mod dump;
mod export;
mod folder;
mod replay;
#[cfg(test)]
mod tests;
mod verify;

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
};

use clap::{Args, Subcommand};
use raftmq_store::StoreError;

use self::{dump::DumpArgs, export::ExportArgs};

/// Bytes of the log read between updates of the progress and checks for closed output.
const STEP_BYTES: u64 = 16 << 20;

/// `raftmq log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Check a log, its checkpoints and its consume queue for damage.
    Verify(FolderArgs),
    /// List the entries of a log with their messages.
    Dump(DumpArgs),
    /// Write the messages of a log to standard output.
    Export(ExportArgs),
}

/// Selects the log to read.
#[derive(Debug, Args)]
pub struct FolderArgs {
    /// storePathRootDir or storePathCommitLog of a stopped broker, or a copy of it.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

/// Why a log could not be read, or only in part.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error(
        "{} has no log of a RaftMQ broker; give its storePathRootDir or storePathCommitLog",
        .0.display()
    )]
    NoLog(PathBuf),
    #[error("a broker uses {}; stop it, or give a copy of the folder", .0.display())]
    InUse(PathBuf),
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error("write to standard output: {0}")]
    Output(#[from] io::Error),
    #[error("this format is binary and not for terminals; redirect the output to a file")]
    Terminal,
    #[error("damaged places: {0}; `raftmq log verify` says what to do")]
    Incomplete(usize),
    #[error("damaged places: {0}")]
    Damaged(usize),
}

pub(crate) fn run(command: &LogCommand) -> Result<(), LogError> {
    let done = match command {
        LogCommand::Verify(args) => verify::run(args),
        LogCommand::Dump(args) => dump::run(args),
        LogCommand::Export(args) => export::run(args),
    };
    match done {
        // The reader has enough, for example `head`.
        Err(LogError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

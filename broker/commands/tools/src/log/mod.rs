//! `raftmq log`: reads the data folder of a stopped broker. Only `skip-gap` changes it.

mod dump;
mod export;
mod folder;
mod replay;
mod skip_gap;
#[cfg(test)]
mod tests;
mod verify;

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
};

use clap::{Args, Subcommand};
use raftmq_store::StoreError;

use self::{dump::DumpArgs, export::ExportArgs, skip_gap::SkipGapArgs};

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
    /// Let a log begin behind a part that no member has any more. Consumers skip everything up to there.
    SkipGap(SkipGapArgs),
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
    #[error("--from is later than --to")]
    EmptyRange,
    #[error("this format is binary and not for terminals; redirect the output to a file")]
    Terminal,
    #[error("damaged places: {0}; `raftmq log verify` says what to do")]
    Incomplete(usize),
    #[error("damaged places: {0}")]
    Damaged(usize),
    #[error(
        "no segment with a checkpoint begins after the gap, which ends at physical offset {0}; restore a backup, or \
         save the intact messages with `raftmq log export`"
    )]
    NoCheckpoint(u64),
    #[error(
        "the end of the log is lost from physical offset {0} on, which is no gap to skip. Other members provide it; \
         without them, restore a backup, or save the intact messages with `raftmq log export`"
    )]
    LostEnd(u64),
    #[error(
        "nothing was changed. A member that has the lost part repairs this log when both run; if there is none, repeat \
         this with --accept-loss"
    )]
    NotAccepted,
}

pub(crate) fn run(command: &LogCommand) -> Result<(), LogError> {
    let done = match command {
        LogCommand::Verify(args) => verify::run(args),
        LogCommand::Dump(args) => dump::run(args),
        LogCommand::Export(args) => export::run(args),
        // It has not done its work if its output was closed.
        LogCommand::SkipGap(args) => return skip_gap::run(args),
    };
    match done {
        // The reader has enough, for example `head`.
        Err(LogError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

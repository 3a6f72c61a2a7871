//! `raftmq end-guard`: lets a broker that lost the end of its log vote again, once an operator accepts the risk.

use std::path::PathBuf;

use clap::Args;
use raftmq_store::{RealDisk, StoreError, end_guard};

use crate::terminal::print;

/// `raftmq end-guard`.
#[derive(Debug, Args)]
pub struct EndGuardArgs {
    /// `storePathCommitLog` of the broker, which must be stopped.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Confirm that acknowledged messages may be lost.
    #[arg(long, required = true)]
    accept_loss: bool,
}

pub(crate) fn run(args: &EndGuardArgs) -> Result<(), StoreError> {
    // The change is made even if the output cannot be written.
    let _ = print(text(end_guard(&RealDisk, &args.folder)?));
    Ok(())
}

fn text(was_guarded: bool) -> &'static str {
    if was_guarded {
        "the broker votes again after its next start"
    } else {
        "nothing kept the broker from voting"
    }
}

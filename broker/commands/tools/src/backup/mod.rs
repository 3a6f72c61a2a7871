//! `raftmq backup`: looks after an archive. Only `create` needs a running group.

mod create;
mod list;
mod verify;

use std::{io, time::Duration};

use clap::{Args, Subcommand};
use raftmq_archive::{ArchiveError, Outline, Source, check_backup_name};
use raftmq_host::{
    clock::{Clock as _, SystemClock},
    terminal::harmless_json,
};
use serde::Serialize;

use crate::{
    admin::GroupArgs,
    admin_client::AdminClientError,
    archive_args::ArchiveArgs,
    form::Form,
    terminal::{confirm, print},
};

/// A group that runs marks the end of its timeline more often than this, unless its interval was raised. Unit: ms.
const IN_USE_MS: u64 = 60_000;

/// `raftmq backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Show what can be restored: timelines, their spans of time, gaps and backups.
    List(ReadArgs),
    /// Name the present state, and keep it beyond the retention of the archive.
    Create(CreateArgs),
    /// Download and replay everything that can be restored, without writing anything.
    Verify(ReadArgs),
    /// Delete a backup, or with --timeline alone a whole timeline.
    Delete(DeleteArgs),
}

/// `raftmq backup list` and `verify`.
#[derive(Debug, Args)]
pub struct ReadArgs {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    output: Form,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// `raftmq backup create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Up to 128 letters, digits, `.`, `_` and `-`.
    #[arg(value_parser = backup_name)]
    name: String,
    /// Delete it after this time, such as 30d [default: never].
    #[arg(long, value_name = "DURATION", value_parser = keep_ms)]
    keep: Option<u64>,
    /// Make it at every broker name that these name servers list, separated by `;`.
    #[arg(short, long, value_name = "HOST:PORT;...", conflicts_with = "address")]
    namesrv: Option<String>,
    /// Only at the broker names of this cluster.
    #[arg(long, value_name = "NAME", requires = "namesrv")]
    cluster: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    output: Form,
    #[command(flatten)]
    group: GroupArgs,
}

/// `raftmq backup delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The backup.
    #[arg(value_parser = backup_name, required_unless_present = "timeline")]
    name: Option<String>,
    /// Delete a timeline without asking.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Admin(#[from] AdminClientError),
    #[error(transparent)]
    Client(#[from] raftmq_client::ClientError),
    #[error("standard input or output: {0}")]
    Terminal(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
}

fn backup_name(text: &str) -> Result<String, String> {
    check_backup_name(text).map(|()| text.to_owned())
}

fn keep_ms(text: &str) -> Result<u64, String> {
    let time: Duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let ms = u64::try_from(time.as_millis()).ok().filter(|ms| *ms > 0);
    ms.ok_or_else(|| {
        "expected a time such as 30d; leave the option out to keep the backup for ever".to_owned()
    })
}

/// Whether a group seems to write to a timeline.
pub(crate) fn is_in_use(outline: &Outline) -> bool {
    SystemClock.now_ms() < outline.end().1.saturating_add(IN_USE_MS)
}

pub(crate) async fn run(command: &BackupCommand) -> Result<(), BackupError> {
    match command {
        BackupCommand::List(args) => list::run(args).await,
        BackupCommand::Create(args) => create::run(args).await,
        BackupCommand::Verify(args) => verify::run(args).await,
        BackupCommand::Delete(args) => delete(args).await,
    }
}

fn print_json(value: &impl Serialize) -> io::Result<()> {
    print(harmless_json(serde_json::to_string_pretty(value)?))
}

/// Returns all timelines, or the one that is named.
async fn outlines(source: &Source) -> Result<Vec<Outline>, ArchiveError> {
    match source.timeline {
        Some(_) => Ok(vec![source.outline().await?]),
        None => source.archive.outlines().await,
    }
}

async fn delete(args: &DeleteArgs) -> Result<(), BackupError> {
    let source = args.archive.to_manage()?;
    let mut outlines = outlines(&source).await?;
    let Some(name) = &args.name else {
        return delete_timeline(&source, &outlines[0], args.yes).await;
    };
    outlines.retain(|outline| outline.backup(name).is_some());
    let ids: Vec<&str> = outlines
        .iter()
        .map(|outline| &*outline.timeline.id)
        .collect();
    let refusal = match outlines.as_slice() {
        [] => format!("there is no backup {name} in {}", source.archive.place()),
        [outline] => {
            source.archive.delete_backup(outline, name).await?;
            return Ok(print(format_args!("deleted backup {name}"))?);
        }
        _ => format!(
            "the timelines {} have a backup {name}; choose one with --timeline",
            ids.join(", ")
        ),
    };
    Err(BackupError::Refused(refusal))
}

async fn delete_timeline(
    source: &Source,
    outline: &Outline,
    is_sure: bool,
) -> Result<(), BackupError> {
    let id = &outline.timeline.id;
    if is_in_use(outline) {
        return Err(BackupError::Refused(format!(
            "a group has written to timeline {id} within the last minute; nothing was deleted"
        )));
    }
    let question = format!(
        "Timeline {id} and its {} backups are deleted for good.",
        outline.backups.len()
    );
    if !is_sure && !confirm(&question, id)? {
        let text = "not confirmed; nothing was deleted. Without a terminal, use --yes";
        return Err(BackupError::Refused(text.to_owned()));
    }
    source.archive.delete_timeline(&outline.timeline).await?;
    Ok(print(format_args!("deleted timeline {id}"))?)
}

//! `raftmq restore`: fills a data folder from an archive, or sends the messages of one topic to a running cluster.

mod all_names;
mod copies;
mod delayed;
mod folder;
mod present;
mod standby;
mod standby_port;
mod topic;

use std::{
    fmt::Display,
    io::{self, Write as _},
};

use clap::Args;
use raftmq_archive::{ArchiveError, Goal, Source};
use raftmq_cli::{CliError, ConnectArgs, Moment, parse_past_moment};
use raftmq_client::ClientError;
use raftmq_config::BrokerConfig;
use raftmq_store::StoreError;

use self::topic::TopicArgs;
use crate::archive_args::ArchiveArgs;

/// `raftmq restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Restore the state at this time: '2026-12-18 18:20:05' in UTC, or '2h' for two hours ago [default: the end of
    /// the archive].
    #[arg(long, value_name = "TIME", value_parser = typed_time, group = "goal")]
    to: Option<TypedTime>,
    /// Restore this backup.
    #[arg(long, value_name = "NAME", group = "goal")]
    backup: Option<String>,
    /// Restore the log up to this physical offset, such as the last one before a damaged object.
    #[arg(long, value_name = "OFFSET", group = "goal")]
    to_offset: Option<u64>,
    /// Older messages are not needed. They may be left out; with --topic they are.
    #[arg(long, value_name = "TIME", value_parser = typed_time, conflicts_with_all = ["follow", "promote"])]
    from: Option<TypedTime>,
    /// Keep following the archive, as a standby, until --promote is run.
    #[arg(long, group = "goal", conflicts_with = "topic")]
    follow: bool,
    /// Show what a standby lacks, ask, and make it the only member of a new group.
    #[arg(long, group = "goal", conflicts_with = "topic")]
    promote: bool,
    /// Promote without asking, and accept that acknowledged messages may be lost.
    #[arg(long, requires = "promote")]
    accept_loss: bool,
    /// Promote the standby as it is, without the rest of the archive.
    #[arg(long, requires = "promote")]
    without_archive: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    topic: TopicArgs,
}

/// Why a restore failed or was refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("{}{}", .0, advice(.0))]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Cluster(#[from] CliError),
    #[error("standard input or output: {0}")]
    Terminal(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    NoMessages(String),
}

impl From<ClientError> for RestoreError {
    fn from(error: ClientError) -> Self {
        Self::Cluster(error.into())
    }
}

fn advice(error: &ArchiveError) -> String {
    match error {
        ArchiveError::Damaged {
            last: Some(last), ..
        } => format!("; --to-offset {} restores it", last.physical),
        ArchiveError::Bucket { .. } => {
            "; repeat the command when the bucket works, and it continues".to_owned()
        }
        _ => String::new(),
    }
}

/// A time with its text, which is the same in a repeated command even if it is relative.
#[derive(Debug, Clone)]
struct TypedTime {
    /// Unit: ms since 1970.
    ms: u64,
    text: String,
}

fn typed_time(text: &str) -> Result<TypedTime, String> {
    let (ms, text) = (parse_past_moment(text)?.0, text.to_owned());
    Ok(TypedTime { ms, text })
}

/// Tells how the work goes. Standard output is for the result.
fn say(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

pub(crate) async fn run(args: &RestoreArgs) -> Result<(), RestoreError> {
    let config = args.archive.to_restore()?;
    let mut source = Source::of(&config)?;
    for (option, time) in [("--from", &args.from), ("--to", &args.to)] {
        Moment::tell(option, time.as_ref().map(|time| Moment(time.ms)));
    }
    let goal = (args.to.as_ref().map(|time| Goal::Time(time.ms)))
        .or(args.backup.clone().map(Goal::Backup))
        .or(args.to_offset.map(Goal::Offset));
    if goal.is_none() && source.goal != Goal::End && !args.follow && !args.promote {
        say(
            "warning: restoreTime or restoreBackup of the configuration says where this restore ends",
        );
    }
    source.goal = goal.unwrap_or(source.goal);
    source.since_ms = args.from.as_ref().map(|from| from.ms);
    if source
        .since_ms
        .zip(args.to.as_ref())
        .is_some_and(|(from_ms, to)| from_ms > to.ms)
    {
        return Err(RestoreError::Refused(
            "--from is later than --to".to_owned(),
        ));
    }
    if !args.follow && !args.promote {
        refuse_former_source(args, &source).await?;
    }
    let restored = restore(args, &config, &source).await;
    if let Err(RestoreError::Archive(ArchiveError::Damaged { last, .. })) = &restored
        && !args.follow
        && let Ok(Some(time_ms)) = source
            .time_after_damage(last.map_or(0, |last| last.physical))
            .await
        && source.since_ms < Some(time_ms)
        && let Ok(outline) = source.outline().await
    {
        say(format_args!(
            "what follows the damage can be restored with --timeline {} --from {time_ms}, which is {}; a data folder must \
             be empty for that",
            outline.timeline.id,
            Moment(time_ms)
        ));
    }
    restored
}

/// The `restore` keys often stay in a file after they have done their work. The broker's own archive is newer then.
async fn refuse_former_source(args: &RestoreArgs, source: &Source) -> Result<(), RestoreError> {
    let Some(own) = args.archive.overridden()? else {
        return Ok(());
    };
    let found = match own.archive.outlines().await {
        Err(ArchiveError::Empty(_)) => return Ok(()),
        Ok(_) => "has an archive of its own".to_owned(),
        Err(error) => format!("may have an archive of its own ({error})"),
    };
    Err(RestoreError::Refused(format!(
        "the restore keys of the configuration name {}, but this broker {found} in {}; choose one with --url or \
         --broker-name, or remove these keys",
        source.archive.place(),
        own.archive.place()
    )))
}

async fn restore(
    args: &RestoreArgs,
    config: &BrokerConfig,
    source: &Source,
) -> Result<(), RestoreError> {
    if let Some(name) = &args.topic.topic {
        return match args.topic.all_brokers {
            true => all_names::restore_topic(name, args, config, source).await,
            false => {
                topic::run(name, args, config, source.clone()).await?;
                let advice = match args.topic.into_broker {
                    Some(_) => "repeat this with --broker-name for each",
                    None => "--all-brokers restores the topic for all",
                };
                all_names::tell_others(config, source, advice).await;
                Ok(())
            }
        };
    }
    if !args.archive.config.has_file() {
        let text = "give with -c the configuration of the broker whose data folder is to be restored, or --topic";
        return Err(RestoreError::Refused(text.to_owned()));
    }
    if config.is_slave() {
        say(
            "warning: this is the configuration of a slave, and only a master can start on a restored folder",
        );
    }
    let own = &config.archive.location;
    if config.restore.location.key_path.is_some() && own.url.is_some() && own.key_path.is_none() {
        say(
            "warning: this broker will archive the log without encryption; set archiveEncryptionKeyPath before it starts",
        );
    }
    let restored = match (args.follow, args.promote) {
        (true, _) => standby::follow(config, source).await?,
        (_, true) => standby::promote(config, source, args).await?,
        _ => folder::restore(config, source).await?,
    };
    // The change is made even if the output cannot be written.
    let _ = args.connect.print(&restored, &restored.to_string());
    if config.raft.formation == raftmq_config::GroupFormation::Admin && config.raft.peers.len() > 1
    {
        say(
            "warning: with raftFormGroup=admin, the other brokers do not join by themselves; add each with `raftmq admin add`",
        );
    }
    if !args.follow && !args.promote {
        all_names::tell_others(
            config,
            source,
            "restore each with the same --backup or --to",
        )
        .await;
    }
    Ok(())
}

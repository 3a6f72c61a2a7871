//! `raftmq group`: consumer groups and their progress.

mod change;
mod lag;
mod leave;
mod member;
mod members;
mod offsets;
mod redrive;
mod show;
mod skipped;

use clap::{Args, Subcommand};

use self::change::{CreateArgs, DeleteArgs, ModeArgs, UpdateArgs};
use self::lag::LagArgs;
pub(crate) use self::lag::{GroupLag, ask_progress, lag_of as group_lag};
use self::leave::LeaveArgs;
use self::member::MemberArgs;
pub(crate) use self::members::members;
use self::offsets::{CloneArgs, ResetArgs};
pub(crate) use self::offsets::{bound, committed, queue};
use self::redrive::RedriveArgs;
pub(crate) use self::skipped::ask_filters;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::error::CliError;
use crate::listing::ListingArgs;

/// `raftmq group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List the groups.
    List(ListArgs),
    /// Show the settings of a group, its members and what they subscribe to.
    Show(ShowArgs),
    /// Show what a running consumer is doing.
    Member(MemberArgs),
    /// Create a group.
    Create(CreateArgs),
    /// Change a group; settings that you do not give stay as they are.
    Update(UpdateArgs),
    /// Delete a group with its offsets, retries and dead letters.
    Delete(DeleteArgs),
    /// Show how many messages are not consumed yet: by all groups, or by one group.
    Lag(LagArgs),
    /// Move a group to a time or an offset of a topic, or back to the messages that it has skipped.
    Reset(ResetArgs),
    /// Send the dead letters of a group to it again, each once.
    Redrive(RedriveArgs),
    /// Copy the offsets of a group to another one.
    CloneOffsets(CloneArgs),
    /// Let a group leave one topic: delete its offsets there, under all broker names.
    DeleteOffsets(LeaveArgs),
    /// Choose whether the members of a group pull or pop the messages of a topic.
    Mode(ModeArgs),
}

/// `raftmq group list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Also list system groups.
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

/// `raftmq group show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    #[command(flatten)]
    listing: ListingArgs,
}

pub(crate) async fn run(command: &GroupCommand) -> Result<(), CliError> {
    match command {
        GroupCommand::List(args) => show::list(args).await,
        GroupCommand::Show(args) => show::show(args).await,
        GroupCommand::Member(args) => member::run(args).await,
        GroupCommand::Create(args) => change::create(args).await,
        GroupCommand::Update(args) => change::update(args).await,
        GroupCommand::Delete(args) => change::delete(args).await,
        GroupCommand::Lag(args) => lag::run(args).await,
        GroupCommand::Reset(args) => offsets::reset(args).await,
        GroupCommand::Redrive(args) => redrive::run(args).await,
        GroupCommand::CloneOffsets(args) => offsets::clone(args).await,
        GroupCommand::DeleteOffsets(args) => leave::run(args).await,
        GroupCommand::Mode(args) => change::mode(args).await,
    }
}

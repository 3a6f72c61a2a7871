//! `raftmq lane`: consumer groups that get the marked messages of a base group in its place.

mod change;
mod list;
mod remove;

use clap::Subcommand;
use raftmq_client::Answered;
use raftmq_remoting::{RemotingCommand, ResponseCode};

use self::change::{CloseArgs, OpenArgs};
use self::list::ListArgs;
use self::remove::RemoveArgs;
use crate::context::Context;
use crate::error::CliError;

/// `raftmq lane`.
#[derive(Debug, Subcommand)]
pub enum LaneCommand {
    /// List the lanes, with the messages that wait in them.
    List(ListArgs),
    /// From now on, give the marked messages of a group to another group. Start the canary afterwards.
    Open(OpenArgs),
    /// Promote: the base gets all new messages, and the lane finishes what it has.
    Close(CloseArgs),
    /// Roll back: close and pause the lane, and hand what it has left to the base.
    Remove(RemoveArgs),
}

pub(crate) async fn run(command: &LaneCommand) -> Result<(), CliError> {
    match command {
        LaneCommand::List(args) => list::run(args).await,
        LaneCommand::Open(args) => change::open(args).await,
        LaneCommand::Close(args) => change::close(args).await,
        LaneCommand::Remove(args) => remove::run(args).await,
    }
}

/// Sends a request to the leader of a broker name. Returns `None` if that does not have the group.
async fn ask(
    context: &mut Context,
    broker: &str,
    request: &RemotingCommand,
) -> Result<Option<Answered>, CliError> {
    let answered = context.cluster.ask_leader(broker, request).await?;
    match answered.code() {
        ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST => Ok(None),
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Err(CliError::Failed(format!(
            "{broker} runs RocketMQ or a release before 0.6.0, which has no lanes"
        ))),
        ResponseCode::SYSTEM_ERROR | ResponseCode::INVALID_PARAMETER => Err(CliError::Failed(
            answered.command.remark.unwrap_or_default(),
        )),
        _ => Ok(Some(answered.success()?)),
    }
}

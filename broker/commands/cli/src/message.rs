//! `raftmq message`: stored messages.

mod find;
mod resend;
mod trace;
mod view;

use clap::{Args, Subcommand};

use self::find::FindArgs;
pub(crate) use self::find::TOOLS_GROUP;
use self::resend::ResendArgs;
use self::trace::TraceArgs;
pub(crate) use self::view::{MessageView, plain_body, still_compressed};
use crate::completion;
use crate::context::ConnectArgs;
use crate::error::CliError;
use crate::produce::{self, ProduceArgs};

/// `raftmq message`.
#[derive(Debug, Subcommand)]
pub enum MessageCommand {
    /// Show a message by its id, or by the unique key that its producer gave it.
    Show(ShowArgs),
    /// Find messages by key, tag, time or queue offset.
    Find(Box<FindArgs>),
    /// Send a message; the same as `raftmq produce`.
    Send(Box<ProduceArgs>),
    /// Send a stored message again, or deliver it to one consumer now.
    Resend(ResendArgs),
    /// Show the life of a message, and why a group has not got it.
    Trace(TraceArgs),
}

/// `raftmq message show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Topic of the message.
    #[arg(add = completion::topics())]
    topic: String,
    /// Its id or its unique key.
    id: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: &MessageCommand) -> Result<(), CliError> {
    match command {
        MessageCommand::Show(args) => {
            let mut context = args.connect.context()?;
            let (broker, message) = find::by_id(&mut context, &args.topic, &args.id).await?;
            context.print(&MessageView::new(&broker, &message))
        }
        MessageCommand::Find(args) => find::run(args).await,
        MessageCommand::Send(args) => produce::run(args).await,
        MessageCommand::Resend(args) => resend::run(args).await,
        MessageCommand::Trace(args) => trace::run(args).await,
    }
}

//! `raftmq transaction`: the transactions that their producers have not decided.

mod decide;
mod list;
mod show;

use clap::{Args, Subcommand};
use raftmq_remoting::body::{Decision, TransactionSelection};

use self::decide::DecideArgs;
use self::list::ListArgs;
pub(crate) use self::list::is_undecided;
use self::show::ShowArgs;
use crate::completion;
use crate::error::CliError;

/// `raftmq transaction`.
#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List the transactions that are open or were given up.
    List(ListArgs),
    /// Show the message of one of them, with its body.
    Show(ShowArgs),
    /// Ask their producers now. A transaction that was given up is opened again.
    Check(DecideArgs),
    /// Commit transactions, so that consumers get their messages.
    Commit(DecideArgs),
    /// Roll transactions back, so that no consumer gets their messages.
    Rollback(DecideArgs),
}

/// Selects transactions. All conditions must hold.
#[derive(Debug, Args)]
#[group(id = "selection", multiple = true)]
struct SelectionArgs {
    /// Only these transactions. A producer knows the id as that of its message.
    #[arg(value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    ids: Vec<String>,
    /// Only those of this topic.
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new(), add = completion::topics())]
    topic: Option<String>,
    /// Only those of this producer group. That of a gRPC producer has the name of the topic.
    #[arg(short, long, value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    producer_group: Option<String>,
    /// Only those whose message has this key.
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
}

impl SelectionArgs {
    /// A transaction that is named by its id is selected even if it is new.
    fn selection(&self, with_new: bool) -> TransactionSelection {
        let mut selection = TransactionSelection::default();
        selection.ids.clone_from(&self.ids);
        selection.topic = self.topic.clone().unwrap_or_default();
        selection.producer_group = self.producer_group.clone().unwrap_or_default();
        selection.key = self.key.clone().unwrap_or_default();
        selection.with_new = with_new || !self.ids.is_empty();
        selection
    }
}

pub(crate) async fn run(command: &TransactionCommand) -> Result<(), CliError> {
    match command {
        TransactionCommand::List(args) => list::run(args).await,
        TransactionCommand::Show(args) => show::run(args).await,
        TransactionCommand::Check(args) => decide::run(args, Decision::Check).await,
        TransactionCommand::Commit(args) => decide::run(args, Decision::Commit).await,
        TransactionCommand::Rollback(args) => decide::run(args, Decision::Rollback).await,
    }
}

//! Shows the message of a transaction that is not decided yet.

use clap::Args;
use raftmq_remoting::request;

use super::list::{by_id, find};
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::ConnectArgs;
use crate::error::CliError;
use crate::message::MessageView;

/// `raftmq transaction show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Topic of the transaction.
    #[arg(add = completion::topics())]
    topic: String,
    /// Its id, which its producer knows as that of the message.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: &ShowArgs) -> Result<(), CliError> {
    let (mut context, ShowArgs { topic, id, .. }) = (args.connect.context()?, args);
    let missing = || {
        CliError::Failed(format!(
            "topic {topic} has no undecided transaction with the id {id}; `raftmq message show` shows a committed one"
        ))
    };
    let found = find(&mut context, &BrokerArgs::all(), &by_id(topic, id), 1).await?;
    let one = found.transactions.first().ok_or_else(missing)?;
    let answered = (context.cluster)
        .ask_leader(&one.broker, &request::message_at(one.at))
        .await?;
    let mut message = answered.success()?.messages()?.pop().ok_or_else(missing)?;
    message.topic.clone_from(topic);
    context.print(&MessageView::new(&one.broker, &message))
}

//! `raftmq cluster forget`: gives up a broker name that went down without a drain.

use clap::Args;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};

use crate::brokers::BrokerArgs;
use crate::context::ConnectArgs;
use crate::error::CliError;
use crate::output::note;

/// `raftmq cluster forget`.
#[derive(Debug, Args)]
pub struct ForgetArgs {
    /// The broker name.
    broker: String,
    /// Do it; without this option, the command only says what would change.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: &ForgetArgs) -> Result<(), CliError> {
    let (mut context, name) = (args.connect.context()?, &args.broker);
    context.down.is_ignored = true;
    let others = context.broker_names(&BrokerArgs::all()).await?;
    if others.contains(name) {
        return Err(CliError::Failed(format!(
            "broker name {name} is running; `raftmq admin drain` takes it out of service"
        )));
    }
    if !args.yes {
        note(&format!(
            "Commands and drains would no longer wait for {name}, and the keys of ordered topics would move to other queues. \
             Nothing was changed. Repeat the command with --yes."
        ));
        return Ok(());
    }
    let (mut errors, mut was_known) = (Vec::new(), false);
    let request =
        RemotingCommand::request(RequestCode::RAFTMQ_FORGET_NAME).with_ext("brokerName", name);
    for other in &others {
        match context.cluster.ask_leader(other, &request).await {
            // It has never missed one.
            Ok(answered) if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED => {}
            answered => match answered.and_then(raftmq_client::Answered::success) {
                Ok(answered) => was_known |= answered.command.ext_fields.text("known") == "true",
                Err(error) => errors.push(error),
            },
        }
    }
    // Keys move only if the caller may do all of this.
    CliError::of_all(errors)?;
    let wipe = RemotingCommand::request(RequestCode::WIPE_WRITE_PERM_OF_BROKER)
        .with_ext("brokerName", name);
    let answers = context.cluster.name_servers().tell_all(&wipe).await?;
    let topics = answers
        .iter()
        .filter_map(|answered| answered.number("wipeTopicCount").ok());
    match topics.max().unwrap_or(0) {
        0 if !was_known => Err(CliError::Failed(format!(
            "nobody knows a broker name {name}"
        ))),
        topics => {
            note(&format!(
                "{name} is forgotten; the keys of {topics} ordered topics move."
            ));
            Ok(())
        }
    }
}

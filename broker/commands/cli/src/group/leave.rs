//! Lets a group leave a topic.

use clap::Args;
use raftmq_remoting::{ResponseCode, name, request};
use serde::Serialize;

use super::lag::lag_of;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::down::advice;
use crate::error::CliError;
use crate::output::{Report, Table, note, words};

/// `raftmq group delete-offsets`.
#[derive(Debug, Args)]
pub struct LeaveArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    /// Topic that it no longer consumes.
    #[arg(add = completion::topics())]
    topic: String,
    /// Do it; without this option, the command only shows what it would delete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Offsets that were deleted, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct OffsetDeletion {
    group: String,
    topic: String,
    /// Messages and retries of pops that the group has not finished, and is no longer owed.
    lag: i64,
    brokers: Vec<String>,
    /// False for a dry run, without `--yes`.
    deleted: bool,
}

impl Report for OffsetDeletion {
    fn table(&self) -> Table {
        let row = [
            self.group.clone(),
            self.topic.clone(),
            self.lag.to_string(),
            words(&self.brokers),
            self.deleted.to_string(),
        ];
        Table::of(["GROUP", "TOPIC", "LAG", "BROKERS", "DELETED"], [row])
    }
}

pub(super) async fn run(args: &LeaveArgs) -> Result<(), CliError> {
    let (group, topic) = (&args.group, &args.topic);
    let mut context = args.connect.context()?;
    let all = context.broker_names(&BrokerArgs::all()).await?;
    // On its return, it would tell the others that the group is owed the topic.
    if let Some(down) = context.down.names().first() {
        let text = format!("nothing was deleted: broker name {down} {}", advice(down));
        return Err(CliError::Failed(text));
    }
    let mut brokers = Vec::new();
    for broker in &all {
        if ask(&mut context, broker, args, true).await? {
            brokers.push(broker.clone());
        }
    }
    if brokers.is_empty() {
        let text = format!("group {group} has no offsets in topic {topic}");
        return Err(CliError::Failed(text));
    }
    let (v1, v2) = (name::pop_retry_topic_v1, name::pop_retry_topic_v2);
    let mut lag = 0;
    for topic in [topic, &v1(topic, group), &v2(topic, group)] {
        lag += lag_of(&mut context, &brokers, group, Some(topic))
            .await?
            .lag;
    }
    let deletion = OffsetDeletion {
        group: group.clone(),
        topic: topic.clone(),
        lag,
        brokers,
        deleted: args.yes,
    };
    if !args.yes {
        note("Nothing was deleted. Repeat the command with --yes to delete.");
        return context.print(&deletion);
    }
    // Twice, because a name that is done can copy the group's start from one that is not.
    for broker in all.iter().chain(&all) {
        if let Err(error) = ask(&mut context, broker, args, false).await {
            note(&format!(
                "{broker} and the names after it may still have the offsets. Repeat the command."
            ));
            return Err(error);
        }
    }
    context.print(&deletion)
}

/// Returns whether the group had started to consume the topic, as far as this broker name knew.
async fn ask(
    context: &mut Context,
    broker: &str,
    args: &LeaveArgs,
    is_dry_run: bool,
) -> Result<bool, CliError> {
    let request = request::delete_offsets(&args.group, &args.topic, is_dry_run);
    let answered = context.cluster.ask_leader(broker, &request).await?;
    if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
        return Err(CliError::Failed(format!(
            "broker {broker} cannot delete the offsets of one topic: that needs RaftMQ 0.4.0 or later"
        )));
    }
    if answered.code() == ResponseCode::SYSTEM_ERROR {
        let reason = answered.command.remark.unwrap_or_default();
        return Err(CliError::Failed(format!("{broker} refuses: {reason}")));
    }
    Ok(answered.success()?.command.ext_fields.text("hasStarted") == "true")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`group delete-offsets`", &OffsetDeletion::default());
    }
}

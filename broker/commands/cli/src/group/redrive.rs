//! Sends the dead letters of a group to it again, each once.

use clap::Args;
use raftmq_remoting::body::{RedriveProgress, RedriveSelection};
use raftmq_remoting::{ResponseCode, request};
use serde::Serialize;

use super::show::find;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::fan_out::FanOut;
use crate::output::{Report, Table, note};

/// Messages between two reports of progress.
const REPORTED_EVERY: u64 = 10_000;
/// Requests in a row that may send nothing, because another redrive was faster.
const IDLE_REQUESTS_MAX: u32 = 100;

/// `raftmq group redrive`.
#[derive(Debug, Args)]
pub struct RedriveArgs {
    /// Name of the group.
    #[arg(add = completion::groups())]
    group: String,
    /// Do it; without this option, the command only counts them.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Clone, Default, Serialize)]
struct Redriven {
    broker: String,
    sent: u64,
    /// Dead letters that the group has not got again.
    left: u64,
}

impl Report for Vec<Redriven> {
    fn table(&self) -> Table {
        let row = |row: &Redriven| {
            [
                row.broker.clone(),
                row.sent.to_string(),
                row.left.to_string(),
            ]
        };
        Table::of(["BROKER", "SENT", "LEFT"], self.iter().map(row))
    }
}

pub(super) async fn run(args: &RedriveArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    let ask = async |context: &mut Context, broker: &str| redrive(context, broker, args).await;
    let asked = FanOut::ask(&mut context, &args.brokers, ask).await?;
    let rows = Vec::from_iter(asked.done.values().cloned());
    if rows.iter().all(|row| row.sent + row.left == 0) && asked.finish().is_ok() {
        find(&mut context, &args.group).await?;
    }
    if !args.yes {
        note("Nothing was sent. Repeat the command with --yes to send them.");
    }
    context.print(&rows).and(asked.finish())
}

async fn redrive(
    context: &mut Context,
    broker: &str,
    args: &RedriveArgs,
) -> Result<Redriven, CliError> {
    let (mut selection, mut sent, mut idle) = (RedriveSelection::default(), 0, 0);
    selection.is_dry_run = !args.yes;
    while idle < IDLE_REQUESTS_MAX {
        let answered = context
            .cluster
            .ask_leader(broker, &request::redrive(&args.group, &selection))
            .await?;
        if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
            let text = "it runs RocketMQ or an earlier release; use `raftmq message resend` there";
            return Err(CliError::Failed(text.to_owned()));
        }
        let RedriveProgress {
            sent: more,
            left,
            before,
            ..
        } = answered.success()?.body()?;
        (selection.before, sent) = (Some(before), sent + more);
        idle = if more == 0 { idle + 1 } else { 0 };
        if left == 0 || !args.yes {
            return Ok(Redriven {
                broker: broker.to_owned(),
                sent,
                left,
            });
        }
        if sent / REPORTED_EVERY > (sent - more) / REPORTED_EVERY {
            note(&format!("{broker}: {sent} sent, {left} left"));
        }
    }
    let text = format!(
        "{sent} were sent, and then no more; another redrive may be running. Repeat the command to go on"
    );
    Err(CliError::Failed(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`group redrive`", &Redriven::default());
    }
}

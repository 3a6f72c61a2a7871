//! Opens and closes lanes. Each broker name is asked, because its answer shows that it has applied the change.

use clap::Args;
use raftmq_remoting::body::LaneChange;
use raftmq_remoting::{name, request};

use super::ask;
use super::list::{ClusterArgs, has_ended, rows, survey};
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::fan_out::FanOut;
use crate::output::note;

/// `raftmq lane open`.
#[derive(Debug, Args)]
pub struct OpenArgs {
    /// The group of the present version.
    #[arg(add = completion::groups())]
    base: String,
    /// The group of the canary. A new one gets the settings of the base.
    lane: String,
    /// The property of the messages that the lane gets, such as env=gray.
    #[arg(long, value_name = "PROPERTY=VALUE", value_parser = parse_mark)]
    mark: (String, String),
    /// Do it although the lane's group has consumed as an ordinary one. It gives up its backlog.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: ClusterArgs,
}

/// `raftmq lane close`.
#[derive(Debug, Args)]
pub struct CloseArgs {
    /// Name of the lane.
    #[arg(add = completion::groups())]
    lane: String,
    #[command(flatten)]
    at: ClusterArgs,
}

fn parse_mark(text: &str) -> Result<(String, String), &'static str> {
    let parts = text
        .split_once('=')
        .filter(|(property, value)| !property.is_empty() && !value.is_empty());
    let (property, value) = parts.ok_or("expected a property and its value, such as env=gray")?;
    Ok((property.to_owned(), value.to_owned()))
}

pub(super) fn check_name(group: &str) -> Result<(), CliError> {
    name::check_group(group).map_err(|error| CliError::Usage(error.to_string()))
}

pub(super) async fn open(args: &OpenArgs) -> Result<(), CliError> {
    let (base, lane) = (&args.base, &args.lane);
    check_name(base).and(check_name(lane))?;
    let mut context = args.at.connect.context()?;
    let found = survey(&mut context, &args.at, Some(lane)).await?;
    // Under a broker name without the lane, the canary would get every message.
    found
        .finish()
        .inspect_err(|_| note("Nothing was changed: a lane needs all broker names."))?;
    let (property, value) = args.mark.clone();
    let request = request::change_lane(&LaneChange::Open {
        base: base.clone(),
        lane: lane.clone(),
        property,
        value,
        force: args.force,
    });
    let (mut opened, mut without_base) = (Vec::new(), Vec::new());
    let unfinished = |opened: &[&str]| {
        if !opened.is_empty() {
            note(&format!(
                "The lane is open under {}. Repeat the command before you start the canary.",
                opened.join(", ")
            ));
        }
    };
    for broker in found.done.keys().map(String::as_str) {
        match ask(&mut context, broker, &request)
            .await
            .inspect_err(|_| unfinished(&opened))?
        {
            Some(_) => opened.push(broker),
            None => without_base.push(broker),
        }
    }
    // A consumer may have created the base under some broker names only. By now, the catalog has brought it to the others.
    for broker in without_base {
        if opened.is_empty() {
            return Err(CliError::Failed(format!("there is no group {base}")));
        }
        let missing = || {
            CliError::Failed(format!(
                "there is no group {base} at {broker}; `raftmq group create` creates it"
            ))
        };
        let answered = ask(&mut context, broker, &request).await;
        answered
            .and_then(|answered| answered.ok_or_else(missing))
            .inspect_err(|_| unfinished(&opened))?;
    }
    let found = survey(&mut context, &args.at, Some(lane)).await?;
    context.print(&rows(&found))
}

/// Closes or stops a lane under every broker name that has it. One that fails does not hold up the others.
pub(super) async fn change_everywhere(
    context: &mut Context,
    at: &ClusterArgs,
    change: &LaneChange,
) -> Result<FanOut<()>, CliError> {
    let request = request::change_lane(change);
    let change =
        async |context: &mut Context, broker: &str| ask(context, broker, &request).await.map(drop);
    FanOut::ask(context, &at.brokers(), change).await
}

pub(super) async fn close(args: &CloseArgs) -> Result<(), CliError> {
    let lane = &args.lane;
    check_name(lane)?;
    let mut context = args.at.connect.context()?;
    let before = survey(&mut context, &args.at, Some(lane)).await?;
    if has_ended(&before, lane)? {
        return context.print(&rows(&before));
    }
    let closed = change_everywhere(
        &mut context,
        &args.at,
        &LaneChange::Close { lane: lane.clone() },
    )
    .await?;
    if closed.is_whole() {
        note(
            "The base gets all new messages. Keep the canary running until `raftmq lane list` no longer shows the lane.",
        );
    }
    let found = survey(&mut context, &args.at, Some(lane)).await?;
    context.print(&rows(&found)).and(closed.finish())
}

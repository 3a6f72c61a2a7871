//! Rolls a release back: stops a lane, and hands what it has left to its base.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use raftmq_remoting::body::{HandedOver, LaneChange, LaneList};
use raftmq_remoting::request;
use serde::Serialize;

use super::ask;
use super::change::{change_everywhere, check_name};
use super::list::{ClusterArgs, has_ended, rows, survey};
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::fan_out::FanOut;
use crate::output::{Report, Table, note};
use crate::units::duration_in;

/// Pause before broker names are asked again that had nothing to hand over yet.
const POLL: Duration = Duration::from_millis(500);

/// `raftmq lane remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the lane.
    #[arg(add = completion::groups())]
    lane: String,
    /// Do it; without this option, the command only shows what it would hand over.
    #[arg(long)]
    yes: bool,
    /// How long to wait for popped messages, delayed retries and failing brokers. A plain number is seconds.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration_in(Duration::from_secs(1), 0..=86_400))]
    wait: u64,
    #[command(flatten)]
    at: ClusterArgs,
}

/// What the base has got from a lane, or would get.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Removal {
    lane: String,
    /// Empty if the lane had ended before.
    base: String,
    /// Messages and retries.
    messages: u64,
    /// Whether `messages` is only an upper bound, as in the preview of a long backlog.
    estimated: bool,
    dead_letters: u64,
    /// Messages that are given up, because no member of the base subscribes to them.
    unwanted: u64,
    /// Popped messages and delayed retries, which can be handed over only when they are due.
    pending: u64,
    /// Whether the lane has nothing left under any broker name.
    removed: bool,
    /// Whether some broker name needs another request to go on.
    #[serde(skip)]
    needs_command: bool,
}

impl Report for Removal {
    fn table(&self) -> Table {
        let row = [
            self.lane.clone(),
            crate::output::or_nothing(Some(&self.base)),
            format!(
                "{}{}",
                if self.estimated { "<=" } else { "" },
                self.messages
            ),
            self.dead_letters.to_string(),
            self.unwanted.to_string(),
            self.pending.to_string(),
            self.removed.to_string(),
        ];
        Table::of(
            [
                "LANE",
                "BASE",
                "MESSAGES",
                "DEAD LETTERS",
                "UNWANTED",
                "PENDING",
                "REMOVED",
            ],
            [row],
        )
    }
}

impl Removal {
    fn preview(lane: &str, found: &FanOut<LaneList>) -> Self {
        let mut removal = Self {
            lane: lane.to_owned(),
            ..Self::default()
        };
        for row in rows(found) {
            removal.messages += row.messages + row.retries;
            removal.dead_letters += row.dead_letters;
            removal.pending += row.pending;
            (removal.base, removal.estimated) = (row.base, row.estimated);
        }
        let parts = found.done.values().flat_map(|list| &list.lanes);
        removal.unwanted = parts.map(|part| part.unwanted).sum();
        removal.messages = removal.messages.saturating_sub(removal.unwanted);
        removal
    }
}

pub(super) async fn run(args: &RemoveArgs) -> Result<(), CliError> {
    let lane = &args.lane;
    check_name(lane)?;
    let mut context = args.at.connect.context()?;
    let found = survey(&mut context, &args.at, Some(lane)).await?;
    let mut removal = Removal::preview(lane, &found);
    if has_ended(&found, lane)? {
        removal.removed = true;
        return context.print(&removal);
    }
    for (broker, list) in &found.done {
        if let Some(obstacle) = list.lanes.iter().find_map(|one| one.obstacle.as_ref()) {
            return Err(CliError::Failed(format!(
                "nothing was changed, because under the broker name {broker}, {obstacle}"
            )));
        }
    }
    if !args.yes {
        warn_of_unwanted(&removal, "would be");
        note("Nothing was changed. Repeat the command with --yes to remove the lane.");
        return context.print(&removal).and(found.finish());
    }
    let stopped = change_everywhere(
        &mut context,
        &args.at,
        &LaneChange::Stop { lane: lane.clone() },
    )
    .await?;
    let mut removal = Removal {
        lane: removal.lane,
        base: removal.base,
        ..Removal::default()
    };
    let unfinished = hand_over(
        &mut context,
        args,
        stopped.done.keys().cloned().collect(),
        &mut removal,
    )
    .await;
    removal.removed = unfinished.is_empty() && stopped.is_whole();
    warn_of_unwanted(&removal, "were");
    context.print(&removal)?;
    for (broker, why) in &unfinished {
        note(&format!("{broker}: {why}"));
    }
    match stopped.finish() {
        Ok(()) if removal.removed => {
            note(
                "Stop the canary. Its group stays paused, and the lane ends once the base has read on.",
            );
            Ok(())
        }
        Ok(()) if !removal.needs_command => Err(CliError::Failed(
            "the lane has messages left. The brokers hand them over when they are due, and `raftmq lane list` shows the lane until then".to_owned(),
        )),
        _ => Err(CliError::Failed(
            "the lane may have messages left, and keeps them; repeat the command".to_owned(),
        )),
    }
}

fn warn_of_unwanted(removal: &Removal, verb: &str) {
    if removal.unwanted > 0 {
        note(&format!(
            "warning: no member of group {} subscribes to {} of the messages, which {verb} given up",
            removal.base, removal.unwanted
        ));
    }
}

/// Asks these broker names until they have nothing left, or until nothing has moved for the time of `--wait`. Returns
/// those that are not finished, each with the reason.
async fn hand_over(
    context: &mut Context,
    args: &RemoveArgs,
    mut brokers: BTreeSet<String>,
    removal: &mut Removal,
) -> BTreeMap<String, String> {
    let (request, wait) = (
        request::hand_over_lane(&args.lane),
        Duration::from_secs(args.wait),
    );
    let (mut moved, mut has_told) = (Instant::now(), false);
    loop {
        let (mut unfinished, mut has_moved) = (BTreeMap::new(), false);
        (removal.pending, removal.needs_command) = (0, false);
        for broker in &brokers {
            let answered = ask(context, broker, &request).await;
            let handed = answered.and_then(|one| {
                Ok(one
                    .map(|one| one.body::<HandedOver>())
                    .transpose()?
                    .unwrap_or_default())
            });
            removal.needs_command |= !handed.as_ref().is_ok_and(|one| one.goes_on);
            let why = match handed {
                Err(error) => error.to_string(),
                Ok(handed) => {
                    removal.messages += handed.messages;
                    removal.dead_letters += handed.dead_letters;
                    removal.unwanted += handed.unwanted;
                    removal.pending += handed.pending;
                    has_moved |= handed.has_moved;
                    match handed.pending {
                        0 if handed.has_more => {
                            "some messages cannot be read at present".to_owned()
                        }
                        0 => continue,
                        pending => format!("{pending} messages are popped or wait for their retry"),
                    }
                }
            };
            unfinished.insert(broker.clone(), why);
        }
        brokers.retain(|broker| unfinished.contains_key(broker));
        if has_moved {
            moved = Instant::now();
        } else if unfinished.is_empty() || moved.elapsed() >= wait {
            return unfinished;
        } else {
            if removal.pending > 0 && !std::mem::replace(&mut has_told, true) {
                note(&format!(
                    "Waiting for {} messages that are popped or wait for their retry.",
                    removal.pending
                ));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`lane remove`", &Removal::default());
    }
}

//! Lists lanes, each added up over all broker names.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use raftmq_remoting::body::{LaneList, LaneStatus};
use raftmq_remoting::request;
use serde::Serialize;

use super::ask;
use crate::brokers::BrokerArgs;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::fan_out::FanOut;
use crate::moment::Moment;
use crate::output::{Report, Table, note};

/// Selects the cluster. A lane is always under all its broker names.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    /// Only the brokers of this cluster.
    #[arg(short, long, value_name = "NAME", add = crate::completion::clusters())]
    cluster: Option<String>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

impl ClusterArgs {
    pub(super) fn brokers(&self) -> BrokerArgs {
        BrokerArgs::in_cluster(self.cluster.clone())
    }
}

/// `raftmq lane list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    at: ClusterArgs,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LaneRow {
    pub lane: String,
    pub base: String,
    mark: String,
    /// `open` if it is so under any broker name, else `closed`.
    state: &'static str,
    paused: bool,
    opened: Option<Moment>,
    members: usize,
    /// Its messages that no consumer has come to.
    pub messages: u64,
    /// Whether `messages` is only an upper bound.
    pub(crate) estimated: bool,
    pub retries: u64,
    /// Popped messages, and retries that wait for their delay.
    pub pending: u64,
    pub dead_letters: u64,
    /// The topics in which the base has yet to pass the closing.
    base_behind: BTreeSet<String>,
    brokers: Vec<String>,
}

impl LaneRow {
    fn of(parts: &[(&String, &LaneStatus)]) -> Self {
        let (mut row, mut members) = (Self::default(), BTreeSet::new());
        for (broker, part) in parts {
            (row.lane, row.base, row.mark) =
                (part.lane.clone(), part.base.clone(), part.mark.clone());
            (row.paused, row.estimated) = (
                row.paused || part.is_paused,
                row.estimated || part.is_estimate,
            );
            (row.messages, row.retries) =
                (row.messages + part.messages, row.retries + part.retries);
            (row.pending, row.dead_letters) = (
                row.pending + part.pending,
                row.dead_letters + part.dead_letters,
            );
            row.base_behind.extend(part.base_behind.iter().cloned());
            row.brokers.push((*broker).clone());
            members.extend(&part.members);
        }
        let opened_ms = parts.iter().filter_map(|(_, part)| part.opened_ms).min();
        let is_open = parts.iter().any(|(_, part)| part.is_open);
        Self {
            state: if is_open { "open" } else { "closed" },
            opened: opened_ms.map(Moment),
            members: members.len(),
            ..row
        }
    }

    /// Says what a closed lane needs before it ends.
    fn waits_for(&self) -> String {
        let waits = [
            (
                self.messages + self.retries + self.pending > 0,
                "its messages".to_owned(),
            ),
            (self.dead_letters > 0, "its dead letters".to_owned()),
            (
                !self.base_behind.is_empty(),
                format!(
                    "the base in {}",
                    Vec::from_iter(self.base_behind.iter().cloned()).join(",")
                ),
            ),
        ];
        let waits = Vec::from_iter(
            waits
                .into_iter()
                .filter(|(holds, _)| *holds)
                .map(|(_, what)| what),
        );
        match self.state == "open" || waits.is_empty() {
            true => "-".to_owned(),
            false => waits.join(", "),
        }
    }
}

impl Report for Vec<LaneRow> {
    fn table(&self) -> Table {
        let row = |row: &LaneRow| {
            [
                row.lane.clone(),
                row.base.clone(),
                row.mark.clone(),
                format!("{}{}", row.state, if row.paused { ",paused" } else { "" }),
                row.members.to_string(),
                format!("{}{}", if row.estimated { "<=" } else { "" }, row.messages),
                (row.retries + row.pending).to_string(),
                row.dead_letters.to_string(),
                row.waits_for(),
            ]
        };
        let heading = [
            "LANE",
            "BASE",
            "MARK",
            "STATE",
            "MEMBERS",
            "MESSAGES",
            "RETRIES",
            "DEAD LETTERS",
            "WAITS FOR",
        ];
        Table::of(heading, self.iter().map(row))
    }
}

/// Asks every broker name for its lanes, or for one of them.
pub(super) async fn survey(
    context: &mut Context,
    at: &ClusterArgs,
    lane: Option<&str>,
) -> Result<FanOut<LaneList>, CliError> {
    let list = async |context: &mut Context, broker: &str| match ask(
        context,
        broker,
        &request::list_lanes(lane),
    )
    .await?
    {
        Some(answered) => Ok(answered.body()?),
        None => Ok(LaneList::default()),
    };
    FanOut::ask(context, &at.brokers(), list).await
}

pub(super) fn rows(found: &FanOut<LaneList>) -> Vec<LaneRow> {
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    for (broker, list) in &found.done {
        for lane in &list.lanes {
            parts
                .entry((&lane.lane, &lane.base))
                .or_default()
                .push((broker, lane));
        }
    }
    parts.values().map(|parts| LaneRow::of(parts)).collect()
}

/// Fails unless some broker name knows a lane. Returns whether it has ended under all that have answered, and says so.
pub(super) fn has_ended(found: &FanOut<LaneList>, lane: &str) -> Result<bool, CliError> {
    if found.done.values().any(|list| !list.lanes.is_empty()) {
        return Ok(false);
    }
    found.finish()?;
    if found.done.values().all(|list| list.ended.is_empty()) {
        return Err(CliError::Failed(format!(
            "there is no lane {lane}; `raftmq lane list` shows the lanes"
        )));
    }
    note(&format!("Lane {lane} has ended, and has nothing left."));
    Ok(true)
}

pub(super) async fn run(args: &ListArgs) -> Result<(), CliError> {
    let mut context = args.at.connect.context()?;
    let found = survey(&mut context, &args.at, None).await?;
    context.print(&rows(&found)).and(found.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented(
            "`lane list`, `lane open`, `lane close`",
            &LaneRow::default(),
        );
    }
}

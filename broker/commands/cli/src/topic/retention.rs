//! `raftmq topic usage` and `raftmq topic purge`: the messages that a topic keeps.

use std::collections::BTreeMap;

use clap::Args;
use raftmq_remoting::body::{GroupLoss, Holder, TopicUsage};
use raftmq_remoting::{ResponseCode, request};
use serde::Serialize;

use super::losses::Forecast;
use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::listing::ListingArgs;
use crate::moment::{self, MOMENT, Moment};
use crate::output::{Report, Table, note};

/// `raftmq topic usage`.
#[derive(Debug, Args)]
pub struct UsageArgs {
    /// Name of the topic.
    #[arg(add = completion::topics())]
    topic: String,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

/// `raftmq topic purge`.
#[derive(Debug, Args)]
pub struct PurgeArgs {
    /// Name of the topic.
    #[arg(add = completion::topics())]
    topic: String,
    /// Only the messages that were stored before this time, such as '2026-12-18 18:20:05' (UTC) or 2h (ago).
    #[arg(long, value_name = MOMENT, value_parser = moment::parse_past)]
    before: Option<Moment>,
    /// Do it; without this option, the command only shows what it would delete.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// What a topic takes under a broker name.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UsageRow {
    broker: String,
    messages: u64,
    bytes: u64,
    holders: Vec<Holder>,
}

impl Report for Vec<UsageRow> {
    fn table(&self) -> Table {
        let rows = self.iter().flat_map(|row| {
            let held = row
                .holders
                .iter()
                .map(|one| (one.messages, one.bytes, format!("needed by {}", one.name)));
            let parts = [(row.messages, row.bytes, "all".to_owned())]
                .into_iter()
                .chain(held);
            parts.map(|(messages, bytes, part)| {
                [
                    row.broker.clone(),
                    messages.to_string(),
                    bytes.to_string(),
                    part,
                ]
            })
        });
        Table::of(["BROKER", "MESSAGES", "BYTES", "WHICH"], rows)
    }
}

/// What was purged under a broker name, or would be.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Purge {
    broker: String,
    messages: u64,
    /// False for a dry run, without `--yes`.
    deleted: bool,
    /// Members that did not answer, and may have messages that the count leaves out.
    silent_members: u64,
    /// What consumer groups have not consumed of them; null if the broker does not tell.
    losses: Option<Vec<GroupLoss>>,
}

impl Report for Vec<Purge> {
    fn table(&self) -> Table {
        let row = |row: &Purge| {
            [
                row.broker.clone(),
                row.messages.to_string(),
                row.deleted.to_string(),
            ]
        };
        Table::of(["BROKER", "MESSAGES", "DELETED"], self.iter().map(row))
    }
}

pub(super) async fn usage(args: &UsageArgs) -> Result<(), CliError> {
    let shown = async |context: &mut Context| {
        let mut rows = Vec::new();
        for broker in context.brokers_of_topic(&args.topic, &args.brokers).await? {
            let asked = request::topic_usage(&args.topic, &BTreeMap::new());
            let TopicUsage {
                messages,
                bytes,
                holders,
                ..
            } = context
                .cluster
                .ask_leader(&broker, &asked)
                .await?
                .success()?
                .body()?;
            rows.push(UsageRow {
                broker,
                messages,
                bytes,
                holders,
            });
        }
        Ok(rows)
    };
    args.listing.print(shown).await
}

/// Returns about how many messages these changes of attributes would delete; `None` if a broker has no such retention.
pub(super) async fn would_delete(
    context: &mut Context,
    brokers: &[String],
    topic: &str,
    changes: &BTreeMap<String, String>,
) -> Result<Option<u64>, CliError> {
    let mut messages = 0;
    for broker in brokers {
        let answered = context
            .cluster
            .ask_leader(broker, &request::topic_usage(topic, changes))
            .await?;
        if answered.code() == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
            return Ok(None);
        }
        messages += answered.success()?.body::<TopicUsage>()?.would_delete;
    }
    Ok(Some(messages))
}

pub(super) async fn purge(args: &PurgeArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    Moment::tell("--before", args.before);
    let mut purges = Vec::new();
    // Every broker name must be able to do it before the first one does.
    for broker in context.brokers_of_topic(&args.topic, &args.brokers).await? {
        purges.push(args.ask(&mut context, broker, false).await?);
    }
    if let Some(name) = context
        .down
        .names()
        .first()
        .filter(|_| !args.brokers.names_brokers())
    {
        let text = format!(
            "nothing was deleted: {name} is down; repeat the command when it is back, or name the others with --broker"
        );
        return Err(CliError::Failed(text));
    }
    let mut forecast = Forecast::default();
    for purge in &purges {
        forecast.add(&purge.broker, purge.losses.clone());
    }
    forecast.tell(&args.topic);
    if !args.yes {
        note("Nothing was deleted. Repeat the command with --yes to delete.");
    } else {
        for at in 0..purges.len() {
            match args
                .ask(&mut context, purges[at].broker.clone(), true)
                .await
            {
                Ok(done) => purges[at] = done,
                Err(error) => return context.print(&purges[..at].to_vec()).and(Err(error)),
            }
        }
        note("Delayed messages and open transactions still arrive. Backups keep what they have.");
    }
    for Purge { broker, .. } in purges.iter().filter(|purge| purge.silent_members > 0) {
        note(&format!(
            "Not every member of {broker} answered. The count leaves out older messages that only such a member has; a purge deletes them too."
        ));
    }
    context.print(&purges)
}

impl PurgeArgs {
    async fn ask(
        &self,
        context: &mut Context,
        broker: String,
        deleted: bool,
    ) -> Result<Purge, CliError> {
        let asked = request::purge_topic(&self.topic, self.before.map(|time| time.0), !deleted);
        let answered = context
            .cluster
            .ask_leader(&broker, &asked)
            .await?
            .success()?;
        Ok(Purge {
            broker,
            messages: answered.number("messages")?,
            deleted,
            silent_members: answered.number("silentMembers")?,
            losses: answered.body().ok(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`topic usage`", &UsageRow::default());
        assert_documented("`topic usage`, each of `holders`", &Holder::default());
        assert_documented("`topic purge`", &Purge::default());
        assert_documented(
            "`topic purge`, `topic delete`, each of `losses`",
            &GroupLoss::default(),
        );
    }
}

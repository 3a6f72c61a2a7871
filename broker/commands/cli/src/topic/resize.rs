//! `raftmq topic resize`: changes the queues of an ordered topic in the catalog, and follows the brokers as they do it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use raftmq_remoting::body::{CatalogRequest, Presence, ResizeStatus, TopicPatch};
use raftmq_telemetry::advice::shell_word;

use super::change::QUEUES_MAX;
use crate::brokers::BrokerArgs;
use crate::catalog::NO_CATALOG;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::output::{Report, Table, note, or_nothing};

const POLL: Duration = Duration::from_millis(250);
const HINT_AFTER: Duration = Duration::from_secs(20);

/// `raftmq topic resize`. Without a change, it follows the resize that is under way.
#[derive(Debug, Args)]
pub struct ResizeArgs {
    /// Name of the topic.
    #[arg(add = completion::topics())]
    topic: String,
    /// Queues under each broker name.
    #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..=QUEUES_MAX))]
    queues: Option<u32>,
    /// The broker names that are to take its messages, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', add = completion::brokers())]
    on: Vec<String>,
    /// All broker names are to take its messages, also those that are added later.
    #[arg(long, conflicts_with = "on")]
    spread: bool,
    /// Keep the queues that it has now.
    #[arg(long, conflicts_with_all = ["queues", "on", "spread"])]
    cancel: bool,
    /// Do not wait; the brokers go on by themselves.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) const HEADING: [&str; 5] = ["TOPIC", "PHASE", "QUEUES", "WANTED", "WAITS FOR"];

fn counts(queues: &BTreeMap<String, u32>) -> String {
    Vec::from_iter(queues.iter().map(|(name, count)| format!("{name}:{count}"))).join(",")
}

pub(crate) fn cells(status: &ResizeStatus) -> [String; 5] {
    let waits = Some(status.waits_for.join("; ")).filter(|waits| !waits.is_empty());
    [
        status.topic.clone(),
        status.phase.clone(),
        counts(&status.queues),
        counts(&status.wanted),
        or_nothing(waits),
    ]
}

impl Report for ResizeStatus {
    fn table(&self) -> Table {
        Table::of(HEADING, [cells(self)])
    }
}

impl ResizeArgs {
    fn change(&self) -> Option<CatalogRequest> {
        let (mut patch, topic) = (TopicPatch::default(), self.topic.clone());
        if self.cancel {
            return Some(CatalogRequest::CancelResize { topic });
        }
        patch.write_queues = self.queues;
        patch.names = (!self.on.is_empty()).then(|| self.on.iter().cloned().collect());
        patch.spread = self.spread.then_some(true);
        let is_change = patch != TopicPatch::default();
        (patch.topic, patch.presence, patch.in_order) = (topic, Presence::Existing, true);
        is_change.then_some(CatalogRequest::PutTopic(patch))
    }
}

/// Returns how far a resize has come. A broker name refuses sends until it has learnt of the end, so each that has queues is
/// asked for that. One that does not answer takes no sends anyway.
async fn progress(
    context: &mut Context,
    members: &[String],
    topic: &str,
) -> Result<ResizeStatus, CliError> {
    let first = status(context, members, topic).await?;
    let names = first
        .queues
        .keys()
        .filter(|_| first.phase == ResizeStatus::DONE);
    for name in Vec::from_iter(names.cloned()) {
        match status(context, &[name], topic).await {
            Ok(other) if other.phase != ResizeStatus::DONE && other.wanted == first.wanted => {
                return Ok(other);
            }
            _ => {}
        }
    }
    Ok(first)
}

/// Asks the first of these broker names that answers.
async fn status(
    context: &mut Context,
    members: &[String],
    topic: &str,
) -> Result<ResizeStatus, CliError> {
    let (request, mut failure) = (
        CatalogRequest::Resize {
            topic: topic.to_owned(),
        },
        None,
    );
    for member in members {
        context.cluster.refresh();
        match context.ask_catalog(member, &request).await {
            Ok(mut answer) => {
                let none = || {
                    CliError::Failed(format!("there is no ordered topic {topic} in the catalog"))
                };
                return answer.resizes.pop().ok_or_else(none);
            }
            Err(error) => failure = Some(error),
        }
    }
    let why = or_nothing(failure);
    Err(CliError::Failed(format!(
        "{why}; a resize goes on by itself, and `raftmq topic resize {topic_word}` follows it",
        topic_word = shell_word(topic)
    )))
}

pub(super) async fn run(args: &ResizeArgs) -> Result<(), CliError> {
    let (mut context, topic) = (args.connect.context()?, &args.topic);
    let holders = context.brokers_of_topic(topic, &BrokerArgs::all()).await?;
    let found = holders
        .iter()
        .find_map(|name| Some((name.clone(), context.down.catalogs.get(name)?.clone())));
    let (entry, others) = found.ok_or_else(|| CliError::Failed(NO_CATALOG.to_owned()))?;
    if let Some(change) = args.change() {
        context.ask_catalog(&entry, &change).await?;
    }
    let members = Vec::from_iter(
        [entry.clone()]
            .into_iter()
            .chain(others.into_iter().filter(|name| *name != entry)),
    );
    let mut now = progress(&mut context, &members, topic).await?;
    let (wanted, mut told) = (now.wanted.clone(), String::new());
    let mut hint_at = Some(Instant::now() + HINT_AFTER);
    while now.phase != ResizeStatus::DONE && !args.no_wait {
        if now.phase == "preparing" && hint_at.take_if(|at| *at <= Instant::now()).is_some() {
            note(&format!(
                "A group that keeps up but commits rarely needs a longer pause: `raftmq topic update {topic_word} --attribute resize.pause=12`.",
                topic_word = shell_word(topic)
            ));
        }
        let waits = now.waits_for.join("; ");
        let line = match &*now.phase {
            "switched" => format!(
                "switched to {}; sends over remoting wait for {waits}",
                counts(&now.queues)
            ),
            _ => format!("resizing to {}; waiting for {waits}", counts(&now.wanted)),
        };
        if !waits.is_empty() && line != told {
            note(&line);
            told = line;
        }
        tokio::time::sleep(POLL).await;
        now = progress(&mut context, &members, topic).await?;
    }
    context.print(&now)?;
    match now.wanted == wanted {
        true => Ok(()),
        false => Err(CliError::Failed(format!(
            "topic {topic} was changed meanwhile, and does not have the queues {}",
            counts(&wanted)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`topic resize`", &ResizeStatus::default());
    }
}

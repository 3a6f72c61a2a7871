//! `raftmq top`: what a cluster does now: its brokers, the busiest topics, the groups that lag most.
//!
//! ```text
//!  survey (asks, a part of the topics and groups at a time) ──► overview ──► view (terminal)
//!                                                                  └───────► table, JSON, YAML
//! ```

mod load;
mod survey;
mod view;

use std::time::Duration;

use clap::Args;
use raftmq_host::terminal::{self, Event, Screen};
use raftmq_telemetry::health::{Finding, Verdict};
use serde::Serialize;

use self::load::BrokerLoad;
use self::survey::Survey;
use self::view::View;
use crate::brokers::BrokerArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::group::GroupLag;
use crate::listing::ListingArgs;
use crate::output::{Output, Report, Table, note};
use crate::topic::TopicStats;

/// `raftmq top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Maximum number of topics and of groups to print; a terminal shows all.
    #[arg(long, value_name = "N", default_value_t = 20)]
    limit: usize,
    #[command(flatten)]
    brokers: BrokerArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

/// The current state of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Overview {
    /// As `raftmq health` tells them.
    verdict: Verdict,
    problems: Vec<Finding>,
    /// The same as text, unless the cluster is healthy.
    #[serde(skip)]
    troubles: Option<String>,
    brokers: Vec<BrokerLoad>,
    /// Topics, the busiest first.
    topics: Vec<TopicStats>,
    /// Groups, those with the largest lag first.
    groups: Vec<GroupLag>,
}

impl Report for Overview {
    fn table(&self) -> Table {
        let brokers = self.brokers.iter().map(BrokerLoad::cells);
        let mut table = Table::of(BrokerLoad::HEADING, brokers);
        table.rows(
            TopicStats::HEADING,
            self.topics.iter().map(TopicStats::cells),
        );
        table.rows(GroupLag::HEADING, self.groups.iter().map(GroupLag::cells));
        if let Some(troubles) = &self.troubles {
            table.line(troubles);
        }
        table
    }
}

pub(crate) async fn run(args: &TopArgs) -> Result<(), CliError> {
    if args.listing.connect.output == Output::Table && Screen::is_possible() {
        return live(args).await;
    }
    let mut survey = Survey::default();
    let look = async |context: &mut Context| look(&mut survey, context, args).await;
    args.listing.print(look).await
}

async fn look(
    survey: &mut Survey,
    context: &mut Context,
    args: &TopArgs,
) -> Result<Overview, CliError> {
    let before = survey.missing();
    survey.go_on(context, &args.brokers, None).await?;
    for name in survey.missing().difference(&before) {
        note(&format!(
            "warning: broker name {name} is down, and not included"
        ));
    }
    let overview = survey.overview(args.limit);
    for group in &overview.groups {
        group.note_pause(context.output);
    }
    Ok(overview)
}

/// Shows the cluster on the terminal until the user quits.
async fn live(args: &TopArgs) -> Result<(), CliError> {
    // A broker without a leader is shown as such instead of being waited for.
    let mut context = args.listing.connect.context_with(Duration::ZERO)?;
    // If no server answers at all, fail like any other command.
    context.cluster.info().await?;
    let mut survey = Survey::default();
    let mut view = View::default();
    let mut pause = Duration::ZERO;
    let mut screen = Screen::open().map_err(CliError::Output)?;
    loop {
        let looked = {
            let next = async {
                tokio::time::sleep(pause).await;
                context.cluster.refresh();
                let budget = Some(survey::BUDGET);
                survey.go_on(&mut context, &args.brokers, budget).await
            };
            tokio::pin!(next);
            loop {
                let (_, rows) = terminal::size();
                screen.draw(&view.lines(rows)).map_err(CliError::Output)?;
                tokio::select! { biased;
                    event = screen.event() => match event {
                        Event::Key(key) if view.press(key) => {}
                        Event::Resized => {}
                        Event::Key(_) | Event::End => return Ok(()),
                    },
                    looked = &mut next => break looked,
                }
            }
        };
        match looked {
            Ok(()) => view.show(&survey.overview(usize::MAX)),
            // Keep the last view and ask again.
            Err(error) => view.tell(&error),
        }
        pause = args.listing.pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`top`", &Overview::default());
        let broker = BrokerLoad::default();
        assert_documented("`top`, each of `brokers`", &broker);
    }

    #[test]
    fn one_table_follows_the_other() {
        let overview = Overview {
            topics: vec![TopicStats::default()],
            ..Overview::default()
        };
        let table = overview.table();
        let headings: Vec<&str> = table
            .lines()
            .filter_map(|line| line.split(' ').next())
            .filter(|word| word.chars().all(char::is_uppercase) && !word.is_empty())
            .collect();
        assert_eq!(headings, ["BROKER", "TOPIC", "GROUP"]);
    }
}

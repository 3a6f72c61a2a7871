//! Dead letters by group: messages whose retries are used up.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_remoting::{
    body::{GroupTotals, MessageSelection},
    name,
};
use serde::Deserialize;

use super::{Console, Frame, Problem, listing::Listing, names::Names, render};

/// Query of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    group: String,
    /// A text that bodies must contain.
    body: String,
    before: String,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "dead_letters.html")]
struct DeadLettersPage {
    frame: Frame,
    /// Groups with dead letters, the one with the most first.
    groups: Vec<GroupTotals>,
    /// The selected group.
    group: String,
    body: String,
    listing: Listing,
}

impl DeadLettersPage {
    /// Counts the dead letters of the selected group that were not redriven.
    fn open(&self) -> u64 {
        let own = self.groups.iter().find(|row| row.name == self.group);
        own.map_or(0, |row| row.dead.saturating_sub(row.redriven))
    }
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let totals = Names::of(&console).await.group_totals(&console, "").await?;
    let mut groups = totals.summed();
    groups.retain(|group| group.dead > 0);
    groups.sort_by_key(|group| std::cmp::Reverse(group.dead));
    let group = match (options.group, &groups[..]) {
        (group, _) if !group.is_empty() => group,
        // A single group needs no selection.
        (_, [only]) if console.access().may_read(&name::dlq_topic(&only.name)) => only.name.clone(),
        _ => String::new(),
    };
    let mut listing = Listing {
        notes: totals.notes,
        ..Listing::default()
    };
    if !group.is_empty() {
        let (topic, mut selection) = (name::dlq_topic(&group), MessageSelection::default());
        console.check_readable(&topic)?;
        selection.containing.clone_from(&options.body);
        listing = Listing::of(&console, &topic, &selection, &options.before).await?;
    }
    let overview = console.overview().await;
    let frame = Frame::new(
        &console,
        &headers,
        &overview,
        ("/dead-letters", "Dead letters"),
    );
    let page = DeadLettersPage {
        frame: frame.with_notice(options.done.as_deref()),
        groups,
        group,
        body: options.body,
        listing,
    };
    render(&page.frame, &page)
}

//! Dead letters by group: messages whose retries are used up.

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use raftmq_remoting::name;
use serde::Deserialize;

use super::{Console, Frame, Problem, render};
use crate::read::{
    groups::{self, GroupRow},
    messages::{MessageRow, Wanted, newest},
    shows_group, topics,
};

/// Query of the page.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    group: String,
    before: Option<u64>,
    done: Option<String>,
}

#[derive(Template)]
#[template(path = "dead_letters.html")]
struct DeadLettersPage {
    frame: Frame,
    /// Groups with dead letters, the one with the most first.
    groups: Vec<GroupRow>,
    /// The selected group.
    group: String,
    messages: Vec<MessageRow>,
    older: Option<u64>,
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let mut groups = console
        .read(|access| groups::list(access, "", |group| shows_group(access, group)))
        .await?;
    groups.retain(|group| group.dead > 0);
    groups.sort_by_key(|group| std::cmp::Reverse(group.dead));
    let group = match (options.group, &groups[..]) {
        (group, _) if !group.is_empty() => group,
        // A single group needs no selection.
        (_, [only]) if console.access().may_read(&name::dlq_topic(&only.name)) => only.name.clone(),
        _ => String::new(),
    };
    let (mut messages, mut has_more) = (Vec::new(), false);
    let topic = name::dlq_topic(&group);
    if !group.is_empty() {
        console.check_readable(&topic)?;
    }
    if !group.is_empty() && topics::config(console.access(), &topic).is_some() {
        let wanted = Wanted {
            before: options.before,
            ..Wanted::default()
        };
        let read = console.read(move |access| newest(access, &topic, wanted));
        (messages, has_more) = read.await??;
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
        older: messages
            .last()
            .map(|last| last.physical_offset)
            .filter(|_| has_more),
        groups,
        group,
        messages,
    };
    render(&page.frame, &page)
}

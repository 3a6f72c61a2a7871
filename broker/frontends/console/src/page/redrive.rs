//! Sends dead letters to their group again, under all broker names. The brokers remember which, so a form that is sent
//! twice, or again after a failure, sends none twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use askama::Template;
use axum::{extract::Extension, http::HeaderMap, response::Response};
use raftmq_auth::{Action, Permission};
use raftmq_remoting::{
    body::{RedriveProgress, RedriveSelection},
    name, request,
};
use serde::Deserialize;
use tokio::time::Instant;

use super::{
    Console, Frame, Problem, done,
    names::{Names, Offsets, json},
    render, requests,
};
use crate::guard::Change;

/// How long one form works before it shows its progress.
const ROUND: Duration = Duration::from_millis(700);
/// Most messages to choose with one form: those of two pages.
const CHOSEN_MAX: usize = 100;

fn check_rights(console: &Console, group: &str) -> Result<(), Problem> {
    console.check_readable(&name::dlq_topic(group))?;
    console.require(Permission::group(Action::Subscribe, group))
}

/// Sends the selected dead letters. The form has one `group`, and an `at` for each message.
pub(super) async fn chosen(
    Extension(console): Extension<Console>,
    Change(fields): Change<Vec<(String, String)>>,
) -> Result<Response, Problem> {
    let values = |name: &'static str| {
        let named = fields.iter().filter(move |(field, _)| field == name);
        named.map(|(_, value)| value.as_str())
    };
    let (group, names) = (
        values("group").next().unwrap_or_default(),
        Names::of(&console).await,
    );
    let mut chosen: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    for word in values("at") {
        let (name, offset) = Offsets::one(word, &names.own)?;
        chosen.entry(name).or_default().insert(offset);
    }
    if group.is_empty() || chosen.is_empty() {
        return Err(Problem::bad(
            "Choose the messages to send to the group again.",
        ));
    }
    if chosen.values().map(BTreeSet::len).sum::<usize>() > CHOSEN_MAX {
        return Err(Problem::bad(format!(
            "At most {CHOSEN_MAX} messages are sent at a time."
        )));
    }
    check_rights(&console, group)?;
    let mut sent = 0;
    for (name, offsets) in chosen {
        let outcome = send_chosen(&console, &names, (&name, group), offsets, &mut sent).await;
        outcome.map_err(|problem| match sent {
            0 => problem,
            _ => Problem {
                title: format!("Only {sent} of the messages were sent"),
                text: format!("{}: {}", problem.title, problem.text),
                ..problem
            },
        })?;
    }
    let said = if sent == 0 { "resent-none" } else { "resent" };
    Ok(done("/dead-letters", &[("group", group), ("done", said)]))
}

pub(super) async fn send_chosen(
    console: &Console,
    names: &Names,
    (name, group): (&str, &str),
    offsets: BTreeSet<u64>,
    sent: &mut u64,
) -> Result<(), Problem> {
    let selection = RedriveSelection {
        chosen: Some(Vec::from_iter(offsets)),
        ..RedriveSelection::default()
    };
    // Each request sends one at least, unless another redrive was faster.
    for _ in 0..2 * CHOSEN_MAX {
        let answer =
            requests::change_at(console, names, name, request::redrive(group, &selection)).await?;
        let progress: RedriveProgress = json(answer).ok_or_else(requests::unanswered)?;
        *sent += progress.sent;
        if progress.left == 0 {
            return Ok(());
        }
    }
    Err(requests::unanswered())
}

/// The form for all dead letters. The page of its progress sends it again, until none is left.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct All {
    group: String,
    /// Where the logs ended at the first request.
    before: String,
    sent: u64,
}

#[derive(Template)]
#[template(path = "redrive.html")]
struct ProgressPage {
    frame: Frame,
    form: All,
    left: u64,
    /// The broker names that have failed, and why.
    notes: Vec<String>,
}

pub(super) async fn all(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
    Change(mut form): Change<All>,
) -> Result<Response, Problem> {
    if form.group.is_empty() {
        return Err(Problem::bad("Name the group."));
    }
    check_rights(&console, &form.group)?;
    let (names, began) = (Names::of(&console).await, Instant::now());
    let mut before = Offsets::parse(&form.before, &names.own)?;
    let (left, notes) = loop {
        let request_for = |name: &str| {
            let selection = RedriveSelection {
                before: before.0.get(name).copied(),
                ..RedriveSelection::default()
            };
            Some(request::redrive(&form.group, &selection))
        };
        let gathered = names
            .gather(&console, request_for, json::<RedriveProgress>)
            .await?;
        let mut left = 0_u64;
        for (name, progress) in gathered.answers {
            (form.sent, left) = (
                form.sent.saturating_add(progress.sent),
                left.saturating_add(progress.left),
            );
            before.0.insert(name, progress.before);
        }
        if left == 0 || began.elapsed() >= ROUND {
            break (left, gathered.notes);
        }
    };
    console.access().catch_up().await;
    form.before = before.text();
    let overview = console.overview().await;
    let frame = Frame::new(&console, &headers, &overview, ("/dead-letters", "Redrive"));
    let page = ProgressPage {
        frame,
        form,
        left,
        notes,
    };
    render(&page.frame, &page)
}

//! The members of the group, and changes to them, each of which must be confirmed.

use std::iter::once;

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::{HeaderMap, StatusCode},
    response::Response,
};
use raftmq_auth::{Action, Permission};
use raftmq_monitoring::report::Report;
use serde::Deserialize;

use super::{Console, Frame, Problem, confirm::Confirmation, done, render};
use crate::{
    guard::Change,
    members::{self, Plan, Step, Wanted},
    overview::{MemberRow, Overview},
};

/// Path of the members page.
const PATH: &str = "/members";
/// Targets of forms.
const CHANGE: &str = "/members/change";
const ADD: &str = "/members/add";

#[derive(Template)]
#[template(path = "members.html")]
struct MembersPage<'a> {
    frame: Frame,
    /// How many voters must respond, and how many do.
    quorum: String,
    is_joint: bool,
    is_led: bool,
    rows: Vec<Row<'a>>,
}

struct Row<'a> {
    member: &'a MemberRow,
    /// Changes that can be made now: label and URL.
    actions: Vec<(String, String)>,
}

/// Query of the page.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Options {
    done: Option<String>,
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let overview = console.overview().await;
    let frame = Frame::new(&console, &headers, &overview, (PATH, "Members"));
    let is_raft_group = frame.settings.is_raft_group;
    // This broker believes in a silent leader for a few seconds, and the view of the cluster may know better.
    let mut names = frame.names().iter();
    let is_leaderless =
        names.any(|name| name.broker == frame.settings.broker && name.leader.is_none());
    let is_gone = is_leaderless
        && overview
            .leader()
            .is_some_and(|leader| leader.report.is_none());
    let rows = overview.members.iter().map(|member| Row {
        member,
        actions: match is_gone {
            true => Vec::new(),
            false => actions(&overview, member.id, is_raft_group),
        },
    });
    let page = MembersPage {
        quorum: members::quorum_text(&overview, is_raft_group),
        is_joint: overview.is_joint,
        is_led: overview.leader().is_some() && !is_gone,
        rows: rows.collect(),
        frame: frame.with_notice(options.done.as_deref()),
    };
    render(&page.frame, &page)
}

/// Returns the changes to a member that can be made now.
fn actions(overview: &Overview, id: u64, is_raft_group: bool) -> Vec<(String, String)> {
    let others = overview.members.iter();
    // Only silent voters are offered for replacement; others can be removed on their own.
    let lost = others.filter(|other| other.is_voter && other.report.is_none());
    let places = once(None).chain(lost.map(|lost| Some(lost.id)));
    let wanted = |step, instead_of| Wanted {
        step,
        id,
        instead_of,
    };
    let all = once(wanted(Step::Lead, None))
        .chain(places.map(|instead_of| wanted(Step::Vote, instead_of)))
        .chain(once(wanted(Step::Leave, None)));
    all.filter_map(|wanted| {
        let plan = members::plan(overview, wanted, is_raft_group)?;
        plan.change.is_ok().then(|| (plan.button, address(wanted)))
    })
    .collect()
}

/// Returns the URL of a change's confirmation page.
fn address(wanted: Wanted) -> String {
    let Wanted {
        step,
        id,
        instead_of,
    } = wanted;
    let place = instead_of.map(|lost| format!("&instead_of={lost}"));
    let place = place.unwrap_or_default();
    format!("{CHANGE}?step={}&id={id}{place}", step.name())
}

/// A change to a member, as selected for confirmation and in the form.
#[derive(Debug, Deserialize)]
pub(super) struct Choice {
    step: Step,
    id: u64,
    instead_of: Option<u64>,
    /// The voters when the confirmation page was shown.
    #[serde(default)]
    seen: String,
}

impl Choice {
    fn plan(&self, console: &Console, overview: &Overview) -> Result<Plan, Problem> {
        let wanted = Wanted {
            step: self.step,
            id: self.id,
            instead_of: self.instead_of,
        };
        let is_raft_group = console.access().settings().is_raft_group;
        members::plan(overview, wanted, is_raft_group).ok_or_else(|| {
            let text = "The group may have changed: the members page shows its current members.";
            Problem::new(StatusCode::NOT_FOUND, "There is no such member", text)
        })
    }
}

pub(super) async fn preview(
    Extension(console): Extension<Console>,
    Query(choice): Query<Choice>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let overview = console.overview().await;
    let plan = choice.plan(&console, &overview)?;
    let mut fields = vec![
        ("step", choice.step.name().to_owned()),
        ("id", choice.id.to_string()),
        ("seen", members::voters_text(&overview)),
    ];
    fields.extend(choice.instead_of.map(|id| ("instead_of", id.to_string())));
    let frame = Frame::new(&console, &headers, &overview, (PATH, plan.question.clone()));
    let is_danger = choice.step == Step::Leave;
    question(frame, &overview, plan, (CHANGE, fields, is_danger))
}

/// Renders the confirmation page of a change.
fn question(
    frame: Frame,
    overview: &Overview,
    plan: Plan,
    (action, fields, is_danger): (&'static str, Vec<(&'static str, String)>, bool),
) -> Result<Response, Problem> {
    // The command needs the leader's HTTP port.
    let leader = overview.leader().and_then(MemberRow::console);
    let leader = leader.unwrap_or_default();
    let leader = leader.trim_start_matches("http://");
    let page = Confirmation {
        frame,
        question: plan.question,
        effects: plan.effects,
        warnings: plan.warnings,
        refusal: plan.change.err(),
        command: format!("raftmq admin {} --address {leader}", plan.command),
        button: plan.button,
        is_danger,
        action,
        fields,
        back: PATH.to_owned(),
    };
    page.page()
}

pub(super) async fn change(
    Extension(console): Extension<Console>,
    Change(choice): Change<Choice>,
) -> Result<Response, Problem> {
    console.require(Permission::cluster(Action::Update))?;
    let overview = console.overview().await;
    let plan = choice.plan(&console, &overview)?;
    if choice.seen != members::voters_text(&overview) {
        return Err(conflict(
            "The voters have changed. Check again what the change would do.",
        ));
    }
    make(&console, plan).await?;
    let said = match choice.step {
        Step::Lead => "handed-over",
        Step::Vote => "member-votes",
        Step::Leave => "member-left",
    };
    Ok(done(PATH, &[("done", said)]))
}

async fn make(console: &Console, plan: Plan) -> Result<(), Problem> {
    let change = plan.change.map_err(conflict)?;
    tracing::info!(%change, "console: change the members");
    let made = console.access().change_members(change).await;
    made.map_err(|reason| {
        tracing::warn!(reason, "console: the members were not changed");
        Problem::new(
            StatusCode::CONFLICT,
            "The leader did not confirm it",
            reason,
        )
    })
}

fn conflict(reason: impl Into<String>) -> Problem {
    Problem::new(StatusCode::CONFLICT, "Nothing was changed", reason)
}

/// Form for a broker to add.
#[derive(Debug, Deserialize)]
pub(super) struct Newcomer {
    address: String,
    /// The incarnation of its disk when the confirmation page was shown.
    #[serde(default)]
    seen: String,
}

/// Only as a form, not by URL: otherwise other sites could make this broker connect to any address.
pub(super) async fn look(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
    Change(newcomer): Change<Newcomer>,
) -> Result<Response, Problem> {
    let report = visit(&console, &newcomer.address).await?;
    let overview = console.overview().await;
    let plan = take_in(&console, &overview, &report);
    let fields = vec![("address", newcomer.address), ("seen", report.incarnation)];
    let frame = Frame::new(&console, &headers, &overview, (PATH, plan.question.clone()));
    question(frame, &overview, plan, (ADD, fields, false))
}

pub(super) async fn add(
    Extension(console): Extension<Console>,
    Change(newcomer): Change<Newcomer>,
) -> Result<Response, Problem> {
    let report = visit(&console, &newcomer.address).await?;
    if report.incarnation != newcomer.seen {
        return Err(conflict(
            "Another broker answers there now, or it has another disk. Look at it again.",
        ));
    }
    let overview = console.overview().await;
    make(&console, take_in(&console, &overview, &report)).await?;
    Ok(done(PATH, &[("done", "member-added")]))
}

fn take_in(console: &Console, overview: &Overview, newcomer: &Report) -> Plan {
    members::take_in(
        overview,
        newcomer,
        console.access().settings().is_raft_group,
    )
}

async fn visit(console: &Console, address: &str) -> Result<Report, Problem> {
    console.require(Permission::cluster(Action::Update))?;
    let address = address.trim();
    let found = console.access().visit(address.to_owned()).await;
    found.map_err(|reason| {
        let title = format!("No broker of this group was found at {address}");
        let text = format!(
            "{reason}. Is this the address of its Raft port, as its own entry in dLegerPeers has it, and \
             does it run with the same brokerClusterName and dLegerGroup?"
        );
        Problem::new(StatusCode::CONFLICT, title, text)
    })
}

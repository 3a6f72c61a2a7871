//! Overview of the group: leader, activity, lag, disk usage and recent events.

use askama::Template;
use axum::{extract::Extension, http::HeaderMap, response::Response};
use raftmq_remoting::body::GroupTotals;
use raftmq_telemetry::{problem::Reason, status::ArchiveStatus};

use super::{Console, Frame, Problem, render};
use crate::{
    access::{Access, Settings},
    chart::{Chart, draw},
    overview::{Health, MemberRow, Overview},
    read::{shows_topic, topics::Kind},
    report::{Election, Repair, Sample},
    text::{Count, Latency, Rate, Size, Span, encoded, node_name, plural},
};

/// Most groups and topics on the page.
const GROUPS_SHOWN: usize = 8;
const TOPICS_SHOWN: usize = 8;
/// Most elections and repairs on the page.
const ELECTIONS_SHOWN: usize = 6;
const REPAIRS_SHOWN: usize = 6;
/// Disk usage from which to warn. Unit: percent. `diskMaxUsedSpaceRatio` is 75 by default; above
/// it, retention deletes at any hour.
const DISK_WARN_PERCENT: u64 = 80;
/// Lag of the archive from which to warn. Unit: ms.
const ARCHIVE_WARN_MS: u64 = 60_000;

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage<'a> {
    frame: Frame,
    /// CSS class, statement and explanation.
    verdict: (&'static str, String, String),
    concerns: Vec<Concern>,
    charts: Vec<Chart>,
    members: &'a [MemberRow],
    /// Topics with the most sends; `None` if no leader responds.
    topics: Option<Vec<(&'a str, Rate)>>,
    groups: Vec<GroupTotals>,
    /// The largest lag, which sets the scale of the bars.
    lag_max: u64,
    elections: Vec<Election>,
    /// Repaired damage, newest first, with the name of the member.
    repairs: Vec<(&'a str, Repair)>,
    /// As this member knows it.
    archive: Option<ArchiveStatus>,
    /// Whether this member leads, and so knows the lag of the archive.
    is_leader: bool,
    now_ms: u64,
}

/// Something that needs attention.
struct Concern {
    class: &'static str,
    text: String,
    /// URL with more details; empty if they are on this page.
    link: String,
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let overview = console.overview().await;
    let groups = console.groups().await?;
    let archive = console.access().archive();
    let mut concerns = concerns(&overview, &groups);
    concerns.extend(archive.iter().flat_map(archive_concerns));
    let behind = groups.iter().filter(|group| group.lag > 0);
    let groups: Vec<GroupTotals> = behind.take(GROUPS_SHOWN).cloned().collect();
    let now_ms = console.access().now_ms();
    let frame = Frame::new(&console, &headers, &overview, ("/", "Cluster"));
    let page = ClusterPage {
        verdict: verdict(&overview, &frame.settings),
        concerns,
        charts: charts(&overview, now_ms),
        members: &overview.members,
        topics: busiest_topics(&overview, console.access()),
        lag_max: groups.iter().map(|group| group.lag).max().unwrap_or(1),
        groups,
        elections: {
            let newest = overview.elections.iter().rev().take(ELECTIONS_SHOWN);
            newest.copied().collect()
        },
        repairs: repairs(&overview),
        archive,
        is_leader: overview.leader().is_some_and(|leader| leader.is_here),
        now_ms,
        frame,
    };
    render(&page.frame, &page)
}

/// Describes the group's health: CSS class, statement and explanation.
fn verdict(overview: &Overview, settings: &Settings) -> (&'static str, String, String) {
    let broker = &settings.broker;
    match &overview.health {
        Health::Led { leader } => {
            let title = format!("{} leads {broker}", node_name(leader));
            ("good", title, spare_members(overview))
        }
        Health::NoQuorum { .. } if !settings.is_raft_group => (
            "bad",
            format!("{broker} has lost its master"),
            "Nothing can be sent; slaves still deliver the messages they have. Start the master, \
            or make a slave the master: raftmq admin promote."
                .to_owned(),
        ),
        Health::Electing => (
            "warn",
            format!("{broker} has no leader"),
            "Enough members answer to elect one within a second or two. Sends wait for it."
                .to_owned(),
        ),
        Health::NoQuorum { answering, voters } => (
            "bad",
            format!("{broker} has lost its quorum"),
            format!(
                "{answering} of {voters} voters answer this broker, and {} are needed. Nothing can be sent \
                 or committed; what is stored can still be read. Start the missing brokers.",
                voters / 2 + 1
            ),
        ),
        Health::Unformed => (
            "warn",
            format!("{broker} is not formed yet"),
            "This broker is waiting for the list of members.".to_owned(),
        ),
    }
}

/// Describes how many failures a group with a leader can tolerate.
fn spare_members(overview: &Overview) -> String {
    let members = &overview.members;
    let silent = |votes: bool| {
        let silent = members.iter().filter(|member| member.report.is_none());
        silent.filter(|member| member.is_voter == votes).count()
    };
    let voters = members.iter().filter(|member| member.is_voter).count();
    // How many more voters may fail before the quorum is lost.
    let spare = (voters.saturating_sub(1) / 2).saturating_sub(silent(true));
    match (members.len(), silent(true), silent(false)) {
        (1, _, _) => "It is the only member: messages are on one disk.".to_owned(),
        (members, 0, 0) => format!("All {members} members answer."),
        (_, 0, _) => "Messages are accepted. All voters answer.".to_owned(),
        _ => match spare {
            0 => "Messages are accepted, but no longer if one more voter fails.".to_owned(),
            1 => "Messages are accepted, even if one more voter fails.".to_owned(),
            _ => format!("Messages are accepted, even if {spare} more voters fail."),
        },
    }
}

/// Returns the topics of applications with the most sends.
fn busiest_topics<'a>(overview: &'a Overview, access: &dyn Access) -> Option<Vec<(&'a str, Rate)>> {
    let settings = &access.settings();
    let report = overview.leader()?.report.as_ref()?;
    let topics = report.busiest_topics.iter();
    let topics = topics.filter(|(topic, _)| {
        Kind::of(topic, settings) == Kind::Normal && shows_topic(access, topic)
    });
    let topics = topics.map(|(topic, rate)| (topic.as_str(), Rate(*rate)));
    Some(topics.take(TOPICS_SHOWN).collect())
}

/// Returns recent repairs of damaged data.
fn repairs(overview: &Overview) -> Vec<(&str, Repair)> {
    let members = overview.members.iter();
    let mut repairs: Vec<(&str, Repair)> = members
        .flat_map(|member| {
            let repairs = member.report.iter().flat_map(|report| &report.repairs);
            repairs.map(move |repair| (member.name.as_str(), *repair))
        })
        .collect();
    repairs.sort_by_key(|(_, repair)| std::cmp::Reverse(repair.at_ms));
    repairs.truncate(REPAIRS_SHOWN);
    repairs
}

fn archive_concerns(archive: &ArchiveStatus) -> Vec<Concern> {
    let ArchiveStatus {
        problem,
        gaps,
        lag_ms,
        ..
    } = archive;
    let gap = || {
        let parts = plural(u64::from(*gaps), "part");
        format!(
            "The archive lacks {gaps} {parts} of the log: the disk was too full to wait for the upload."
        )
    };
    let texts = [
        (!problem.is_empty()).then(|| format!("The archive fails: {problem}")),
        (*lag_ms >= ARCHIVE_WARN_MS).then(|| format!("The archive is {} behind.", Span(*lag_ms))),
        (*gaps > 0).then(gap),
    ];
    let concern = |text| Concern {
        class: "warn",
        text,
        link: String::new(),
    };
    texts.into_iter().flatten().map(concern).collect()
}

fn concerns(overview: &Overview, groups: &[GroupTotals]) -> Vec<Concern> {
    let mut concerns = Vec::new();
    let mut add = |class, text, link| concerns.push(Concern { class, text, link });
    for member in &overview.members {
        let name = &member.name;
        let Some(report) = &member.report else {
            add("bad", format!("{name} does not answer."), String::new());
            continue;
        };
        for problem in &report.problems {
            let is_felt = problem.refuses_sends || problem.stops_deliveries;
            let class = if is_felt { "bad" } else { "warn" };
            add(
                class,
                format!("{name}: {}.", problem.message),
                String::new(),
            );
        }
        // Below feature level 7, members report no problems.
        let has = |reason: Reason| {
            report
                .problems
                .iter()
                .any(|one| one.reason == reason.name())
        };
        if report.is_disk_full && !has(Reason::DiskFull) {
            let text = format!("The disk of {name} is full: it refuses messages.");
            add("bad", text, String::new());
        } else if let Some(percent) = member
            .disk_percent()
            .filter(|used| *used >= DISK_WARN_PERCENT && !report.is_disk_full)
        {
            let free = Size(report.disk_free_bytes);
            let text = format!("The disk of {name} is {percent} % full; {free} are left.");
            add("warn", text, String::new());
        }
        if report.damaged_places > 0 && !has(Reason::LogGap) {
            let places = plural(report.damaged_places, "place");
            let damaged = Count(report.damaged_places);
            let text =
                format!("The log of {name} has {damaged} damaged {places}, not repaired yet.");
            add("warn", text, String::new());
        }
        if member.is_behind() {
            let behind = Count(member.behind.unwrap_or_default());
            let text = format!("{name} is {behind} entries behind the leader.");
            add("warn", text, String::new());
        }
    }
    let dead: Vec<&GroupTotals> = groups
        .iter()
        .filter(|group| group.dead > group.redriven)
        .collect();
    let letters = dead.iter().map(|group| group.dead).sum();
    if let [first, rest @ ..] = &dead[..] {
        let link = match rest {
            [] => format!("/dead-letters?group={}", encoded(&first.name)),
            _ => "/dead-letters".to_owned(),
        };
        let whose = match rest {
            [] => first.name.clone(),
            _ => format!("{} groups", dead.len()),
        };
        let word = plural(letters, "dead letter");
        add(
            "warn",
            format!("{} {word} of {whose}.", Count(letters)),
            link,
        );
    }
    concerns
}

fn charts(overview: &Overview, now_ms: u64) -> Vec<Chart> {
    // The last interval for which every member has finished its sample.
    let newest = (now_ms / Sample::SPAN_MS).saturating_sub(2);
    let seconds = Sample::SPAN_MS as f64 / 1000.0;
    let stored = |sample: &Sample| Some(sample.stored as f64 / seconds);
    let pulled = |sample: &Sample| Some(sample.pulled as f64 / seconds);
    // Without sends there is no latency.
    let took = |us: u64| (us > 0).then_some(us as f64);
    let median = |sample: &Sample| took(sample.p50_us);
    let slowest = |sample: &Sample| took(sample.p99_us);
    let rate = |value: f64| format!("{}/s", Rate(value));
    let latency = |value: f64| Latency(value as u64).to_string();
    let draw = |title, series, show| draw(title, &overview.samples, newest, series, show);
    vec![
        draw("Sent", &[("a", "messages sent", &stored)], &rate),
        draw("Delivered", &[("b", "messages delivered", &pulled)], &rate),
        draw(
            "Send latency",
            &[("c", "p99", &slowest), ("a", "median", &median)],
            &latency,
        ),
    ]
}

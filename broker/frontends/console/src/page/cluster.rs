//! The first page: the health of the cluster, its lag and its busiest topics, and then the own broker name in detail.

use std::collections::BTreeMap;

use askama::Template;
use axum::{extract::Extension, http::HeaderMap, response::Response};
use raftmq_monitoring::report::{Election, Repair, Sample};
use raftmq_remoting::body::{GroupTotals, TopicSelection};
use raftmq_telemetry::{
    health::{Cause, Finding},
    status::ArchiveStatus,
};

use super::{Console, Frame, Problem, names::Names, render};
use crate::{
    chart::{Chart, draw},
    overview::{Health, MemberRow, Overview},
    read::{shows_topic, topics::Kind},
    text::{Latency, Rate, encoded, node_name},
};

/// Most groups and topics on the page.
const GROUPS_SHOWN: usize = 8;
const TOPICS_SHOWN: usize = 8;
/// Most elections and repairs on the page.
const ELECTIONS_SHOWN: usize = 6;
const REPAIRS_SHOWN: usize = 6;
/// Busiest topics requested from each other broker name. Some may be its own, which are not shown.
const TOPICS_ASKED: usize = 24;

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage<'a> {
    frame: Frame,
    /// Who leads the own broker name, and how many failures it bears.
    lead: String,
    /// The broker names that are missing from the lag, and why.
    notes: Vec<String>,
    charts: Vec<Chart>,
    members: &'a [MemberRow],
    /// Topics with the most sends.
    topics: Vec<(String, Rate)>,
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

/// Returns the URL of the page with the details of a finding.
fn link(finding: &Finding) -> Option<String> {
    if finding.is(Cause::TransactionsHang) {
        return Some("/waiting".to_owned());
    }
    let group = encoded(finding.group.as_deref().filter(|group| !group.is_empty())?);
    Some(match finding.is(Cause::DeadLetters) {
        true => format!("/dead-letters?group={group}"),
        false => format!("/group?name={group}"),
    })
}

pub(super) async fn show(
    Extension(console): Extension<Console>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let totals = async {
        let (names, mut busiest) = (Names::of(&console).await, TopicSelection::default());
        busiest.busiest = TOPICS_ASKED;
        let (groups, topics) = tokio::join!(
            names.group_totals(&console, ""),
            names.topic_totals(&console, &busiest)
        );
        let others = topics?
            .answers
            .into_iter()
            .filter(|(name, _)| *name != names.own);
        let rates = others
            .flat_map(|(_, rows)| rows)
            .map(|row| (row.config.topic_name, row.rate));
        Ok::<_, Problem>((groups?, Vec::from_iter(rates)))
    };
    let (overview, totals) = tokio::join!(console.overview_with_view(), totals);
    let ((totals, rates), archive) = (totals?, console.access().archive());
    let behind = totals.summed().into_iter().filter(|group| group.lag > 0);
    let groups: Vec<GroupTotals> = behind.take(GROUPS_SHOWN).collect();
    let now_ms = console.access().now_ms();
    let frame = Frame::new(&console, &headers, &overview, ("/", "Cluster"));
    let page = ClusterPage {
        lead: lead(&overview, &frame.settings.broker),
        notes: totals.notes,
        charts: charts(&console, &overview, now_ms),
        members: &overview.members,
        topics: busiest_topics(&console, &overview, rates),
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

fn lead(overview: &Overview, broker: &str) -> String {
    match &overview.health {
        Health::Led { leader } => format!(
            "{} leads {broker}. {}",
            node_name(leader),
            spare_members(overview)
        ),
        Health::Electing | Health::NoQuorum { .. } => {
            format!(
                "This broker knows no leader of {broker}. What it has stored can still be read."
            )
        }
        Health::Unformed => "This broker is waiting for the list of members.".to_owned(),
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

/// Returns the topics of applications with the most sends. `elsewhere` are the rates of the other broker names.
fn busiest_topics(
    console: &Console,
    overview: &Overview,
    elsewhere: Vec<(String, f64)>,
) -> Vec<(String, Rate)> {
    let (access, mut sums) = (console.access(), BTreeMap::<String, f64>::new());
    let report = overview.leader().and_then(|leader| leader.report.as_ref());
    let own = report
        .into_iter()
        .flat_map(|report| report.busiest_topics.clone());
    for (topic, rate) in own.chain(elsewhere) {
        *sums.entry(topic).or_default() += rate;
    }
    let settings = access.settings();
    sums.retain(|topic, _| {
        Kind::of(topic, &settings) == Kind::Normal && shows_topic(access, topic)
    });
    let mut topics = Vec::from_iter(sums.into_iter().map(|(topic, rate)| (topic, Rate(rate))));
    topics.sort_by(|(_, one), (_, other)| other.0.total_cmp(&one.0));
    topics.truncate(TOPICS_SHOWN);
    topics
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

fn charts(console: &Console, overview: &Overview, now_ms: u64) -> Vec<Chart> {
    let (mut samples, own) = (overview.samples.clone(), console.access().settings().broker);
    console.shared.surveys.add_samples(&own, &mut samples);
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
    let draw = |title, series, show| draw(title, &samples, (newest, Sample::KEPT), series, show);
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

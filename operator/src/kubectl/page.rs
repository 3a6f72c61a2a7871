//! Renders a report as text: groups and brokers, the operator's conditions, Events, and advice. Pure.

use std::collections::BTreeSet;

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};
use raftmq_telemetry::human;

use super::{
    report::{GroupReport, Lead, MemberReport, Report, Told},
    seen::{Operator, Security},
};
use crate::crd::{ArchiveStatus, DrainPhase};

/// Placeholder for an unknown value.
const BLANK: &str = "-";

/// Renders the page about one cluster. The last line says what to do.
pub(super) fn page(report: &Report, now: Timestamp) -> String {
    let mut parts = vec![headline(report)];
    // A table of brokers that are stopped on purpose would look like a failure.
    if !report.is_hibernated() {
        parts.push(health(report));
        parts.extend(report.groups.iter().map(group));
    }
    parts.push(operator(report, now));
    if !report.events.is_empty() {
        let rows = report.events.iter().map(|event| told(event, now));
        parts.push(format!("Events\n{}", table(rows.collect())));
    }
    if !report.unseen.is_empty() {
        let lines = report.unseen.iter().map(|line| format!("  {line}\n"));
        parts.push(format!("Not seen\n{}", lines.collect::<String>()));
    }
    parts.push(format!("To do: {}\n", report.to_do));
    parts.join("\n")
}

/// Renders several clusters, one per line.
pub(super) fn overview(reports: &[Report]) -> String {
    let head = ["NAMESPACE", "NAME", "SERVES", "READY", "TO DO"].map(str::to_owned);
    let rows = reports.iter().map(|report| {
        let members = || report.groups.iter().flat_map(|group| &group.members);
        let ready = members().filter(|member| is_well(member)).count();
        vec![
            report.namespace.clone(),
            report.name.clone(),
            match verdict(report) {
                _ if report.is_hibernated() => "no",
                Verdict::Serves => "yes",
                Verdict::Not(_) => "NO",
                Verdict::Unknown => "?",
            }
            .to_owned(),
            format!("{ready}/{}", members().count()),
            report.to_do.clone(),
        ]
    });
    let rows = std::iter::once(head.to_vec()).chain(rows);
    table(rows.collect())
}

/// Whether a broker works. Without permission to read pods, only the broker's own report counts.
fn is_well(member: &MemberReport) -> bool {
    let is_running = member
        .pod_status
        .as_deref()
        .is_none_or(|status| status == "Running");
    is_running && member.trouble.is_none() && member.problems.is_empty()
}

/// Whether all groups take messages.
enum Verdict<'a> {
    Serves,
    /// The groups that do not.
    Not(Vec<&'a str>),
    Unknown,
}

/// A group whose leader refuses sends does not count as taking messages.
fn verdict(report: &Report) -> Verdict<'_> {
    let is_led = |group: &&GroupReport| group.lead == Lead::Serves && !group.refuses_sends();
    let unknown = |group: &GroupReport| group.lead == Lead::Unknown;
    let idle = report
        .groups
        .iter()
        .filter(|group| !is_led(group) && !unknown(group));
    let idle: Vec<&str> = idle.map(|group| group.name.as_str()).collect();
    if !idle.is_empty() {
        return Verdict::Not(idle);
    }
    if report.groups.iter().any(unknown) || report.is_unpublished() {
        return Verdict::Unknown;
    }
    Verdict::Serves
}

fn headline(report: &Report) -> String {
    let what = match verdict(report) {
        _ if report.is_hibernated() => {
            "hibernates: no broker runs, and its volumes are kept".to_owned()
        }
        // Without an operator, clients are not sent to the next leader.
        Verdict::Serves if matches!(report.operator, Operator::Away { .. }) => {
            "takes messages, if clients still reach its leader".to_owned()
        }
        Verdict::Serves if report.groups.iter().all(|group| group.drain.is_some()) => {
            "takes no new messages: every group is drained".to_owned()
        }
        Verdict::Serves => "takes messages".to_owned(),
        Verdict::Not(groups) => format!("TAKES NO MESSAGES in {}", groups.join(", ")),
        Verdict::Unknown => "may or may not take messages: see below".to_owned(),
    };
    let (name, namespace) = (&report.name, &report.namespace);
    format!("RaftCluster {name} in namespace {namespace} {what}\n")
}

/// Renders the verdict and its problems. The advice for Kubernetes is at the end of the page.
fn health(report: &Report) -> String {
    let problems = report.problems.iter();
    let lines = problems
        .map(|problem| format!("  {}: {}\n", problem.reason, one_line(&problem.to_string())));
    format!(
        "Health: {}\n{}",
        report.verdict.name(),
        String::from_iter(lines)
    )
}

/// Renders the leader of a group and a table of its brokers, followed by details that do not fit into the table.
fn group(group: &GroupReport) -> String {
    let leader = group.leader.as_deref().unwrap_or("an unknown broker");
    let term = group.term.map(|term| format!(" in term {term}"));
    let term = term.unwrap_or_default();
    let answers = format!(
        "{} of {} voters answer, {} are needed",
        group.answering,
        group.voters,
        group.voters / 2 + 1
    );
    let lead = match group.lead {
        Lead::Serves if group.is_full() => {
            format!("{leader} leads{term}, and its DISK IS FULL")
        }
        Lead::Serves if group.refuses_sends() => format!("{leader} leads{term}, and REFUSES SENDS"),
        Lead::Serves if group.leader_problem(|one| one.stops_deliveries).is_some() => {
            format!("{leader} leads{term}, and WITHHOLDS MESSAGES")
        }
        Lead::Serves => format!("{leader} leads{term}"),
        Lead::NoQuorum => format!("NO QUORUM: {leader} leads{term}; {answers}"),
        Lead::Nobody if group.voters == 0 => "NO LEADER".to_owned(),
        Lead::Nobody => format!("NO LEADER: {answers}"),
        Lead::NotFormed => "not formed yet".to_owned(),
        Lead::Unknown => "leader unknown".to_owned(),
    };
    let head = [
        "POD", "ROLE", "LAG", "DISK", "VERSION", "STATUS", "RESTARTS", "NODE",
    ];
    let rows = group.members.iter().map(member);
    let rows = std::iter::once(head.map(str::to_owned).to_vec()).chain(rows);
    let table = table(rows.collect());
    let troubles: String = group.members.iter().map(troubles).collect();
    let drain = match group.drain {
        Some(DrainPhase::Draining) => "; is being drained",
        Some(DrainPhase::Drained) => "; is drained",
        None => "",
    };
    let security = security(&group.members).unwrap_or_default();
    let archive = group.archive.as_ref().map(archive).unwrap_or_default();
    format!(
        "Group {}: {lead}{drain}\n{table}{security}{archive}{troubles}",
        group.name
    )
}

/// Renders what is wrong with a broker, a line for each cause.
fn troubles(member: &MemberReport) -> String {
    let problems = member.problems.iter();
    let problems = problems.map(|problem| format!("{}: {}", problem.reason, problem.message));
    let lines = member.trouble.iter().cloned().chain(problems);
    lines
        .map(|line| format!("  ! {}: {}\n", member.pod, one_line(&line)))
        .collect()
}

/// Renders the restorable window. The status of the resource has its end as of some minutes ago.
fn archive(archive: &ArchiveStatus) -> String {
    format!(
        "  Archive: restorable from {} until at least {}, timeline {}\n",
        archive.restorable_from.0, archive.restorable_until.0, archive.timeline
    )
}

/// Renders the security of the brokers that have answered, with all values where they differ.
fn security(members: &[MemberReport]) -> Option<String> {
    members.iter().find(|member| member.security.is_some())?;
    let modes = |mode: fn(&Security) -> &str| {
        let answered = members.iter().filter(|member| member.version.is_some());
        // A release that does not report its security has none.
        let modes = answered.map(|member| match member.security.as_ref().map(mode) {
            None | Some("open" | "disabled") => "off",
            Some("permissive") => "optional",
            Some("audit") => "only audited",
            Some("enforce" | "enforcing") => "required",
            Some(other) => other,
        });
        Vec::from_iter(modes.collect::<BTreeSet<_>>()).join(" or ")
    };
    Some(format!(
        "  Security: authentication {}, TLS for clients {}, TLS between brokers {}\n",
        modes(|security| &security.auth_mode),
        modes(|security| &security.tls_server_mode),
        modes(|security| &security.raft_tls_mode),
    ))
}

/// Renders a row of the table, in the order of its header.
fn member(member: &MemberReport) -> Vec<String> {
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| BLANK.to_owned());
    let number = |value: Option<u64>| value.map(|value| value.to_string());
    let disk = member.disk_used_percent.map(|percent| {
        let full = if member.disk_full { " FULL" } else { "" };
        format!("{percent}%{full}")
    });
    vec![
        member.pod.clone(),
        text(&member.role),
        text(&number(member.lag_entries)),
        text(&disk),
        text(&member.version),
        text(&member.pod_status),
        text(&member.restarts.map(|restarts| restarts.to_string())),
        text(&member.node),
    ]
}

/// Renders what the operator has reported, and whether that is up to date.
fn operator(report: &Report, now: Timestamp) -> String {
    let lease = report.lease.as_deref().unwrap_or(BLANK);
    let what = match &report.operator {
        Operator::Works if report.is_spec_observed => "works".to_owned(),
        Operator::Works => "works, but has not processed the newest specification yet".to_owned(),
        Operator::Away { since } => {
            let since = since.as_ref().map(|at| format!(" for {}", age(now, at.0)));
            let since = since.unwrap_or_default();
            format!("AWAY, its lease {lease} has not been renewed{since}. Its last report:")
        }
        Operator::Missing => "NONE has processed this RaftCluster yet".to_owned(),
        Operator::Unknown { reason } => {
            format!(
                "may or may not work ({}). Its last report:",
                one_line(reason)
            )
        }
    };
    let conditions = report.conditions.iter().map(condition);
    format!("Operator: {what}\n{}", table(conditions.collect()))
}

/// Renders a condition. Condition Ready repeats what the others say, so its reason is enough.
fn condition(condition: &Condition) -> Vec<String> {
    let is_fault = ["Degraded", "Progressing", "Paused"].contains(&condition.type_.as_str());
    let is_good = condition.status == if is_fault { "False" } else { "True" };
    let answer = match condition.status.as_str() {
        "True" => "yes",
        "False" => "no",
        _ => "?",
    };
    let message = one_line(&condition.message);
    let text = match condition.type_.as_str() {
        _ if is_good => message,
        "Ready" => condition.reason.clone(),
        _ => format!("{}: {message}", condition.reason),
    };
    vec![condition.type_.clone(), answer.to_owned(), text]
}

fn told(event: &Told, now: Timestamp) -> Vec<String> {
    let at = event.at.as_ref().map(|at| age(now, at.0));
    let kind = if event.is_warning {
        "Warning"
    } else {
        "Normal"
    };
    vec![
        at.unwrap_or_else(|| BLANK.to_owned()),
        kind.to_owned(),
        event.reason.clone(),
        one_line(&event.text),
    ]
}

/// Renders the time since `at` in its largest unit, as `kubectl get` does.
pub(super) fn age(now: Timestamp, at: Timestamp) -> String {
    let seconds = now.duration_since(at).as_secs().max(0);
    human::span_in(seconds.unsigned_abs(), ["s", "m", "h", "d"])
}

/// Joins the lines of a text from Kubernetes, which would otherwise break a table.
fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Renders indented rows with aligned columns. The last column is not padded.
fn table(rows: Vec<Vec<String>>) -> String {
    let lines = human::columns(&rows, |_| false).into_iter();
    lines.map(|line| format!("  {line}\n")).collect()
}

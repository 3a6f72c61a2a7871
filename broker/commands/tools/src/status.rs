//! `raftmq status`: prints what a broker knows about its group, as a table on a terminal and otherwise as one line.

use std::io::{self, IsTerminal as _};

use clap::Args;
use raftmq_api::admin::{ArchiveStatus, DrainStatus, Member, NodeStatus, Role, WatchStatusRequest};
use raftmq_host::{clock::utc, terminal::harmless_json};
use raftmq_telemetry::{health::node_name, human};

use crate::{
    admin_client::{self, ADDRESS_DEFAULT, AdminClientError, refused},
    form::Form,
    sign_in::SignInArgs,
    terminal::print,
};

/// Longest interval between two lines of `--watch`. Unit: ms.
const WATCH_INTERVAL_MS: u32 = 5_000;

/// `raftmq status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// HTTP port of the broker.
    #[arg(long, value_name = "HOST:PORT", default_value = ADDRESS_DEFAULT)]
    address: String,
    /// Print a line at each change, and every 5 s, until the broker stops.
    #[arg(long)]
    watch: bool,
    /// `json`: what the broker answers to GET /status.
    #[arg(short, long, value_enum, default_value_t = Form::Text)]
    output: Form,
    #[command(flatten)]
    sign_in: SignInArgs,
}

pub(crate) async fn run(args: &StatusArgs) -> Result<(), AdminClientError> {
    let connector = &args.sign_in.connector(&args.address)?;
    let text = async |status: NodeStatus| match args.output {
        Form::Text if args.watch => Ok(line(&status)),
        Form::Text => Ok(text(&status)),
        Form::Json => admin_client::http_get(connector, &args.address, "/status")
            .await
            .map(harmless_json),
    };
    let mut client = admin_client::connect(connector, &args.address).await?;
    if !args.watch {
        print(text(admin_client::get_status(&mut client).await?).await?)?;
        return Ok(());
    }
    let failed = |error: tonic::Status| refused("watch status", &error);
    let request = WatchStatusRequest {
        progress_interval_ms: WATCH_INTERVAL_MS,
    };
    let mut stream = client
        .watch_status(request)
        .await
        .map_err(failed)?
        .into_inner();
    while let Some(status) = stream.message().await.map_err(failed)? {
        print(text(status).await?)?;
    }
    Ok(())
}

/// Returns the form that suits standard output.
pub(super) fn text(status: &NodeStatus) -> String {
    match io::stdout().is_terminal() {
        true => table(status),
        false => line(status),
    }
}

fn role(status: &NodeStatus) -> &'static str {
    match status.role() {
        Role::Leader if !status.has_quorum => "leader-without-quorum",
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Unspecified => "unknown",
    }
}

/// Says whether the broker is ready, and what it knows to be wrong.
fn state(status: &NodeStatus) -> String {
    let ready = match status.ready {
        true => "ready".to_owned(),
        false => format!("not ready: {}", status.not_ready_reason),
    };
    let silent = status.peers.iter().filter(|peer| peer.silent);
    let silent = silent.map(|peer| format!(", {} does not answer", node_name(peer.id)));
    let problems = status.problems.iter();
    let problems = problems.map(|problem| format!(", problem {}", problem.reason.escape_debug()));
    let drain = status.drain.as_ref().map(drain).unwrap_or_default();
    let archive = status.archive.as_ref().map(archive).unwrap_or_default();
    format!(
        "{ready}{}{drain}{archive}",
        String::from_iter(silent.chain(problems))
    )
}

pub(super) fn line(status: &NodeStatus) -> String {
    let leader = status.leader_id.map_or("-".to_owned(), node_name);
    let applied = status
        .applied_index
        .map_or("-".to_owned(), |index| index.to_string());
    format!(
        "{}/{} {} {} term {} leader {leader} applied {applied} voters [{}] learners [{}] \
         level {}/{} version {} config {} incarnation {} {}",
        status.cluster,
        status.group,
        node_name(status.node_id),
        role(status),
        status.term,
        members(&status.voters),
        members(&status.learners),
        status.feature_level,
        status.feature_level_max,
        status.version,
        status.config_hash,
        status.incarnation,
        state(status),
    )
}

fn table(status: &NodeStatus) -> String {
    let voters = status.voters.iter().map(|member| (member, "follower"));
    let all = voters.chain(status.learners.iter().map(|member| (member, "learner")));
    let rows = all.map(|(member, usual)| {
        let peer = status.peers.iter().find(|peer| peer.id == member.id);
        let role = match status.leader_id {
            _ if member.id == status.node_id => role(status),
            Some(leader) if leader == member.id => "leader",
            _ => usual,
        };
        let lacks = match peer {
            Some(peer) if peer.silent => "no answer".to_owned(),
            Some(peer) => peer.lag_entries.to_string(),
            None if admin_client::leads(status) => "0".to_owned(),
            None => "?".to_owned(),
        };
        [
            node_name(member.id),
            role.to_owned(),
            lacks,
            member.address.escape_debug().to_string(),
        ]
    });
    let heading = ["MEMBER", "ROLE", "BEHIND", "RAFT ADDRESS"].map(str::to_owned);
    let rows = Vec::from_iter(std::iter::once(heading).chain(rows));
    let more = match admin_client::leads(status) {
        true => "",
        false => "\n\nOnly the leader knows how the others are. `raftmq health` asks them all.",
    };
    format!(
        "{} of {} in {}: {}\nterm {}, release {}, feature level {} of {}\n\n{}{more}",
        node_name(status.node_id),
        status.group.escape_debug(),
        status.cluster.escape_debug(),
        state(status).replace(char::is_control, " "),
        status.term,
        status.version.escape_debug(),
        status.feature_level,
        status.feature_level_max,
        human::columns(&rows, |_| false).join("\n"),
    )
}

/// Says what has become of the members and the leader between two statuses.
pub(super) fn changes(before: &NodeStatus, after: &NodeStatus) -> Vec<String> {
    let seat = |status: &NodeStatus, id: u64| {
        let has = |members: &[Member]| members.iter().any(|member| member.id == id);
        match (has(&status.voters), has(&status.learners)) {
            (true, _) => "is a voter now",
            (_, true) => "is a learner now",
            _ => "was removed from the group",
        }
    };
    let all = [
        &before.voters,
        &before.learners,
        &after.voters,
        &after.learners,
    ]
    .into_iter()
    .flatten();
    let ids = std::collections::BTreeSet::from_iter(all.map(|member| member.id));
    let changed = ids
        .into_iter()
        .filter(|id| seat(before, *id) != seat(after, *id));
    let leader = after
        .leader_id
        .filter(|leader| before.leader_id != Some(*leader));
    let leader = leader.map(|leader| format!("{} leads now", node_name(leader)));
    changed
        .map(|id| format!("{} {}", node_name(id), seat(after, id)))
        .chain(leader)
        .collect()
}

/// Describes how far the archive reaches.
fn archive(archive: &ArchiveStatus) -> String {
    let reach = match archive.restorable_until_ms {
        0 => ", nothing archived yet".to_owned(),
        until_ms => format!(", archived until {}", utc(until_ms)),
    };
    match archive.problem.as_str() {
        "" => reach,
        problem => format!("{reach}, and failing: {}", problem.escape_debug()),
    }
}

/// Describes the state of a broker name being taken out of service.
fn drain(drain: &DrainStatus) -> String {
    match drain.waits_for.join(", ") {
        _ if drain.drained => ", drained".to_owned(),
        // Only the leader knows what it waits for.
        left if left.is_empty() => ", being drained".to_owned(),
        left => format!(", being drained: waiting for {left}"),
    }
}

fn members(members: &[Member]) -> String {
    let shown = members
        .iter()
        .map(|member| format!("{}={}", node_name(member.id), member.address));
    shown.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_who_has_come_and_gone() {
        let status = |voters: [u64; 2]| NodeStatus {
            voters: Vec::from(voters.map(|id| Member {
                id,
                ..Member::default()
            })),
            leader_id: Some(voters[0]),
            ..NodeStatus::default()
        };
        let expected = [
            "n0 was removed from the group",
            "n3 is a voter now",
            "n1 leads now",
        ];
        assert_eq!(changes(&status([1, 2]), &status([2, 4])), expected);
    }

    #[test]
    fn a_line_tells_role_members_and_what_is_missing() {
        let mut status = NodeStatus {
            cluster: "c".to_owned(),
            group: "g".to_owned(),
            node_id: 2,
            role: Role::Learner.into(),
            voters: vec![Member {
                id: 1,
                address: "a:1".to_owned(),
                incarnation: String::new(),
            }],
            incarnation: "x".to_owned(),
            not_ready_reason: "waits".to_owned(),
            feature_level: 1,
            feature_level_max: 2,
            version: "0.1.0".to_owned(),
            config_hash: "c0ffee".to_owned(),
            ..NodeStatus::default()
        };
        assert_eq!(
            line(&status),
            "c/g n1 learner term 0 leader - applied - voters [n0=a:1] learners [] \
             level 1/2 version 0.1.0 config c0ffee incarnation x not ready: waits"
        );
        status.ready = true;
        let mut end_of = |drained, waits_for: &[&str]| {
            status.drain = Some(DrainStatus {
                closed: true,
                drained,
                waits_for: waits_for.iter().map(|&text| text.to_owned()).collect(),
            });
            let line = line(&status);
            line.rsplit_once(" ready").unwrap().1.to_owned()
        };
        assert_eq!(end_of(true, &[]), ", drained");
        assert_eq!(end_of(false, &[]), ", being drained");
        let left = ["timer messages", "popped messages"];
        assert_eq!(
            end_of(false, &left),
            ", being drained: waiting for timer messages, popped messages"
        );
    }
}

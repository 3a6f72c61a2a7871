//! `raftmq status`: prints what a broker knows about its group, one line per status.

use clap::Args;
use raftmq_api::admin::{ArchiveStatus, DrainStatus, Member, NodeStatus, Role, WatchStatusRequest};
use raftmq_host::{clock::utc, terminal::harmless_json};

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
        Form::Text => Ok(line(&status)),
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

pub(super) fn line(status: &NodeStatus) -> String {
    let role = match status.role() {
        Role::Leader if !status.has_quorum => "leader-without-quorum",
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
        Role::Unspecified => "unknown",
    };
    let leader = status.leader_id.map_or("-".to_owned(), |id| id.to_string());
    let applied = status
        .applied_index
        .map_or("-".to_owned(), |index| index.to_string());
    let ready = if status.ready {
        "ready".to_owned()
    } else {
        format!("not ready: {}", status.not_ready_reason)
    };
    let drain = status.drain.as_ref().map(drain).unwrap_or_default();
    let archive = status.archive.as_ref().map(archive).unwrap_or_default();
    let problems = status
        .problems
        .iter()
        .map(|problem| format!(", problem {}", problem.reason.escape_debug()));
    let problems = String::from_iter(problems);
    format!(
        "{}/{} node {} {role} term {} leader {leader} applied {applied} voters [{}] learners [{}] \
         level {}/{} version {} config {} incarnation {} {ready}{problems}{drain}{archive}",
        status.cluster,
        status.group,
        status.node_id,
        status.term,
        members(&status.voters),
        members(&status.learners),
        status.feature_level,
        status.feature_level_max,
        status.version,
        status.config_hash,
        status.incarnation,
    )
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
        .map(|member| format!("{}={}", member.id, member.address));
    shown.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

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
            "c/g node 2 learner term 0 leader - applied - voters [1=a:1] learners [] \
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

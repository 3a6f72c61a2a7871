//! `raftmq admin promote`: makes a slave the master, after showing the consequences.

use std::{
    error::Error,
    fmt::{self, Display, Formatter},
    time::Duration,
};

use clap::Args;
use raftmq_api::admin::{
    GetPromotionRequest, GetPromotionResponse, NodeStatus, PromoteRequest, Role,
};
use raftmq_client::Connector;
use raftmq_host::clock::utc;
use raftmq_telemetry::health::node_name;
use tokio::time::{Instant, sleep};

use crate::{
    admin_client::{self, AdminClientError, leads, refused},
    sign_in::SignInArgs,
    status,
    terminal::{confirm, print},
};

/// How long a broker may take to restart as the master, and the polling interval. It reads the
/// newest part of its log twice.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_POLL: Duration = Duration::from_millis(200);

/// `raftmq admin promote`.
#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// HTTP port of the slave that becomes the master.
    #[arg(value_name = "HOST:PORT")]
    slave: String,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    sign_in: SignInArgs,
}

pub(crate) async fn run(args: &PromoteArgs) -> Result<(), AdminClientError> {
    let connector = &args.sign_in.connector(&args.slave)?;
    let before = get_status(connector, &args.slave).await?;
    if is_master(&before) {
        print(status::line(&before))?;
        return Ok(());
    }
    let mut client = admin_client::connect(connector, &args.slave).await?;
    let found = client.get_promotion(GetPromotionRequest {}).await;
    let found = found.map_err(|error| refused("promote", &error))?;
    let found = found.into_inner();
    print(Told(&before, &found))?;
    let question = format!("Make {} the master?", node_name(before.node_id));
    if !args.yes && !confirm(&question, &before.group)? {
        return Err(AdminClientError::NotConfirmed);
    }
    let request = PromoteRequest {
        // Exactly what was confirmed: if the master disappears meanwhile, the consequences differ.
        without_master: !found.hands_over,
    };
    // A broker that restarts as the master may close the connection before it has answered. Only such an error has a source.
    if let Err(error) = client.promote(request).await
        && error.source().is_none()
    {
        return Err(refused("promote", &error));
    }
    print(status::line(&await_master(connector, &args.slave).await?))?;
    Ok(())
}

async fn get_status(connector: &Connector, address: &str) -> Result<NodeStatus, AdminClientError> {
    admin_client::get_status(&mut admin_client::connect(connector, address).await?).await
}

/// Whether a broker leads and is the only voter.
fn is_master(status: &NodeStatus) -> bool {
    let is_alone = matches!(&status.voters[..], [only] if only.id == status.node_id);
    is_alone && !status.joint && leads(status) && status.role() == Role::Leader
}

/// Waits until the broker reports that it is the master. Its port closes briefly during the restart.
async fn await_master(
    connector: &Connector,
    address: &str,
) -> Result<NodeStatus, AdminClientError> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let last = get_status(connector, address).await;
        if let Some(status) = last.as_ref().ok().filter(|status| is_master(status)) {
            return Ok(status.clone());
        }
        if Instant::now() >= deadline {
            let last = last.map_or_else(|error| error.to_string(), |status| status::line(&status));
            let hint = format!("; its log says why, and now: {last}");
            return Err(AdminClientError::Timeout("promote", START_TIMEOUT, hint));
        }
        sleep(START_POLL).await;
    }
}

/// Formats the course and consequences of a promotion.
struct Told<'a>(&'a NodeStatus, &'a GetPromotionResponse);

impl Display for Told<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self(status, found) = self;
        let (node, group, end) = (status.node_id, &status.group, found.log_end);
        write!(
            f,
            "slave: {node} of {group}; its log ends at physical offset {end}",
            node = node_name(node)
        )?;
        if found.newest_message_ms > 0 {
            write!(f, "; newest message {}", utc(found.newest_message_ms))?;
        }
        let (master, entries) = (&found.master, found.missing_entries);
        if found.hands_over {
            let acknowledged = found.acknowledged_end;
            write!(
                f,
                "\nmaster: {master} answers, and hands over: no message is lost"
            )?;
            if acknowledged > end {
                write!(
                    f,
                    "\nnot there yet: {entries} entries, up to physical offset {acknowledged}; the slave gets them \
                     first"
                )?;
            }
            return Ok(());
        }
        let seconds = found.silence_ms / 1_000;
        write!(
            f,
            "\nmaster: {master} does not answer; last contact {seconds} s ago"
        )?;
        if entries > 0 {
            write!(
                f,
                "\nlost: {entries} entries that the master had committed and this slave does not have"
            )?;
        }
        write!(
            f,
            "\nmay be lost: messages that the master has acknowledged at physical offset {end} or behind it"
        )
    }
}

#[cfg(test)]
mod tests {
    use raftmq_api::admin::Member;

    use super::*;

    fn status() -> NodeStatus {
        NodeStatus {
            group: "broker-a".to_owned(),
            node_id: 10_042,
            ..NodeStatus::default()
        }
    }

    #[test]
    fn only_who_leads_alone_is_the_master() {
        let mut status = status();
        assert!(!is_master(&status));
        status.voters = vec![Member {
            id: 10_042,
            ..Member::default()
        }];
        status.leader_id = Some(10_042);
        assert!(!is_master(&status), "it has not applied its first entry");
        status.set_role(Role::Leader);
        assert!(is_master(&status));
        status.voters.push(Member::default());
        assert!(!is_master(&status));
    }

    #[test]
    fn what_is_lost_is_said_before() {
        let mut found = GetPromotionResponse {
            master: "a:10912".to_owned(),
            hands_over: true,
            log_end: 700,
            acknowledged_end: 700,
            ..GetPromotionResponse::default()
        };
        let told = |found: &GetPromotionResponse| Told(&status(), found).to_string();
        assert_eq!(
            told(&found),
            "slave: n10041 of broker-a; its log ends at physical offset 700\n\
             master: a:10912 answers, and hands over: no message is lost"
        );
        (found.acknowledged_end, found.missing_entries) = (900, 2);
        let line = "not there yet: 2 entries, up to physical offset 900; the slave gets them first";
        assert!(told(&found).ends_with(line), "{}", told(&found));
        found.hands_over = false;
        found.silence_ms = 35_400;
        let text = told(&found);
        for line in [
            "\nmaster: a:10912 does not answer; last contact 35 s ago\n",
            "\nlost: 2 entries that the master had committed and this slave does not have\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
        assert!(text.ends_with("acknowledged at physical offset 700 or behind it"));
    }
}

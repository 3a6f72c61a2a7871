//! `raftmq hand-over`: moves leadership away before a broker is stopped, for example in a pod's preStop hook.

use std::time::Duration;

use clap::Args;
use raftmq_api::admin::{TransferLeaderRequest, WatchStatusRequest};
use raftmq_telemetry::health::node_name;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::{
    admin_client::{self, ADDRESS_DEFAULT, Admin, AdminClientError, get_status, leads, refused},
    sign_in::SignInArgs,
    terminal::print,
};

/// Delay before retrying a failed transfer.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Refusals that a retry would only repeat.
const FINAL: [Code; 3] = [
    Code::Unimplemented,
    Code::Unauthenticated,
    Code::PermissionDenied,
];

/// `raftmq hand-over`.
#[derive(Debug, Args)]
pub struct HandOverArgs {
    /// HTTP port of the broker that should no longer lead.
    #[arg(long, value_name = "HOST:PORT", default_value = ADDRESS_DEFAULT)]
    address: String,
    /// Longest time it may take.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = admin_client::duration)]
    timeout: Duration,
    /// Keep running for this time afterwards. Clients that still reach this broker are served, and it
    /// forwards their requests to the new leader. kube-proxy needs up to a second to redirect them.
    #[arg(long, value_name = "DURATION", value_parser = admin_client::duration)]
    linger: Option<Duration>,
    #[command(flatten)]
    sign_in: SignInArgs,
}

/// Waits until the broker knows that another one leads. Returns at once if it does not lead, or is
/// the only voter and has no broker to hand over to. Then lingers.
pub(crate) async fn run(args: &HandOverArgs) -> Result<(), AdminClientError> {
    let mut last_failure = String::new();
    let work = hand_over(args, &mut last_failure);
    let result = match timeout(args.timeout, work).await {
        Ok(result) => result,
        Err(_) => Err(AdminClientError::Timeout(
            "hand over",
            args.timeout,
            last_failure,
        )),
    };
    if let Some(linger) = args.linger {
        sleep(linger).await;
    }
    result
}

async fn hand_over(args: &HandOverArgs, last_failure: &mut String) -> Result<(), AdminClientError> {
    let connector = args.sign_in.connector(&args.address)?;
    let mut client = admin_client::connect(&connector, &args.address).await?;
    let mut asked = false;
    loop {
        let status = get_status(&mut client).await?;
        let node = status.node_id;
        if !leads(&status) {
            break if asked {
                let leader = await_other_leader(&mut client).await?;
                print(format!(
                    "{node} handed over: {leader} leads",
                    node = node_name(node),
                    leader = node_name(leader)
                ))?;
            } else {
                print(format!("{node} does not lead", node = node_name(node)))?;
            };
        }
        if status.voters.len() < 2 {
            print(format!(
                "{node} is the only voter: no other node can take over",
                node = node_name(node)
            ))?;
            break;
        }
        asked = true;
        match client
            .transfer_leader(TransferLeaderRequest { to: 0 })
            .await
        {
            Ok(_) => {}
            // It lost the leadership meanwhile.
            Err(error) if error.code() == Code::FailedPrecondition => {}
            Err(error) if FINAL.contains(&error.code()) => {
                return Err(refused("transfer leader", &error));
            }
            Err(error) => {
                *last_failure = format!("; last: {}", error.message());
                sleep(RETRY_PAUSE).await;
            }
        }
    }
    Ok(())
}

/// Waits until the broker reports another leader.
async fn await_other_leader(client: &mut Admin) -> Result<u64, AdminClientError> {
    let failed = |error: tonic::Status| refused("watch status", &error);
    let request = WatchStatusRequest::default();
    let mut stream = client
        .watch_status(request)
        .await
        .map_err(failed)?
        .into_inner();
    while let Some(status) = stream.message().await.map_err(failed)? {
        if let Some(leader) = status.leader_id.filter(|leader| *leader != status.node_id) {
            return Ok(leader);
        }
    }
    Err(AdminClientError::Refused(
        "watch status",
        "the broker ended the stream".to_owned(),
    ))
}

//! The master's side of a promotion: gives a slave a vote, and transfers the leadership to it. Clients notice
//! only a pause: what they send meanwhile waits, and goes to the new master.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::access::{Action, Authorized, Operation, Permission};
use raftmq_replica::raft::ChangeError;
use raftmq_telemetry::health::node_name;
use raftmq_telemetry::status::RaftStatus;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::membership::MembershipService;

/// Maximum lag of a slave when it gets its vote, because from then on messages wait for it. Unit: bytes.
const NEAR_BYTES: u64 = 4 << 20;
/// Timeout for catching up to that point, and the interval between checks.
const NEAR_TIMEOUT: Duration = Duration::from_secs(8);
const NEAR_POLL: Duration = Duration::from_millis(100);
/// Timeout for a membership change. It takes milliseconds, unless the slave has died.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for Raft's metrics, which the leadership transfer relies on, to show a completed change.
const TOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// The slave that asks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Successor {
    pub node_id: u64,
    /// Whether it only asks for the state of the master.
    pub(crate) is_question: bool,
}

impl Operation for Successor {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// The response to the slave.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HandedOver {
    /// Why the master does not hand over; `None` if it did, or would.
    pub refusal: Option<String>,
    /// `brokerRole` of the master.
    pub role: String,
    /// Newest committed entry.
    pub committed_index: Option<u64>,
    /// End of the master's log. Unit: physical offset.
    pub log_end: u64,
}

impl MembershipService {
    /// Answers a slave that asks to become the master.
    pub async fn hand_over(&self, successor: Authorized<'_, Successor>) -> HandedOver {
        let mut answer = HandedOver {
            refusal: judge(self, successor.node_id).err(),
            role: self.node.config().ha.role.name().to_owned(),
            committed_index: self.node.consensus.status().borrow().committed_index,
            log_end: self.node.machine.log().max_physical(),
        };
        if answer.refusal.is_none() && !successor.is_question {
            tracing::info!(
                node = successor.node_id,
                "a slave asks to become the master"
            );
            let moved = hand_over(self, successor.node_id).await;
            if let Err(reason) = &moved {
                tracing::warn!(reason, "failed to hand over to a slave");
            }
            answer.refusal = moved.err();
        }
        answer
    }
}

/// Refuses a slave that cannot replace this broker.
fn judge(service: &MembershipService, successor: u64) -> Result<(), String> {
    let config = service.node.config();
    if config.enable_dledger_commit_log {
        let name = &config.broker_name;
        return Err(format!(
            "{name} is a Raft group: use `raftmq admin transfer` to make another voter its leader"
        ));
    }
    if !service.node.is_serving() {
        return Err("it is not the master".to_owned());
    }
    let status = service.node.consensus.status();
    let status = status.borrow();
    if status.peers.iter().any(|peer| peer.id == successor) {
        return Ok(());
    }
    Err(format!(
        "{successor} is not one of its slaves yet; wait until that broker is ready",
        successor = node_name(successor)
    ))
}

async fn hand_over(service: &MembershipService, successor: u64) -> Result<(), String> {
    let consensus = &service.node.consensus;
    let voters: BTreeSet<u64> = {
        let status = consensus.status();
        let status = status.borrow();
        status.voters.iter().map(|voter| voter.id).collect()
    };
    let votes = voters.contains(&successor);
    if !votes {
        until_near(service, successor).await?;
        let with = voters.iter().copied().chain([successor]).collect();
        let changes = consensus.changes();
        let changed = changes.change_membership(with, Some(voters.clone()), false);
        changed_in_time(successor, changed).await?;
        let mut status = consensus.status();
        let is_told = |status: &Arc<RaftStatus>| {
            let mut voters = status.voters.iter();
            voters.any(|voter| voter.id == successor)
        };
        let _ = timeout(TOLD_TIMEOUT, status.wait_for(is_told)).await;
    }
    let moved = async {
        sync_log(service).await?;
        let moved = consensus.transfer_leader(Some(successor)).await;
        moved.map_err(|error| error.to_string())
    };
    let Err(reason) = moved.await else {
        return Ok(());
    };
    if !votes && service.node.is_serving() {
        // Otherwise nothing could be committed without the slave from now on.
        let changed = consensus.changes().let_only_vote(voters);
        changed_in_time(successor, changed).await?;
    }
    Err(reason)
}

/// Flushes the new vote to disk, also with `ASYNC_FLUSH`. If a power cut erased it, this broker would come
/// back as the only voter, beside its successor.
async fn sync_log(service: &MembershipService) -> Result<(), String> {
    let log = Arc::clone(service.node.machine.log());
    let synced = blocking(move || log.flush()).await;
    synced
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}

/// Waits for a membership change, which goes on in the background if it takes longer.
async fn changed_in_time(
    slave: u64,
    change: impl Future<Output = Result<(), ChangeError>>,
) -> Result<(), String> {
    match timeout(CHANGE_TIMEOUT, change).await {
        Ok(changed) => changed.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "{slave} has become a voter and no longer answers: no message is acknowledged until it is back",
            slave = node_name(slave)
        )),
    }
}

/// Waits until a slave has nearly all of the log.
async fn until_near(service: &MembershipService, slave: u64) -> Result<(), String> {
    let deadline = Instant::now() + NEAR_TIMEOUT;
    loop {
        let status = service.node.consensus.status().borrow().clone();
        let lacks = lacks(service, &status, slave)?;
        if lacks <= NEAR_BYTES {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!(
                "{slave} is {lacks} bytes behind; try again when it has caught up",
                slave = node_name(slave)
            ));
        }
        sleep(NEAR_POLL).await;
    }
}

/// Returns how far a slave lags behind the end of the log. Unit: bytes.
fn lacks(service: &MembershipService, status: &RaftStatus, slave: u64) -> Result<u64, String> {
    let peer = status.peers.iter().find(|peer| peer.id == slave);
    let Some(peer) = peer.filter(|peer| peer.answers) else {
        return Err(format!(
            "{slave} does not answer its master",
            slave = node_name(slave)
        ));
    };
    let log = service.node.machine.log();
    let has = peer.matched_index.and_then(|index| log.end_near(index));
    Ok(log.max_physical().saturating_sub(has.unwrap_or(0)))
}

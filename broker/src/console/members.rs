//! Membership changes requested in a console. The leader makes them, whichever member serves the page.

use std::{sync::Arc, time::Duration};

use raftmq_console::MemberChange;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use tokio::time::{Instant, timeout};

use crate::{
    broker::Broker,
    raft::{ChangeError, ForwardError},
};

/// Request code for a change, sent to the Raft port. Not one of RocketMQ's; clients that send it get no response.
pub(crate) const CHANGE_MEMBERS: RequestCode = RequestCode(0x5255);
/// Timeout for a change. With a quorum it takes milliseconds, and a leadership transfer at most three seconds.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for a change including the way to the leader and back.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Shown when the outcome of a change is unknown.
const UNKNOWN: &str = "It did not answer in time, and may still make the change. Look at the members before you \
    try again.";

/// Has the leader make a change.
///
/// # Errors
/// Returns why the change was not made, or that its outcome is unknown.
pub(super) async fn change(broker: &Arc<Broker>, change: MemberChange) -> Result<(), String> {
    let (own, leader) = {
        let status = broker.consensus().status();
        let status = status.borrow();
        (status.node_id, status.leader_id)
    };
    let leader = leader.ok_or("The group has no leader now.")?;
    if leader == own {
        return make(broker, change).await;
    }
    let request = RemotingCommand::request(CHANGE_MEMBERS).with_body(body::encode(&change));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let peer = (broker.node.store_host, &request);
    match broker.consensus().ask_member(leader, peer, deadline).await {
        Ok(Some(answer)) if ResponseCode(answer.code) == ResponseCode::SUCCESS => Ok(()),
        Ok(Some(answer)) => Err(answer.remark.unwrap_or_default()),
        Ok(None) | Err(ForwardError::Unknown) => Err(UNKNOWN.to_owned()),
        Err(error) => Err(format!("Nothing was done: {error}.")),
    }
}

/// Handles a change forwarded by another member's console.
pub(crate) async fn answer_change(broker: &Broker, command: &RemotingCommand) -> RemotingCommand {
    let made = match body::decode(&command.body) {
        Ok(change) => make(broker, change).await,
        Err(error) => Err(error.to_string()),
    };
    match made {
        Ok(()) => RemotingCommand::response_to(command, ResponseCode::SUCCESS),
        Err(reason) => {
            RemotingCommand::response_to(command, ResponseCode::SYSTEM_ERROR).with_remark(reason)
        }
    }
}

/// Makes a change if this node leads. Once begun, it is carried out even if the caller disconnects.
async fn make(broker: &Broker, change: MemberChange) -> Result<(), String> {
    tracing::info!(?change, "a console changes the members");
    let consensus = broker.consensus();
    let changes = consensus.changes();
    let work = async {
        match change {
            MemberChange::Transfer { to } => consensus.transfer_leader(Some(to)).await.map(|_| ()),
            MemberChange::AddLearner {
                id,
                address,
                incarnation,
            } => changes.add_learner(id, address, incarnation).await,
            // Never force it: the group might no longer be able to commit.
            MemberChange::ChangeVoters { voters, expected } => {
                let expected = Some(expected);
                changes.change_membership(voters, expected, false).await
            }
            MemberChange::RemoveLearner { id } => changes.remove_learner(id).await,
        }
    };
    match timeout(CHANGE_TIMEOUT, work).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(ChangeError::NotLeader)) => Err("Another member leads now.".to_owned()),
        Ok(Err(error)) => Err(format!("It refused: {error}.")),
        Err(_) => Err(UNKNOWN.to_owned()),
    }
}

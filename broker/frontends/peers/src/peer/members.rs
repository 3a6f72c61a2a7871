//! Membership changes requested in a console. The leader makes them, whichever member serves the page.

use std::time::Duration;

use raftmq_maintenance::membership::{
    AddLearner, ChangeVoters, MemberChange, MembershipService, RemoveLearner, TransferLeader,
};
use raftmq_node::{
    access::{Action, Caller, Permission},
    error::Cause,
};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, body};
use raftmq_replica::raft::ForwardError;
use tokio::time::{Instant, timeout};

use crate::{broker::Broker, forwarding};

/// Request code for a change, sent to the Raft port. Not one of RocketMQ's; clients that send it get no response.
pub const CHANGE_MEMBERS: RequestCode = RequestCode(0x5255);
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
pub async fn change(broker: &Broker, caller: &Caller, change: MemberChange) -> Result<(), String> {
    let allowed = caller.require(Permission::cluster(Action::Update));
    allowed.map_err(|error| error.text)?;
    let (own, leader) = {
        let status = broker.consensus().status();
        let status = status.borrow();
        (status.node_id, status.leader_id)
    };
    let leader = leader.ok_or("The group has no leader now.")?;
    if leader == own {
        return make(&broker.services.membership, caller, change).await;
    }
    let request = RemotingCommand::request(CHANGE_MEMBERS).with_body(body::encode(&change));
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    let request = forwarding::stamped(&request, (&caller.identity, &caller.listener));
    let peer = (caller.address, &*request);
    match broker.consensus().ask_member(leader, peer, deadline).await {
        Ok(Some(answer)) if ResponseCode(answer.code) == ResponseCode::SUCCESS => Ok(()),
        Ok(Some(answer)) => Err(answer.remark.unwrap_or_default()),
        Ok(None) | Err(ForwardError::Unknown) => Err(UNKNOWN.to_owned()),
        Err(error) => Err(format!("Nothing was done: {error}.")),
    }
}

/// Handles a change forwarded by another member's console.
pub async fn answer(
    broker: &Broker,
    member: &Caller,
    command: &RemotingCommand,
) -> RemotingCommand {
    let caller = broker.forwarded_caller(member.address, &mut command.clone());
    let made = match (caller, body::decode(&command.body)) {
        (Ok(caller), Ok(change)) => make(&broker.services.membership, &caller, change).await,
        (Err(error), _) => Err(error.text),
        (_, Err(error)) => Err(error.to_string()),
    };
    match made {
        Ok(()) => RemotingCommand::response_to(command, ResponseCode::SUCCESS),
        Err(reason) => {
            RemotingCommand::response_to(command, ResponseCode::SYSTEM_ERROR).with_remark(reason)
        }
    }
}

/// Makes a change if this node leads. Once begun, it is carried out even if the caller disconnects.
async fn make(
    service: &MembershipService,
    caller: &Caller,
    change: MemberChange,
) -> Result<(), String> {
    tracing::info!(%change, "a console changes the members");
    let work = async {
        match change {
            MemberChange::Transfer { to } => {
                let asked = caller.authorize(TransferLeader { to: Some(to) })?;
                service.transfer_leader(asked).await.map(drop)
            }
            MemberChange::AddLearner {
                id,
                address,
                incarnation,
            } => {
                let asked = caller.authorize(AddLearner {
                    id,
                    address,
                    incarnation,
                })?;
                service.add_learner(asked).await
            }
            MemberChange::ChangeVoters { voters, expected } => {
                let asked = caller.authorize(ChangeVoters {
                    voters,
                    expected: Some(expected),
                    // Never force it: the group might no longer be able to commit.
                    force: false,
                })?;
                service.change_voters(asked).await
            }
            MemberChange::RemoveLearner { id } => {
                let asked = caller.authorize(RemoveLearner { id })?;
                service.remove_learner(asked).await
            }
        }
    };
    let made = timeout(CHANGE_TIMEOUT, work).await.map_err(|_| UNKNOWN)?;
    made.map_err(|error| match error.cause {
        Cause::NotLeader => "Another member leads now.".to_owned(),
        Cause::Consensus => format!("It refused: raft: {error}."),
        _ => format!("It refused: {error}."),
    })
}

//! `raftmq admin promote`: this slave becomes the master while it runs.
//!
//! ```text
//!   the master answers                            the master does not answer
//!   1 it gives this slave a vote and hands over   1 the other slaves grant the turn (`turn`)
//!   2 this broker becomes the only voter, and     2 the requested role is saved in the data folder
//!     the old master a slave                      3 the process restarts, and makes this broker the only
//!                                                   member of its group (`run/role.rs`)
//! ```
//! The caller may go away and ask again, as each step continues from the current state. A process that dies
//! halfway leaves a group of two voters, and a new request to either of them completes the change.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use raftmq_remoting::{RemotingCommand, body};
use tokio::time::timeout;

use super::{
    find, follow,
    hand_over::{HAND_OVER, HandedOver, Successor},
    has_lost_log, look_at, part, turn,
};
use crate::{
    broker::Broker,
    http::{AdminError, Promotion},
    raft::{ChangeError, Location},
    run::{Claim, RunError, check_promotion},
    status::{RaftRole, RaftStatus},
};

/// Timeout for asking the master for its state.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the hand-over: the slave may have to catch up first. Longer than the sum of the steps on the
/// master.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(22);
/// Timeout for this broker to serve once the master has handed over.
const SERVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the new slaves to answer, before sends depend on the slaves in sync.
const SLAVES_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a broker cannot replace its master.
const NO_MASTER: &str = "this broker knows no master: it has never had one, or has just started";

/// Reports what promoting this broker would involve.
pub(crate) async fn look(broker: &Arc<Broker>) -> Result<Promotion, AdminError> {
    check_mode(broker)?;
    let status = broker.consensus().status().borrow().clone();
    let promotion = Promotion {
        master: candidates(broker).into_iter().next().unwrap_or_default(),
        log_end: broker.machine.log().max_physical(),
        newest_message_ms: broker.machine.last_store_timestamp_ms(),
        ..Promotion::default()
    };
    if broker.is_serving() {
        return Ok(Promotion {
            master: broker.config().ha_address(),
            hands_over: true,
            acknowledged_end: promotion.log_end,
            ..promotion
        });
    }
    if promotion.master.is_empty() {
        return Err(AdminError::Precondition(NO_MASTER.to_owned()));
    }
    match ask(broker, true, ANSWER_TIMEOUT).await {
        Ok(HandedOver {
            refusal: Some(reason),
            ..
        }) => Err(refused(&promotion.master, &reason)),
        Ok(answer) => Ok(Promotion {
            hands_over: true,
            missing_entries: missing(answer.committed_index, &status),
            acknowledged_end: answer.log_end,
            ..promotion
        }),
        Err(_) => Ok(Promotion {
            silence: broker.consensus().leader_silence(),
            missing_entries: missing(status.committed_index, &status),
            ..promotion
        }),
    }
}

/// Returns the number of committed entries that this broker lacks.
fn missing(committed: Option<u64>, status: &RaftStatus) -> u64 {
    let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
    next(committed).saturating_sub(next(status.last_index))
}

/// Promotes this broker to master of its name. `without_master`: also if the old one does not answer. Returns
/// true if the broker restarts for that, and is not the master yet.
pub(crate) async fn promote(
    broker: &Arc<Broker>,
    without_master: bool,
) -> Result<bool, AdminError> {
    check_mode(broker)?;
    let broker = Arc::clone(broker);
    let work = tokio::spawn(async move {
        if broker.is_serving() {
            return lead(&broker).await.map(|()| false);
        }
        let asked = ask(&broker, false, HAND_OVER_TIMEOUT).await;
        if let Ok(answer) = &asked {
            broker.part.hear(&answer.role);
        }
        match asked {
            Ok(HandedOver { refusal: None, .. }) => {}
            // The response may be lost, and this broker lead anyway.
            _ if broker.is_serving() => {}
            Ok(HandedOver {
                refusal: Some(reason),
                ..
            }) => return Err(refused("its master", &reason)),
            Err(_) if without_master => return continue_alone(&broker).await.map(|()| true),
            Err(silence) => return Err(AdminError::Precondition(silence)),
        }
        if timeout(SERVE_TIMEOUT, broker.until_serving())
            .await
            .is_err()
        {
            let reason =
                "the master has handed over, but this broker does not serve yet; try again";
            return Err(AdminError::Unknown(reason.to_owned()));
        }
        lead(&broker).await.map(|()| false)
    });
    let done = work.await;
    done.unwrap_or_else(|error| Err(AdminError::Fatal(error.to_string())))
}

fn refused(master: &str, reason: &str) -> AdminError {
    AdminError::Precondition(format!("{master} does not hand over: {reason}"))
}

fn check_mode(broker: &Broker) -> Result<(), AdminError> {
    let config = broker.config();
    if !config.enable_dledger_commit_log {
        return Ok(());
    }
    Err(AdminError::Invalid(format!(
        "{} is a Raft group, which elects its leader itself: use `raftmq admin transfer` to make another voter its \
         leader",
        config.broker_name
    )))
}

/// Returns the Raft addresses of the other nodes that may lead, starting with the last known leader.
fn candidates(broker: &Broker) -> Vec<String> {
    let consensus = broker.consensus();
    let own = broker.config().raft.self_id;
    let (voters, _) = consensus.members();
    let voters = voters.into_iter().filter(|voter| voter.id != own);
    let mut addresses: Vec<String> = voters.map(|voter| voter.address).collect();
    if let Some((_, leader)) = consensus.role().borrow().leader.clone() {
        addresses.retain(|address| *address != leader);
        addresses.insert(0, leader);
    }
    addresses
}

/// Asks the leader to hand over, or only for its state.
///
/// # Errors
/// When no possible leader answers.
async fn ask(broker: &Broker, is_question: bool, limit: Duration) -> Result<HandedOver, String> {
    let consensus = broker.consensus();
    if consensus.location().await != Location::Confirmed {
        // If this broker is a copy, the master would hand over to the original.
        return Err("its master has not reached this broker at its present address".to_owned());
    }
    let successor = Successor {
        node_id: broker.config().raft.self_id,
        is_question,
    };
    let request = RemotingCommand::request(HAND_OVER).with_body(body::encode(&successor));
    let mut silence = NO_MASTER.to_owned();
    let mut refusal = None;
    for address in candidates(broker) {
        let asked = consensus.ask_at(&address, (broker.node.store_host, &request), limit);
        let answer = match asked.await {
            Ok(answer) => answer.and_then(|answer| body::decode::<HandedOver>(&answer.body).ok()),
            Err(error) => {
                silence = format!("the master at {address} does not answer: {error}");
                continue;
            }
        };
        let answer = answer.unwrap_or_else(|| HandedOver {
            refusal: Some("its release does not support that".to_owned()),
            ..HandedOver::default()
        });
        if answer.refusal.is_none() {
            return Ok(answer);
        }
        if is_replaced(broker, &address).await {
            silence = format!("the master at {address} has lost its disk");
            continue;
        }
        // Another voter may lead by now.
        refusal = Some(answer);
    }
    refusal.ok_or(silence)
}

/// Whether the address of a voter now belongs to a broker without a log.
async fn is_replaced(broker: &Broker, address: &str) -> bool {
    let (voters, _) = broker.consensus().members();
    let Some(voter) = voters.iter().find(|voter| voter.address == address) else {
        return false;
    };
    let config = Arc::clone(&broker.config());
    let seen = look_at(&config, &broker.part.net, address).await;
    seen.is_ok_and(|seen| has_lost_log(voter, &seen))
}

/// Makes this broker, which leads, the only voter. Until then a majority has every acknowledged message;
/// afterwards only the slaves that a `SYNC_MASTER` waits for do. So this broker takes that role first.
async fn lead(broker: &Arc<Broker>) -> Result<(), AdminError> {
    let own = broker.config().raft.self_id;
    let mut status = broker.consensus().status();
    let is_heard = |status: &Arc<RaftStatus>| {
        let mut peers = status.peers.iter();
        status.role == RaftRole::Leader && peers.all(|peer| peer.answers)
    };
    // A slave that is gone does not delay the others for long.
    let _ = timeout(SLAVES_TIMEOUT, status.wait_for(is_heard)).await;
    let part = broker.part.role_under(&broker.config(), own);
    follow::take(broker, part).await;
    let is_done = part::only_voter(&status.borrow()) == Some(own);
    if is_done {
        return Ok(());
    }
    let changes = broker.consensus().changes();
    let changed = changes.let_only_vote(BTreeSet::from([own]));
    changed.await.map_err(|error| match error {
        ChangeError::Busy(_) => AdminError::Busy(error.to_string()),
        error => AdminError::Unavailable(format!(
            "this broker leads, but others still have a vote: {error}; try again"
        )),
    })
}

/// Restarts this broker as the master, with all the data it has. No other broker may be or become the master,
/// or have more data.
async fn continue_alone(broker: &Arc<Broker>) -> Result<(), AdminError> {
    let begun = begin_alone(broker).await;
    if begun.is_err() {
        turn::end(broker).await;
    }
    begun
}

async fn begin_alone(broker: &Arc<Broker>) -> Result<(), AdminError> {
    let consensus = broker.consensus();
    let config = Arc::clone(&broker.config());
    let own = config.raft.self_id;
    let (voters, _) = consensus.members();
    if voters.iter().all(|voter| voter.id == own) {
        return Err(AdminError::Precondition(NO_MASTER.to_owned()));
    }
    if voters.iter().any(|voter| voter.id == own) {
        let reason = "this broker is one of several voters, and the others do not answer: start them. If they are lost \
                      for good, see `raftmq recover`";
        return Err(AdminError::Precondition(reason.to_owned()));
    }
    let end = broker.machine.log().max_physical();
    let until_ms = broker.node.clock.now_ms() + part::TURN_TIME.as_secs() * 1_000;
    let turn = turn::begin(broker, end).await;
    turn.map_err(AdminError::Precondition)?;
    let claim = Claim {
        voters,
        formation: consensus.formation(),
        end,
    };
    let others = find::others_if_known(&config, &broker.part.net).await;
    let checked = check_promotion(&config, &broker.part.net, &claim, &others).await;
    checked.map_err(|error| match error {
        RunError::Role(reason) => AdminError::Precondition(reason),
        error => AdminError::Unavailable(error.to_string()),
    })?;
    let wanted = broker.part.role_under(&config, own);
    let noted = broker
        .part
        .note(part::HaRole::of(&config), Some((wanted, until_ms)))
        .await;
    noted.map_err(|error| AdminError::Unavailable(error.to_string()))?;
    let reason = "this slave was promoted in place of its master, which does not answer";
    broker.part.start_again(reason.to_owned());
    Ok(())
}

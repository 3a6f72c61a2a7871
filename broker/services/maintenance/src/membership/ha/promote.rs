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

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_replica::raft::{ChangeError, Location};
use raftmq_telemetry::status::{RaftRole, RaftStatus};
use tokio::time::timeout;

use super::{
    RoleError,
    claim::{Claim, check_promotion},
    find, follow,
    hand_over::{HandedOver, Successor},
    has_lost_log, part, turn,
};
use crate::membership::MembershipService;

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

/// Asks what promoting this broker would involve.
#[derive(Debug)]
pub struct GetPromotion;

impl Operation for GetPromotion {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Get)]
    }
}

/// What promoting a slave to master involves, and what would be lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promotion {
    /// Raft address of the master.
    pub master: String,
    /// Whether nothing is lost, because the master responds and hands over, or this node leads already.
    pub hands_over: bool,
    /// End of this node's log. Unit: physical offset.
    pub log_end: u64,
    /// End of the master's log; 0 if the master does not respond. Unit: physical offset.
    pub acknowledged_end: u64,
    /// Number of committed entries that this node lacks, as far as known.
    pub missing_entries: u64,
    /// Time since the master was last heard, or since the start; zero if it responds.
    pub silence: Duration,
    /// Store time of the newest message of this node. Unit: ms since 1970; 0 if there is none.
    pub newest_message_ms: u64,
}

/// Promotes this broker to master of its name.
#[derive(Debug)]
pub struct Promote {
    /// Also if the old master does not answer.
    pub without_master: bool,
}

impl Operation for Promote {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Update)]
    }
}

impl MembershipService {
    pub async fn promotion(
        self: &Arc<Self>,
        _: Authorized<'_, GetPromotion>,
    ) -> Result<Promotion, Error> {
        look(self).await
    }

    /// Returns true if the broker restarts for the promotion, and is not the master yet.
    pub async fn promote(
        self: &Arc<Self>,
        request: Authorized<'_, Promote>,
    ) -> Result<bool, Error> {
        promote(self, request.without_master).await
    }
}

async fn look(service: &Arc<MembershipService>) -> Result<Promotion, Error> {
    check_mode(service)?;
    let status = service.node.consensus.status().borrow().clone();
    let promotion = Promotion {
        master: candidates(service).into_iter().next().unwrap_or_default(),
        log_end: service.node.machine.log().max_physical(),
        newest_message_ms: service.node.machine.last_store_timestamp_ms(),
        ..Promotion::default()
    };
    if service.node.is_serving() {
        return Ok(Promotion {
            master: service.node.config().ha_address(),
            hands_over: true,
            acknowledged_end: promotion.log_end,
            ..promotion
        });
    }
    if promotion.master.is_empty() {
        return Err(Error::new(Cause::Conflict, NO_MASTER));
    }
    match ask(service, true, ANSWER_TIMEOUT).await {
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
            silence: service.node.consensus.leader_silence(),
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

async fn promote(service: &Arc<MembershipService>, without_master: bool) -> Result<bool, Error> {
    check_mode(service)?;
    let service = Arc::clone(service);
    let work = tokio::spawn(async move {
        if service.node.is_serving() {
            return lead(&service).await.map(|()| false);
        }
        let asked = ask(&service, false, HAND_OVER_TIMEOUT).await;
        if let Ok(answer) = &asked {
            service.part.hear(&answer.role);
        }
        match asked {
            Ok(HandedOver { refusal: None, .. }) => {}
            // The response may be lost, and this broker lead anyway.
            _ if service.node.is_serving() => {}
            Ok(HandedOver {
                refusal: Some(reason),
                ..
            }) => return Err(refused("its master", &reason)),
            Err(_) if without_master => return continue_alone(&service).await.map(|()| true),
            Err(silence) => return Err(Error::new(Cause::Conflict, silence)),
        }
        if timeout(SERVE_TIMEOUT, service.node.until_serving())
            .await
            .is_err()
        {
            let reason =
                "the master has handed over, but this broker does not serve yet; try again";
            return Err(Error::new(Cause::OutcomeUnknown, reason));
        }
        lead(&service).await.map(|()| false)
    });
    let done = work.await;
    done.unwrap_or_else(|error| Err(Error::new(Cause::Internal, error.to_string())))
}

fn refused(master: &str, reason: &str) -> Error {
    Error::new(
        Cause::Conflict,
        format!("{master} does not hand over: {reason}"),
    )
}

fn check_mode(service: &MembershipService) -> Result<(), Error> {
    let config = service.node.config();
    if !config.enable_dledger_commit_log {
        return Ok(());
    }
    Err(Error::new(
        Cause::InvalidArgument,
        format!(
            "{} is a Raft group, which elects its leader itself: use `raftmq admin transfer` to make another voter its \
             leader",
            config.broker_name
        ),
    ))
}

/// Returns the Raft addresses of the other nodes that may lead, starting with the last known leader.
fn candidates(service: &MembershipService) -> Vec<String> {
    let consensus = &service.node.consensus;
    let own = service.node.config().raft.self_id;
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
async fn ask(
    service: &MembershipService,
    is_question: bool,
    limit: Duration,
) -> Result<HandedOver, String> {
    let consensus = &service.node.consensus;
    if consensus.location().await != Location::Confirmed {
        // If this broker is a copy, the master would hand over to the original.
        return Err("its master has not reached this broker at its present address".to_owned());
    }
    let successor = Successor {
        node_id: service.node.config().raft.self_id,
        is_question,
    };
    let mut silence = NO_MASTER.to_owned();
    let mut refusal = None;
    for address in candidates(service) {
        let asked = service.peers.hand_over(&address, &successor, limit);
        let answer = match asked.await {
            Ok(answer) => answer,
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
        if is_replaced(service, &address).await {
            silence = format!("the master at {address} has lost its disk");
            continue;
        }
        // Another voter may lead by now.
        refusal = Some(answer);
    }
    refusal.ok_or(silence)
}

/// Whether the address of a voter now belongs to a broker without a log.
async fn is_replaced(service: &MembershipService, address: &str) -> bool {
    let (voters, _) = service.node.consensus.members();
    let Some(voter) = voters.iter().find(|voter| voter.address == address) else {
        return false;
    };
    let config = Arc::clone(&service.node.config());
    let seen = service.part.discovery.look_at(&config, address).await;
    seen.is_ok_and(|seen| has_lost_log(voter, &seen))
}

/// Makes this broker, which leads, the only voter. Until then a majority has every acknowledged message;
/// afterwards only the slaves that a `SYNC_MASTER` waits for do. So this broker takes that role first.
async fn lead(service: &Arc<MembershipService>) -> Result<(), Error> {
    let own = service.node.config().raft.self_id;
    let mut status = service.node.consensus.status();
    let is_heard = |status: &Arc<RaftStatus>| {
        let mut peers = status.peers.iter();
        status.role == RaftRole::Leader && peers.all(|peer| peer.answers)
    };
    // A slave that is gone does not delay the others for long.
    let _ = timeout(SLAVES_TIMEOUT, status.wait_for(is_heard)).await;
    let part = service.part.role_under(&service.node.config(), own);
    follow::take(service, part).await;
    let is_done = part::only_voter(&status.borrow()) == Some(own);
    if is_done {
        return Ok(());
    }
    let changes = service.node.consensus.changes();
    let changed = changes.let_only_vote(BTreeSet::from([own]));
    changed.await.map_err(|error| match error {
        ChangeError::Busy(_) => Error::new(Cause::ChangeInProgress, error.to_string()),
        error => Error::new(
            Cause::Consensus,
            format!("this broker leads, but others still have a vote: {error}; try again"),
        ),
    })
}

/// Restarts this broker as the master, with all the data it has. No other broker may be or become the master,
/// or have more data.
async fn continue_alone(service: &Arc<MembershipService>) -> Result<(), Error> {
    let begun = begin_alone(service).await;
    if begun.is_err() {
        turn::end(service).await;
    }
    begun
}

async fn begin_alone(service: &Arc<MembershipService>) -> Result<(), Error> {
    let consensus = &service.node.consensus;
    let config = Arc::clone(&service.node.config());
    let own = config.raft.self_id;
    let (voters, _) = consensus.members();
    if voters.iter().all(|voter| voter.id == own) {
        return Err(Error::new(Cause::Conflict, NO_MASTER));
    }
    if voters.iter().any(|voter| voter.id == own) {
        let reason = "this broker is one of several voters, and the others do not answer: start them. If they are lost \
                      for good, see `raftmq recover`";
        return Err(Error::new(Cause::Conflict, reason));
    }
    let end = service.node.machine.log().max_physical();
    let until_ms = service.node.clock.now_ms() + part::TURN_TIME.as_secs() * 1_000;
    let turn = turn::begin(service, end).await;
    turn.map_err(|reason| Error::new(Cause::Conflict, reason))?;
    let claim = Claim {
        voters,
        formation: consensus.formation(),
        end,
    };
    let others = find::others_if_known(&config, &*service.part.discovery).await;
    let checked = check_promotion(&config, &*service.part.discovery, &claim, &others).await;
    checked.map_err(|error| match error {
        RoleError::Refused(reason) => Error::new(Cause::Conflict, reason),
        error => Error::new(Cause::Storage, error.to_string()),
    })?;
    let wanted = service.part.role_under(&config, own);
    let noted = service
        .part
        .note(part::HaRole::of(&config), Some((wanted, until_ms)))
        .await;
    noted.map_err(|error| Error::new(Cause::Storage, error.to_string()))?;
    let reason = "this slave was promoted in place of its master, which does not answer";
    service.part.start_again(reason.to_owned());
    Ok(())
}

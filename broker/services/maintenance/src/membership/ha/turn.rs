//! Ensures that only one slave at a time replaces a master that does not answer. There are no elections in
//! this mode, so two administrators could promote two slaves. Therefore a slave first asks the others for the
//! turn. They refuse if they have more of the log, or still hear the master: then only this slave is cut off
//! from it.
//! A master asks them too, before it leads and after a slave was silent: a slave that has the turn may lead a
//! moment later.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_node::access::{Action, Authorized, Operation, Permission};
use raftmq_replica::raft::Consensus;
use raftmq_telemetry::health::node_name;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{find::Discovery, part::UNKNOWN};
use crate::membership::MembershipService;

/// Timeout for the other slaves. A healthy one needs a round trip.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the others are asked again while they hear the master, and the pause between attempts. A master
/// that has just died counts as heard for two seconds.
const HEARD_TIMEOUT: Duration = Duration::from_secs(3);
const HEARD_PAUSE: Duration = Duration::from_millis(500);
/// Refusal to replace a master that still sends its log to this slave.
const HEARS_MASTER: &str = "the master is running and still replicates to this slave, although the slave cannot \
                            connect to it. Stop the master first, or let this slave reach its haListenPort";

/// The slave that asks for the turn.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Candidate {
    node_id: u64,
    /// End of its log. Unit: physical offset.
    log_end: u64,
    /// Whether it gives the turn back, because it does not become the master. A master, which has no turn,
    /// uses this to ask which slave has it.
    gives_back: bool,
}

impl Operation for Candidate {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// The response to a candidate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TurnResponse {
    /// Why it must not become the master; `None` if it may.
    refusal: Option<String>,
    /// Whether the reason is a master that the other slave hears, or heard a moment ago.
    hears_master: bool,
    /// Node id of the slave that has the turn, or [`UNKNOWN`].
    has_turn: u64,
}

impl From<String> for TurnResponse {
    fn from(refusal: String) -> Self {
        Self {
            refusal: Some(refusal),
            ..Self::default()
        }
    }
}

impl MembershipService {
    /// Answers a slave that asks for the turn.
    pub fn grant_turn(&self, candidate: Authorized<'_, Candidate>) -> TurnResponse {
        let mut judged = judge(self, &candidate).err().unwrap_or_default();
        judged.has_turn = self.part.turn.holder(Instant::now()).unwrap_or(UNKNOWN);
        judged
    }
}

fn judge(service: &MembershipService, candidate: &Candidate) -> Result<(), TurnResponse> {
    if candidate.gives_back {
        service.part.turn.end(candidate.node_id);
        return Ok(());
    }
    let address = service.node.config().ha_address();
    if service.node.is_serving() {
        return Err(format!("the master is running, at {address}").into());
    }
    if service.node.consensus.hears_leader() {
        // The old master would go on to acknowledge what this slave copies, beside the new one.
        let refusal = format!(
            "the master is running: the slave at {address} hears from it. Stop the master first, or promote that slave"
        );
        return Err(TurnResponse {
            refusal: Some(refusal),
            hears_master: true,
            ..TurnResponse::default()
        });
    }
    let (end, theirs) = (service.node.machine.log().max_physical(), candidate.log_end);
    if end > theirs {
        let refusal = format!(
            "the slave at {address} has more of the log than this one, up to physical offset {end} instead of \
             {theirs}: promote that slave, or stop it to continue with this one"
        );
        return Err(refusal.into());
    }
    take(service, candidate.node_id).map_err(TurnResponse::from)
}

fn take(service: &MembershipService, node: u64) -> Result<(), String> {
    let taken = service.part.turn.take(node, Instant::now());
    taken.map_err(|other| {
        format!(
            "{other} is being made the master; check in a minute which broker leads, and try again",
            other = node_name(other)
        )
    })
}

/// Acquires the turn for this broker, whose log ends at `log_end`. The turn ends after a timeout, or with
/// [`end`].
///
/// # Errors
/// Why another slave refuses.
pub(crate) async fn begin(service: &Arc<MembershipService>, log_end: u64) -> Result<(), String> {
    let own = service.node.config().raft.self_id;
    // Before asking the others: if two slaves ask at the same time, at least one of them finds this.
    take(service, own)?;
    let candidate = Candidate {
        node_id: own,
        log_end,
        gives_back: false,
    };
    let asked = Instant::now();
    loop {
        // This slave may hear a master that it cannot reach itself.
        let refusal = match service.node.consensus.hears_leader() {
            true => Some((HEARS_MASTER.to_owned(), true)),
            false => ask_others(service, &candidate).await,
        };
        match refusal {
            None => return Ok(()),
            Some((_, true)) if asked.elapsed() < HEARD_TIMEOUT => sleep(HEARD_PAUSE).await,
            Some((refusal, _)) => return Err(refusal),
        }
    }
}

/// Gives the turn back, also on the slaves that agreed to it, so that another slave need not wait for the
/// timeout.
pub(crate) async fn end(service: &Arc<MembershipService>) {
    let own = service.node.config().raft.self_id;
    service.part.turn.end(own);
    let candidate = Candidate {
        node_id: own,
        gives_back: true,
        ..Candidate::default()
    };
    ask_others(service, &candidate).await;
}

/// Asks the other slaves. Returns the first refusal, if any, and whether a master that is heard is the
/// reason.
async fn ask_others(
    service: &Arc<MembershipService>,
    candidate: &Candidate,
) -> Option<(String, bool)> {
    let (_, slaves) = service.node.consensus.members();
    let others = slaves
        .into_iter()
        .filter(|slave| slave.id != candidate.node_id);
    let asked = others.map(|slave| async move {
        let asked = service
            .peers
            .turn(&slave.address, candidate, ANSWER_TIMEOUT);
        // A slave that is gone, or of an older release without this request, does not count.
        let judged = asked.await?;
        Some((judged.refusal?, judged.hears_master))
    });
    join_all(asked).await.into_iter().flatten().next()
}

/// Returns the slave that is about to replace this master, node `own`, as far as slaves answer.
pub(super) async fn successor(
    consensus: &Consensus,
    discovery: &dyn Discovery,
    own: u64,
) -> Option<u64> {
    let question = &Candidate {
        node_id: own,
        gives_back: true,
        ..Candidate::default()
    };
    let (_, slaves) = consensus.members();
    let asked = slaves.into_iter().map(|slave| async move {
        let asked = discovery.turn_at(consensus, &slave.address, question, ANSWER_TIMEOUT);
        let judged = asked.await?;
        Some((slave.id, judged.has_turn))
    });
    let told: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    turn_holder(&told)
}

/// Returns the slave that has the turn. `told` has the node id of each slave, and the one that it agreed to.
/// A slave that does not know of its own turn has restarted since, and is still a slave.
fn turn_holder(told: &[(u64, u64)]) -> Option<u64> {
    let stays = |node| told.contains(&(node, UNKNOWN));
    let mut turns = told.iter().map(|(_, has_turn)| *has_turn);
    turns.find(|node| *node != UNKNOWN && !stays(*node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::ha::part::{TURN_TIME, Turn};

    #[test]
    fn one_slave_at_a_time_has_the_turn_for_a_while() {
        let (turn, now) = (Turn::default(), Instant::now());
        assert_eq!(turn.take(1, now), Ok(()));
        assert_eq!(turn.take(1, now), Ok(()), "it may ask again");
        assert_eq!(turn.take(2, now), Err(1));
        turn.end(2);
        assert_eq!(turn.take(2, now), Err(1), "only who has it gives it back");
        turn.end(1);
        assert_eq!(turn.take(2, now), Ok(()));
        assert_eq!(turn.take(1, now + TURN_TIME), Ok(()));
    }

    #[test]
    fn a_slave_that_was_let_go_is_a_successor_until_it_says_otherwise() {
        assert_eq!(turn_holder(&[]), None);
        assert_eq!(turn_holder(&[(1, UNKNOWN), (2, UNKNOWN)]), None);
        assert_eq!(turn_holder(&[(1, 2)]), Some(2), "it is silent");
        assert_eq!(turn_holder(&[(1, 2), (2, 2)]), Some(2), "it begins");
        assert_eq!(
            turn_holder(&[(1, 2), (2, UNKNOWN)]),
            None,
            "it stays a slave"
        );
        let (turn, now) = (Turn::default(), Instant::now());
        assert_eq!(turn.holder(now), None);
        turn.take(2, now).unwrap();
        assert_eq!(turn.holder(now), Some(2));
        assert_eq!(turn.holder(now + TURN_TIME), None);
    }

    #[test]
    fn of_two_slaves_that_ask_each_other_at_a_time_never_both_go() {
        // Each takes its own turn, and then asks the other. All orders of these four steps.
        let now = Instant::now();
        let orders = [
            [0, 1, 2, 3],
            [0, 2, 1, 3],
            [0, 2, 3, 1],
            [2, 0, 1, 3],
            [2, 0, 3, 1],
            [2, 3, 0, 1],
        ];
        for order in orders {
            let turns = [Turn::default(), Turn::default()];
            let mut goes = [true, true];
            for step in order {
                let (slave, asks) = (step / 2, step % 2 == 1);
                let at = if asks { 1 - slave } else { slave };
                goes[slave] &= turns[at].take(slave as u64, now).is_ok();
            }
            assert!(!(goes[0] && goes[1]), "{order:?}");
        }
    }
}

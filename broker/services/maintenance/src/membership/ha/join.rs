//! The master's side of joining: decides which slaves become learners.

use std::{sync::Arc, time::Duration};

use raftmq_config::slave_of_node;
use raftmq_node::access::{Action, Authorized, Operation, Permission};
use raftmq_telemetry::health::node_name;
use raftmq_telemetry::status::{Member, RaftStatus};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::membership::MembershipService;

/// How long a slave waits while another one is being added, which takes two log entries.
const JOINING_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the status to show a slave that was added.
const TOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of slaves, limited by the size of a Raft group.
const SLAVES_MAX: usize = 30;

/// The slave that asks to join.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Newcomer {
    /// Node id in its data folder.
    pub node_id: u64,
    /// Incarnation of its data folder.
    pub incarnation: String,
    pub address: String,
    /// `brokerId` of its configuration; 0 if it has none.
    pub broker_id: u64,
}

impl Operation for Newcomer {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// The response to the slave.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Joined {
    /// Why the slave was refused; `None` if it is a member now.
    pub refusal: Option<String>,
    /// Raft address of the leader to ask instead.
    pub leader: Option<String>,
    /// `brokerRole` of the master.
    pub role: String,
}

impl Joined {
    fn refused(reason: impl ToString) -> Self {
        Self {
            refusal: Some(reason.to_string()),
            ..Self::default()
        }
    }
}

impl MembershipService {
    /// Answers a slave that asks to join.
    pub async fn join(&self, newcomer: Authorized<'_, Newcomer>) -> Joined {
        take_in(self, &newcomer).await
    }
}

async fn take_in(service: &MembershipService, newcomer: &Newcomer) -> Joined {
    let consensus = &service.node.consensus;
    let config = service.node.config();
    if config.enable_dledger_commit_log {
        return Joined::refused(format!(
            "{} is a Raft group: add a broker to it with `raftmq admin add-learner`",
            config.broker_name
        ));
    }
    drop(config);
    if !service.node.is_serving() {
        let leader = consensus.role().borrow().leader.clone();
        return Joined {
            leader: leader.map(|(_, address)| address),
            ..Joined::refused("it is not the master")
        };
    }
    // Two slaves with the same `brokerId` that join at once must not both be accepted.
    let Ok(_joining) = timeout(JOINING_TIMEOUT, service.part.joining.lock()).await else {
        return Joined::refused("it is adding another slave; try again");
    };
    let judged = judge(&consensus.status().borrow(), newcomer);
    let step = match judged {
        Ok(step) => step,
        Err(reason) => return Joined::refused(reason),
    };
    if let Some(reason) = consensus.why_no_newcomers().filter(|_| step.is_new) {
        return Joined::refused(reason);
    }
    let Newcomer {
        node_id,
        incarnation,
        address,
        broker_id,
    } = newcomer.clone();
    for gone in step.instead_of {
        if let Err(error) = consensus.changes().remove_learner(gone).await {
            return Joined::refused(error);
        }
        tracing::info!(node = gone, by = node_id, "a slave is replaced");
    }
    if step.is_new {
        tracing::info!(broker_id, node = node_id, address, "a slave joins");
        let changes = consensus.changes();
        let added = changes.add_learner(node_id, address, incarnation).await;
        if let Err(error) = added {
            return Joined::refused(error);
        }
        let mut status = consensus.status();
        let is_told = |status: &Arc<RaftStatus>| {
            let mut learners = status.learners.iter();
            learners.any(|learner| learner.id == node_id)
        };
        let _ = timeout(TOLD_TIMEOUT, status.wait_for(is_told)).await;
    }
    Joined {
        role: service.node.config().ha.role.name().to_owned(),
        ..Joined::default()
    }
}

/// Changes that make a slave a member.
#[derive(Debug, Default, PartialEq, Eq)]
struct Step {
    /// Learners to remove first.
    instead_of: Vec<u64>,
    /// Whether the slave has to be added.
    is_new: bool,
}

/// Decides whether a slave may join. Its `brokerId` and address must be unique: the slave replaces another
/// one that has them and is gone, but not one that answers.
///
/// # Errors
/// The reason for the refusal.
fn judge(status: &RaftStatus, newcomer: &Newcomer) -> Result<Step, String> {
    let Newcomer {
        node_id, address, ..
    } = newcomer;
    if let Some(voter) = status.voters.iter().find(|voter| voter.id == *node_id) {
        // The group was changed by an administrator; a voter keeps its address.
        return match voter.address == *address {
            true => Ok(Step::default()),
            false => Err(format!(
                "{node_id} is a voter, and the group knows it at {}, not {address}",
                voter.address,
                node_id = node_name(node_id)
            )),
        };
    }
    if status.voters.iter().any(|voter| voter.address == *address) {
        return Err(format!(
            "{address} is the address of the master: set brokerIP2 and haListenPort of the slave to its own address"
        ));
    }
    let mut instead_of = Vec::new();
    for other in &status.learners {
        // A master forms its group without the incarnation of its own disk, so a former master has none here.
        let is_its_disk = ["", newcomer.incarnation.as_str()].contains(&other.incarnation.as_str());
        let is_itself = other.id == *node_id && is_its_disk;
        if is_itself && other.address == *address {
            return Ok(Step::default());
        }
        let Some(shared) = shared(other, newcomer) else {
            continue;
        };
        let answers = |id| {
            status
                .peers
                .iter()
                .any(|peer| peer.id == id && peer.answers)
        };
        // If it has this very disk, the newcomer is a copy. A slave that has moved stops answering within seconds.
        if answers(other.id) {
            return Err(format!(
                "{shared} is in use by another slave, which is running: {} at {}",
                node_name(other.id),
                other.address
            ));
        }
        instead_of.push(other.id);
    }
    if status.learners.len() - instead_of.len() >= SLAVES_MAX {
        return Err(format!(
            "the master already has {SLAVES_MAX} slaves, which is the maximum"
        ));
    }
    Ok(Step {
        instead_of,
        is_new: true,
    })
}

/// Describes what a learner and the slave have in common, if anything.
fn shared(other: &Member, newcomer: &Newcomer) -> Option<String> {
    if other.id == newcomer.node_id {
        Some(format!("node id {}", other.id))
    } else if other.address == newcomer.address {
        Some(format!("the address {}", other.address))
    } else if slave_of_node(other.id) == Some(newcomer.broker_id) {
        Some(format!("brokerId {}", newcomer.broker_id))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use raftmq_telemetry::status::{PeerProgress, sample};

    use super::*;

    fn newcomer(node_id: u64, disk: &str, address: &str) -> Newcomer {
        Newcomer {
            node_id,
            incarnation: disk.to_owned(),
            address: address.to_owned(),
            broker_id: slave_of_node(node_id).unwrap_or(0),
        }
    }

    /// A master at `m:1` with slave 1 at `a:1` and slave 2 at `b:1`; those of `alive` answer.
    fn status(alive: &[u64]) -> RaftStatus {
        let member = |id: u64, address: &str| Member {
            id,
            address: address.to_owned(),
            incarnation: format!("disk-{id}"),
        };
        let peer = |id: u64| PeerProgress {
            id,
            matched_index: None,
            lag_entries: 0,
            answers: alive.contains(&id),
        };
        RaftStatus {
            voters: vec![member(1, "m:1")],
            learners: vec![member(10_005, "a:1"), member(20_005, "b:1")],
            peers: vec![peer(10_005), peer(20_005)],
            ..sample::leader()
        }
    }

    fn step(instead_of: &[u64]) -> Result<Step, String> {
        Ok(Step {
            instead_of: instead_of.to_vec(),
            is_new: true,
        })
    }

    #[test]
    fn a_slave_that_comes_back_is_found_where_it_is_now() {
        let copy = judge(&status(&[10_005]), &newcomer(10_005, "disk-10005", "c:1"));
        assert!(copy.unwrap_err().contains("node id 10005 is in use"));
        let status = status(&[20_005]);
        let again = judge(&status, &newcomer(10_005, "disk-10005", "a:1"));
        assert_eq!(again, Ok(Step::default()));
        let moved = judge(&status, &newcomer(10_005, "disk-10005", "c:1"));
        assert_eq!(moved, step(&[10_005]));
        assert_eq!(judge(&status, &newcomer(30_001, "new", "c:1")), step(&[]));
    }

    #[test]
    fn a_former_master_is_the_slave_that_the_group_knows() {
        let mut status = status(&[20_005]);
        status.learners[0].incarnation.clear();
        let judge = |address: &str| judge(&status, &newcomer(10_005, "disk", address));
        assert_eq!(judge("a:1"), Ok(Step::default()));
        assert_eq!(judge("c:1"), step(&[10_005]));
    }

    #[test]
    fn a_new_disk_takes_the_place_of_the_lost_one_and_of_no_other() {
        let lost = status(&[20_005]);
        let new_disk = newcomer(10_777, "new", "a:1");
        assert_eq!(judge(&lost, &new_disk), step(&[10_005]));
        let elsewhere = newcomer(10_777, "new", "c:1");
        assert_eq!(judge(&lost, &elsewhere), step(&[10_005]));
        let alive = status(&[10_005, 20_005]);
        for (newcomer, text) in [
            (elsewhere, "brokerId 1 is in use by another slave"),
            (newcomer(30_001, "new", "b:1"), "the address b:1 is in use"),
            (newcomer(10_005, "copy", "c:1"), "node id 10005 is in use"),
            (newcomer(30_001, "new", "m:1"), "the address of the master"),
            (newcomer(1, "old", "c:1"), "n0 is a voter"),
        ] {
            let refusal = judge(&alive, &newcomer).unwrap_err();
            assert!(refusal.contains(text), "{refusal}");
        }
    }

    #[test]
    fn a_master_has_so_many_slaves() {
        let mut full = status(&[]);
        full.learners = (4..)
            .take(SLAVES_MAX)
            .map(|number| Member {
                id: number * 10_000 + 1,
                address: format!("s{number}:1"),
                incarnation: String::new(),
            })
            .collect();
        assert!(judge(&full, &newcomer(10_001, "new", "x:1")).is_err());
        assert_eq!(
            judge(&full, &newcomer(40_002, "new", "x:1")),
            step(&[40_001])
        );
    }
}

//! Master-slave mode: RocketMQ's classic replication on the Raft log. The master is the only voter of its
//! group and commits alone; its slaves are learners.
//!
//! A slave finds its master through the name servers or `haMasterAddress`, and asks to join (`join`,
//! `slave`). `SYNC_MASTER` waits for slaves before it acknowledges a send ([`raftmq_node::in_sync`]).
//! `run/role.rs` reconciles the configuration file with the data folder before Raft starts. A slave takes its
//! master's place when an administrator promotes it (`promote`, `hand_over`, `turn`). The roles persist
//! across restarts (`part`, `follow`).
//!
//! What is public here serves that start, which comes before there is a service.

pub mod claim;
mod error;
pub mod find;
pub(super) mod follow;
mod hand_over;
mod join;
pub mod master;
mod part;
pub(super) mod promote;
pub(super) mod slave;
mod turn;

use raftmq_replica::raft::{Seen, descends_from};
use raftmq_telemetry::status::Member;

pub use self::{
    error::RoleError,
    hand_over::{HandedOver, Successor},
    join::{Joined, Newcomer},
    part::{HaRole, RoleKeeper},
    turn::{Candidate, TurnResponse},
};

/// Failed attempts for the same reason before it is logged: brokers that start together find each other by
/// then.
const SILENT_TRIES: u32 = 3;
/// Attempts between two log lines about the same reason. There is at most one attempt per second.
const TRIES_PER_LINE: u32 = 300;

/// Rate-limits log lines about why this broker waits for others.
#[derive(Debug, Default)]
pub struct Reasons {
    last: String,
    tries: u32,
}

impl Reasons {
    /// Records why an attempt failed. Returns whether to log it: the reason has persisted, and was not logged
    /// recently.
    pub fn is_due(&mut self, reason: &str) -> bool {
        if self.last != reason {
            reason.clone_into(&mut self.last);
            self.tries = 0;
        }
        self.tries += 1;
        self.tries % TRIES_PER_LINE == SILENT_TRIES
    }
}

/// Relation of another node's log to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// They are the same log, or one of them has not begun yet.
    Same,
    /// The other log continues a copy of this one that lacks its end: its node was promoted.
    Successor,
    /// They began independently.
    Foreign,
}

/// Compares two logs by their formation ids, see [`raftmq_state::State::formation`].
pub fn relation(own: Option<&str>, other: Option<&str>) -> Relation {
    match (own, other) {
        (Some(own), Some(other)) if own != other => match descends_from(other, own) {
            true => Relation::Successor,
            false => Relation::Foreign,
        },
        _ => Relation::Same,
    }
}

/// Whether the node `seen` at the address of a member has another disk and no log. On Kubernetes, the pod of
/// a master that lost its volume comes back as a slave that waits for its master.
pub(crate) fn has_lost_log(member: &Member, seen: &Seen) -> bool {
    let (named, told) = (&member.incarnation, &seen.incarnation);
    let is_another = !named.is_empty() && !told.is_empty() && named != told;
    is_another && seen.formation.is_none()
}

#[cfg(test)]
mod tests {
    use raftmq_replica::raft::recovered_formation;

    use super::*;

    #[test]
    fn a_reason_is_logged_when_it_lasts_and_again_after_a_while() {
        let mut reasons = Reasons::default();
        let mut told = |reason: &str, tries| (0..tries).filter(|_| reasons.is_due(reason)).count();
        assert_eq!((told("a", 2), told("b", 2), told("a", 2)), (0, 0, 0));
        assert_eq!((told("a", 1), told("a", 10)), (1, 0));
        assert_eq!(told("a", TRIES_PER_LINE), 1);
    }

    #[test]
    fn only_another_disk_without_a_log_has_taken_the_place_of_a_member() {
        let has_lost = |named: &str, told: &str, formation: Option<&str>| {
            let member = Member {
                id: 1,
                address: "m:1".to_owned(),
                incarnation: named.to_owned(),
            };
            let seen = Seen {
                incarnation: told.to_owned(),
                formation: formation.map(str::to_owned),
                refusal: None,
            };
            has_lost_log(&member, &seen)
        };
        assert!(has_lost("a", "b", None));
        assert!(!has_lost("a", "a", None), "it starts");
        assert!(!has_lost("a", "b", Some("x")), "it was promoted there");
        assert!(!has_lost("", "b", None) && !has_lost("a", "", None));
    }

    #[test]
    fn only_a_log_that_went_on_from_this_one_is_its_successor() {
        let promoted = recovered_formation("x", Some("first"));
        assert_eq!(relation(Some("first"), Some("first")), Relation::Same);
        assert_eq!(relation(None, Some("first")), Relation::Same);
        assert_eq!(relation(Some("first"), None), Relation::Same);
        assert_eq!(
            relation(Some("first"), Some(&promoted)),
            Relation::Successor
        );
        assert_eq!(relation(Some(&promoted), Some("first")), Relation::Foreign);
        assert_eq!(relation(Some("first"), Some("second")), Relation::Foreign);
    }
}

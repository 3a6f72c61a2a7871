//! Decides whether another living group holds this broker name. A restored, recovered, imported or copied group has a
//! later term, and would take the name's routes and traffic from it.

use raftmq_node::{
    access::Authorized,
    local::{findings::Finding, startup::Stage},
};
use raftmq_replica::raft::is_restored;
use serde::{Deserialize, Serialize};

use super::{GetMaster, MembershipService};

/// What a broker whose group has a leader tells about that group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupCard {
    formation: String,
    /// The leader's Raft address, as the members know it.
    leader: String,
    /// That of the broker that tells this, by its configuration.
    teller: String,
}

/// Whose a broker is that is registered under this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// It does not stand in the way.
    Harmless,
    OwnGroup,
    /// This broker does not know its own group yet.
    Undecided,
    OtherGroup,
}

impl MembershipService {
    /// Returns `None` unless the group has a leader and a quorum.
    pub fn group_card(&self, _: Authorized<'_, GetMaster>) -> Option<GroupCard> {
        let (node, status) = (&self.node, self.node.consensus.status().borrow().clone());
        let is_alive = match node.is_serving() {
            true => status.has_quorum,
            false => node.consensus.hears_leader(),
        };
        let leader = status
            .voters
            .iter()
            .find(|voter| Some(voter.id) == status.leader_id);
        Some(GroupCard {
            formation: node.consensus.formation().filter(|_| is_alive)?,
            leader: leader?.address.clone(),
            teller: node.config().ha_address(),
        })
    }

    fn is_member(&self, address: &str) -> bool {
        let (voters, learners) = self.node.consensus.members();
        voters
            .iter()
            .chain(&learners)
            .any(|member| member.address == address)
    }

    /// A member that gets the log from a leader passes through the former memberships of its group.
    fn is_catching_up(&self) -> bool {
        let consensus = &self.node.consensus;
        let status = consensus.status().borrow().clone();
        !status.ready && status.leader_id != Some(status.node_id) && consensus.hears_leader()
    }

    pub fn holder_of(&self, card: &GroupCard) -> Holder {
        let is_catching_up = self.is_catching_up();
        let (config, (voters, _)) = (self.node.config(), self.node.consensus.members());
        let formation = self.node.consensus.formation();
        let Some(formation) = formation.filter(|_| !voters.is_empty()) else {
            return Holder::Undecided;
        };
        if formation != card.formation {
            // A master gives way to a slave that was promoted in its place, by rules of its own.
            return match config.enable_dledger_commit_log || is_restored(&formation) {
                true => Holder::OtherGroup,
                false => Holder::Harmless,
            };
        }
        // The copy of a single broker still has its original's address in its log.
        let is_alone = matches!(&voters[..], [only] if only.id == config.raft.self_id);
        let is_copy = is_alone && card.teller == card.leader && card.teller != config.ha_address();
        // The slaves of a master that has moved still know its former address.
        let is_led_elsewhere = config.enable_dledger_commit_log && !self.is_member(&card.leader);
        match is_copy || is_led_elsewhere && card.teller != config.ha_address() {
            true if is_catching_up => Holder::Undecided,
            true => Holder::OtherGroup,
            false => Holder::OwnGroup,
        }
    }

    /// For a master without a card: RocketMQ's, one of an earlier release, or one that refuses this broker.
    pub fn holder_of_master(&self, raft_address: Option<&str>) -> Holder {
        let formation = self.node.consensus.formation();
        match raft_address {
            Some(address) if self.is_member(address) => Holder::OwnGroup,
            _ if formation.is_some_and(|own| is_restored(&own)) => Holder::OtherGroup,
            _ => Holder::Harmless,
        }
    }

    /// Shows among the problems whether this broker stays out of the name servers.
    pub fn note_name_taken(&self, is_taken: bool) {
        self.node.findings.set(Finding::NameTaken, is_taken);
        self.node.startup.reach(Stage::Named);
    }
}

//! A change of the members as a console asks for it. It travels to the leader as JSON.

use std::{collections::BTreeSet, fmt};

use raftmq_telemetry::health::{node_name, node_names};
use serde::{Deserialize, Serialize};

/// A change to the group's members. The leader makes it, whichever member's console it was requested in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberChange {
    /// Make another voter the leader.
    Transfer { to: u64 },
    /// Add a broker as a learner, which receives the log but does not vote.
    AddLearner {
        id: u64,
        address: String,
        /// Identifies the disk with its data folder.
        incarnation: String,
    },
    /// Make exactly these members voters; voters that are left out leave the group.
    ChangeVoters {
        /// Node ids.
        voters: BTreeSet<u64>,
        /// The current voters; the change is refused if they differ.
        expected: BTreeSet<u64>,
    },
    /// Remove a learner.
    RemoveLearner { id: u64 },
}

impl fmt::Display for MemberChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transfer { to } => write!(formatter, "make {} the leader", node_name(to)),
            Self::AddLearner { id, address, .. } => {
                write!(formatter, "add {} at {address}", node_name(id))
            }
            Self::ChangeVoters { voters, .. } => {
                write!(formatter, "make {} the voters", node_names(voters))
            }
            Self::RemoveLearner { id } => write!(formatter, "remove {}", node_name(id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_the_members_keeps_its_form() {
        let change = MemberChange::ChangeVoters {
            voters: [1, 2, 4].into(),
            expected: [1, 2, 3].into(),
        };
        let text = r#"{"changeVoters":{"voters":[1,2,4],"expected":[1,2,3]}}"#;
        assert_eq!(serde_json::to_string(&change).unwrap(), text);
        assert_eq!(serde_json::from_str::<MemberChange>(text).unwrap(), change);
    }
}

//! Which consumer groups nobody uses, at this broker and at the other members.

use std::{collections::BTreeSet, time::Duration};

use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    local::members::ask_each,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ClientService, members::MEMBERS_TIMEOUT};

/// How long a group counts as used after its last call. The leader looks more often than that.
const USED_WITHIN: Duration = Duration::from_secs(30);
/// Groups in one question.
const GROUPS_AT_A_TIME: usize = 4_096;

/// The leader asks which of these groups are in use at this broker.
#[derive(Debug, Serialize, Deserialize)]
pub struct FindUsedGroups(Vec<String>);

impl Operation for FindUsedGroups {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

impl ClientService {
    /// Whether a group has a member at this broker, or has lately pulled, popped or committed here.
    pub fn is_used_here(&self, group: &str) -> bool {
        self.sessions.has_consumers(group) || self.sessions.activity.is_active(group, USED_WITHIN)
    }

    pub fn find_used_groups(&self, asked: Authorized<'_, FindUsedGroups>) -> Vec<String> {
        let FindUsedGroups(mut groups) = asked.into_inner();
        groups.retain(|group| self.is_used_here(group));
        groups
    }

    /// Returns those of these groups that no member has seen in use, and whether all members have answered.
    pub async fn unused_groups(&self, mut groups: Vec<String>) -> (Vec<String>, bool) {
        groups.retain(|group| !self.is_used_here(group));
        let (mut used, mut is_complete) = (BTreeSet::new(), true);
        for some in groups.chunks(GROUPS_AT_A_TIME) {
            let (asked, deadline) = (
                FindUsedGroups(some.to_vec()),
                Instant::now() + MEMBERS_TIMEOUT,
            );
            let ask = |member| self.peers.used_groups(member, &asked, deadline);
            let answers = ask_each(&self.node.other_members(), ask).await;
            used.extend(answers.heard.into_iter().flat_map(|(_, groups)| groups));
            is_complete &= answers.silent.is_empty();
        }
        groups.retain(|group| !used.contains(group));
        (groups, is_complete)
    }
}

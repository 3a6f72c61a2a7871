//! A digest of the users, by which broker names notice that theirs differ. Secrets are not part of it, because it is sent to others.

use raftmq_auth::User;
use raftmq_remoting::message::body_crc;
use raftmq_state::UserTable;

use super::Starts;

impl Starts {
    /// Returns `None` while users have no effect.
    pub(super) fn users_digest(&self) -> Option<u32> {
        if !self.node.config().auth.authentication {
            return None;
        }
        let table = self.node.machine.state().users.clone();
        let kept = self
            .known()
            .users
            .filter(|(revision, _)| *revision == table.revision());
        let digest = kept.map_or_else(|| digest_of(&table), |(_, digest)| digest);
        self.known().users = Some((table.revision(), digest));
        Some(digest)
    }
}

/// The order of users and of their rules does not count.
fn digest_of(table: &UserTable) -> u32 {
    let users = table
        .iter()
        .filter_map(|(_, (_, record))| User::from_record(&record.0));
    let mut sum = 0_u32;
    for user in users {
        let account = serde_json::to_vec(&(&user.name, user.is_super, user.is_disabled));
        let rules = user
            .entries
            .iter()
            .map(|entry| serde_json::to_vec(&(&user.name, entry)));
        for part in rules.chain([account]).flatten() {
            sum = sum.wrapping_add(body_crc(&part));
        }
    }
    sum
}

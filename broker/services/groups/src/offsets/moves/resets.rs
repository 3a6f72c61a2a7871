//! The methods that callers of release 0.3.0 have on `PullParts::resets` and `PopParts::resets`. As in that release, they
//! see only what is in memory. The broker does not use them.

use raftmq_state::{MoveChange, MoveKind};

use super::PendingMoves;

impl PendingMoves {
    /// Records that the leader of `term` has reset a group to these offsets, by queue id.
    pub fn put(&self, group: &str, topic: &str, offsets: &[(u32, u64)], term: u64) {
        let put = MoveChange::Put {
            group: group.to_owned(),
            topic: topic.to_owned(),
            kind: MoveKind::Reset,
            targets: offsets.to_vec(),
        };
        // The move of a reset does not expire, so it needs no time.
        self.edit_unlogged(term, |moves| moves.apply(&put, 0));
    }

    /// Drops a reset that was not carried out.
    pub fn forget(&self, group: &str, topic: &str, queue_id: u32) {
        let term = self.unlogged().0;
        self.take(|| Some(term), group, topic, queue_id);
    }

    /// Whether a reset of this term waits for the next pull.
    pub fn is_waiting(
        &self,
        term: impl FnOnce() -> Option<u64>,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> bool {
        let term = term();
        let unlogged = self.unlogged();
        term == Some(unlogged.0) && unlogged.1.get(group, topic, queue_id).is_some()
    }

    /// Returns the offset at which the group continues, and drops the reset.
    pub fn take(
        &self,
        term: impl FnOnce() -> Option<u64>,
        group: &str,
        topic: &str,
        queue_id: u32,
    ) -> Option<u64> {
        let end = MoveChange::End {
            group: group.to_owned(),
            topic: topic.to_owned(),
            queue_ids: vec![queue_id],
            up_to_id: u64::MAX,
        };
        let mut target = None;
        self.edit_unlogged(term()?, |moves| {
            target = moves.get(group, topic, queue_id).map(|found| found.target);
            moves.apply(&end, 0);
        });
        target
    }
}

#[cfg(test)]
mod tests {
    use crate::offsets::commits::OffsetCommits;

    #[test]
    fn a_reset_is_taken_once_and_only_in_its_term() {
        let commits = OffsetCommits::default();
        let resets = commits.resets();
        resets.put("g", "t", &[(0, 5), (1, 6)], 3);
        assert!(resets.is_waiting(|| Some(3), "g", "t", 0));
        assert!(!resets.is_waiting(|| Some(4), "g", "t", 0));
        assert_eq!(resets.take(|| Some(2), "g", "t", 0), None);
        assert_eq!(resets.take(|| Some(3), "g", "t", 0), Some(5));
        assert_eq!(resets.take(|| Some(3), "g", "t", 0), None);
        resets.forget("g", "t", 1);
        assert!(!resets.is_waiting(|| Some(3), "g", "t", 1));
    }
}

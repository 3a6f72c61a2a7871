//! Tells which of several differing logs is right, and whether a member can do without its own.

use std::collections::{BTreeMap, BTreeSet};

use super::LogDigest;

/// The digests of one entry, by member.
#[derive(Debug)]
pub(super) struct Copies {
    heard: BTreeMap<u64, LogDigest>,
    /// Size of the group, with those who did not answer.
    members: usize,
}

impl Copies {
    pub(super) fn new(heard: Vec<(u64, LogDigest)>, members: usize) -> Self {
        let heard = heard.into_iter().collect();
        Self { heard, members }
    }

    /// Returns the members with the right copy; none if that cannot be told. The CRCs of message bodies count before a
    /// majority: a member with a wrong copy may have led since, and have passed it on.
    pub(super) fn right(&self) -> Vec<u64> {
        let crcs = |is_intact| -> BTreeSet<u32> {
            let copies = self.heard.values();
            let found = copies.filter(|digest| digest.is_intact == Some(is_intact));
            found.map(|digest| digest.crc).collect()
        };
        let holders = |crc: u32| -> Vec<u64> {
            let copies = self.heard.iter().filter(|(_, digest)| digest.crc == crc);
            copies.map(|(member, _)| *member).collect()
        };
        let (intact, damaged) = (crcs(true), crcs(false));
        if let (Some(only), 1, false) = (intact.first(), intact.len(), damaged.is_empty()) {
            return holders(*only);
        }
        let candidates = self.heard.values().map(|digest| digest.crc);
        candidates
            .filter(|crc| intact.is_empty() || !damaged.contains(crc))
            .map(holders)
            .find(|holders| 2 * holders.len() > self.members)
            .unwrap_or_default()
    }

    /// Whether the group loses neither messages nor its quorum if `own` discards its log: the leader has all of it, and
    /// every other voter is there with a whole log. Of several wrong voters, the one with the lowest id goes first.
    pub(super) fn may_discard(&self, own: u64, leader: u64, voters: &[u64]) -> bool {
        let right = self.right();
        let (Some(mine), Some(leaders)) = (self.heard.get(&own), self.heard.get(&leader)) else {
            return false;
        };
        let is_source =
            right.contains(&leader) && leaders.is_whole && leaders.oldest <= mine.oldest;
        let can_wait = |voter: &u64| {
            let is_whole = self.heard.get(voter).is_some_and(|copy| copy.is_whole);
            *voter == own || is_whole && (right.contains(voter) || *voter > own)
        };
        let is_spare = !voters.contains(&own) || voters.len() > 2 && voters.iter().all(can_wait);
        !right.contains(&own) && is_source && is_spare
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The copies of members 1, 2 and so on, in a group of three.
    fn copies(found: &[(u32, Option<bool>)]) -> Copies {
        let digest = |(crc, is_intact): &(u32, Option<bool>)| LogDigest {
            crc: *crc,
            is_intact: *is_intact,
            is_whole: true,
            ..LogDigest::default()
        };
        Copies::new((1..).zip(found.iter().map(digest)).collect(), 3)
    }

    const GOOD: (u32, Option<bool>) = (7, Some(true));
    const BAD_BODY: (u32, Option<bool>) = (8, Some(false));
    const OTHER: (u32, Option<bool>) = (9, Some(true));

    #[test]
    fn intact_bodies_count_before_a_majority() {
        assert_eq!(copies(&[BAD_BODY, BAD_BODY, GOOD]).right(), [3]);
        assert_eq!(copies(&[GOOD, BAD_BODY]).right(), [1]);
    }

    #[test]
    fn otherwise_it_takes_a_majority_of_all_members() {
        assert_eq!(copies(&[GOOD, OTHER, GOOD]).right(), [1, 3]);
        assert_eq!(copies(&[(1, None), (2, None), (2, None)]).right(), [2, 3]);
        assert!(copies(&[GOOD, OTHER]).right().is_empty());
        assert!(copies(&[GOOD, OTHER, BAD_BODY]).right().is_empty());
    }

    #[test]
    fn one_voter_at_a_time_discards_its_log_for_that_of_a_right_leader() {
        let (all, two_wrong) = ([1, 2, 3], copies(&[BAD_BODY, BAD_BODY, GOOD]));
        assert!(two_wrong.may_discard(1, 3, &all));
        assert!(!two_wrong.may_discard(2, 3, &all));
        assert!(!two_wrong.may_discard(1, 2, &all));
        assert!(!copies(&[GOOD, BAD_BODY]).may_discard(2, 1, &all));
        assert!(!copies(&[GOOD, BAD_BODY]).may_discard(2, 1, &[1, 2]));
        assert!(copies(&[GOOD, BAD_BODY]).may_discard(2, 1, &[1]));
    }

    #[test]
    fn nobody_discards_messages_that_the_leader_lacks() {
        let mut found = copies(&[GOOD, GOOD, BAD_BODY]);
        assert!(found.may_discard(3, 1, &[1, 2, 3]));
        found.heard.get_mut(&2).unwrap().is_whole = false;
        assert!(!found.may_discard(3, 1, &[1, 2, 3]));
        found.heard.get_mut(&2).unwrap().is_whole = true;
        found.heard.get_mut(&1).unwrap().oldest = 100;
        assert!(!found.may_discard(3, 1, &[1, 2, 3]));
    }
}

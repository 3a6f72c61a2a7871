//! Reads what Raft has written into the files of a stopped node, and encodes what makes that node the only
//! member of its group.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use openraft::vote::leader_id_std;

use super::{
    log_store::{decode_vote, encode_vote},
    types::{Membership, PeerNode, Vote, decode_membership, encode_membership},
};
use crate::status::Member;

/// Prefix of the formation id of a log that went on from a single survivor.
const RECOVERED: &str = "recovered-";
/// Follows it if the log came from an archive or an import.
const RESTORED: &str = "restored.";
/// Separates a formation id from those of earlier logs.
const AFTER: &str = "-after-";
/// Maximum number of earlier logs that a formation id names. A node that missed more of them is not recognized.
const BEFORE_MAX: usize = 16;

/// Returns the formation id of a log that goes on from a single survivor, made of a random text and the id
/// `before`, if known. It also names the logs before that one: a node may miss more than one.
#[must_use]
pub fn recovered_formation(random: &str, before: Option<&str>) -> String {
    match before {
        Some(before) => {
            let logs: Vec<&str> = before.split(AFTER).take(BEFORE_MAX).collect();
            format!("{RECOVERED}{random}{AFTER}{}", logs.join(AFTER))
        }
        None => format!("{RECOVERED}{random}"),
    }
}

/// Like [`recovered_formation`], for a log from an archive or an import.
#[must_use]
pub fn restored_formation(random: &str, before: Option<&str>) -> String {
    recovered_formation(&format!("{RESTORED}{random}"), before)
}

/// Returns whether [`restored_formation`] has made a formation id.
#[must_use]
pub fn is_restored(formation: &str) -> bool {
    formation
        .strip_prefix(RECOVERED)
        .is_some_and(|own| own.starts_with(RESTORED))
}

/// Returns whether a log went on from that of another group.
#[must_use]
pub fn has_ancestor(formation: &str) -> bool {
    formation.contains(AFTER)
}

/// Returns whether the log with formation id `later` went on from a copy of the one with `earlier`,
/// without its leader, once or more often.
#[must_use]
pub fn descends_from(later: &str, earlier: &str) -> bool {
    let earlier = own_part(earlier);
    later.split(AFTER).skip(1).any(|before| before == earlier)
}

/// Returns whether two logs are the same, or went on from the same one.
#[must_use]
pub fn are_related(one: &str, other: &str) -> bool {
    one.split(AFTER)
        .any(|log| other.split(AFTER).any(|same| same == log))
}

/// Returns a formation id without the ids of earlier logs.
fn own_part(formation: &str) -> &str {
    formation
        .split_once(AFTER)
        .map_or(formation, |(own, _)| own)
}

/// Returns whether a log with this formation id went on from a single survivor. Its older memberships may
/// name lost disks under ids that new disks have now.
#[must_use]
pub fn is_recovered(formation: &str) -> bool {
    formation.starts_with(RECOVERED)
}

/// A decoded vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavedVote {
    pub term: u64,
    /// Node that got the vote.
    pub node: u64,
    /// Whether that node was elected, as far as this one knows.
    pub elected: bool,
}

impl SavedVote {
    /// Decodes the vote of a vote file.
    ///
    /// # Errors
    /// When the bytes are not a vote.
    pub fn decode(bytes: &[u8]) -> Result<Self, io::Error> {
        let vote = decode_vote(bytes)?;
        Ok(Self {
            term: vote.leader_id.term,
            node: vote.leader_id.voted_for,
            elected: vote.committed,
        })
    }
}

/// Encodes a node's vote for itself, as in the vote file.
#[must_use]
pub(crate) fn vote_for_itself(term: u64, id: u64) -> Vec<u8> {
    let vote = Vote {
        leader_id: leader_id_std::LeaderId {
            term,
            voted_for: id,
        },
        committed: false,
    };
    encode_vote(&vote).to_vec()
}

/// Decodes the voters of a membership, as stored in a log entry or a checkpoint.
///
/// # Errors
/// When the bytes are not a membership.
pub fn voters_of(membership: &[u8]) -> Result<Vec<Member>, io::Error> {
    let membership = decode_membership(membership)?;
    let voters = membership.voter_ids().filter_map(|id| {
        let node = membership.get_node(&id)?;
        Some(Member {
            id,
            address: node.address.clone(),
            incarnation: node.incarnation.clone(),
        })
    });
    Ok(voters.collect())
}

/// Encodes the membership of a group of one, as stored in a log entry.
///
/// # Errors
/// When it cannot be encoded.
pub fn group_of(member: &Member) -> Result<Bytes, io::Error> {
    group_of_all(std::slice::from_ref(member))
}

/// Likewise for a group of these voters.
pub(crate) fn group_of_all(members: &[Member]) -> Result<Bytes, io::Error> {
    let node = |member: &Member| PeerNode {
        address: member.address.clone(),
        incarnation: member.incarnation.clone(),
    };
    let nodes = BTreeMap::from_iter(members.iter().map(|member| (member.id, node(member))));
    let membership = Membership::new(vec![BTreeSet::from_iter(nodes.keys().copied())], nodes);
    encode_membership(&membership.map_err(io::Error::other)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_log_tells_from_which_one_it_went_on() {
        let first = recovered_formation("b", Some("a"));
        let second = recovered_formation("c", Some(&first));
        assert!(is_recovered(&first) && is_recovered(&second));
        assert!(descends_from(&first, "a") && descends_from(&second, &first));
        assert!(descends_from(&second, "a"), "also over another one");
        let aside = recovered_formation("d", Some("a"));
        assert!(!descends_from(&second, &aside) && !descends_from(&aside, &first));
        assert!(!descends_from(&first, &first) && !descends_from("a", &first));
        assert!(!descends_from(&recovered_formation("b", None), ""));
        let after = |last: String, _| recovered_formation("c", Some(&last));
        let (many, more) = (
            (0..50).fold(first.clone(), after),
            (0..51).fold(first, after),
        );
        assert_eq!(many.len(), more.len());
    }
}

//! Judges what is wrong at this node.

use std::time::Duration;

use raftmq_config::{GroupFormation, RaftPeer};
use raftmq_remoting::body::{PERM_READ, PERM_WRITE};
use raftmq_telemetry::problem::{Problem, Reason};

use crate::{Node, local::findings::Finding};

/// How long it is reported that files were deleted, although the broker has replaced them.
const REMOVAL_REPORTED: Duration = Duration::from_secs(3_600);

impl Node {
    /// Returns the present problems, ordered by reason. Does not wait for the disk.
    pub fn problems(&self) -> Vec<Problem> {
        let log = self.machine.log();
        let is_follower = !self.is_serving() && self.consensus.status().borrow().voters.len() > 1;
        let full = if is_follower {
            "the disk is full or has no free inodes, so this broker may fall behind, and cannot stand in for one that \
             fails; free some space, or enlarge it"
        } else if self.config().retention.clean_forcibly {
            "the disk is full or has no free inodes, so new messages are refused; free some space, or enlarge it"
        } else {
            "the disk is full or has no free inodes, so new messages are refused; free some space, or enlarge it. \
             cleanFileForciblyEnable=false keeps consumed messages until they expire"
        };
        let checks = [
            (
                self.time.is_skewed(),
                Reason::ClockSkew,
                "the machine's clock has jumped or disagrees with those of other members, so nothing is deleted by it; \
                 check the time synchronisation",
            ),
            (!self.has_room_for_message(0), Reason::DiskFull, full),
            (
                log.since_removal()
                    .is_some_and(|since| since < REMOVAL_REPORTED),
                Reason::FilesRemoved,
                "another program has deleted segments or checkpoints within the last hour; keep cleaners away from \
                 the data folder",
            ),
            (
                self.machine.index().is_damaged(),
                Reason::IndexDamaged,
                "the consume queue is damaged, so some messages cannot be consumed here; restart the broker, which \
                 rebuilds it",
            ),
            (
                self.findings.has(Finding::LogDiffers),
                Reason::LogDiffers,
                "the log differs from that of another member, and this copy may be the wrong one; start all members, \
                 so that it can be repaired. The broker's log output says where it differs",
            ),
            (
                log.has_gap(),
                Reason::LogGap,
                "a part of the log is missing or damaged, and no member has provided it; start the members that are \
                 down, or accept the loss with `raftmq log skip-gap`",
            ),
            (
                self.broker_perm() & PERM_READ == 0,
                Reason::ReadForbidden,
                "brokerPermission forbids consuming; set it to 6 if that is not intended",
            ),
            (
                self.broker_perm() & PERM_WRITE == 0,
                Reason::WriteForbidden,
                "brokerPermission forbids sending; set it to 6 if that is not intended",
            ),
        ];
        let all = checks.into_iter().chain(self.checks_of_group());
        let present = all.filter(|(is_present, ..)| *is_present);
        let mut problems =
            Vec::from_iter(present.map(|(_, reason, message)| Problem::new(reason, message)));
        let beyond_log = self.archive_beyond_log.borrow().clone();
        problems.extend(beyond_log.map(|text| Problem::new(Reason::ArchiveHasMore, &text)));
        problems.sort_by(|one, other| one.reason.cmp(&other.reason));
        problems
    }

    fn checks_of_group(&self) -> [(bool, Reason, &'static str); 6] {
        let missing = self.missing_peers();
        [
            (
                self.findings.has(Finding::ArchiveDamaged),
                Reason::ArchiveDamaged,
                "the archive has lost objects that this log cannot replace; `raftmq backup verify` shows what can still \
                 be restored",
            ),
            (
                self.findings.has(Finding::BacklogMissing),
                Reason::BacklogMissing,
                "lacks unconsumed messages that another broker has, so it cannot stand in for that one; let the \
                 consumers catch up, or replace this broker while the other one leads",
            ),
            (
                self.findings.has(Finding::NameTaken),
                Reason::NameTaken,
                "another group runs under this broker name, so clients are not told of this broker, and it refuses \
                 sends; give it name servers of its own, or stop the other group and restart this broker",
            ),
            (
                self.findings.has(Finding::RaftPortOpen),
                Reason::RaftPortOpen,
                "any broker that reaches the Raft port can read everything, because the members have not all proved one \
                 secret; restart them with the same innerClientAuthenticationCredentials and without a raftFeatureLevelMax \
                 below 23, or set raftTlsMode=enforcing",
            ),
            (
                self.findings.has(Finding::UnreadAtRisk),
                Reason::UnreadAtRisk,
                "the disk is filling up with unread messages, so sends to their topics are refused, or soon will be; \
                 `raftmq health` names the backlogs, and what helps",
            ),
            (
                !missing.is_empty(),
                Reason::VotersMissing,
                self.voters_missing(&missing),
            ),
        ]
    }

    /// Returns the message about `missing` peers. Only a restored or recovered group takes in a peer by itself.
    fn voters_missing(&self, missing: &[RaftPeer]) -> &'static str {
        let members = self.member_ids();
        if missing.iter().any(|peer| members.contains(&peer.id)) {
            "the group has fewer voters than dLegerPeers lists, and some of the others are learners; keep the data folder \
             of a learner. If it is to vote and remains a learner, run `raftmq admin add` for it"
        } else if self.may_have_branch() {
            "the group has fewer voters than dLegerPeers lists; if the others are to join, start them with empty data \
             folders, unless they have newer messages than this one. One that then waits to be added needs `raftmq admin \
             add`. If they were removed on purpose, take them off the list and restart this broker"
        } else {
            "the group has fewer voters than dLegerPeers lists; if the others were removed on purpose, take them off \
             the list and restart this broker. `raftmq admin add` takes one back"
        }
    }

    /// Returns the peers of the configuration that have no vote, if the group has fewer voters than those.
    pub fn missing_peers(&self) -> Vec<RaftPeer> {
        let (config, (voters, _)) = (self.config(), self.consensus.members());
        let is_listed =
            config.enable_dledger_commit_log && config.raft.formation == GroupFormation::Peers;
        if !is_listed || voters.is_empty() || voters.len() >= config.raft.peers.len() {
            return Vec::new();
        }
        let peers = config.raft.peers.iter();
        let missing = peers.filter(|peer| voters.iter().all(|voter| voter.id != peer.id));
        missing.cloned().collect()
    }
}

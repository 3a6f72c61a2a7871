//! Compares this member's log with those of the others. Earlier releases replicated without checksums, so a copy may
//! have changed bytes under a valid CRC, which no scrub finds.
//!
//! The CRC of an entry's header vouches for the whole log before it. So one number tells whether two logs differ, and
//! a binary search finds where. A member whose copy is the wrong one hands over, discards its log, and gets it again.

mod verdict;

use std::{sync::Arc, time::Duration};

use raftmq_host::process::blocking;
use raftmq_node::{
    Node,
    access::{Action, Authorized, Operation, Permission},
    leadership::ranking::{Survey, hand_over},
    local::{findings::Finding, members::ask_each},
};
use raftmq_remoting::message::MessageView;
use raftmq_state::visit_records;
use raftmq_store::{CommitLog, Disk, EntryKind, begin_to_discard_log};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::verdict::Copies;
use super::{MemberPeers, MembershipService, clocks::witnesses, ha::RoleError};

/// Interval between comparisons while all members have the same log.
const INTERVAL: Duration = Duration::from_secs(600);
/// Interval while it cannot be told which log is right.
const UNDECIDED_INTERVAL: Duration = Duration::from_secs(30);
/// Interval otherwise, and the time until the first one.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);
/// Finding an old entry may take a read of its segment.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Another member's question what the log is up to an entry.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadDigest {
    index: u64,
    /// Whether to check the messages of that entry too.
    inspects: bool,
}

impl Operation for ReadDigest {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::cluster(Action::Replicate)]
    }
}

/// What a log is up to an entry: the one that was asked for, or the nearest committed one that the member knows.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogDigest {
    index: u64,
    term: u64,
    /// CRC of the entry's header.
    crc: u32,
    /// Whether the bodies of its messages match their CRCs; `None` = not checked.
    is_intact: Option<bool>,
    /// The lowest index that the member can tell about.
    oldest: u64,
    /// Whether the member is known to lack nothing of its log.
    is_whole: bool,
}

impl MembershipService {
    /// Returns `None` if nothing is applied, or the log cannot be read.
    pub async fn read_digest(&self, asked: Authorized<'_, ReadDigest>) -> Option<LogDigest> {
        digest(&self.node, *asked).await
    }
}

async fn digest(node: &Node, asked: ReadDigest) -> Option<LogDigest> {
    let applied = node.consensus.status().borrow().applied_index?;
    let log = Arc::clone(node.machine.log());
    let read = move || {
        let oldest = log.purged_id().map_or(0, |purged| purged.index);
        let index = asked.index.min(applied).max(oldest);
        let position = log.position_at(index).ok()?;
        Some(LogDigest {
            index,
            term: position.id.term,
            crc: position.crc,
            is_intact: asked.inspects.then(|| is_intact(&log, index)).flatten(),
            oldest,
            is_whole: !log.is_guarded() && !log.has_gap(),
        })
    };
    node.cold_reads.run(read).await.ok()?
}

/// The leader gave each body a CRC before it replicated it.
fn is_intact(log: &CommitLog, index: u64) -> Option<bool> {
    let entry = log.read(index, index + 1, 0).ok()?.pop()?;
    let mut is_intact = true;
    let check = |_, record| {
        is_intact &= MessageView::new(record).is_ok_and(|view| view.body_is_intact());
    };
    let is_readable =
        entry.kind != EntryKind::Normal || visit_records(&entry.payload, check).is_ok();
    Some(is_readable && is_intact)
}

/// How this log relates to that of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    Same,
    /// They differ from this entry on.
    DiffersFrom(u64),
    /// They differ at the oldest entry that both know, which is this one.
    DiffersBefore(u64),
}

struct Comparison {
    node: Arc<Node>,
    peers: Arc<dyn MemberPeers>,
}

/// Ends once this member is to restart without its log.
pub(super) async fn run(
    node: Arc<Node>,
    peers: Arc<dyn MemberPeers>,
    disk: Arc<dyn Disk>,
) -> Result<(), RoleError> {
    let this = Comparison { node, peers };
    let (node, mut pause, mut logged) = (&this.node, SHORT_INTERVAL, None);
    loop {
        sleep(node.until_tick(pause)).await;
        pause = SHORT_INTERVAL;
        let members = witnesses(node);
        let answers = ask_each(&members, |member| this.relation(member)).await;
        let Some(index) = Comparison::first_difference(&answers.heard) else {
            if answers.silent.is_empty() {
                node.findings.set(Finding::LogDiffers, false);
                pause = INTERVAL;
            }
            continue;
        };
        let Some(copies) = this.copies_at(index, &members).await else {
            continue;
        };
        let (own, right) = (node.config().raft.self_id, copies.right());
        node.findings
            .set(Finding::LogDiffers, !right.contains(&own));
        if logged.replace(right.clone()).as_ref() != Some(&right) {
            tracing::error!(
                index,
                right = raftmq_telemetry::health::node_names(&right),
                "the logs of the members differ from this entry on"
            );
        }
        if right.is_empty() {
            pause = UNDECIDED_INTERVAL;
        } else if !right.contains(&own) && this.may_discard(&copies).await {
            return this.discard(&disk, index).await;
        }
    }
}

impl Comparison {
    async fn ask(&self, member: u64, index: u64, inspects: bool) -> Option<LogDigest> {
        let asked = ReadDigest { index, inspects };
        match member == self.node.config().raft.self_id {
            true => digest(&self.node, asked).await,
            false => {
                let deadline = Instant::now() + ANSWER_TIMEOUT;
                self.peers.digest(member, asked, deadline).await
            }
        }
    }

    /// Returns this member's digest and the other's, at `index` or the nearest entry that the other has. Different
    /// terms are a matter of a lost end, which Raft handles.
    async fn pair(&self, member: u64, index: u64) -> Option<(LogDigest, LogDigest)> {
        let theirs = self.ask(member, index, false).await?;
        let own_id = self.node.config().raft.self_id;
        let own = self.ask(own_id, theirs.index, false).await?;
        ((own.index, own.term) == (theirs.index, theirs.term)).then_some((own, theirs))
    }

    async fn is_same_at(&self, member: u64, index: u64) -> Option<bool> {
        let (own, theirs) = self.pair(member, index).await?;
        (own.index == index).then_some(own.crc == theirs.crc)
    }

    async fn relation(&self, member: u64) -> Option<Relation> {
        let applied = self.node.consensus.status().borrow().applied_index?;
        let (own, theirs) = self.pair(member, applied).await?;
        if own.crc == theirs.crc {
            return Some(Relation::Same);
        }
        let (mut same, mut different) = (own.oldest.max(theirs.oldest), own.index);
        if !self.is_same_at(member, same).await? {
            return Some(Relation::DiffersBefore(same));
        }
        while same + 1 < different {
            let middle = same.midpoint(different);
            match self.is_same_at(member, middle).await? {
                true => same = middle,
                false => different = middle,
            }
        }
        Some(Relation::DiffersFrom(different))
    }

    /// Returns the entry by which the copies are judged: the first that differs, or else one that all still know.
    fn first_difference(relations: &[(u64, Relation)]) -> Option<u64> {
        let (mut first, mut known) = (None, None);
        for (_, relation) in relations {
            match *relation {
                Relation::Same => {}
                Relation::DiffersFrom(index) => first = Some(index.min(first.unwrap_or(index))),
                Relation::DiffersBefore(index) => known = known.max(Some(index)),
            }
        }
        first.or(known)
    }

    async fn copies_at(&self, index: u64, others: &[u64]) -> Option<Copies> {
        let own = self.node.config().raft.self_id;
        let members = Vec::from_iter(others.iter().copied().chain([own]));
        let mut heard = ask_each(&members, |member| self.ask(member, index, true))
            .await
            .heard;
        heard.retain(|(_, digest)| digest.index == index);
        let has_own = heard.iter().any(|(member, _)| *member == own);
        has_own.then(|| Copies::new(heard, members.len()))
    }

    /// A leader hands over instead, and discards its log in a later round.
    async fn may_discard(&self, copies: &Copies) -> bool {
        let (node, own) = (&self.node, self.node.config().raft.self_id);
        let voters = Vec::from_iter(node.consensus.members().0.iter().map(|voter| voter.id));
        let leader = node.consensus.status().borrow().leader_id;
        if leader != Some(own) {
            return leader.is_some_and(|leader| copies.may_discard(own, leader, &voters));
        }
        let (mut better, right) = (Survey::take(node).await.better(), copies.right());
        better.retain(|voter| right.contains(&voter.id));
        hand_over(node, better, "this copy of the log is wrong").await;
        false
    }

    async fn discard(&self, disk: &Arc<dyn Disk>, index: u64) -> Result<(), RoleError> {
        let (disk, path) = (Arc::clone(disk), self.node.config().store_root.clone());
        let reason = format!(
            "from entry {index} on, the log differs from the right copy; restarting to copy it from the leader"
        );
        let (root, noted) = (path.clone(), reason.clone());
        let ordered = blocking(move || begin_to_discard_log(&*disk, &root, &noted)).await;
        let ordered = ordered.map_err(|error| RoleError::Thread(std::io::Error::other(error)))?;
        ordered.map_err(|source| RoleError::Store { path, source })?;
        Err(RoleError::Restart(reason))
    }
}
